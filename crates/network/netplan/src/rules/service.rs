//! The rules of one Service.
//!
//! A Service adds map elements and no rules of its own, unless it has session affinity. All frontends with the same
//! number of endpoints share one chain, which draws a slot and looks the endpoint up in the chain's map.
//!
//! Rules: kubernetes.io/docs/reference/networking/virtual-ips.

use super::affinity::Affinity;
use super::{Context, MASQUERADE, mark_connection, of_family, outside, ranges};
use crate::model::{Endpoint, External, Name, Port, Preference, Protocol, Service};
use crate::nft::Family;
use crate::planner::Contribution;
use crate::{Frontend, HealthCheck};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

/// The ready endpoints; if there are none, the terminating ones that still serve; or else those of last resort.
pub(crate) fn usable<'a>(endpoints: impl Iterator<Item = (&'a Endpoint, u16)> + Clone) -> Vec<SocketAddr> {
    let chosen = |wanted: fn(&Endpoint) -> bool| {
        let chosen = endpoints.clone().filter(|(endpoint, _)| wanted(endpoint));
        chosen.map(|(endpoint, port)| SocketAddr::new(endpoint.address, port)).collect::<BTreeSet<_>>()
    };
    let choices: [fn(&Endpoint) -> bool; 3] = [
        |endpoint| endpoint.ready,
        |endpoint| endpoint.serving && endpoint.terminating,
        |endpoint| endpoint.is_last_resort,
    ];
    Vec::from_iter(choices.into_iter().map(chosen).find(|targets| !targets.is_empty()).unwrap_or_default())
}

/// One port of one Service in one family.
struct Balanced<'a> {
    context: Context<'a>,
    name: &'a Name,
    service: &'a Service,
    port: &'a Port,
    family: Family,
    /// The targets of the traffic policy `Cluster`.
    cluster: Vec<SocketAddr>,
    /// The targets that `cluster` would also have without a suspicion. `None` if no endpoint is on a suspected node.
    avoided: Option<Vec<SocketAddr>>,
    /// The targets of the traffic policy `Local`.
    local: Vec<SocketAddr>,
}

/// Map elements of one Service. `nft` needs about 3 KB of memory for each.
const COST_MAX: usize = 100_000;
/// With session affinity, an endpoint of a port also has a set and a chain.
const AFFINITY_COST: usize = 20;

/// nft before 1.0.3 rejects `numgen` in a concatenated key, so the drawn slot passes through this field of a connection's
/// first packet. The marks have other users, and the kernel sets the priority of a forwarded IPv4 packet again.
const SLOT: &str = "meta priority";
const SLOT_TYPE: &str = "classid";

fn draw_slot(n_slots: usize) -> String {
    format!("{SLOT} set numgen random mod {n_slots}")
}

/// An upper bound for the elements of a Service, computed without building them.
fn cost(context: Context, name: &Name, service: &Service, external: &External) -> usize {
    let n_endpoints: usize = context.cluster.slices_of(name).map(|slice| slice.endpoints.len()).sum();
    let has_node_ports = service.ports.iter().any(|port| port.node_port.is_some());
    let n_addresses = 1 + usize::from(has_node_ports) + external.external_ips.len() + external.load_balancer_ips.len();
    let per_endpoint = n_addresses
        + usize::from(service.all_ports)
        + if service.affinity_seconds.is_some() { AFFINITY_COST } else { 0 };
    service.ports.len().saturating_mul(n_endpoints.max(1)).saturating_mul(per_endpoint)
}

/// What a Service counts against the budget of its namespace: nothing if it is gone, or too large to be served.
pub(crate) fn charged(context: Context, name: &Name) -> usize {
    let Some(service) = context.cluster.services.get(name) else { return 0 };
    let cost = cost(context, name, service, service.external.as_deref().unwrap_or(&External::default()));
    if cost > COST_MAX { 0 } else { cost }
}

