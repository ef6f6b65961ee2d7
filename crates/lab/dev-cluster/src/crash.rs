//! The crash of a host, and its boot.

use crate::cluster::Cluster;
use crate::disk::{self, Disk};
use crate::{down, leftovers, network};
use anyhow::{Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

impl Cluster {
    /// All members on the hosts of these members.
    pub fn on_hosts_of(&self, names: &[String]) -> Vec<String> {
        let hosts: Vec<String> = names.iter().map(|name| self.topology.host_of(name)).collect();
        self.names().into_iter().filter(|name| hosts.contains(&self.topology.host_of(name))).collect()
    }

    /// Ends everything on the hosts of these members, and leaves only their disks. Returns the members on those hosts.
    pub fn crash(&self, names: &[String]) -> Result<Vec<String>> {
        names.iter().try_for_each(|name| self.check_name(name))?;
        if !self.has_hosts() {
            bail!(
                "cannot crash a host: the members of this cluster share the loopback interface. Create the cluster as \
                 root, or use `balsa dev kill`"
            );
        }
        let names = self.on_hosts_of(names);
        // First, because the kernel closes the connections of a process that ends, and a crashed host does not.
        names.iter().try_for_each(|name| network::unplug(&self.topology, name))?;
        for name in &names {
            if let Ok(disk) = Disk::of(self, name) {
                disk.cut_power()?;
            }
            if let Some(process) = self.process(name) {
                // It may have ended meanwhile. `end_processes` waits for it.
                kill(Pid::from_raw(process.pid), Signal::SIGKILL).unwrap_or_default();
            }
        }
        names.iter().try_for_each(|name| down::end_processes(self, name).map(drop))?;
        self.reap();
        for name in &names {
            network::remove_host(&self.topology, name)?;
            if disk::has(self, name) {
                disk::unmount(self, name)?;
            }
            leftovers::unmount_below_member(&self.dir, &self.node_dir(name))?;
        }
        Ok(names)
    }

    /// Whether a member's host has not booted since a crash.
    pub(super) fn is_off(&self, name: &str) -> Result<bool> {
        Ok(self.has_hosts() && !network::exists(&self.topology.namespace(name))?)
    }

    /// Gives a host that is off a new network namespace. A cut that includes it stays.
    pub(super) fn boot(&self, name: &str) -> Result<()> {
        if !self.is_off(name)? {
            return Ok(());
        }
        network::ensure(&self.topology, &[name.into()])?;
        let cuts = self.cuts()?;
        if cuts.is_empty() { Ok(()) } else { network::apply_cuts(&self.topology, &cuts) }
    }
}
