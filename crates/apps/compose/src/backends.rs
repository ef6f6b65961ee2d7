//! The Service and the named port behind each host. Pure.
//!
//! Names let the old and the new version listen on different ports. An Ingress changes only after the new pods are ready, so
//! each host keeps the name that it has in the cluster.

use super::routes::Route;
use super::{earlier_workload, label};
use inventory::Inventory;
use objects::views::{Deployment, Ingress};
use std::collections::BTreeMap;

const SUFFIX: &str = "-ingress";

/// For each service, as the file writes it: the index of the name of each routed port.
#[derive(Default)]
pub struct Backends(BTreeMap<String, BTreeMap<u16, usize>>);

pub fn service_name(workload: &str) -> String {
    format!("{workload}{SUFFIX}")
}

/// The workload behind a Service that `service_name` has named.
pub fn workload_name(service: &str) -> Option<&str> {
    service.strip_suffix(SUFFIX)
}

pub(crate) fn port_name(index: usize) -> String {
    if index == 0 { "http".into() } else { format!("http-{index}") }
}

/// The name that a route has in the cluster, and whether the running version has the route's port under that name.
fn earlier_index(route: &Route, namespace: &str, cluster: &Inventory) -> Option<(usize, bool)> {
    let (ingress, workload) = (Ingress::of(cluster.get("Ingress", namespace, &route.host)?), label(&route.service));
    let mut paths = ingress.spec().rules().iter().flat_map(|rule| rule.http().paths());
    let backend = paths.find(|path| path.path() == route.path)?.backend().service();
    if backend.name() != service_name(&workload) {
        return None;
    }
    let name = backend.port().name();
    let index = if name == "http" { 0 } else { name.strip_prefix("http-")?.parse::<u8>().ok()?.into() };
    let pod = Deployment::of(earlier_workload(cluster, namespace, &workload)?).spec().template().spec();
    let mut ports = pod.containers().iter().flat_map(|container| container.ports());
    Some((index, ports.any(|port| port.name() == name && port.container_port() == Some(route.port.into()))))
}

/// The names that the Ingresses of the cluster use for a service.
fn names_in_use(service: &str, namespace: &str, cluster: &Inventory) -> Vec<String> {
    let backends =
        cluster.all("Ingress", namespace).flat_map(|one| objects::kinds::ingress::backends(Ingress::of(one)));
    let own =
        backends.map(|backend| backend.service()).filter(|backend| backend.name() == service_name(&label(service)));
    own.map(|backend| backend.port().name().into()).collect()
}

impl Backends {
    pub(crate) fn assign(routes: &[Route], namespace: &str, cluster: &Inventory) -> Backends {
        let mut ranked = Vec::from_iter(routes.iter().map(|route| (earlier_index(route, namespace, cluster), route)));
        ranked.sort_by_key(|(earlier, route)| {
            (earlier.is_none_or(|(_, is_same)| !is_same), earlier.is_none(), route.port)
        });
        let mut all = Backends::default();
        for (earlier, route) in ranked {
            let own = all.0.entry(route.service.clone()).or_default();
            let is_free = |index: &usize| own.values().all(|taken| taken != index);
            let in_use = names_in_use(&route.service, namespace, cluster);
            let mut unused = (0..).filter(|index| !in_use.contains(&port_name(*index)));
            let first = if own.is_empty() && is_only_port(routes, route) { Some(0) } else { None };
            let index = earlier.map(|(index, _)| index).filter(is_free).or(first).or(unused.find(is_free));
            own.entry(route.port).or_insert(index.unwrap_or_default());
        }
        all
    }

    /// Each port, and the index of its name.
    pub(crate) fn of_service(&self, service: &str) -> impl Iterator<Item = (u16, usize)> {
        self.0.get(service).into_iter().flatten().map(|(port, index)| (*port, *index))
    }

    /// The Service of a route, and the name of its port.
    pub fn of(&self, route: &Route) -> (String, String) {
        let index = self.of_service(&route.service).find(|(port, _)| *port == route.port).unwrap_or_default().1;
        (service_name(&label(&route.service)), port_name(index))
    }
}

/// A service that only changes its host then keeps its pods.
fn is_only_port(routes: &[Route], route: &Route) -> bool {
    routes.iter().all(|other| other.service != route.service || other.port == route.port)
}
