//! The benchmarks that drive a development cluster through the `balsa` binary. They block, and need no async runtime.

mod backups;
mod baseline;
mod check;
mod crash;
mod failover;
mod idle;
mod images;
mod kills;
mod moves;
mod network;
mod storage;

use anyhow::Result;
use std::num::NonZeroU64;
use std::path::PathBuf;

#[derive(clap::Args)]
pub(crate) struct Binary {
    /// Path of the `balsa` binary to measure.
    #[arg(long)]
    balsa: PathBuf,
}

/// The flags of one benchmark, with the binary that it measures.
#[derive(clap::Args)]
pub(crate) struct Options<Flags: clap::Args> {
    #[command(flatten)]
    binary: Binary,
    #[command(flatten)]
    flags: Flags,
}

#[derive(clap::Args)]
pub(crate) struct Kills {
    /// Number of kills of each kind.
    #[arg(default_value = "30")]
    count: NonZeroU64,
}

#[derive(clap::Subcommand)]
pub(crate) enum Bench {
    /// Measure the pause of a volume's backup, and compare its rate with restic.
    Backup(Binary),
    /// Compare a short `store` and `idle` with the committed baseline.
    Check(Options<check::Flags>),
    /// Crash hosts under requests to a Service, an Ingress and a pool address.
    Crash(Options<crash::Flags>),
    /// Measure the time until writes and binds continue after the loss of a leader.
    Failover(Options<failover::Flags>),
    /// Measure the memory of an idle master and worker, and the time of `dev up`.
    Idle(Binary),
    /// Compare pushes and pulls with docker-registry, and time a deploy.
    Images(Binary),
    /// Kill leaders of an idle cluster, in a rollout, and while pods are created.
    Kills(Options<Kills>),
    /// Measure the pause of a database that moves, and compare the rate of its copy with rsync.
    Move(Binary),
    /// Compare Services, Ingress, DNS and encryption with their peers.
    Network(Options<network::Flags>),
    /// Compare writes to a `sized` volume with writes to a directory.
    Storage(Binary),
}

pub(crate) fn run(bench: &Bench) -> Result<()> {
    match bench {
        Bench::Backup(binary) => backups::bench(&binary.balsa),
        Bench::Check(Options { binary, flags }) => check::bench(&binary.balsa, flags),
        Bench::Crash(Options { binary, flags }) => crash::bench(&binary.balsa, flags),
        Bench::Failover(Options { binary, flags }) => failover::bench(&binary.balsa, flags),
        Bench::Idle(binary) => idle::bench(&binary.balsa),
        Bench::Images(binary) => images::bench(&binary.balsa),
        Bench::Kills(Options { binary, flags }) => kills::bench(&binary.balsa, flags.count.get()),
        Bench::Move(binary) => moves::bench(&binary.balsa),
        Bench::Network(Options { binary, flags }) => network::bench(&binary.balsa, flags),
        Bench::Storage(binary) => storage::bench(&binary.balsa),
    }
}
