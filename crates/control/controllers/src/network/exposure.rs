//! What the load balancer and ingress controllers share: the nodes that accept outside traffic.

use super::cloud;
use super::published::{self, Location, Published};
use edge_config::ports::open_on;
use objects::kinds::node::{CAPABILITY_NETWORK, has_capability};
use objects::kinds::service::LOAD_BALANCER_CLASS;
use objects::kinds::{ingress_class, node};
use objects::views::{Service, ServiceType};
use objects::{Record, Timestamp, Value, registry};
use state::{Event, View};
use std::sync::Arc;

/// The ports of the ingress proxy.
pub(crate) const INGRESS_PORTS: [i64; 2] = [80, 443];
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// A node that accepts outside traffic.
pub(super) struct EntryNode<'a> {
    pub(super) name: &'a str,
    pub(super) location: Arc<Location>,
}

/// Where a node is, if it can accept outside traffic.
fn entry_location(record: &Record) -> Option<Arc<Location>> {
    let summary = node::Summary::of(record);
    let is_usable = summary.ready == "True"
        && summary.has_capability(CAPABILITY_NETWORK)
        && !record.header.labels.contains_key(EXCLUDED);
    is_usable.then(|| record.derived(|| Location::of(&record.value())))
}

/// The Ready nodes that run the network daemon, by name.
pub(super) fn entry_nodes(view: &View) -> Vec<EntryNode<'_>> {
    view.list(registry::NODE, "", None)
        .filter_map(|node| Some(EntryNode { name: node.key.name.as_str(), location: entry_location(node)? }))
        .collect()
}

/// The entry nodes whose proxy has opened one of the ports. A node with an address in `published`
/// stays, so that a restart of its worker does not withdraw it.
pub(super) fn proxy_nodes<'a>(view: &'a View, ports: &[u16], published: &[&str]) -> Vec<EntryNode<'a>> {
    let mut found = Vec::new();
    for record in view.list(registry::NODE, "", None) {
        let Some(location) = entry_location(record) else { continue };
        let node = record.value();
        let is_open =
            open_on(&node).is_none_or(|open| ports.is_empty() || ports.iter().any(|port| open.contains(port)));
        if has_capability(&node, node::CAPABILITY_INGRESS)
            && (is_open || published.iter().any(|text| location.has(text)))
        {
            found.push(EntryNode { name: record.key.name.as_str(), location });
        }
    }
    found
}

pub(super) fn addresses_of(nodes: &[EntryNode]) -> Published {
    published::choose(nodes.iter().map(|node| &*node.location))
}

/// Whether an event about a node changes `proxy_nodes`.
pub(crate) fn changes_proxy(event: &Event) -> bool {
    let proxy = |record: &Record| {
        let node = record.value();
        (has_capability(&node, node::CAPABILITY_INGRESS), open_on(&node))
    };
    changes_entry(event) || event.old.as_deref().map(proxy) != event.new.as_deref().map(proxy)
}

/// Whether an event about a node changes `entry_nodes`.
pub(crate) fn changes_entry(event: &Event) -> bool {
    event.old.as_deref().and_then(entry_location) != event.new.as_deref().and_then(entry_location)
}

pub(crate) fn is_load_balancer(record: &Record) -> bool {
    record.view::<Service>().spec().type_() == ServiceType::LoadBalancer
}

pub(super) fn is_ours(service: Service, has_provider: bool) -> bool {
    service.spec().type_() == ServiceType::LoadBalancer
        && match service.spec().load_balancer_class() {
            "" => !cloud::owns(service, has_provider),
            class => class == LOAD_BALANCER_CLASS,
        }
}

pub(super) fn load_balancers(view: &View) -> impl Iterator<Item = &Arc<Record>> {
    view.list(registry::SERVICE, "", None).filter(|record| is_load_balancer(record))
}

/// The LoadBalancer Services of the built-in load balancer.
pub(crate) fn balanced(view: &View) -> impl Iterator<Item = (&Arc<Record>, Value)> {
    let has_provider = cloud::has_provider(view);
    let candidates = load_balancers(view).map(|record| (record, record.value()));
    candidates.filter(move |(_, service)| is_ours(Service::of(service), has_provider))
}

/// When the oldest Ingress that the workers serve was created.
pub(crate) fn oldest_ingress(view: &View) -> Option<Timestamp> {
    let served =
        view.list(registry::INGRESS, "", None).filter(|record| ingress_class::is_served(&record.value(), view));
    served.filter_map(|record| record.header.created).min()
}
