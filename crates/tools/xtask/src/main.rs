//! The project's automation: `cargo xtask test`, `demo`, `bench`. Nothing here is needed to use
//! Balsa; everything needed to build and test it is.

#![expect(clippy::disallowed_methods, reason = "it removes its own directories, and `runtime` would slow its build")]

mod bench;
mod build_cache;
mod compare;
mod cross;
mod debian;
mod demo;
mod etcd;
mod fields;
#[cfg(test)]
mod guide;
mod jemalloc;
mod lint;
mod older_versions;
mod package;
mod rocksdb;
mod scratch;
mod setup;
mod test;
mod tiers;
mod vm;

use anyhow::{Result, bail};
use setup::Purpose;
use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;
use testkit::dev::root;

const HELP: &str = "\
cargo xtask demo [--release]
                            installs what is missing, builds, starts three
                            masters and three workers, runs nginx and Redis,
                            rolls nginx, kills the leader and crashes a host
                            under load, and leaves the cluster running; uses the
                            test build, unless --release is passed
cargo xtask test [--quick] [--no-skips]
                            the gate: formatting, clippy, generated files, logic
                            tests and the main cluster tests, which --quick
                            omits; --no-skips fails if a test could not run
cargo xtask test --long [--no-skips]
                            all other tests, with the release binary
cargo xtask test [--long] -- FILTER
                            the tests of either tier whose names contain FILTER,
                            on the test build, or the release build with --long
cargo xtask generate        rewrites every generated file
cargo xtask freeze          records the data of the previous release in
                            tests/frozen (as root)
cargo xtask fuzz [SECONDS]  fuzz the parsers of protobuf, selectors, patches and
                            field sets, and generate odd objects and CEL
                            expressions, side by side (600 s for each crate)
cargo xtask compare api|admission|controllers|pods [--seed N] [--seconds N] ...
                            runs seeded cases against Balsa and Kubernetes, and
                            prints each difference as a case (10 min; `pods`
                            as root); `compare --help` lists its flags
cargo xtask soak [-- FILTER]
                            both tiers with all their repetitions, the
                            generators with fresh seeds, and `vm`
cargo xtask vm [CHECK...]   checks the packaged worker in an emulated Debian 13
                            machine: cgroup v2, crun, NFS, quotas, a reboot (as root);
                            \"first run\" and upgrades follow the manual on a
                            stock host, with AppArmor, networkd and ufw
cargo xtask lint            clippy; fails on a warning in any file that
                            .ci/older-files does not list
cargo xtask api-fields CHECKOUTS
                            regenerates the table of protobuf numbers and merge
                            keys from checkouts of these Kubernetes repositories
cargo xtask bench --check [--renew] [--etcd PATH] [--no-etcd]
                            a short `bench store`, beside etcd where there is
                            one, and `bench idle`: fails when a figure is worse
                            than crates/tools/bench/baseline.json allows, by the
                            median of three; --renew writes that file instead
cargo xtask bench idle      memory of an idle master and worker, and the time
                            of `dev up`; fails when a target is missed
cargo xtask bench network [--only PART,...]
                            Services, Ingress, DNS and encryption, compared with
                            kube-proxy, nginx, HAProxy, dnsmasq and wireguard-go
                            (13 min, as root); fails when a target is missed
cargo xtask bench images    pushes and pulls, compared with docker-registry, and
                            the time from a changed file to its page (2 min)
cargo xtask bench storage   writes to a `sized` volume, compared with a plain
                            directory (as root); fails when a target is missed
cargo xtask bench move      the pause of a PostgreSQL database of 1 GiB that
                            moves, and the rate of its copy, compared with plain
                            rsync (as root); fails when a target is missed
cargo xtask bench backup    the pause of a backup of 1 GiB and of 100,000 files,
                            and its rate, compared with plain restic (as root);
                            fails when a target is missed
cargo xtask bench controllers [--no-kubernetes]
                            time from creating 500 Deployments until all pods
                            exist, compared with kube-controller-manager; fails
                            when a target is missed
cargo xtask bench api [--no-kubernetes]
                            create, get, apply and list rates, compared with
                            kube-apiserver; fails when a target is missed
cargo xtask bench scheduler [--no-kubernetes]
                            pods bound per second on 5,000 nodes, compared with
                            Kubernetes; preemption; the scheduler alone
cargo xtask bench pods [--no-kubernetes]
                            pod starts and removals on one node, compared with
                            a kubelet (as root); fails when a target is missed
cargo xtask bench hollow    5,000 hollow workers on the feed, with 50,000 pods,
                            and a leader kill; fails when a target is missed
cargo xtask bench kills [N] N leaders killed with -9 (30) idle, in a rollout,
                            and while 200 pods are created: what each costs;
                            fails when writes pause for longer than design asks
cargo xtask bench store [--quick] [--etcd PATH] [--no-etcd] [-o json] ...
                            writes, reads and watches beside the distribution's
                            etcd and each --etcd PATH (about 8 min; --quick: 2);
                            fails when a target is missed; `bench store --help`
                            lists its flags
