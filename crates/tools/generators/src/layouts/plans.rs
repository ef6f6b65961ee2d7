//! Checks what each worker of a layout plans for each address of each other worker, without a cluster.

use crate::layouts::{Addresses, Host, Layout, Network, Topology, VISITOR, Way};
use ipnet::IpNet;
use mesh::{Phase, PublicKey};
use netplan::encryption::{Known, Plan, is_site_local};
use netplan::host::Link;
use netplan::{Cluster, registration};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// A worker on a public server of its own, which lists the visitor's address.
const LIAR: &str = "liar";

struct World {
    topology: Topology,
    objects: BTreeMap<&'static str, Value>,
    cluster: Cluster,
    plans: BTreeMap<&'static str, Plan>,
}

fn links(topology: &Topology, host: &Host) -> Vec<IpNet> {
    let addresses = topology.families().iter().flat_map(|is_ipv4| topology.interface_addresses(host, *is_ipv4));
    addresses.map(crate::layouts::topology::with_prefix).collect()
}

/// A Node as the masters store it, once all have switched.
fn object(
    n: u8,
    addresses: &[(&str, IpAddr)],
    links: &[IpNet],
    seen: (IpAddr, Option<IpAddr>),
    is_shared: bool,
) -> Value {
    let private = json!({"address": addresses[0].1, "is_shared": is_shared});
    let tunnel = json!({"key": PublicKey([n; 32]), "seen_at": seen.0, "also_at": seen.1, "generation": 0, "phase": "Enforced", "private": private});
    let links = Vec::from_iter(links.iter().map(ToString::to_string)).join(",");
    let addresses = Vec::from_iter(addresses.iter().map(|(ty, address)| json!({"type": ty, "address": address})));
    json!({
        "metadata": {"annotations": {registration::ANNOTATION: tunnel.to_string(), "balsa.dev/links": links}},
        "spec": {"podCIDRs": [format!("10.224.{n}.0/24"), format!("fd00:10:224:{n}::/64")]},
        "status": {"addresses": addresses},
    })
}

fn object_of(topology: &Topology, n: u8, host: &Host) -> Value {
    let mut addresses =
        Vec::from_iter(topology.families().iter().map(|is_ipv4| ("InternalIP", topology.address(host, *is_ipv4))));
    let (listed, source) = (addresses[0].1, topology.seen_at(host));
    if topology.public_flag(host).is_some() {
        addresses.extend(host.public_address().map(|address| ("ExternalIP", address)));
    }
    let is_shared =
        topology.workers().any(|other| other != host && topology.address(other, listed.is_ipv4()) == listed);
    // A worker that is seen at its first address opens a session from its second.
    let is_rebound = topology.layout.addresses == Addresses::Two && source == host.first_address(source.is_ipv4());
    object(
        n,
        &addresses,
        &links(topology, host),
        if is_rebound { (listed, Some(source)) } else { (source, None) },
        is_shared,
    )
}

impl World {
    fn of(layout: Layout) -> World {
        let topology = Topology::of(layout);
        let mut objects = BTreeMap::from_iter(
            (1..).zip(topology.workers()).map(|(n, host)| (host.name, object_of(&topology, n, host))),
        );
        let [own, claimed] = [253, VISITOR].map(|last| Network::outside(topology.is_ipv4(), last));
        objects.insert(LIAR, object(9, &[("InternalIP", claimed)], &[own.into(), claimed.into()], (own, None), false));
        let mut cluster = Cluster::default();
        cluster.settings.pod_cidrs = ["10.224.0.0/11", "fd00:10:224::/48"].map(|text| text.parse().unwrap()).into();
        cluster.settings.encryption.phase = Phase::Enforced;
        cluster.nodes = objects.iter().map(|(name, object)| ((*name).into(), registration::node(object))).collect();
        let mut world = World { topology, objects, cluster, plans: BTreeMap::new() };
        world.plans = world.topology.workers().map(|host| (host.name, world.settled_plan(host))).collect();
        world
    }

    fn passes_udp(&self, one: &Host, other: &Host) -> bool {
        self.topology.layout.link.passes_udp() || ![one, other].contains(&self.topology.far())
    }

    /// The plan after the host's challenges.
    fn settled_plan(&self, host: &Host) -> Plan {
        let link = |network| Link { name: "eth0".into(), network, mtu: 1_500 };
        let links = Vec::from_iter(links(&self.topology, host).into_iter().map(link));
        let plain = netplan::host::plan(&self.cluster, host.name, &links);
        let plan = |known: &Known| netplan::encryption::plan(&self.cluster, host.name, &links, known, &plain).unwrap();
        let mut known = Known::default();
        for peer in plan(&known).config.peers {
            let responds = |address: &IpAddr| {
                self.topology
                    .receiver(host, *address)
                    .is_some_and(|other| other.name == peer.name && self.passes_udp(host, other))
            };
            known
                .proven
                .extend(peer.unproven.iter().copied().filter(responds).map(|address| (peer.name.clone(), address)));
        }
        plan(&known)
    }

    /// The peer that `from` sends an address's packets to, and accepts them from.
    fn tunneled_to(&self, from: &Host, address: IpAddr) -> Option<&str> {
        let peers = &self.plans[from.name].config.peers;
        peers
            .iter()
            .find(|peer| peer.subnets.iter().any(|subnet| subnet.contains(&address)))
            .map(|peer| peer.name.as_str())
    }

