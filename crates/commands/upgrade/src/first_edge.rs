//! The upgrade of a worker that has no edge process, as at feature level 2, and its rollback.

use anyhow::{Context, Result};
use member::files::DataDir;
use netd::edge::{self, StandIn};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// In the worker's run directory while the version before the trial has no edge process.
const MARK: &str = "edge-on-trial";

/// The process that has this file open.
fn holder_of(file: &Path) -> Result<Option<i32>> {
    let (path, own) = (file.canonicalize()?, file.metadata()?);
    // A container can have another file at the same path.
    let is_it = |link: &Path| {
        link.read_link().is_ok_and(|to| to == path)
            && link.metadata().is_ok_and(|other| (other.dev(), other.ino()) == (own.dev(), own.ino()))
    };
    let holds = |pid: &i32| {
        std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten().any(|link| is_it(&link.path()))
    };
    Ok(std::fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).find(holds))
}

/// Keeps the worker's DNS and Ingress ports open, unless an edge process does.
pub(crate) fn prepare(worker: &DataDir) -> Result<Option<StandIn>> {
    let run_dir = worker.run_dir()?;
    // A worker with the process runtime has neither a run directory nor such ports.
    if !run_dir.exists() {
        return Ok(None);
    }
    if edge::is_running(&run_dir) {
        std::fs::remove_file(run_dir.join(MARK)).ok();
        return Ok(None);
    }
    std::fs::write(run_dir.join(MARK), "")?;
    let pid = holder_of(&worker.path("worker.lock"))?.context("the worker is not running")?;
    Ok(Some(StandIn::start(&run_dir, pid)?))
}

/// After a rollback, frees the ports for a worker that serves them itself.
pub(crate) fn undo(worker: &DataDir) -> Result<()> {
    let run_dir = worker.run_dir()?;
    if std::fs::remove_file(run_dir.join(MARK)).is_ok() && edge::is_running(&run_dir) {
        edge::retire(&run_dir).context("stopping the edge process")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_a_holder_only_while_it_is_open() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("worker.lock");
        std::fs::write(&path, "").unwrap();
        assert_eq!(holder_of(&path).unwrap(), None);
        let _open = std::fs::File::open(&path).unwrap();
        assert_eq!(holder_of(&path).unwrap(), Some(std::process::id().cast_signed()));
    }
}
