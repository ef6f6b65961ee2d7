//! The routes, tunnel and CNI configuration of a node.
//!
//! Another node's pods are reached directly if that node is on a link of this one, and through VXLAN otherwise.

use crate::model::Node;
use crate::{BRIDGE, Cluster, TUNNEL};
use ipnet::IpNet;
use objects::json;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Marks our routes, so that no others are touched.
pub const ROUTE_PROTOCOL: &str = "98";
const DEFAULT_MTU: u32 = 1_500;

/// An address of this machine, with its network.
#[derive(Clone, Debug, PartialEq)]
pub struct Link {
    pub name: String,
    pub network: IpNet,
    pub mtu: u32,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Route {
    /// Through a node on the same link.
    Direct(IpAddr),
    /// Through the tunnel, to the first address of the destination network.
    Tunnel,
    /// To the bridge. A Service range needs some route, or `connect` fails before the address is translated.
    Bridge,
    /// Through WireGuard.
    Encrypted { source: IpAddr, mtu: Option<u16> },
}

#[derive(Clone, Debug, PartialEq)]
pub struct Tunnel {
    pub local: IpAddr,
    pub mac: String,
    /// By the primary address of each peer: its tunnel's MAC address and its next hops.
    pub peers: BTreeMap<IpAddr, (String, Vec<IpAddr>)>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Host {
    pub pod_cidrs: Vec<IpNet>,
    pub dns: Option<IpAddr>,
    pub routes: BTreeMap<IpNet, Route>,
    pub tunnel: Option<Tunnel>,
    /// The MTU of new pods and of the tunnel.
    pub mtu: u32,
}

/// A locally administered MAC address that follows from a text, so that nodes need not exchange theirs.
pub fn mac(text: &str) -> String {
    let digest = crate::nft::digest_name("", text);
    (0..5).fold("02".to_string(), |mac, i| format!("{mac}:{}", &digest[1 + 2 * i..3 + 2 * i]))
}

/// The MTU of the link that has the node's primary address.
pub(crate) fn link_mtu(node: &Node, links: &[Link]) -> u32 {
    links.iter().find(|link| Some(&link.network.addr()) == node.addresses.first()).map_or(DEFAULT_MTU, |link| link.mtu)
}

pub fn plan(cluster: &Cluster, name: &str, links: &[Link]) -> Host {
    let Some(own) = cluster.nodes.get(name) else { return Host::default() };
    let primary = own.addresses.first().copied();
    let mtu = link_mtu(own, links);
    let mut host = Host { pod_cidrs: own.pod_cidrs.clone(), dns: cluster.settings.dns, mtu, ..Host::default() };
    host.routes.extend(cluster.settings.service_cidrs.iter().map(|cidr| (*cidr, Route::Bridge)));
    let in_family =
        |node: &Node, like: IpAddr| node.addresses.iter().copied().find(|own| own.is_ipv4() == like.is_ipv4());
    // Both nodes must decide alike, so each address must be in the network of the other node's own address.
    let shares_link = |peer: &Node, address: IpAddr| {
        let Some(own) = in_family(own, address) else { return false };
        links.iter().any(|link| link.network.addr() == own && link.network.contains(&address))
            && peer.links.iter().all(|link| link.addr() != address || link.contains(&own))
    };
    let mut peers: BTreeMap<IpAddr, (String, Vec<IpAddr>)> = BTreeMap::new();
    for (peer_name, peer) in cluster.nodes.iter().filter(|(other, _)| *other != name) {
        for cidr in peer.pod_cidrs.iter().map(IpNet::trunc).filter(|cidr| !own.pod_cidrs.contains(cidr)) {
            let direct = in_family(peer, cidr.addr())
                .filter(|address| shares_link(peer, *address) && !cluster.settings.always_vxlan);
            if let Some(gateway) = direct {
                host.routes.insert(cidr, Route::Direct(gateway));
            } else if let Some(remote) = primary.and_then(|primary| in_family(peer, primary)) {
                host.routes.insert(cidr, Route::Tunnel);
                peers.entry(remote).or_insert_with(|| (mac(peer_name), Vec::new())).1.push(cidr.network());
            }
        }
    }
    if let Some(local) = primary.filter(|_| !peers.is_empty()) {
        // The outer IP header, 8 bytes each of UDP and VXLAN, and the inner Ethernet header.
        host.mtu = mtu.saturating_sub(if local.is_ipv4() { 50 } else { 70 });
        host.tunnel = Some(Tunnel { local, mac: mac(name), peers });
    }
    host
}

impl Host {
    /// The `ip -batch` lines that turn the routes that `ip route show proto 98` printed into the planned ones.
    /// `ip` takes the family from each prefix; it does not accept `-6` inside a batch.
    pub fn route_commands(&self, shown: &str) -> Vec<String> {
        let parse = |line: &str| {
            let words: Vec<&str> = line.split_whitespace().collect();
            let after =
                |word: &str| words.iter().position(|one| *one == word).and_then(|at| words.get(at + 1)).copied();
            let first = words.first()?;
            let cidr = first.parse::<IpNet>().ok().or_else(|| Some(first.parse::<IpAddr>().ok()?.into()))?;
            let route = match after("dev") {
                Some(TUNNEL) => Route::Tunnel,
                Some(BRIDGE) => Route::Bridge,
                Some(mesh::DEVICE) => Route::Encrypted {
                    // An IPv6 route loses its source when the host does.
                    source: after("src").and_then(|text| text.parse().ok()).unwrap_or(cidr.addr()),
                    mtu: after("mtu").and_then(|text| text.parse().ok()),
                },
                _ => Route::Direct(after("via")?.parse().ok()?),
            };
            Some((cidr, route))
        };
        let present: BTreeMap<IpNet, Route> = shown.lines().filter_map(parse).collect();
        let stale = present.keys().filter(|cidr| !self.routes.contains_key(cidr));
        let mut commands: Vec<String> = stale.map(|cidr| format!("route del {cidr} proto {ROUTE_PROTOCOL}")).collect();
        for (cidr, route) in self.routes.iter().filter(|(cidr, route)| present.get(cidr) != Some(route)) {
            let way = match route {
                Route::Direct(gateway) => format!("via {gateway}"),
                Route::Tunnel => format!("via {} dev {TUNNEL} onlink", cidr.network()),
                Route::Bridge => format!("dev {BRIDGE}"),
                Route::Encrypted { source, mtu } => {
                    format!(
                        "dev {} src {source}{}",
                        mesh::DEVICE,
                        mtu.map(|mtu| format!(" mtu {mtu}")).unwrap_or_default()
                    )
                }
            };
            // Adding fails, and is reported, if another program has a route to the same network.
            let mut verb = if present.contains_key(cidr) { "replace" } else { "add" };
            if present.contains_key(cidr) && *route == Route::Tunnel && cidr.addr().is_ipv6() {
                // Linux rejects an IPv6 `onlink` gateway that the old route reaches through another device.
                commands.push(format!("route del {cidr} proto {ROUTE_PROTOCOL}"));
                verb = "add";
            }
            commands.push(format!("route {verb} {cidr} {way} proto {ROUTE_PROTOCOL}"));
        }
        commands
    }

    /// The CNI configuration of this node's pods. `ipam` is the directory of the allocated addresses.
    pub fn cni(&self, plugin: &str, ipam: &str) -> String {
        let ranges: Vec<_> = self.pod_cidrs.iter().map(|cidr| json!([{"subnet": cidr.to_string()}])).collect();
        let defaults: BTreeSet<&str> =
            self.pod_cidrs.iter().map(|cidr| if cidr.addr().is_ipv4() { "0.0.0.0/0" } else { "::/0" }).collect();
        let routes: Vec<_> = defaults.into_iter().map(|dst| json!({"dst": dst})).collect();
        let bridge = json!({
            // Our own rules masquerade only what leaves the cluster.
            "type": plugin, "bridge": BRIDGE, "isGateway": true, "ipMasq": false, "hairpinMode": true, "mtu": self.mtu,
            // After a restore the node may get another range while the bridge still has the old address.
            "forceAddress": true,
            "ipam": {"type": "host-local", "dataDir": ipam, "ranges": ranges, "routes": routes},
        });
        json!({"cniVersion": "0.4.0", "name": "balsa", "plugins": [bridge]}).to_string()
    }
}
