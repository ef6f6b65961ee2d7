//! Plans a node's part of the encrypted network: its peers, what each may send, and the routes into the tunnel.
//!
//! A node's tunnel address is the first address of its pod subnet, as with VXLAN. A node keeps using its own address where
//! it did before, so that the switch changes no source that a NetworkPolicy sees.

mod addresses;

pub use addresses::is_site_local;

use crate::Cluster;
use crate::host::{Host, Link, Route};
use crate::model::Node;
use addresses::{ADDRESSES_MAX, Addresses, Claim};
use ipnet::IpNet;
use mesh::config::{Config, Peer};
use mesh::status::Reason;
use mesh::subnets::Subnets;
use mesh::{MTU_MAX, MTU_MIN, OVERHEAD_BYTES, PORT, Phase, PublicKey};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;

/// The bit of the packet mark that routes a packet for a node's address into the tunnel. In the connection mark, it means
/// that the connection arrives through the tunnel, or may have. It is not a bit of 51820, which wg-quick uses.
pub const TUNNEL_MARK: u32 = 0x400;
/// The bit of the connection mark that means "the source translation survives a change of the route".
pub const PINNED_MARK: u32 = 0x100;
/// The bit of the connection mark that means "another host has sent this in plain text, so none of its pods is the client".
pub const HOST_MARK: u32 = 0x80;
/// The bit of the connection mark that means "this leads to the API, which has TLS, and stays outside the tunnel".
pub const API_MARK: u32 = 0x10;
/// The source ports of the pods' connections to other hosts. They lie below the node ports and the ephemeral ports, and
/// above those of most servers, so a host that has forgotten such a connection can still tell it from its own.
pub const POD_PORTS: RangeInclusive<u16> = 10_000..=29_999;
/// Of the addresses that a worker reports for its host. Every other worker receives them.
pub const LINKS_MAX: usize = 16;
/// Checking all pairs would cost the square of the number of nodes.
const CHECKED_MAX: usize = 32;

/// What the nftables rules depend on.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rules {
    pub phase: Phase,
    /// The source address of this node's own and translated connections, for each subnet and address of another node.
    pub sources: BTreeMap<IpNet, IpAddr>,
    /// The addresses of other nodes that pods and Services reach through the tunnel, or not at all.
    pub hosts: BTreeSet<IpAddr>,
    /// Those of `hosts` whose nodes have a key, and so follow the phases.
    pub peers: BTreeSet<IpAddr>,
    /// Those of `peers` to which no connection may be opened, because nothing shows that their nodes have them.
    pub replies_only: BTreeSet<IpAddr>,
    /// The other addresses of those nodes in the same networks. A connection from before the switch can have one as its
    /// source.
    pub unlisted: BTreeSet<IpAddr>,
    /// The addresses of this node that the host has.
    pub own: Vec<IpAddr>,
    /// The addresses that other nodes can tunnel to this one.
    pub reachable_at: BTreeSet<IpAddr>,
    /// Those of them that a router translates on the way outside the tunnel.
    pub translated: Vec<IpAddr>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    pub rules: Rules,
    /// It lacks the masters' relays.
    pub config: Config,
    pub tunnel_addresses: Vec<IpAddr>,
    pub problems: Vec<String>,
}

/// What only this node knows.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Known {
    /// The addresses at which other nodes, by name, have responded to this node's challenges.
    pub proven: BTreeSet<(String, IpAddr)>,
    /// The phase that this worker has applied since it started.
    pub applied: Option<Phase>,
    /// The peers of `Config::checked` that have received this node's packets.
    pub verified: BTreeSet<PublicKey>,
}

struct Inputs<'a> {
    cluster: &'a Cluster,
    name: &'a str,
    own: &'a Node,
    links: &'a [Link],
    known: &'a Known,
    phase: Phase,
}

fn in_family(addresses: &[IpAddr], like: IpAddr) -> Option<IpAddr> {
    addresses.iter().copied().find(|address| address.is_ipv4() == like.is_ipv4())
}

fn endpoints(node: &Node) -> Vec<SocketAddr> {
    let listed = node.addresses.iter().take(ADDRESSES_MAX).chain(node.public.iter().take(ADDRESSES_MAX));
    let addresses = listed.copied().chain(node.tunnel.map(|one| one.seen_at));
    BTreeSet::from_iter(addresses).into_iter().map(|address| (address, PORT).into()).collect()
}

