//! What the test does to a pod from its node.

use anyhow::Result;
use host_os::processes::{self, Process};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The variable in which the containers of a case have its directory.
pub(super) const MARKER: &str = "CASE_DIR";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum HostStep {
    /// A file in the directory that the pod mounts, and its text.
    Write(String, String),
    KillSandbox,
}

/// The first process of a PID namespace.
struct Leader {
    pid: Pid,
    network: PathBuf,
    is_container: bool,
}

impl HostStep {
    pub(crate) fn perform(&self, dir: &Path) -> Result<()> {
        match self {
            HostStep::Write(name, text) => {
                std::fs::create_dir_all(dir)?;
                Ok(std::fs::write(dir.join(name), format!("{text}\n"))?)
            }
            HostStep::KillSandbox => kill_sandbox(&format!("{MARKER}={}", dir.display())),
        }
    }
}

/// The sandbox has no marker, and is in the private network namespace of a container that has one.
fn kill_sandbox(marker: &str) -> Result<()> {
    let leaders = Vec::from_iter(processes::all()?.into_iter().filter_map(|process| leader(process, marker)));
    let own_network = std::fs::read_link("/proc/self/ns/net")?;
    let Some(container) = leaders.iter().find(|one| one.is_container && one.network != own_network) else {
        return Ok(());
    };
    for sandbox in leaders.iter().filter(|one| !one.is_container && one.network == container.network) {
        kill(sandbox.pid, Signal::SIGKILL)?;
    }
    Ok(())
}

/// `None` also for a process that has exited.
fn leader(process: Process, marker: &str) -> Option<Leader> {
    let is_first = |line: &str| line.starts_with("NSpid:") && line.ends_with("\t1") && line.matches('\t').count() > 1;
    if !process.read("status").lines().any(is_first) {
        return None;
    }
    let is_container = process.has_variable(marker);
    let network = std::fs::read_link(process.path("ns/net")).ok()?;
    Some(Leader { pid: Pid::from_raw(process.id), network, is_container })
}
