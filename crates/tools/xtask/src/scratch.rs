//! The temporary directory of all tests, and the removal of what a killed test left running there.
//!
//! A test that is killed does not run its destructors. Its clusters are found by their directories, and its other
//! processes by the TMPDIR that they inherited.

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};
use std::fs::File;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use testkit::dev::{output, wait};

/// The deepest cluster is `TMPDIR/test/run`, from a test that passes its own TMPDIR to `balsa chaos`.
const CLUSTER_DEPTH_MAX: usize = 2;

pub(crate) struct Scratch {
    dir: PathBuf,
    /// The program that removes clusters.
    balsa: PathBuf,
    /// Receives the logs of those clusters.
    logs: PathBuf,
    /// Keeps a second run from sweeping the clusters of this one.
    _lock: File,
}

impl Scratch {
    /// Waits until no other test run of this user is in progress.
    pub(crate) fn take(balsa: PathBuf, logs: PathBuf) -> Result<Scratch> {
        Scratch::at(std::env::temp_dir().join(format!("balsa-tests-{}", geteuid())), balsa, logs)
    }

    fn at(dir: PathBuf, balsa: PathBuf, logs: PathBuf) -> Result<Scratch> {
        let created = std::fs::DirBuilder::new().recursive(true).mode(0o755).create(&dir);
        created.with_context(|| format!("creating {}", dir.display()))?;
        let metadata = std::fs::symlink_metadata(&dir)?;
        ensure!(
            metadata.is_dir() && metadata.uid() == geteuid().as_raw(),
            "{} is not a directory of this user; remove it, or set TMPDIR",
            dir.display()
        );
        let lock = File::open(&dir)?;
        if lock.try_lock().is_err() {
            eprintln!("== waiting for another test run to finish");
            lock.lock()?;
        }
        Ok(Scratch { dir: dir.canonicalize()?, balsa, logs, _lock: lock })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.dir
    }

    /// Removes the clusters, processes, mounts and files of tests that are no longer running.
    pub(crate) fn sweep(&self) -> Result<()> {
        for cluster in clusters(&self.dir, CLUSTER_DEPTH_MAX) {
            eprintln!("== removing the cluster that a killed test left in {}", cluster.display());
            testkit::copy_logs(&cluster, &self.logs.join(cluster.file_name().unwrap_or_default()));
            // A command of the killed test may still hold the cluster's lock.
            wait("the removal of the cluster", || {
                output(Command::new(&self.balsa).args(["dev", "down", "--dir"]).arg(&cluster), "").map(Some)
            })?;
        }
        wait("the processes of killed tests to exit", || {
            let left = self.processes()?;
            for pid in &left {
                // The process may have exited since it was listed.
                _ = kill(*pid, Signal::SIGKILL);
            }
            Ok(left.is_empty().then_some(()))
        })?;
        let mounts = std::fs::read_to_string("/proc/self/mounts")?;
        for point in mounts.lines().rev().filter_map(|line| line.split(' ').nth(1)) {
            if Path::new(point).starts_with(&self.dir) {
                output(Command::new("umount").args(["--lazy", point]), "")?;
            }
        }
        for entry in std::fs::read_dir(&self.dir)? {
            let entry = entry?;
            let path = entry.path();
            let removed =
                if entry.file_type()?.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
            removed.with_context(|| format!("removing {}", path.display()))?;
        }
        Ok(())
    }

    /// The processes that tests started.
    fn processes(&self) -> Result<Vec<Pid>> {
        let variable = format!("TMPDIR={}", self.dir.display());
        let found = host_os::processes::all()?.into_iter().filter(|process| process.has_variable(&variable));
        Ok(found.map(|process| Pid::from_raw(process.id)).collect())
    }
}

/// The directories of development clusters, at most `depth` levels below `dir`.
fn clusters(dir: &Path, depth: usize) -> Vec<PathBuf> {
    if dir.join("topology.json").exists() {
        return vec![dir.to_owned()];
    }
    if depth == 0 {
        return Vec::new();
    }
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let directories = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    directories.flat_map(|entry| clusters(&entry.path(), depth - 1)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sweep_removes_only_what_tests_left() {
        let parent = tempfile::tempdir().unwrap();
        let (dir, logs) = (parent.path().canonicalize().unwrap().join("scratch"), parent.path().join("logs"));
        let scratch = Scratch::at(dir.clone(), "true".into(), logs.clone()).unwrap();
        std::fs::create_dir_all(dir.join("test/run/nodes/master-1")).unwrap();
        for file in ["test/run/topology.json", "test/run/nodes/master-1/log", "file"] {
            std::fs::write(dir.join(file), "text").unwrap();
        }
        let sleep = |tmpdir: &Path| Command::new("sleep").arg("600").env("TMPDIR", tmpdir).spawn().unwrap();
        let (mut left, mut other) = (sleep(&dir), sleep(&dir.with_file_name("scratch-2")));
        wait("the process to start", || Ok(scratch.processes()?.pop())).unwrap();

        scratch.sweep().unwrap();
        assert!(!left.wait().unwrap().success());
        assert!(other.try_wait().unwrap().is_none());
        assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0);
        assert_eq!(std::fs::read_to_string(logs.join("run/nodes/master-1/log")).unwrap(), "text");
        other.kill().unwrap();
        other.wait().unwrap();
    }

    #[test]
    fn a_link_is_not_used_as_the_directory() {
        let parent = tempfile::tempdir().unwrap();
        let link = parent.path().join("link");
        std::os::unix::fs::symlink(parent.path(), &link).unwrap();
        let error = Scratch::at(link, "true".into(), "logs".into()).err().unwrap().to_string();
        assert!(error.contains("is not a directory of this user"), "{error}");
    }
}