/// The match for clients outside the source ranges of a load balancer; `None` if it has none.
fn strangers(external: &External, family: Family, out: &mut Contribution) -> Option<String> {
    if external.source_ranges.is_empty() {
        return None;
    }
    let allowed = of_family(&external.source_ranges, family);
    if allowed.len() <= ranges::INLINE_MAX {
        return Some(outside(&format!("{family} saddr"), &allowed));
    }
    let set = ranges::address_set(&mut out.items, family, allowed.iter().map(ranges::of_network).collect());
    Some(format!("{family} saddr != @{set} "))
}

/// A rule for such an address would cut the worker off, and so keep it from learning that the Service was deleted.
fn leads_to_a_master(context: Context, address: SocketAddr) -> bool {
    let is_it = |master: &SocketAddr| {
        master.port() == address.port() && (master.ip() == address.ip() || master.ip().is_unspecified())
    };
    context.local.masters.iter().any(is_it)
}

pub(crate) fn plan(context: Context, name: &Name, service: &Service, out: &mut Contribution) {
    let default = External::default();
    let external = service.external.as_deref().unwrap_or(&default);
    let ranges = || context.cluster.settings.service_cidrs.iter().chain(&context.cluster.settings.pod_cidrs);
    if cost(context, name, service, external) > COST_MAX {
        let (namespace, name) = name;
        out.problems.push(format!(
            "Service {namespace}/{name} is not served: its ports, addresses and endpoints have more than {COST_MAX} combinations"
        ));
        return;
    }
    for cluster_ip in service.cluster_ips.iter().filter(|address| context.has(Family::of(**address))) {
        let family = Family::of(*cluster_ip);
        // An external address must not capture the traffic of another Service's cluster IP, or of a pod.
        let is_usable = |ip: &&IpAddr| Family::of(**ip) == family && !ranges().any(|range| range.contains(*ip));
        let strangers = strangers(external, family, out);
        for (position, port) in service.ports.iter().enumerate() {
            let balanced = Balanced::new(context, name, service, port, family);
            if Some(*cluster_ip) != context.cluster.settings.dns {
                balanced.internal(*cluster_ip, out);
                if service.all_ports && position == 0 {
                    balanced.other_ports(*cluster_ip, out);
                }
            }
            if let Some(node_port) = port.node_port.filter(|_| !external.is_gateway) {
                balanced.external(Frontend { address: None, port: node_port }, external, None, out);
            }
            let external_ips = external.external_ips.iter().filter(is_usable).map(|ip| (ip, None));
            for (ip, strangers) in external
                .load_balancer_ips
                .iter()
                .filter(is_usable)
                .map(|ip| (ip, strangers.as_deref()))
                .chain(external_ips)
            {
                if port.protocol == Protocol::Tcp && leads_to_a_master(context, SocketAddr::new(*ip, port.port)) {
                    out.problems.push(format!(
                        "Service {}/{} is not served at port {} of {ip}, where this worker reaches a master",
                        name.0, name.1, port.port
                    ));
                    continue;
                }
                balanced.external(Frontend { address: Some(*ip), port: port.port }, external, strangers, out);
            }
        }
        for ip in external.load_balancer_ips.iter().filter(is_usable).filter(|_| external.announcer.is_some()) {
            out.items.element(family, "virtual", ip, "");
            if external.announcer.as_deref() == Some(&context.local.node) {
                out.announced.insert(*ip, ());
            }
        }
    }
    if let Some(port) = external.health_port {
        let endpoints = context.cluster.slices_of(name).flat_map(|slice| &slice.endpoints);
        let local = endpoints.filter(|endpoint| endpoint.ready && endpoint.node == context.local.node);
        // A pod of a dual-stack Service is listed once in each family.
        let (v4, v6): (BTreeSet<_>, BTreeSet<_>) = local.map(|endpoint| endpoint.address).partition(IpAddr::is_ipv4);
        let local_endpoints = v4.len().max(v6.len());
        out.health.insert(port, HealthCheck { service: name.clone(), local_endpoints });
    }
}