cargo xtask bench scale     a million objects: memory, restart, catch-up, and
                            lists beside writes
cargo xtask bench churn     20 million writes over few keys: nothing may grow
cargo xtask bench steady    writes for an hour beside --beside COMMAND, such as
                            a build, with an election timing (--profile): the
                            leader must not change
cargo xtask bench crash [--crashes N] [--encrypt-network]
                            N hosts crashed (20, about 7 min) under requests to
                            a Service, an Ingress and a pool address; fails when
                            a target is missed
cargo xtask bench failover [--kills N] [--others N] [--report DIR] [-o json]
                            N leaders killed with -9 (1000, about 35 min), and
                            frozen, cut off and stopped (100 each) under 500
                            writes/s: ms until writes and binds go on; fails
                            when a target is missed
cargo xtask package [--arch arm64] [--format tar,deb,rpm,image]
                            a static binary in each format, and SHA256SUMS, in
                            target/package; BALSA_BINARY replaces the build; a
                            cross-build must serve a write under qemu-user
cargo xtask build           the release binary, with RocksDB from the cache

The demo and the tests link conda-forge's RocksDB if micromamba is installed.
Otherwise, they compile it once. They link the distribution's jemalloc if
libjemalloc-dev is installed. Packages and benchmarks compile their own of both.
If ROCKSDB_LIB_DIR is set, the library in that directory is linked instead: the
shared one, or the static one if ROCKSDB_STATIC is set.";

/// The estimate for every long step, because the manual has the figures.
pub(crate) const MINUTES: &str = "minutes; see \"Build times\" in docs/guides/getting-started.md";

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match words.as_slice() {
        ["test", flags @ ..] => test::run(flags, false),
        ["soak", flags @ ..] => test::run(flags, true),
        ["generate"] => test::generate(),
        ["freeze"] => older_versions::freeze(),
        ["vm", names @ ..] => {
            if std::env::var_os("BALSA_BINARY").is_none() {
                build_binaries(&setup::prepare_local(Purpose::Build)?, &["balsa"])?;
            }
            vm::run(names)
        }
        ["compare", flags @ ..] => compare::run(flags),
        ["lint"] => lint::run(),
        ["api-fields", checkouts] => fields::run(checkouts),
        ["demo"] => demo::run(false),
        ["demo", "--release"] => demo::run(true),
        ["bench", name, flags @ ..] => bench::run(name, flags),
        ["fuzz"] => test::fuzz("600"),
        ["fuzz", seconds] => test::fuzz(seconds),
        ["package", flags @ ..] => package::run(flags),
        ["build"] => build(&setup::prepare(Purpose::Build)?),
        [] | ["help" | "--help" | "-h"] => {
            println!("{HELP}");
            Ok(())
        }
        other => bail!("{} is not known\n\n{HELP}", other.join(" ")),
    }
}

pub(crate) fn target_dir() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), PathBuf::from)
}

/// The binary that benchmarks and the virtual machine run.
#[cfg(not(test))]
pub(crate) fn binary() -> PathBuf {
    std::env::var_os("BALSA_BINARY").map_or_else(|| target_dir().join("release/balsa"), PathBuf::from)
}

#[cfg(test)]
pub(crate) use testkit::binary;

/// Says what is done and about how long it takes, does it, and says how long it took.
pub(crate) fn step(what: &str, about: &str, command: &mut Command) -> Result<()> {
    eprintln!("== {what} ({about})");
    let started = Instant::now();
    let status = command.current_dir(root()).status()?;
    if !status.success() {
        bail!("{what} failed ({status}); the command was {command:?}");
    }
    eprintln!("== {what}: done in {} s", started.elapsed().as_secs());
    Ok(())
}

/// cargo, told where the prebuilt RocksDB is.
pub(crate) fn cargo(setup: &setup::Setup) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    setup.link_libraries(&mut command);
    command
}

pub(crate) fn build(setup: &setup::Setup) -> Result<()> {
    build_binaries(setup, &["balsa", "balsa-bench"])
}

/// Builds only these binaries. `--workspace` keeps the features of dependencies the same in every build.
pub(crate) fn build_binaries(setup: &setup::Setup, names: &[&str]) -> Result<()> {
    setup.rocksdb.share(&target_dir())?;
    let mut command = cargo(setup);
    command.args(["build", "--release", "--workspace", "--locked"]);
    command.args(names.iter().flat_map(|name| ["--bin", name]));
    build_cache::guarded(&target_dir().join("release"), || step("the release build", MINUTES, &mut command))
}

/// Builds only these binaries of the test build, and their dependencies exactly as the tests need them.
pub(crate) fn build_test_binaries(setup: &setup::Setup, names: &[&str]) -> Result<()> {
    setup.rocksdb.share(&target_dir())?;
    let mut command = cargo(setup);
    // Cargo enables the features that development dependencies ask for only if a test or an example is selected.
    command.args(["build", "--workspace", "--locked", "--examples"]);
    command.args(names.iter().flat_map(|name| ["--bin", name]));
    build_cache::guarded(&target_dir().join("debug"), || step("the test build", MINUTES, &mut command))
}