impl Inputs<'_> {
    fn has_address(&self, address: IpAddr) -> bool {
        self.links.iter().any(|link| link.network.addr() == address)
    }

    fn config(&self) -> Config {
        let settings = &self.cluster.settings;
        let link_mtu = crate::host::link_mtu(self.own, self.links).min(MTU_MAX.into()) as u16;
        let mut config = Config {
            name: self.name.into(),
            generation: self.own.tunnel.map_or(0, |identity| identity.generation),
            mtu: link_mtu.saturating_sub(OVERHEAD_BYTES).max(MTU_MIN),
            inner_networks: [&settings.pod_cidrs[..], &settings.service_cidrs[..]].concat(),
            ..Config::default()
        };
        for relay in &settings.encryption.relays {
            if relay == self.name {
                config.relaying = Some(settings.encryption.relaying);
                config.relays.push(SocketAddr::from((Ipv4Addr::LOCALHOST, PORT)).to_string());
            } else if let Some(node) = self.cluster.nodes.get(relay.as_str()).filter(|node| node.tunnel.is_some()) {
                config.relays.extend(endpoints(node).iter().map(ToString::to_string));
            }
        }
        config
    }

    /// Returns the tunneled addresses of each node, this one included.
    fn add_hosts(&self, plan: &mut Plan) -> BTreeMap<&str, Vec<IpAddr>> {
        let Addresses { claims, exceptions, replies_only } = self.addresses(&plan.config);
        plan.rules.replies_only = replies_only;
        let contested = exceptions.iter().filter(|exception| exception.reason == Reason::Contested);
        // Nodes behind NAT have their tunnel addresses.
        let is_needed = |name: &str| self.cluster.nodes.get(name).is_some_and(|node| !node.is_unconfirmed());
        for address in BTreeSet::from_iter(contested.filter(|one| is_needed(&one.node)).map(|one| one.address)) {
            if self.phase >= Phase::Sending {
                plan.problems.push(format!(
                    "several Nodes have the address {address}, so pods cannot reach it; delete the outdated Node"
                ));
            }
        }
        plan.config.exceptions = exceptions;
        let mut owned = BTreeMap::<&str, Vec<IpAddr>>::new();
        for (address, claim) in claims {
            if let Claim::Tunneled(owner) = claim {
                owned.entry(owner).or_default().push(address);
            }
            if self.has_address(address) || claim == Claim::Tunneled(self.name) && self.own.public.contains(&address) {
                continue;
            }
            plan.rules.hosts.insert(address);
            if claim != (Claim::Dropped { has_key: false }) {
                plan.rules.peers.insert(address);
            }
        }
        for node in self.cluster.nodes.values() {
            let is_peers =
                |link: &&IpNet| node.addresses.iter().any(|own| link.contains(own) && plan.rules.peers.contains(own));
            let others = node.links.iter().take(LINKS_MAX).filter(is_peers).map(IpNet::addr);
            let unlisted =
                others.filter(|address| !plan.rules.hosts.contains(address) && plan.config.is_outer(*address));
            plan.rules.unlisted.extend(unlisted);
        }
        plan.rules.reachable_at = owned.get(self.name).into_iter().flatten().chain(&plan.rules.own).copied().collect();
        let is_translated = |address: &IpAddr| plan.rules.reachable_at.contains(address) && !self.has_address(*address);
        plan.rules.translated = self.own.public.iter().copied().filter(is_translated).collect();
        owned
    }

    fn add_peers(&self, plain: &Host, plan: &mut Plan) {
        let owned = self.add_hosts(plan);
        let owned_by = |name: &str| owned.get(name).map_or(&[][..], Vec::as_slice);
        let mut unproven = BTreeMap::<String, Vec<IpAddr>>::new();
        for exception in plan.config.exceptions.iter().filter(|exception| exception.reason != Reason::Public) {
            unproven.entry(exception.node.clone()).or_default().push(exception.address);
        }
        let (mut taken, mut keys) = (Subnets::default(), BTreeSet::from_iter(self.own.tunnel.map(|own| own.key)));
        for subnet in &self.own.pod_cidrs {
            taken.insert(*subnet, ());
        }
        for (name, node) in self.cluster.nodes.iter().filter(|(name, _)| *name != self.name) {
            let hosts = owned_by(name).iter().filter(|address| !self.has_address(**address));
            let mut subnets = Vec::new();
            for subnet in node.pod_cidrs.iter().map(IpNet::trunc).chain(hosts.copied().map(IpNet::from)) {
                if !taken.insert(subnet, ()) {
                    continue;
                }
                subnets.push(subnet);
                // The peer accepts this node's own address under the same condition.
                let is_direct = !self.own.is_unconfirmed()
                    && !node.is_unconfirmed()
                    && plain.routes.get(&subnet) != Some(&Route::Tunnel);
                let source = match in_family(&plan.rules.own, subnet.addr()) {
                    Some(own) if is_direct && owned_by(self.name).contains(&own) => Some(own),
                    _ => in_family(&plan.tunnel_addresses, subnet.addr()),
                };
                plan.rules.sources.extend(source.map(|source| (subnet, source)));
            }
            if let Some(identity) = node.tunnel
                && keys.insert(identity.key)
            {
                let (key, generation) = (identity.key, identity.generation);
                plan.config.peers.push(Peer {
                    name: name.to_string(),
                    key,
                    subnets,
                    endpoints: endpoints(node),
                    generation,
                    unproven: unproven.remove(name.as_str()).unwrap_or_default(),
                });
            }
        }
    }
}

