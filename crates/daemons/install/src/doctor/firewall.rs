//! Checks that the host's firewall accepts the connections that a member needs, from the hosts that make them.

use super::{Finding, Level};
use crate::Config;
use cli_support::connection;
use member::config::{MasterConfig, WorkerConfig, host_of};
use netd::filters::{Blocked, Connection, Firewall, Source};
use std::net::IpAddr;

const CHECK: &str = "firewall";

pub(super) fn read() -> anyhow::Result<Firewall> {
    Ok(cli_support::multi_thread("doctor", 1)?.block_on(Firewall::read())?)
}

pub(super) fn check(connections: &[Connection]) -> Finding {
    finding(read().map(|firewall| firewall.check(connections)), "no input chain blocks this member's ports")
}

pub(super) fn check_forwarding(worker: &WorkerConfig) -> Finding {
    finding(read().and_then(|firewall| forwarding(&firewall, worker)), "no forward chain blocks the traffic of pods")
}

fn forwarding(firewall: &Firewall, worker: &WorkerConfig) -> anyhow::Result<Option<Blocked>> {
    let interfaces = crate::host::interfaces()?;
    let uplink = interfaces.iter().find(|one| one.address.addr().to_string() == worker.address);
    // Without an address, this stands for an interface that no rule names.
    let uplink = uplink.map_or("uplink", |one| &one.name);
    let checking = firewall.check_forwarding(uplink, worker.address.contains(':'));
    Ok(cli_support::multi_thread("doctor", 1)?.block_on(checking)?)
}

fn finding(result: anyhow::Result<Option<Blocked>>, if_open: &str) -> Finding {
    match result {
        Ok(None) => Finding::ok(CHECK, if_open),
        Ok(Some(Blocked { connections, remedy })) => {
            Finding::new(Level::Warning, CHECK, format!("the firewall drops {connections}"), remedy)
        }
        Err(error) => {
            let message = format!("cannot read the rules: {error:#}");
            Finding::new(Level::Warning, CHECK, message, "Install nftables, and run this command as root.")
        }
    }
}

/// The connections that are dropped before these members have started. A firewall that cannot be read is not reported.
pub(crate) fn blocked_at_first(configs: &[Config]) -> Vec<Blocked> {
    let Ok(firewall) = read() else { return Vec::new() };
    let needed = configs.iter().flat_map(|config| match config {
        Config::Master(master) => of_master(master, &Peers::of_join(master)),
        Config::Worker(worker) => of_worker(worker, &[]),
    });
    let forwarded = configs.iter().filter_map(|config| match config {
        Config::Worker(worker) => forwarding(&firewall, worker).ok()?,
        Config::Master(_) => None,
    });
    firewall.check(&Vec::from_iter(needed)).into_iter().chain(forwarded).collect()
}

/// A connection from anywhere to a member with this address.
pub(super) fn open(address: &str, protocol: &'static str, port: u16) -> Connection {
    Connection { source: Source::Anywhere, protocol, port, is_ipv6: address.contains(':'), is_translated: false }
}

fn from_host(address: IpAddr, protocol: &'static str, port: u16) -> Connection {
    Connection { source: Source::Host(address), protocol, port, is_ipv6: address.is_ipv6(), is_translated: false }
}

/// An address in the subnet of this host's pods, once a worker has run.
fn local_pods(is_ipv6: bool) -> Source {
    let interfaces = crate::host::interfaces().unwrap_or_default();
    let mut of_bridge = interfaces.iter().filter(|one| one.name == netplan::BRIDGE).map(|one| one.address.addr());
    Source::Pods(of_bridge.find(|address| address.is_ipv6() == is_ipv6))
}

/// The other hosts that connect to a master.
#[derive(Default)]
pub(super) struct Peers {
    masters: Vec<IpAddr>,
    workers: Vec<IpAddr>,
}

impl Peers {
    fn of_join(master: &MasterConfig) -> Peers {
        let masters = master.join.iter().filter_map(|join| host_of(&join.server).parse().ok());
        // No connection comes from the VIP.
        let masters = masters.filter(|address| master.vip.as_ref().is_none_or(|vip| vip.address != *address));
        Peers { masters: masters.collect(), workers: Vec::new() }
    }