/// The targets of the traffic policy `Cluster`, by the Service's `trafficDistribution`. They are sorted.
fn preferred(context: Context, service: &Service, all: &[(&Endpoint, u16)]) -> Vec<SocketAddr> {
    let on_node = |endpoint: &Endpoint| endpoint.node == context.local.node;
    let in_zone = |endpoint: &Endpoint| !endpoint.zone.is_empty() && endpoint.zone == context.node.zone;
    let among = |wanted: &dyn Fn(&Endpoint) -> bool| usable(all.iter().copied().filter(|(one, _)| wanted(one)));
    let preferences: &[&dyn Fn(&Endpoint) -> bool] = match service.preference {
        Preference::None => &[],
        Preference::PreferSameZone => &[&in_zone],
        Preference::PreferSameNode => &[&on_node, &in_zone],
    };
    let mut preferred = preferences.iter().map(|near| among(&|endpoint| endpoint.ready && near(endpoint)));
    preferred.find(|targets| !targets.is_empty()).unwrap_or_else(|| among(&|_| true))
}

impl<'a> Balanced<'a> {
    fn new(context: Context<'a>, name: &'a Name, service: &'a Service, port: &'a Port, family: Family) -> Balanced<'a> {
        if let Some(external) = service.external.as_ref().filter(|external| external.is_gateway) {
            let target =
                if external.is_ingress { context.local.ingress_ports.get(&port.port).copied() } else { port.node_port };
            let own = context.node.addresses.iter().find(|address| Family::of(**address) == family);
            let proxy = Vec::from_iter(own.zip(target).map(|(address, port)| SocketAddr::new(*address, port)));
            return Balanced {
                context,
                name,
                service,
                port,
                family,
                cluster: proxy.clone(),
                avoided: None,
                local: proxy,
            };
        }
        let all = context.cluster.endpoints(name, port).filter(|(endpoint, _)| Family::of(endpoint.address) == family);
        let all: Vec<(&Endpoint, u16)> = all.collect();
        let local = usable(all.iter().copied().filter(|(endpoint, _)| endpoint.node == context.local.node));
        let (mut cluster, mut avoided) = (preferred(context, service, &all), None);
        let is_suspected = |endpoint: &Endpoint| context.local.suspects.contains(endpoint.address);
        if *name == super::api::service() {
            cluster = super::api::targets(context, family, cluster);
            if !cluster.iter().all(|target| context.local.suspects.contains(target.ip())) {
                avoided = Some(cluster.extract_if(.., |target| context.local.suspects.contains(target.ip())).collect());
            }
        } else if all.iter().any(|(endpoint, _)| is_suspected(endpoint)) {
            let trusted = Vec::from_iter(all.iter().copied().filter(|(endpoint, _)| !is_suspected(endpoint)));
            let steered = preferred(context, service, &trusted);
            // The last endpoints stay, because the suspicion can be wrong.
            if !steered.is_empty() {
                let mut unsteered = std::mem::replace(&mut cluster, steered);
                unsteered.retain(|target| cluster.binary_search(target).is_err());
                avoided = Some(unsteered);
            }
        }
        Balanced { context, name, service, port, family, cluster, avoided, local }
    }

    /// The targets that UDP flows may keep. A suspicion ends no flow.
    fn valid(&self, is_local: bool) -> Vec<SocketAddr> {
        if is_local {
            return self.local.clone();
        }
        self.cluster.iter().chain(self.avoided.iter().flatten()).copied().collect()
    }

    fn key(&self, frontend: Frontend) -> String {
        let address = frontend.address.map(|address| format!("{address} . ")).unwrap_or_default();
        format!("{address}{} . {}", self.port.protocol, frontend.port)
    }

    /// A cluster IP without endpoints gets no element; `unserved` refuses the whole Service range.
    fn internal(&self, address: IpAddr, out: &mut Contribution) {
        let (frontend, is_local) =
            (Frontend { address: Some(address), port: self.port.port }, self.service.internal_local);
        out.add_udp(self.port.protocol, frontend, &self.valid(is_local));
        if !self.cluster.is_empty() {
            let verdict = self.pick(frontend, is_local, out);
            out.items.element(self.family, "services", self.key(frontend), verdict);
        }
    }

    /// Forwards everything that the Service does not list to the same port of an endpoint.
    fn other_ports(&self, address: IpAddr, out: &mut Contribution) {
        let (f, targets) = (self.family, if self.service.internal_local { &self.local } else { &self.cluster });
        let valid = self.valid(self.service.internal_local).into_iter().map(|target| SocketAddr::new(target.ip(), 0));
        out.add_udp(Protocol::Udp, Frontend { address: Some(address), port: 0 }, &Vec::from_iter(valid));
        if targets.is_empty() {
            return;
        }
        let name = format!("all_ports_{}", targets.len());
        out.items.set(
            f,
            &name,
            format!("type {address_type} . {SLOT_TYPE} : {address_type}", address_type = f.address_type()),
        );
        let translate = format!("dnat {f} to {f} daddr . {SLOT} map @{name}");
        out.items.chain(f, &name, &[mark_connection(), draw_slot(targets.len()), translate]);
        for (slot, target) in targets.iter().enumerate() {
            out.items.element(f, &name, format_args!("{address} . {slot}"), target.ip());
        }
        out.items.element(f, "all_ports", address, format_args!("goto {name}"));
    }

    /// `strangers` matches the clients that are dropped.
    fn external(&self, frontend: Frontend, external: &External, strangers: Option<&str>, out: &mut Contribution) {
        let f = self.family;
        out.add_udp(self.port.protocol, frontend, &self.valid(false));
        if self.cluster.is_empty() {
            if frontend.address.is_some() {
                out.items.element(f, "closed", self.key(frontend), "");
            }
            return;
        }
        let mut lines = Vec::new();
        if let Some(strangers) = strangers {
            lines.push(format!("{strangers}drop"));
        }
        let any = self.pick(frontend, false, out);
        let masqueraded = format!("meta mark set meta mark | {MASQUERADE} {any}");
        if external.local {
            // Clients inside the cluster are not bound by the external policy.
            let pods = of_family(&self.context.cluster.settings.pod_cidrs, f);
            lines.extend(pods.iter().map(|pods| format!("{f} saddr {pods} {any}")));
            lines.push(format!("fib saddr type local {masqueraded}"));
            if self.local.is_empty() {
                // A pod of another node arrives with the address of its node.
                lines.push(format!("{f} saddr @nodes {masqueraded}"));
            }
            lines.push(self.pick(frontend, true, out));
            out.add_udp(self.port.protocol, frontend, &self.local);
        } else {
            lines.push(masqueraded);
        }
        let chain = out.items.shared_chain(f, "external", &lines);
        let map = if frontend.address.is_some() { "services" } else { "node_ports" };
        out.items.element(f, map, self.key(frontend), format_args!("goto {chain}"));
    }

    /// Adds what chooses an endpoint for a frontend, and returns the verdict that leads there.
    fn pick(&self, frontend: Frontend, is_local: bool, out: &mut Contribution) -> String {
        let (f, targets) = (self.family, if is_local { &self.local } else { &self.cluster });
        if targets.is_empty() {
            return "drop".into();
        }
        if let Some(seconds) = self.service.affinity_seconds {
            let affinity = Affinity { name: self.name, port: self.port, family: f, seconds };
            let avoided = if is_local { None } else { self.avoided.as_deref() };
            return format!("goto {}", affinity.plan(targets, avoided, &mut out.items));
        }
        let address_type = f.address_type();
        let (scope, address, key_start) = match frontend.address {
            Some(_) => ("address", format!("{f} daddr . "), format!("{address_type} . ")),
            None => ("port", String::new(), String::new()),
        };
        let name = format!("{}_{scope}_{}", if is_local { "local" } else { "any" }, targets.len());
        let key_type = format!("{key_start}inet_proto . inet_service . {SLOT_TYPE}");
        out.items.set(f, &name, format!("type {key_type} : {address_type} . inet_service"));
        let lookup = format!("{address}meta l4proto . th dport . {SLOT}");
        let translate = format!("meta l4proto {{ tcp, udp, sctp }} dnat {f} to {lookup} map @{name}");
        out.items.chain(f, &name, &[mark_connection(), draw_slot(targets.len()), translate]);
        let key = self.key(frontend);
        for (slot, target) in targets.iter().enumerate() {
            out.items.element(
                f,
                &name,
                format_args!("{key} . {slot}"),
                format_args!("{} . {}", target.ip(), target.port()),
            );
        }
        format!("goto {name}")
    }
}
