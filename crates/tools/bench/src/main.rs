//! `balsa-bench`: every benchmark. `cargo xtask bench` builds it, installs the peers, and runs it.

mod api;
mod balsa;
mod body;
mod churn;
mod controllers;
mod dev_cluster;
mod etcd;
mod fleet;
mod guards;
mod kubernetes;
mod load;
mod namespaces;
mod placement;
mod pods;
mod process;
mod proposer;
mod report;
mod requests;
mod rest;
mod rounds;
mod row;
mod scale;
mod scheduling;
mod slow_link;
mod steady;
mod watch;
mod wire;

use anyhow::{Result, bail};
use clap::{Parser, ValueEnum};
use objects::Value;
use reference::process::stop_signal;
use std::path::PathBuf;

/// What the driver takes of the processors, the servers lack: with the C library's allocator it took a fifth more.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    Text,
    Json,
}

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// Transactions proposed at the leader's peer port with a master's certificate, compared with etcd puts.
    Raw,
    /// Objects created and replaced through the full API pipeline, compared with etcd puts.
    Admitted,
    /// Like raw, with 128 transactions per request, compared with etcd's peak put rate and with etcd transactions of
    /// 128 puts.
    Batched,
    /// Linearizable reads of one object.
    Reads,
    /// 1,000 watchers of one prefix.
    Watch,
}

/// Compare the write and read throughput, latency and resource usage of Balsa and etcd.
///
/// Runs three masters and three etcd members in turn, with TLS and fsync. Fails if a target is missed.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Run one short round with 256-byte values and all client counts. Takes less than two minutes.
    #[arg(long)]
    quick: bool,
    /// Number of rounds [default: 3, or 1 with --quick]. Each round runs every system once. Medians and extremes are
    /// computed across rounds.
    #[arg(long)]
    rounds: Option<usize>,
    /// Seconds to measure each row in each round [default: 3, or 1 with --quick].
    #[arg(long)]
    seconds: Option<f64>,
    /// Seconds to run the clients before each measurement.
    #[arg(long, default_value_t = 0.5)]
    warm_up: f64,
    /// Value sizes in bytes, comma-separated [default: 256,2048, or 256 with --quick].
    #[arg(long, value_delimiter = ',')]
    sizes: Vec<usize>,
    /// Client counts, comma-separated. Each client has one outstanding request.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64, 1000])]
    clients: Vec<usize>,
    /// Parts to run, comma-separated [default: all].
    #[arg(long, value_delimiter = ',')]
    only: Vec<Part>,
    /// Number of watchers in the watch part.
    #[arg(long, default_value_t = 1000)]
    watchers: usize,
    #[command(flatten)]
    at: At,
    /// Path of an etcd binary to compare with. Repeat the flag to add columns. With no etcd, only Balsa is measured.
    #[arg(long)]
    etcd: Vec<PathBuf>,
}

/// What every bench is told.
#[derive(clap::Args)]
pub(crate) struct At {
    /// Path of the `balsa` binary to measure.
    #[arg(long)]
    balsa: PathBuf,
    /// Data directory. All systems share it, so that they use the same disk.
    #[arg(long)]
    dir: PathBuf,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "text")]
    output: Output,
}

// xtask names `--balsa` and `--dir` first; what its user names counts.
#[derive(Parser)]
#[command(name = "cargo xtask bench", disable_help_subcommand = true, args_override_self = true)]
enum Command {
    #[command(flatten)]
    Load(Bench),
    #[command(flatten)]
    DevCluster(dev_cluster::Bench),
}

#[derive(clap::Subcommand)]
enum Bench {
    #[command(after_help = "Examples:
  cargo xtask bench store --quick
  cargo xtask bench store --etcd /usr/bin/etcd --only raw,reads")]
    Store(Options),
    #[command(after_help = "Examples:\n  cargo xtask bench scale --objects 200000 --listed 20000")]
    Scale(scale::Options),
    #[command(after_help = "Examples:\n  cargo xtask bench churn --writes 10000000")]
    Churn(churn::Options),
    #[command(after_help = "Examples:\n  cargo xtask bench steady --profile wan --round-trip 20 --clients 16")]
    Steady(steady::Options),
    #[command(after_help = "Examples:\n  cargo xtask bench controllers --deployments 100")]
    Controllers(controllers::Options),
    #[command(after_help = "Examples:\n  cargo xtask bench api --objects 1000")]
    Api(requests::Options),
    #[command(after_help = "Examples:\n  cargo xtask bench scheduler --parts alone --no-kubernetes")]
    Scheduler(scheduling::Options),
    #[command(after_help = "Examples:\n  cargo xtask bench hollow --nodes 1000 --pods 10000")]
    Hollow(fleet::Options),
    #[command(after_help = "Examples:\n  cargo xtask bench pods --pods 1000 --no-kubernetes")]
    Pods(pods::Options),
}

