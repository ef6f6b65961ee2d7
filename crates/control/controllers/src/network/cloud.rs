//! Decides which LoadBalancer Services belong to an external cloud controller manager.

use super::held_ports;
use netplan::project::{GATEWAY_ANNOTATION, INGRESS_GATEWAY};
use objects::kinds::node::{CAPABILITY_CLOUD, Summary};
use objects::kinds::service;
use objects::views::Service;
use objects::{Record, registry};
use state::{Event, View};

/// The service controller of k8s.io/cloud-provider adds this before it creates a load balancer.
const FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";

fn is_in_cloud(node: &Record) -> bool {
    Summary::of(node).has_capability(CAPABILITY_CLOUD)
}

/// Whether any worker has `cloudProvider: external`.
pub(super) fn has_provider(view: &View) -> bool {
    view.list(registry::NODE, "", None).any(|node| is_in_cloud(node))
}

/// Whether an event about a node can change `has_provider`.
pub(super) fn changes_provider(event: &Event) -> bool {
    event.old.as_deref().is_some_and(is_in_cloud) != event.new.as_deref().is_some_and(is_in_cloud)
}

/// Whether a LoadBalancer Service without a class is the provider's.
///
/// A Service that has an address from Balsa keeps it until the provider claims the Service. Otherwise, the first cloud node
/// in a cluster would take every site down, even if its provider has no load balancers.
pub(super) fn owns(service: Service, has_provider: bool) -> bool {
    // It exists only because the administrator has asked for an address of the pool. Version 0.6 gave it no class.
    if service.namespace() == objects::network::NAMESPACE
        && service.annotation(GATEWAY_ANNOTATION) == Some(INGRESS_GATEWAY)
    {
        return false;
    }
    if service.metadata().finalizers().iter().any(|finalizer| finalizer == FINALIZER) {
        return true;
    }
    has_provider && !has_built_in_address(service)
}

fn has_built_in_address(service: Service) -> bool {
    let has_address = !service.status().load_balancer().ingress().is_empty();
    has_address && (held_ports::has_record(service) || !service::pool_addresses(&service.tree()).is_empty())
}
