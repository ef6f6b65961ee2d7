//! Lets NetworkPolicies admit the ingress proxies of other nodes, and nothing else from those nodes.
//!
//! A proxy keeps its node's address, which existing policies and applications rely on. Its node sets a DSCP value on the
//! first packets of the proxy's connections to pods, and clears that value on all other packets to pods.

use super::{Context, of_family};
use crate::model::PolicyPeer;
use crate::nft::{Family, Items};
use crate::peers::Group;
use objects::selector::Labels;

/// The packet mark of the proxy's sockets. kube-proxy, Calico, Cilium and Tailscale use other bits.
pub const PROXY_MARK: u32 = 0x1000;
/// Policies see the proxy as a pod in `kube-system` with this label.
pub const PROXY_LABEL: (&str, &str) = ("app.kubernetes.io/name", "balsa-ingress");
/// The worker has these rules. Packets from any other node can carry a value that a client chose.
pub const PROXY_PEER_CAPABILITY: &str = "proxy-peer";
/// RFC 2474 leaves the values that end in binary 11 for local use.
const DSCP: u8 = 7;

pub(super) fn plan(context: Context, f: Family, items: &mut Items) {
    items.set(f, "proxies", format!("type {}", f.address_type()));
    for node in context.cluster.nodes.values().filter(|node| node.marks_proxy) {
        // Through the tunnel, a node uses the first address of its subnet.
        let sources = node.addresses.iter().copied().chain(node.pod_cidrs.iter().map(ipnet::IpNet::network));
        for address in sources.filter(|address| Family::of(*address) == f) {
            items.element(f, "proxies", address, "");
        }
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
pub(super) fn matcher(f: Family) -> String {
    format!("{f} saddr @proxies {f} dscp {DSCP} ct status & dnat == 0 ")
}
