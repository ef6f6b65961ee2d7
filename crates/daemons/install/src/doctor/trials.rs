//! Tries what a worker will do on this host, because versions and lists of features do not show whether it works.

use super::{Finding, Level};
use member::config::WorkerConfig;
use netplan::nft::Family;
use runtime::host_trials;
use std::process::{Command, Stdio};

/// Loading br_netfilter subjects every bridge of the host to its firewall, so a mere check must not do it.
#[derive(Clone, Copy, PartialEq)]
enum Modules {
    Load,
    Find,
}

/// For `balsa doctor`.
pub(super) fn check(worker: &WorkerConfig) -> Vec<Finding> {
    all(worker, Modules::Find)
}

/// For the commands that set a worker up. Fails if it could run no pod, and prints the warnings.
pub(crate) fn require(worker: &WorkerConfig) -> anyhow::Result<()> {
    let mut errors = Vec::new();
    for Finding { level, message, remedy, .. } in all(worker, Modules::Load) {
        match level {
            Level::Ok => {}
            Level::Warning => eprintln!("warning: {message}. {remedy}"),
            Level::Error => errors.push(format!("\n  {message}\n  {remedy}")),
        }
    }
    anyhow::ensure!(errors.is_empty(), "this host cannot run pods, so it was not set up:{}", errors.concat());
    Ok(())
}

/// Without root, a worker uses the process runtime, or another check reports it.
fn all(worker: &WorkerConfig, modules: Modules) -> Vec<Finding> {
    if worker.runtime == "process" || !nix::unistd::geteuid().is_root() {
        return Vec::new();
    }
    [rules(worker), snapshot(worker), Some(memory_limit()), Some(bridge_filter(modules))]
        .into_iter()
        .flatten()
        .collect()
}

/// `None` without nft, which the check of the runtime reports.
fn rules(worker: &WorkerConfig) -> Option<Finding> {
    const CHECK: &str = "nftables";
    if !super::checks::has_program("nft") {
        return None;
    }
    let own = if worker.address.contains(':') { Family::V6 } else { Family::V4 };
    let try_all = || {
        let runtime = cli_support::multi_thread("doctor", 1)?;
        let mut families = std::iter::once(own).chain(worker.secondary_address.map(Family::of));
        anyhow::Ok(families.try_for_each(|family| runtime.block_on(netd::try_rules(family)))?)
    };
    let remedy =
        "Use nft 1.0.2 or later, and install the modules of the running kernel. In a container, pass --privileged.";
    Some(match try_all() {
        Ok(()) => Finding::ok(CHECK, "nft and the kernel accept the worker's rules"),
        Err(error) => {
            // The further errors of nft mostly follow from the first.
            let first = error.to_string().lines().next().unwrap_or_default().to_string();
            Finding::new(Level::Error, CHECK, format!("the worker's rules are rejected: {first}"), remedy)
        }
    })
}

/// `None` with an external containerd, which has its own directory.
fn snapshot(worker: &WorkerConfig) -> Option<Finding> {
    const CHECK: &str = "snapshots";
    if worker.runtime_socket.is_some() {
        return None;
    }
    let dir = worker.data_dir.display();
    let remedy =
        "Put the data directory on a local file system, such as ext4 or XFS. In a container, mount a volume there.";
    Some(match host_trials::snapshot(super::checks::existing(&worker.data_dir.join("containerd"))) {
        Ok(()) => Finding::ok(CHECK, format!("overlayfs works in {dir}")),
        Err(error) => Finding::new(
            Level::Error,
            CHECK,
            format!("{dir} cannot hold the file systems of containers: {error}"),
            remedy,
        ),
    })
}

fn memory_limit() -> Finding {
    const CHECK: &str = "cgroups";
    let remedy = "Add cgroup_enable=memory to the kernel's command line, which is /boot/firmware/cmdline.txt on a Raspberry \
                  Pi, and reboot. In a container, make `balsa run` its first process.";
    match host_trials::memory_limit() {
        Ok(()) => Finding::ok(CHECK, "a memory limit can be set"),
        Err(error) => Finding::new(Level::Error, CHECK, format!("a pod's memory cannot be limited: {error}"), remedy),
    }
}

fn bridge_filter(modules: Modules) -> Finding {
    const CHECK: &str = "kernel";
    let mut modprobe = Command::new("modprobe");
    modprobe.args((modules == Modules::Find).then_some("--dry-run")).arg("br_netfilter").stdin(Stdio::null());
    let is_loaded = || std::path::Path::new("/proc/sys/net/bridge").exists();
    // A configuration can replace the loading with a command that only succeeds.
    let is_available = is_loaded()
        || modprobe.output().is_ok_and(|output| output.status.success()) && (modules == Modules::Find || is_loaded());
    if is_available {
        return Finding::ok(CHECK, "br_netfilter is available");
    }
    let message = "the module br_netfilter cannot be loaded, so a pod with a NetworkPolicy does not start here";
    let remedy = "Install the modules of the running kernel. For a container, run `modprobe br_netfilter` on its host.";
    Finding::new(Level::Warning, CHECK, message, remedy)
}