    /// Asks the cluster. If no master responds, only the configuration names other hosts.
    pub(super) fn of(master: &MasterConfig) -> Peers {
        let Ok(access) = member::own_access(master) else { return Peers::of_join(master) };
        // A master whose Raft port is closed does not learn the membership.
        let servers = std::iter::once(access.clone()).chain(master.join.iter().map(|join| access.at(&join.server)));
        let mut statuses = servers.filter_map(|server| Some((connection::cluster_status(&server).ok()?, server)));
        let Some((status, server)) = statuses.find(|(status, _)| !status.members.is_empty()) else {
            return Peers::of_join(master);
        };
        let nodes = connection::nodes(&server).unwrap_or_default();
        Peers {
            masters: status.members.iter().filter_map(|member| host_of(&member.peer_addr).parse().ok()).collect(),
            workers: nodes
                .values()
                .flat_map(|node| objects::kinds::node::internal_addresses(node).into_iter().take(1))
                .collect(),
        }
    }
}

pub(super) fn of_master(master: &MasterConfig, peers: &Peers) -> Vec<Connection> {
    let is_other = |address: &&IpAddr| address.to_string() != master.address;
    let to_api = peers
        .masters
        .iter()
        .chain(&peers.workers)
        .filter(is_other)
        .map(|address| from_host(*address, "tcp", master.api_port));
    let to_raft = peers.masters.iter().filter(is_other).map(|address| from_host(*address, "tcp", master.peer_port));
    to_api.chain(to_raft).collect()
}

/// `tunnels` has the other ends of this worker's VXLAN device.
pub(super) fn of_worker(worker: &WorkerConfig, tunnels: &[IpAddr]) -> Vec<Connection> {
    let is_ipv6 = worker.address.contains(':');
    let source = local_pods(is_ipv6);
    let from_pods = |protocol, port| Connection { source, protocol, port, is_ipv6, is_translated: true };
    let ingress = [worker.ingress.http_port, worker.ingress.https_port];
    let mut needed = Vec::from_iter(ingress.map(|port| open(&worker.address, "tcp", port)));
    if worker.runtime != "process" {
        needed.extend(["udp", "tcp"].map(|protocol| from_pods(protocol, netplan::DNS_PORT)));
        let metrics = from_pods("tcp", worker.metrics_port.unwrap_or(member::worker::KUBELET_PORT));
        needed.push(Connection { is_translated: false, ..metrics });
        // Pods reach the API of a master on their own host without leaving it.
        let own_masters = worker.masters.iter().filter(|master| host_of(master) == worker.address);
        needed.extend(
            own_masters.filter_map(|master| master.rsplit_once(':')?.1.parse().ok()).map(|port| from_pods("tcp", port)),
        );
        needed.extend(tunnels.iter().map(|address| from_host(*address, "udp", netplan::TUNNEL_PORT)));
    }
    needed.retain(|connection| connection.port != 0);
    needed
}

/// The workers that this one reaches through VXLAN. Without the device, there are none.
pub(super) fn tunnels() -> Vec<IpAddr> {
    let listed = std::process::Command::new("bridge").args(["fdb", "show", "dev", netplan::TUNNEL]).output();
    let text = listed.map(|listed| String::from_utf8_lossy(&listed.stdout).into_owned()).unwrap_or_default();
    text.lines().filter_map(|line| line.split(' ').skip_while(|word| *word != "dst").nth(1)?.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn shown(connections: Vec<Connection>) -> String {
        let show = |one: &Connection| match one.source {
            Source::Anywhere => format!("*:{}", one.port),
            Source::Pods(_) => format!("pods:{}", one.port),
            Source::Host(address) => format!("{address}:{}", one.port),
        };
        Vec::from_iter(connections.iter().map(show)).join(" ")
    }

    #[test]
    fn a_masters_ports_are_needed_only_from_other_members() {
        let master = serde_json::from_value(json!({"name": "", "dataDir": "/d", "address": "10.0.0.1"})).unwrap();
        let [own, other, worker] = [1, 2, 11].map(|host| IpAddr::from([10, 0, 0, host]));
        assert_eq!(shown(of_master(&master, &Peers { masters: vec![own], workers: vec![own] })), "");
        let peers = Peers { masters: vec![own, other], workers: vec![worker] };
        assert_eq!(shown(of_master(&master, &peers)), "10.0.0.2:6443 10.0.0.11:6443 10.0.0.2:6444");
    }

    #[test]
    fn only_a_workers_ingress_is_needed_from_anywhere() {
        let worker =
            json!({"name": "", "dataDir": "/d", "address": "10.0.0.1", "masters": ["10.0.0.1:6443", "10.0.0.2:7443"]});
        assert_eq!(
            shown(of_worker(&serde_json::from_value(worker).unwrap(), &[[10, 1, 0, 1].into()])),
            "*:80 *:443 pods:10053 pods:10053 pods:10250 pods:6443 10.1.0.1:8472"
        );
    }
}
