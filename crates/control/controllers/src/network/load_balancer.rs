//! Load balancer controller: gives each LoadBalancer Service an address from the pool and a node that announces it.
//! Without a pool, a Service gets the addresses of the nodes.

use crate::network::cloud;
use crate::network::exposure::{self, EntryNode};
use crate::network::held_ports::{self, set_list};
use crate::network::published::{Address, Published};
use crate::wakes::versions;
use crate::{Context, Definition, Plan};
use netplan::project::UNLISTED_CONDITION;
use netplan::suspicion::SUSPECTED_BY;
use objects::kinds::node;
use objects::kinds::service::{self, ANNOUNCED_BY, POOL_CONDITION};
use objects::network::{self, AddressRange, Settings};
use objects::views::{self, Endpoint, EndpointSlice, TrafficPolicy};
use objects::{Key, Record, Value, ValueExt, json, registry};
use sha2::{Digest, Sha256};
use state::{Event, View};
use std::collections::BTreeSet;
use std::net::IpAddr;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "load-balancer",
    lane: crate::Lane::Reserved,
    primary: Some(registry::SERVICE),
    watches: &[
        (registry::NODE, |event, view| all_if(exposure::changes_entry(event), view)),
        (registry::NODE, |event, view| all_if(changes_suspicion(event) || held_ports::changes_listeners(event), view)),
        (registry::NODE, |event, view| all_if(cloud::changes_provider(event), view)),
        (registry::NODE, super::ingress_address::if_proxy_changed),
        (registry::CONFIG_MAP, |event, view| all_if(event.key == network::key(), view)),
        (registry::INGRESS, |event, view| all_if(event.old.is_none() || event.new.is_none(), view)),
        (registry::SERVICE, |event, view| all_if(frees_something(event), view)),
        (registry::ENDPOINT_SLICE, crate::network::endpoints::service_of_slice),
    ],
    reconcile,
    ..Definition::BASE
};

const COMPONENT: &str = "load-balancer-controller";

fn all_if(condition: bool, view: &View) -> Vec<Key> {
    if !condition {
        return Vec::new();
    }
    exposure::load_balancers(view).map(|record| record.key.clone()).collect()
}

fn changes_suspicion(event: &Event) -> bool {
    let is_suspected = |node: &Record| node.annotation(SUSPECTED_BY).is_some();
    event.old.as_deref().is_some_and(is_suspected) != event.new.as_deref().is_some_and(is_suspected)
}

/// Whether a change may free an address or a port that another Service waits for, or take one that another has.
fn frees_something(event: &Event) -> bool {
    let held = |record: &Record| {
        let service = record.value();
        let (addresses, ports) = (service::pool_addresses(&service), held_ports::of(views::Service::of(&service)));
        (!addresses.is_empty() || !ports.is_empty()).then_some((addresses, ports))
    };
    versions(event).any(exposure::is_load_balancer) && {
        let (old, new) = (event.old.as_deref().and_then(held), event.new.as_deref().and_then(held));
        old != new && (old.is_some() || new.is_some_and(|(_, ports)| !ports.is_empty()))
    }
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let Some(record) = view.get(key) else { return plan };
    if !exposure::is_load_balancer(record) && record.annotation(ANNOUNCED_BY).is_none() {
        return plan;
    }
    let old = record.value();
    let mut service = old.clone();
    if service.annotation(ANNOUNCED_BY).is_some() {
        views::Service::edit(&mut service).metadata().annotations().members_mut().remove(ANNOUNCED_BY);
    }
    let has_provider = cloud::has_provider(view);
    if exposure::is_ours(views::Service::of(&old), has_provider) {
        let mut held = held_ports::Ports::new();
        let (pool, nodes) = (Settings::of(view).load_balancer_pool, candidates(key, views::Service::of(&old), view));
        let has_class = !views::Service::of(&old).spec().load_balancer_class().is_empty();
        if has_provider && !has_class && pool.is_empty() && nodes.is_empty() {
            // Without an address, the Service would become the provider's, and never get one again from Balsa.
            return plan;
        }
        let addresses = match pool.is_empty() {
            true => node_addresses(record, views::Service::of(&old), &nodes, view, &mut held),
            false => from_pool(views::Service::of(&old), &pool, view).map(|taken| Published {
                listed: taken.into_iter().map(Address::of).collect(),
                ..Published::default()
            }),
        };
        let Published { listed: addresses, unlisted } = addresses.unwrap_or_else(|why| {
            plan.tell(record, COMPONENT, objects::Event::warning("SyncLoadBalancerFailed", &why), context);
            Published::default()
        });
        let entries: Vec<Value> = addresses.iter().map(status_entry).collect();
        views::Service::edit(&mut service).status().load_balancer().set(if entries.is_empty() {
            json!({})
        } else {
            json!({"ingress": entries})
        });
        held_ports::record(&mut service, &held, context.now);
        let unlisted = Vec::from_iter(unlisted.iter().map(ToString::to_string)).join(" ");
        set_list(&mut service, (UNLISTED_CONDITION, "PrivateAddresses"), &unlisted, context.now);
        if pool.is_empty() || addresses.is_empty() {
            service::remove_pool_condition(&mut service);
        } else {
            announce(record, &old, &mut service, &nodes, context, &mut plan);
        }
    } else if exposure::is_load_balancer(record) {
        hand_over(&mut service, context);
    }
    plan.put(registry::SERVICE, Some(record), service);
    plan
}

