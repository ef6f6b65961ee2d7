//! Looks at a host of a development cluster from outside: its processes, links, addresses and rules.

use crate::Cluster;
use crate::network::{ip, namespace_path, run};
use anyhow::Result;
use runtime::process_id::ProcessId;

pub struct Host {
    /// Its master, its worker, or both.
    pub members: Vec<String>,
    namespace: String,
    vip: String,
}

impl Cluster {
    /// Empty if the members share the loopback interface.
    pub fn hosts(&self) -> Vec<Host> {
        let names = self.names().into_iter().filter(|name| self.has_hosts() && self.topology.host_of(name) == *name);
        let host = |name: String| Host {
            namespace: self.topology.namespace(&name),
            members: self.on_hosts_of(&[name]),
            vip: self.topology.vip().to_string(),
        };
        names.map(host).collect()
    }
}

impl Host {
    /// The processes in the host's own network namespace.
    pub fn processes(&self) -> Result<Vec<ProcessId>> {
        let pids = ip(&format!("netns pids {}", self.namespace))?;
        Ok(pids.lines().filter_map(|line| line.trim().parse().ok()).map(ProcessId::of).collect())
    }

    pub fn veth_links(&self) -> Result<Vec<String>> {
        let shown = ip(&format!("-n {} -br link show type veth", self.namespace))?;
        Ok(shown.lines().filter_map(|line| line.split(['@', ' ']).next()).map(String::from).collect())
    }

    /// The global addresses, apart from the masters' virtual IP, which any master can have.
    pub fn addresses(&self) -> Result<Vec<String>> {
        let shown = ip(&format!("-n {} -o address show scope global", self.namespace))?;
        let addresses = shown.lines().filter_map(|line| line.split_whitespace().nth(3)?.split('/').next());
        Ok(addresses.filter(|address| *address != self.vip).map(String::from).collect())
    }

    /// The output of `nft list ruleset`.
    pub fn rules(&self) -> Result<String> {
        let inside = format!("--net={}", namespace_path(&self.namespace).display());
        run("nsenter", &[&inside, "nft", "list", "ruleset"], "")
    }
}
