//! What the test does to a pod from its node.

use anyhow::Result;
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
            HostStep::KillSandbox => kill_sandbox(&format!("{MARKER}={}\0", dir.display())),
        }
    }
}

/// The sandbox has no marker, and is in the private network namespace of a container that has one.
fn kill_sandbox(marker: &str) -> Result<()> {
    let leaders =
        Vec::from_iter(std::fs::read_dir("/proc")?.flatten().filter_map(|entry| leader(&entry.path(), marker)));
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
fn leader(dir: &Path, marker: &str) -> Option<Leader> {
    let pid = Pid::from_raw(dir.file_name()?.to_str()?.parse().ok()?);
    let status = std::fs::read_to_string(dir.join("status")).ok()?;
    status
        .lines()
        .find(|line| line.starts_with("NSpid:") && line.ends_with("\t1") && line.matches('\t').count() > 1)?;
    let is_container = String::from_utf8_lossy(&std::fs::read(dir.join("environ")).ok()?).contains(marker);
    Some(Leader { pid, network: std::fs::read_link(dir.join("ns/net")).ok()?, is_container })
}