/// Releases what a Service holds once another controller has claimed it. That controller can have written its address
/// already, so only the pool's addresses are removed. Those of the nodes serve until it replaces them.
fn hand_over(service: &mut Value, context: &Context) {
    held_ports::record(service, &held_ports::Ports::new(), context.now);
    set_list(service, (UNLISTED_CONDITION, "PrivateAddresses"), "", context.now);
    if service::pool_addresses(service).is_empty() {
        return;
    }
    service::remove_pool_condition(service);
    let pool = Settings::of(context.view).load_balancer_pool;
    let is_pooled = |ip: &str| ip.parse().is_ok_and(|ip| pool.iter().any(|range| range.contains(ip)));
    let entries = views::Service::of(service).status().load_balancer().ingress();
    if entries.iter().any(|entry| is_pooled(entry.ip())) {
        views::Service::edit(service).status().load_balancer().set(json!({}));
    }
}

fn status_entry(address: &Address) -> Value {
    let mut entry = address.entry();
    if address.ip.is_some() {
        entry["ipMode"] = "VIP".into();
    }
    entry
}

/// The nodes that may receive the Service's traffic.
fn candidates<'a>(key: &Key, service: views::Service, view: &'a View) -> Vec<EntryNode<'a>> {
    let mut nodes = exposure::entry_nodes(view);
    if service.annotation(netplan::project::GATEWAY_ANNOTATION).is_some() {
        let has_proxy = |node: &Record| node::Summary::of(node).has_capability(node::CAPABILITY_INGRESS);
        nodes.retain(|entry| view.get(&Key::new(registry::NODE, "", entry.name)).is_some_and(|node| has_proxy(node)));
        if service.annotation(netplan::project::GATEWAY_ANNOTATION) == Some(netplan::project::INGRESS_GATEWAY) {
            // Another program can have the ports of a node. The current node stays during a restart of its worker.
            let open = exposure::proxy_nodes(view, &[80, 443], &[]);
            let kept = BTreeSet::from_iter(open.iter().map(|node| node.name).chain(service.annotation(ANNOUNCED_BY)));
            nodes.retain(|node| kept.contains(node.name));
        }
    } else if service.spec().external_traffic_policy() == TrafficPolicy::Local {
        let slices: Vec<Value> = view.slices_of(&key.namespace, &key.name).map(|slice| slice.value()).collect();
        let nodes_with = |is_usable: fn(&Value) -> bool| -> BTreeSet<&str> {
            let endpoints = slices.iter().flat_map(|slice| EndpointSlice::of(slice).endpoints());
            endpoints.filter(|one| is_usable(&one.tree())).map(|one| one.node_name()).collect()
        };
        let mut usable = nodes_with(|one| Endpoint::of(one).conditions().ready() != Some(false));
        if !nodes.iter().any(|node| usable.contains(node.name)) {
            // Workers send connections to terminating pods that still serve, so the address must stay reachable.
            usable = nodes_with(|one| {
                Endpoint::of(one).conditions().serving() == Some(true)
                    && Endpoint::of(one).conditions().terminating() == Some(true)
            });
        }
        nodes.retain(|node| usable.contains(node.name));
    }
    nodes
}

/// The addresses that the Service of a Gateway tries first. Gateways are often created together, and all but one would
/// fail to claim the lowest free address, and back off.
fn spread(service: &Value, range: &AddressRange) -> Vec<IpAddr> {
    const CANDIDATES: usize = 4;
    if service.annotation(netplan::project::GATEWAY_ANNOTATION).is_none() {
        return Vec::new();
    }
    let digest = Sha256::digest(views::Service::of(service).uid());
    let offset = |pair: &[u8]| pair.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)) % range.size();
    digest.chunks(2).take(CANDIDATES).map(|pair| network::offset_address(range.first, offset(pair))).collect()
}

