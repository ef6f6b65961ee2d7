//! The addresses at which a worker can probe other nodes, and the announcing nodes that it stands by for.

use crate::Cluster;
use crate::model::Node;
use compact_str::CompactString;
use ipnet::IpNet;
use mesh::subnets::Subnets;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The number of neighbours that probe a node which announces an address. Some of them may be down themselves.
const STANDBYS: usize = 4;

#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) node: CompactString,
    /// The gateway of a pod subnet, or a node's own address.
    pub(super) address: IpAddr,
}

/// The other nodes, by their subnets and addresses.
#[derive(Debug, Default)]
pub struct Targets(Subnets<Target>);

/// The subnets and addresses of a node, apart from those of this one. Nodes behind NAT can share a private address.
pub(super) fn networks<'a>(node: &'a Node, own: &'a Node) -> impl Iterator<Item = IpNet> + 'a {
    let subnets = node.pod_cidrs.iter().filter(|subnet| !own.pod_cidrs.contains(subnet)).map(IpNet::trunc);
    subnets.chain(node.addresses.iter().filter(|address| !own.has(**address)).map(|address| IpNet::from(*address)))
}

/// The second address of a subnet, or its only one.
fn gateway(network: IpNet) -> IpAddr {
    network.hosts().find(|address| *address != network.network()).unwrap_or(network.network())
}

impl Targets {
    pub fn of(cluster: &Cluster, name: &str) -> Targets {
        let (mut targets, Some(own)) = (Subnets::default(), cluster.nodes.get(name)) else { return Targets::default() };
        let others = cluster.nodes.iter().filter(|(other, _)| *other != name);
        let mut all = Vec::from_iter(others.flat_map(|(name, node)| networks(node, own).map(move |one| (name, one))));
        // A node chooses its own addresses, and must not take over another's subnet with one.
        all.sort_by_key(|(_, network)| network.prefix_len() == network.max_prefix_len());
        for (node, network) in all {
            targets.insert(network, Target { node: node.clone(), address: gateway(network) });
        }
        Targets(targets)
    }

    pub(super) fn of_destination(&self, destination: IpAddr) -> Option<&Target> {
        self.0.owner(destination)
    }
}

/// The nodes that announce an address of the pool.
pub fn announcers(cluster: &Cluster) -> BTreeSet<CompactString> {
    cluster.services.values().filter_map(|service| service.external.as_ref()?.announcer.clone()).collect()
}

/// The address of a node on one of this node's links. Another site can use the same private network.
fn address_on_link(node: &Node, own: &Node) -> Option<IpAddr> {
    let router = |node: &Node| if node.is_behind_nat() { node.tunnel.map(|identity| identity.seen_at) } else { None };
    if router(node).zip(router(own)).is_some_and(|(one, other)| one != other) {
        return None;
    }
    let mut addresses = node.addresses.iter().copied().chain(node.links.iter().map(IpNet::addr));
    addresses.find(|address| !own.has(*address) && own.links.iter().any(|link| link.contains(address)))
}

/// The announcers among the neighbours that precede this node by name, each with its address. They are probed on the link,
/// where their pool addresses are, and not through a tunnel.
pub fn standing_by(
    cluster: &Cluster,
    name: &str,
    announcers: &BTreeSet<CompactString>,
) -> Vec<(CompactString, IpAddr)> {
    let Some(own) = cluster.nodes.get(name) else { return Vec::new() };
    let before = cluster.nodes.iter().rev().filter(|(other, _)| other.as_str() < name);
    let after = cluster.nodes.iter().rev().take_while(|(other, _)| other.as_str() > name);
    let neighbours = before.chain(after).filter_map(|(name, node)| Some((name.clone(), address_on_link(node, own)?)));
    neighbours.take(STANDBYS).filter(|(name, _)| announcers.contains(name)).collect()
}
