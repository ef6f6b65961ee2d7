//! The routers of `balsa dev up --nat`. Each is a network namespace with nftables rules.

use crate::network::{exists, ip, make_namespace, nft};
use crate::topology::Topology;
use anyhow::Result;
use serde::{Deserialize, Serialize};

/// All workers have the same one, as in homes with the same kind of router.
pub(crate) const WORKER_ADDRESS: &str = "192.168.77.2";
const ROUTER_ADDRESS: &str = "192.168.77.1";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Nat {
    /// Keeps source ports, which allows direct paths.
    KeepPorts,
    /// Chooses a random port for each destination, so workers need a relay.
    RandomPorts,
    /// Drops all UDP except DNS.
    NoUdp,
}

fn rules(nat: Nat) -> String {
    let ports = if nat == Nat::KeepPorts { "" } else { "fully-random" };
    let udp = if nat == Nat::NoUdp { "iifname lan udp dport != 53 drop;" } else { "" };
    format!(
        "table ip router {{
            chain postrouting {{ type nat hook postrouting priority 100; oifname eth0 masquerade {ports}; }}
            chain input {{ type filter hook input priority 0; iifname eth0 drop; }}
            chain forward {{ type filter hook forward priority 0; iifname eth0 ct state new drop; {udp} }}
        }}\n"
    )
}

/// Creates a worker's namespace behind its router, which is on the cluster's link.
pub(crate) fn connect(topology: &Topology, name: &str, nat: Nat) -> Result<()> {
    let (router, worker) = (topology.linked_namespace(name), topology.namespace(name));
    if exists(&worker)? {
        ip(&format!("netns del {worker}"))?;
    }
    make_namespace(&worker)?;
    ip(&format!("-n {worker} link add name eth0 type veth peer name lan netns {router}"))?;
    for (namespace, device, address) in [(&router, "lan", ROUTER_ADDRESS), (&worker, "eth0", WORKER_ADDRESS)] {
        ip(&format!("-n {namespace} addr add {address}/24 dev {device}"))?;
        ip(&format!("-n {namespace} link set {device} up"))?;
    }
    ip(&format!("-n {worker} route add default via {ROUTER_ADDRESS}"))?;
    crate::network::run("ip", &["netns", "exec", &router, "tee", "/proc/sys/net/ipv4/ip_forward"], "1")?;
    nft(&router, &rules(nat))
}