    fn check_address(&self, from: &Host, to: &Host, address: IpAddr) -> Result<(), &'static str> {
        let (plan, node) = (&self.plans[from.name], &self.cluster.nodes[to.name]);
        let receiver = self.topology.receiver(from, address);
        if receiver == Some(from) || plan.rules.translated.contains(&address) {
            return Ok(());
        }
        if self.tunneled_to(from, address) == Some(to.name) {
            let is_marked = plan.rules.hosts.contains(&address);
            let is_served = self.plans[to.name].rules.reachable_at.contains(&address);
            return if is_marked && is_served { Ok(()) } else { Err("has a peer, but no rule at one end") };
        }
        let listed = plan.config.exceptions.iter().find(|one| one.node == to.name && one.address == address);
        let reason = listed.ok_or("is neither tunneled nor listed")?.reason;
        let is_outside = !plan.rules.hosts.contains(&address);
        if is_outside != (reason.effect() == "not encrypted") {
            return Err("is listed with another effect");
        }
        if !node.addresses.contains(&address) {
            return Ok(());
        }
        if is_outside && !(is_site_local(address) && node.is_behind_nat()) {
            return Err("is an InternalIP in plain text");
        }
        if receiver == Some(to) && self.passes_udp(from, to) {
            return Err("leads to its node, but is not tunneled");
        }
        Ok(())
    }

    fn check_pair(&self, from: &Host, to: &Host) -> Result<(), String> {
        let node = &self.cluster.nodes[to.name];
        let others = node.public.iter().copied().chain(node.tunnel.and_then(|identity| identity.also_at));
        for address in node.addresses.iter().copied().chain(others) {
            self.check_address(from, to, address).map_err(|why| format!("{address} {why}"))?;
        }
        let substitutes = registration::substitute_addresses(&self.objects[to.name]);
        for address in if substitutes.is_empty() { &node.addresses } else { &substitutes } {
            if self.tunneled_to(from, *address) != Some(to.name) {
                return Err(format!("a hostNetwork pod is unreachable at {address}"));
            }
        }
        for (subnet, source) in &self.plans[from.name].rules.sources {
            if self.tunneled_to(from, subnet.addr()) == Some(to.name)
                && self.tunneled_to(to, *source) != Some(from.name)
            {
                return Err(format!("the source {source} is not accepted"));
            }
        }
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        for from in self.topology.workers() {
            for to in self.topology.workers().filter(|to| *to != from) {
                self.check_pair(from, to).map_err(|why| format!("from {} to {}: {why}", from.name, to.name))?;
            }
            if self.tunneled_to(from, self.cluster.nodes[LIAR].addresses[0]).is_some() {
                return Err(format!("a worker attracts the packets of {} for the visitor", from.name));
            }
            // A load balancer hides where the workers are.
            let is_hidden = self.topology.layout.way == Way::Balancer;
            let mut private = self.topology.workers().filter(|to| to.network != from.network && !to.is_master);
            let is_captured = |to: &Host| {
                let address = self.topology.address(to, true);
                let is_neighbours = self.topology.receiver(from, address).is_some();
                to.network.number == 2
                    && to.network.is_translated(true)
                    && !is_neighbours
                    && self.plans[from.name].rules.hosts.contains(&address)
            };
            if !is_hidden && private.any(is_captured) {
                return Err(format!(
                    "{} cannot reach a host of its site that has the address of a remote worker",
                    from.name
                ));
            }
        }
        Ok(())
    }
}

#[test]
fn every_address_of_every_layout_is_tunneled_dropped_or_listed() {
    for layout in (0..600).map(Layout::seeded) {
        World::of(layout).check().unwrap_or_else(|why| panic!("{layout}: {why}"));
    }
}

/// Removes the addresses from the tunnel, and from the rules that drop them.
fn leave_plain(plan: &mut Plan, is_left: impl Fn(IpAddr) -> bool) {
    let left = Vec::from_iter(plan.rules.hosts.extract_if(.., |address| is_left(*address)));
    for peer in &mut plan.config.peers {
        let addresses = peer.subnets.extract_if(.., |subnet| left.contains(&subnet.addr())).map(|subnet| subnet.addr());
        let reason = mesh::status::Reason::BehindNat;
        plan.config.exceptions.extend(addresses.map(|address| mesh::status::Exception {
            node: peer.name.clone(),
            address,
            reason,
        }));
    }
}

#[test]
fn planted_faults_are_found() {
    type Fault = fn(&mut Plan);
    let faults: [(&str, Fault); 5] = [
        // A second address counts as NAT.
        ("in plain text", |plan| {
            leave_plain(plan, |address| matches!(address, IpAddr::V4(v4) if v4.octets()[3] > 110))
        }),
        ("in plain text", |plan| leave_plain(plan, |address| address.is_ipv6())),
        ("neither tunneled nor listed", |plan| plan.config.exceptions.clear()),
        ("attracts", |plan| {
            let liar = plan.config.peers.iter_mut().find(|peer| peer.name == LIAR).unwrap();
            liar.subnets.extend(liar.unproven.iter().copied().map(IpNet::from));
        }),
        ("is not accepted", |plan| plan.rules.sources.values_mut().for_each(|source| *source = plan.rules.own[0])),
    ];
    for (expected, plant) in faults {
        let is_found = (0..100).map(Layout::seeded).any(|layout| {
            let mut world = World::of(layout);
            world.plans.values_mut().for_each(plant);
            world.check().is_err_and(|why| why.contains(expected))
        });
        assert!(is_found, "{expected}");
    }
}