fn from_pool(service: views::Service, pool: &[AddressRange], view: &View) -> Result<Vec<IpAddr>, String> {
    let held = service::pool_addresses(&service.tree());
    let in_pool = |address: &IpAddr| pool.iter().any(|range| range.contains(*address));
    let is_free = |address: &IpAddr| held.contains(address) || view.get(&service::address_claim(*address)).is_none();
    let requested = match service.spec().load_balancer_ip() {
        "" => None,
        text => match text.parse::<IpAddr>().ok().filter(in_pool) {
            None => {
                return Err(format!(
                    "spec.loadBalancerIP {text} is not in loadBalancerPool; change or remove the field"
                ));
            }
            Some(address) if !is_free(&address) => {
                return Err(format!("spec.loadBalancerIP {text} is in use by another Service"));
            }
            Some(address) => Some(address),
        },
    };
    let pick = |family: &str| {
        let ranges = pool.iter().filter(|range| network::family(range.first) == family);
        let known = requested.into_iter().chain(held.iter().copied().filter(in_pool));
        known
            .filter(|address| network::family(*address) == family)
            .chain(ranges.clone().flat_map(|range| spread(&service.tree(), range)))
            .chain(ranges.flat_map(AddressRange::addresses))
            .find(is_free)
    };
    let addresses: Vec<IpAddr> = Vec::from_iter(service.spec().ip_families()).into_iter().filter_map(pick).collect();
    if addresses.is_empty() {
        return Err("the load balancer pool has no free address of the Service's IP family; add addresses to \
                    loadBalancerPool in the ConfigMap kube-system/balsa-network"
            .into());
    }
    Ok(addresses)
}

/// Also sets the ports that the Service holds.
fn node_addresses(
    record: &Record,
    service: views::Service,
    nodes: &[EntryNode],
    view: &View,
    held: &mut held_ports::Ports,
) -> Result<Published, String> {
    let remedy = "use another port, or set loadBalancerPool in the ConfigMap kube-system/balsa-network";
    if !service.spec().load_balancer_ip().is_empty() {
        return Err("spec.loadBalancerIP needs loadBalancerPool in the ConfigMap kube-system/balsa-network".into());
    }
    let decision = held_ports::decide(record, service, view);
    *held = decision.held;
    if let Some(conflict) = decision.conflict {
        return Err(format!("{conflict}; {remedy}"));
    }
    let families = Vec::from_iter(service.spec().ip_families());
    let is_served = |address: &IpAddr| families.contains(&network::family(*address));
    let mut published = exposure::addresses_of(nodes);
    published.listed.retain(|address| address.ip.as_ref().is_none_or(is_served));
    published.unlisted.retain(is_served);
    Ok(published)
}

/// The nodes that are on the networks of the most of `addresses`. If none is, a router must lead the addresses to the nodes.
/// Another site can use the same private network, so nodes behind NAT come last.
fn nearest<'a>(addresses: &[IpAddr], nodes: &[EntryNode<'a>]) -> Vec<&'a str> {
    let rank = |EntryNode { location, .. }: &EntryNode| {
        let is_on_link = |address: &&IpAddr| location.links.iter().any(|link| link.contains(*address));
        (addresses.iter().filter(is_on_link).count(), !location.is_behind_nat)
    };
    let best = nodes.iter().map(rank).max();
    nodes.iter().filter(|node| Some(rank(node)) == best).map(|node| node.name).collect()
}

/// Keeps the announcing node while it is a candidate and not suspected, because a move breaks open connections.
fn choose_announcer<'a>(
    service: &Key,
    current: Option<&str>,
    candidates: &[&'a str],
    view: &'a View,
) -> Option<&'a str> {
    let suspected_by = |name: &str| view.get(&Key::new(registry::NODE, "", name))?.annotation(SUSPECTED_BY);
    let current = candidates.iter().copied().find(|name| Some(*name) == current);
    let reporter = current.and_then(suspected_by);
    if current.is_some() && reporter.is_none() {
        return current;
    }
    // The reporter has a session, while that of another node may have been on the dead host.
    // Rendezvous hashing spreads the other Services over the nodes.
    let rank = |name: &&str| (Some(*name) == reporter, Sha256::digest(format!("{service} {name}")));
    let trusted = candidates.iter().copied().filter(|name| suspected_by(name).is_none());
    trusted.max_by_key(rank).or(current).or_else(|| candidates.iter().copied().max_by_key(rank))
}

fn announce(
    record: &Record,
    old: &Value,
    service: &mut Value,
    nodes: &[EntryNode],
    context: &Context,
    plan: &mut Plan,
) {
    if service::pool_addresses(old).is_empty() {
        let condition = json!({
            "type": POOL_CONDITION, "status": "True", "reason": "Allocated",
            "message": "The address is from the cluster's load balancer pool", "lastTransitionTime": context.now.rfc3339(),
        });
        api::set_condition(service, condition);
    }
    let nearest = nearest(&service::pool_addresses(service), nodes);
    let current = old.annotation(ANNOUNCED_BY);
    let Some(node) = choose_announcer(&record.key, current, &nearest, context.view) else { return };
    views::Service::edit(service).metadata().annotations().insert(ANNOUNCED_BY, node);
    if current != Some(node) {
        plan.tell(
            record,
            COMPONENT,
            objects::Event::normal("Announced", format!("Announcing from node {node}")),
            context,
        );
    }
}