/// The peers whose paths must work before this node moves its traffic into the tunnel: the next ones by name.
fn peers_to_check(cluster: &Cluster, name: &str, known: &Known) -> Vec<PublicKey> {
    let settings = &cluster.settings.encryption;
    if !settings.is_rising || known.applied >= Some(Phase::Sending) {
        return Vec::new();
    }
    let (before, after): (Vec<_>, Vec<_>) = cluster.nodes.iter().partition(|(other, _)| other.as_str() < name);
    let others =
        after.into_iter().chain(before).filter(|(other, _)| *other != name && !settings.absent.contains(other));
    others.filter_map(|(_, node)| node.tunnel).map(|identity| identity.key).take(CHECKED_MAX).collect()
}

/// `None` while encryption is off. `plain` is the result of `host::plan`.
pub fn plan(cluster: &Cluster, name: &str, links: &[Link], known: &Known, plain: &Host) -> Option<Plan> {
    let (mut phase, own) = (cluster.settings.encryption.phase, cluster.nodes.get(name)?);
    if phase == Phase::Off {
        return None;
    }
    let mut checked = peers_to_check(cluster, name, known);
    if checked.iter().all(|peer| known.verified.contains(peer)) {
        checked.clear();
    } else {
        phase = Phase::Accepting;
    }
    let inputs = Inputs { cluster, name, own, links, known, phase };
    let present = own.addresses.iter().copied().filter(|address| inputs.has_address(*address)).collect();
    let mut plan = Plan {
        rules: Rules { phase, own: present, ..Rules::default() },
        config: Config { checked, ..inputs.config() },
        tunnel_addresses: own.pod_cidrs.iter().map(IpNet::network).collect(),
        problems: Vec::new(),
    };
    inputs.add_peers(plain, &mut plan);
    Some(plan)
}

impl Plan {
    /// Moves the routes of a plain plan into the tunnel. `mtus` has the peers whose paths need smaller packets.
    pub fn reroute(&self, cluster: &Cluster, mtus: &BTreeMap<PublicKey, u16>, host: &mut Host) {
        host.mtu = self.config.mtu.into();
        if self.rules.phase < Phase::Sending {
            return;
        }
        if self.rules.phase == Phase::Enforced {
            host.tunnel = None;
        }
        host.routes.retain(|_, route| *route == Route::Bridge);
        // This route remains when the kernel deletes the others together with their source address.
        for network in cluster.settings.pod_cidrs.iter().filter(|network| !host.pod_cidrs.contains(network)) {
            let source = in_family(&self.tunnel_addresses, network.addr());
            host.routes.extend(source.map(|source| (*network, Route::Encrypted { source, mtu: None })));
        }
        for peer in &self.config.peers {
            for subnet in peer.subnets.iter().filter(|subnet| !self.rules.hosts.contains(&subnet.addr())) {
                let (source, mtu) = (self.rules.sources.get(subnet).copied(), mtus.get(&peer.key).copied());
                host.routes.extend(source.map(|source| (*subnet, Route::Encrypted { source, mtu })));
            }
        }
    }
}