impl Options {
    fn check(&self) -> Result<()> {
        if [self.watchers, self.rounds()].contains(&0) || self.clients.contains(&0) {
            bail!("--clients, --watchers and --rounds must be at least 1");
        }
        Ok(())
    }

    fn rounds(&self) -> usize {
        self.rounds.unwrap_or(if self.quick { 1 } else { 3 })
    }

    fn window(&self) -> Result<load::Window> {
        let seconds = self.seconds.unwrap_or(if self.quick { 1.0 } else { 3.0 });
        load::Window::of(self.warm_up, seconds)
    }

    fn sizes(&self) -> Vec<usize> {
        match (self.sizes.is_empty(), self.quick) {
            (false, _) => self.sizes.clone(),
            (true, true) => vec![256],
            (true, false) => vec![256, 2048],
        }
    }

    fn measures(&self, part: Part) -> bool {
        self.only.is_empty() || self.only.contains(&part)
    }
}

/// Keys that all clients of a row write, together and again and again.
const KEYS: usize = 10_000;
/// Writes in a request where many are: as many as etcd takes in a transaction, by default.
const AT_ONCE: usize = 128;

/// The names that client `i` of `n` writes in a row of the table, in turn.
pub(crate) fn names(cell: &str, i: usize, n: usize) -> Vec<String> {
    (0..(KEYS / n).max(1)).map(|j| format!("{cell}-{i}-{j}")).collect()
}

fn main() -> Result<()> {
    let bench = match Command::parse() {
        Command::Load(bench) => bench,
        Command::DevCluster(bench) => return dev_cluster::run(&bench),
    };
    if matches!(&bench, Bench::Steady(options) if options.has_slow_link()) {
        slow_link::own_network()?;
    }
    pki::tls::install_provider();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        // Dropping the run ends its servers and removes its folder.
        tokio::select! {
            done = run(&bench) => done,
            stopped = stop_signal() => {
                stopped?;
                bail!("interrupted")
            }
        }
    })
}

async fn run(bench: &Bench) -> Result<()> {
    match bench {
        Bench::Store(options) => {
            options.check()?;
            let report = rounds::run(options).await?;
            show(&options.at, || report.text(), || report.json())?;
            match report.missed().as_slice() {
                [] => Ok(()),
                missed => bail!("targets missed:\n  {}", missed.join("\n  ")),
            }
        }
        Bench::Scale(options) => scale::run(options).await,
        Bench::Controllers(options) => controllers::run(options).await,
        Bench::Api(options) => requests::run(options).await,
        Bench::Scheduler(options) => scheduling::run(options).await,
        Bench::Hollow(options) => fleet::run(options).await,
        Bench::Pods(options) => pods::run(options).await,
        Bench::Churn(options) => churn::run(options).await,
        Bench::Steady(options) => steady::run(options).await,
    }
}

/// Prints what was measured, as it was asked for.
pub(crate) fn show(at: &At, text: impl FnOnce() -> String, json: impl FnOnce() -> Value) -> Result<()> {
    match at.output {
        Output::Text => print!("{}", text()),
        Output::Json => println!("{}", serde_json::to_string_pretty(&json())?),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_checked_before_anything_runs() {
        let is_valid = |line: &str| Command::try_parse_from(format!("bench {line} --balsa b").split(' ')).is_ok();
        assert!(is_valid("check --renew --etcd /usr/bin/etcd"));
        assert!(is_valid("network --kubernetes k --only dns"));
        assert!(is_valid("kills 10 --balsa a"));
        for line in ["check --quick", "check --no-etcd --etcd x", "kills 0", "network --kubernetes k --only x"] {
            assert!(!is_valid(line), "{line}");
        }
    }
}
