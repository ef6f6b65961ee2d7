//! Lets NetworkPolicies admit the ingress proxies of other nodes, and nothing else from those nodes.
//!
//! A proxy connects to the pods of another node from its own node's pod gateway, which no other traffic between nodes uses.
//!
//! Workers of feature level 6 know only a DSCP value, which some networks reset. So a node also sets that value on the first
//! packets of the proxy's connections to pods, and clears it on all other packets to pods.

use super::ranges::{self, Range};
use super::{Context, of_family};
use crate::model::{Node, PolicyPeer};
use crate::nft::{Family, Items};
use crate::peers::Group;
use ipnet::IpNet;
use objects::selector::Labels;
use std::net::IpAddr;

/// The packet mark of the proxy's sockets. kube-proxy, Calico, Cilium and Tailscale use other bits.
pub const PROXY_MARK: u32 = 0x1000;
/// Policies see the proxy as a pod in `kube-system` with this label.
pub const PROXY_LABEL: (&str, &str) = ("app.kubernetes.io/name", "balsa-ingress");
/// The worker has these rules. Packets from any other node can carry a value that a client chose.
pub const PROXY_PEER_CAPABILITY: &str = "proxy-peer";
/// The worker recognizes the proxies of other nodes by their source addresses.
pub const PROXY_SOURCE_CAPABILITY: &str = "proxy-source";
/// RFC 2474 leaves the values that end in binary 11 for local use.
const DSCP: u8 = 7;

/// The second address of a pod subnet belongs to the node's bridge.
fn gateways(node: &Node, f: Family) -> impl Iterator<Item = IpAddr> {
    let gateway = |subnet: IpNet| match subnet.network() {
        IpAddr::V4(first) => IpAddr::V4((first.to_bits() | 1).into()),
        IpAddr::V6(first) => IpAddr::V6((first.to_bits() | 1).into()),
    };
    of_family(&node.pod_cidrs, f).into_iter().map(gateway)
}

/// Through the tunnel, a node uses the first address of its subnet.
fn node_sources(node: &Node, f: Family) -> impl Iterator<Item = IpAddr> {
    let all = node.addresses.iter().copied().chain(node.pod_cidrs.iter().map(IpNet::network));
    all.filter(move |address| Family::of(*address) == f)
}

/// The rule that gives the proxy its source address.
pub(super) fn source_rule(context: Context, f: Family, items: &mut Items) -> Option<String> {
    let own = gateways(context.node, f).next()?;
    let others = context.cluster.nodes.values().filter(|node| node.knows_proxy_source && *node != context.node);
    let subnets = others.flat_map(|node| of_family(&node.pod_cidrs, f));
    let subnets = ranges::merged(subnets.map(|subnet| ranges::of_network(&subnet)).collect());
    if subnets.is_empty() {
        return None;
    }
    let set = ranges::address_set(items, f, subnets);
    Some(format!("meta mark {PROXY_MARK} {f} daddr @{set} snat to {own}"))
}

/// An `ipBlock` that admits a node also admits its proxy. `blocks` are merged.
pub(super) fn of_blocks(context: Context, f: Family, blocks: &[Range], items: &mut Items) -> Option<String> {
    if blocks.is_empty() {
        return None;
    }
    let is_admitted = |address: IpAddr| {
        let (number, _) = ranges::of_network(&address.into());
        blocks.get(blocks.partition_point(|(_, last)| *last < number)).is_some_and(|(first, _)| *first <= number)
    };
    let nodes = context.cluster.nodes.values().filter(|node| node.knows_proxy_source);
    let admitted = nodes.filter(|node| node_sources(node, f).any(is_admitted));
    let missing = admitted.flat_map(|node| gateways(node, f)).filter(|gateway| !is_admitted(*gateway));
    let missing = ranges::merged(missing.map(|gateway| ranges::of_network(&gateway.into())).collect());
    if missing.is_empty() {
        return None;
    }
    Some(format!("{f} saddr @{} ", ranges::address_set(items, f, missing)))
}

pub(super) fn plan(context: Context, f: Family, items: &mut Items) {
    items.set(f, "proxies", format!("type {}", f.address_type()));
    items.set(f, "proxy_sources", format!("type {}", f.address_type()));
    for node in context.cluster.nodes.values().filter(|node| node.marks_proxy) {
        node_sources(node, f).for_each(|address| items.element(f, "proxies", address, ""));
        gateways(node, f).for_each(|address| items.element(f, "proxy_sources", address, ""));
    }
    let mut lines = vec!["type filter hook postrouting priority -150".to_string()];
    for pods in of_family(&context.cluster.settings.pod_cidrs, f) {
        lines.push(format!("{f} dscp {DSCP} {f} daddr {pods} {f} dscp set 0"));
        lines.push(format!("meta mark {PROXY_MARK} ct state new {f} daddr {pods} {f} dscp set {DSCP}"));
    }
    // Every packet counts, because the proxy keeps its connections open.
    lines.push(format!("meta mark & {PROXY_MARK} != 0 jump {}", super::usage::CHAIN));
    items.chain(f, "mark_proxy", &lines);
}

pub(super) fn is_selected(context: Context, namespace: &str, peer: &PolicyPeer) -> bool {
    let (None, Some(group)) = (&peer.ip_block, Group::of(namespace, peer)) else { return false };
    let is_covered = context.cluster.namespaces.get("kube-system").is_some_and(|own| group.covers("kube-system", own));
    is_covered && group.pods.matches(&Labels::from([(PROXY_LABEL.0.into(), PROXY_LABEL.1.into())]))
}

/// A packet to a node port or a host port left its node with another destination, so its value was not cleared.
pub(super) fn matchers(f: Family) -> [String; 2] {
    [format!("{f} saddr @proxy_sources "), format!("{f} saddr @proxies {f} dscp {DSCP} ct status & dnat == 0 ")]
}
