//! The accidents of operators, for `balsa chaos`: a missing disk, a reverted snapshot, a clone and a changed address.
//!
//! Each acts on a member that has ended, apart from a clone.

use super::cluster::Cluster;
use super::topology::{Mode, Topology, WORKERS_MAX};
use super::{disk, down, leftovers, network};
use anyhow::{Context, Result, bail};
use member::config::WorkerConfig;
use member::files::DataDir;
use member::startup::record_path;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The image of a disk that is missing, next to where it belongs.
const MISSING_IMAGE: &str = "disk.missing";
/// In a member's directory.
const SNAPSHOT: &str = "snapshot";
/// What a clone takes along. With the stored pods, it would run the application's pods for a moment.
const CLONED: [&str; 5] = ["identity.json", "ca.crt", "worker.crt", "worker.key", "encryption.key"];

fn copy(from: &Path, to: &Path) -> Result<()> {
    let output =
        Command::new("cp").args(["-a", "--one-file-system", "--no-target-directory"]).args([from, to]).output();
    let output = output.context("starting cp")?;
    if !output.status.success() {
        bail!("copying {}: {}", from.display(), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

impl Cluster {
    /// Unmounts a master's disk, and keeps `start` from mounting it.
    pub fn lose_disk(&self, name: &str) -> Result<()> {
        disk::unmount(self, name)?;
        Ok(std::fs::rename(self.node_dir(name).join(disk::IMAGE), self.node_dir(name).join(MISSING_IMAGE))?)
    }

    pub fn return_disk(&self, name: &str) -> Result<()> {
        let missing = self.node_dir(name).join(MISSING_IMAGE);
        if missing.exists() {
            std::fs::rename(missing, self.node_dir(name).join(disk::IMAGE))?;
        }
        Ok(())
    }

    /// What a snapshot of a master's whole machine holds, and where the copy is.
    fn snapshot_parts(&self, name: &str) -> Result<[(PathBuf, PathBuf); 2]> {
        let (record, snapshot) =
            (record_path(&self.node_dir(name).join("config.yaml")), self.node_dir(name).join(SNAPSHOT));
        Ok([(self.own_data(name)?, snapshot.join("data")), (record, snapshot.join("record"))])
    }

    pub fn take_snapshot(&self, name: &str) -> Result<()> {
        self.drop_snapshot(name)?;
        std::fs::create_dir(self.node_dir(name).join(SNAPSHOT))?;
        self.snapshot_parts(name)?.iter().filter(|(own, _)| own.exists()).try_for_each(|(own, saved)| copy(own, saved))
    }

    pub fn revert_to_snapshot(&self, name: &str) -> Result<()> {
        runtime::tree::empty(&self.own_data(name)?)?;
        let parts = self.snapshot_parts(name)?;
        parts.iter().filter(|(_, saved)| saved.exists()).try_for_each(|(own, saved)| copy(saved, own))
    }

    pub fn drop_snapshot(&self, name: &str) -> Result<()> {
        leftovers::remove_dir(&self.node_dir(name).join(SNAPSHOT))
    }

    /// Gives a member's host another address, and leaves its configuration. `heal` gives the address back.
    pub fn change_address(&self, name: &str) -> Result<()> {
        network::readdress(&self.topology, name, &self.topology.address(name), &self.topology.other_address(name))
    }

    pub fn restore_address(&self, name: &str) -> Result<()> {
        network::readdress(&self.topology, name, &self.topology.other_address(name), &self.topology.address(name))
    }

    /// Starts another host with a worker's name and certificate. It is a member under the name `clone_name`.
    pub fn start_clone(&self, worker: &str) -> Result<()> {
        let name = clone_name(worker);
        let (dir, data) = (self.node_dir(&name), self.data(&name));
        std::fs::create_dir(&dir).with_context(|| format!("creating {name}, the host of the clone"))?;
        std::fs::write(dir.join("clone"), worker)?;
        DataDir::create(&data.0)?;
        for file in CLONED.iter().filter(|file| self.data(worker).path(file).exists()) {
            std::fs::copy(self.data(worker).path(file), data.path(file))?;
        }
        let address = self.topology.own_address(&name);
        let config = WorkerConfig {
            secondary_address: self.topology.ipv6_of(&address).and_then(|text| text.parse().ok()),
            address,
            kubelet_dir: Some(data.run_dir()?.join("kubelet")),
            data_dir: data.0,
            ..WorkerConfig::load(&self.node_dir(worker).join("config.yaml"))?
        };
        DataDir(dir).write("config.yaml", &serde_json::to_string_pretty(&config)?)?;
        if self.topology.mode == Mode::Namespaces {
            network::ensure(&self.topology, std::slice::from_ref(&name))?;
        }
        self.start(&name).map(drop)
    }

    /// For these members, or for all if none is named.
    pub(super) fn undo_accidents(&self, names: &[String]) -> Result<()> {
        names.iter().try_for_each(|name| self.check_name(name))?;
        for name in if names.is_empty() { self.names() } else { names.to_vec() } {
            self.return_disk(&name)?;
            if name.starts_with("worker-") {
                self.remove_clone(&name)?;
            }
            if self.has_hosts() {
                self.restore_address(&name)?;
                self.block(&name, None)?;
            }
        }
        Ok(())
    }

    /// Removes the clone of a worker, if it has one, and lets the worker start even if it has lost its name to the clone.
    pub fn remove_clone(&self, worker: &str) -> Result<()> {
        let name = clone_name(worker);
        if !self.node_dir(&name).join("clone").exists() {
            return Ok(());
        }
        down::end_member(self, &name)?;
        leftovers::remove_dir(&self.node_dir(&name))?;
        self.data(worker).remove(member::files::DUPLICATE)
    }
}

/// Counted down from the highest number, which a cluster is the least likely to use.
pub fn clone_name(worker: &str) -> String {
    format!("worker-{}", (WORKERS_MAX + 1).saturating_sub(Topology::number(worker)))
}
