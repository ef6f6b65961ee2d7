//! What the load balancer and ingress controllers share: the nodes that accept outside traffic.

use edge_config::ports::open_on;
use objects::kinds::node::{CAPABILITY_NETWORK, condition, has_capability};
use objects::kinds::service::LOAD_BALANCER_CLASS;
use objects::kinds::{ingress_class, node};
use objects::views::{Service, ServiceType};
use objects::{Record, Timestamp, Value, registry};
use state::{Event, View};
use std::net::IpAddr;
use std::sync::Arc;

/// The ports of the ingress proxy.
pub(crate) const INGRESS_PORTS: [i64; 2] = [80, 443];
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// The addresses of a node, if it can accept outside traffic.
fn entry_addresses(record: &Record) -> Option<Vec<IpAddr>> {
    let object = record.value();
    let is_usable = condition(&object, "Ready") == "True"
        && has_capability(&object, CAPABILITY_NETWORK)
        && !record.header.labels.contains_key(EXCLUDED);
    is_usable.then(|| node::internal_addresses(&object))
}

/// The Ready nodes that run the network daemon, by name.
pub(crate) fn entry_nodes(view: &View) -> Vec<(&str, Vec<IpAddr>)> {
    view.list(registry::NODE, "", None)
        .filter_map(|node| Some((node.key.name.as_str(), entry_addresses(node)?)))
        .collect()
}

/// The addresses of the entry nodes whose proxy has a capability and has opened one of the ports. An address in
/// `published` stays, so that a restart of its worker does not withdraw it.
pub(crate) fn proxy_addresses(view: &View, capability: &str, ports: &[u16], published: &[&str]) -> Vec<IpAddr> {
    let mut found = Vec::new();
    for record in view.list(registry::NODE, "", None) {
        let Some(addresses) = entry_addresses(record) else { continue };
        let node = record.value();
        let is_open =
            open_on(&node).is_none_or(|open| ports.is_empty() || ports.iter().any(|port| open.contains(port)));
        let is_published = addresses.iter().any(|address| published.contains(&address.to_string().as_str()));
        if has_capability(&node, capability) && (is_open || is_published) {
            found.extend(addresses);
        }
    }
    found
}

/// Whether an event about a node changes `proxy_addresses`.
pub(crate) fn changes_proxy(event: &Event) -> bool {
    let proxy = |record: &Record| {
        let node = record.value();
        (has_capability(&node, node::CAPABILITY_INGRESS), open_on(&node))
    };
    changes_entry(event) || event.old.as_deref().map(proxy) != event.new.as_deref().map(proxy)
}

/// Whether an event about a node changes `entry_nodes`, or where the node is.
pub(crate) fn changes_entry(event: &Event) -> bool {
    let entry = |record: &Record| {
        let node = netplan::registration::node(&record.value());
        Some((entry_addresses(record)?, node.is_behind_nat(), node.links))
    };
    event.old.as_deref().and_then(entry) != event.new.as_deref().and_then(entry)
}

pub(crate) fn is_load_balancer(record: &Record) -> bool {
    record.view::<Service>().spec().type_() == ServiceType::LoadBalancer
}

pub(crate) fn is_ours(service: Service) -> bool {
    service.spec().type_() == ServiceType::LoadBalancer
        && ["", LOAD_BALANCER_CLASS].contains(&service.spec().load_balancer_class())
}

/// The LoadBalancer Services of the built-in load balancer.
pub(crate) fn balanced(view: &View) -> impl Iterator<Item = (&Arc<Record>, Value)> {
    let candidates = view.list(registry::SERVICE, "", None).filter(|record| is_load_balancer(record));
    candidates.map(|record| (record, record.value())).filter(|(_, service)| is_ours(Service::of(service)))
}

/// When the oldest Ingress that the workers serve was created.
pub(crate) fn oldest_ingress(view: &View) -> Option<Timestamp> {
    let served =
        view.list(registry::INGRESS, "", None).filter(|record| ingress_class::is_served(&record.value(), view));
    served.filter_map(|record| record.header.created).min()
}
