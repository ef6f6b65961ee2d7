//! The networking objects that every cluster has: the Services `default/kubernetes` and `kube-system/kube-dns`, the
//! endpoints of the live masters, and the IngressClass `balsa`.

use crate::{Context, Definition, Plan};
use netplan::project::PUBLIC_MASTERS_ANNOTATION;
use objects::kinds::{ingress_class, service};
use objects::network::{self, API_SERVICE, DNS_SERVICE, Settings};
use objects::views::{Endpoints, Service};
use objects::{Key, Value, json, registry};
use state::{Event, View};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "system-services",
    lane: crate::Lane::Reserved,
    watches: &[
        (registry::SERVICE, if_concerned),
        (registry::ENDPOINTS, if_concerned),
        (registry::CONFIG_MAP, if_concerned),
        (registry::INGRESS_CLASS, if_concerned),
    ],
    other_keys: |_| vec![network::key()],
    reconcile,
    ..Definition::BASE
};

/// The set of live masters is not replicated state, so no event reports its changes.
const POLL_MS: i64 = 500;

fn if_concerned(event: &Event, _: &View) -> Vec<Key> {
    let name = (event.key.namespace.as_str(), event.key.name.as_str());
    let own = [API_SERVICE, DNS_SERVICE, (network::NAMESPACE, network::NAME), ("", ingress_class::BUILT_IN)];
    Vec::from_iter(own.contains(&name).then(network::key))
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    if view.get(key).is_none() {
        return plan;
    }
    let settings = Settings::of(view);
    let api_labels = json!({"component": "apiserver", "provider": "kubernetes"});
    let https = json!([{"name": "https", "port": 443, "targetPort": 6443}]);
    ensure_service(API_SERVICE, settings.api_address(), (api_labels, https), view, &mut plan);
    if plan.actions.is_empty() && context.facts.masters.is_some() {
        publish_public_addresses(&context.facts.public_addresses, view, &mut plan);
    }
    let dns = json!([{"name": "dns", "port": 53, "protocol": "UDP"}, {"name": "dns-tcp", "port": 53}]);
    ensure_service(DNS_SERVICE, settings.dns_address(), (json!({"k8s-app": "kube-dns"}), dns), view, &mut plan);
    if view.get(&Key::new(registry::INGRESS_CLASS, "", ingress_class::BUILT_IN)).is_none() {
        let class =
            json!({"metadata": {"name": ingress_class::BUILT_IN}, "spec": {"controller": ingress_class::CONTROLLER}});
        plan.create(registry::INGRESS_CLASS, class);
    }
    if let Some(masters) = &context.facts.masters {
        let mut by_port: BTreeMap<u16, Vec<Value>> = BTreeMap::new();
        for master in masters.iter().filter(|master| !master.ip().is_loopback()) {
            by_port.entry(master.port()).or_default().push(json!({"ip": master.ip()}));
        }
        let subset = |(port, addresses)| json!({"addresses": addresses, "ports": [{"name": "https", "port": port, "protocol": "TCP"}]});
        let stored = view.get(&Key::new(registry::ENDPOINTS, API_SERVICE.0, API_SERVICE.1));
        let new = || json!({"metadata": {"namespace": API_SERVICE.0, "name": API_SERVICE.1}});
        let mut endpoints = stored.map_or_else(new, |stored| stored.value());
        Endpoints::edit(&mut endpoints).subsets().set(by_port.into_iter().map(subset).collect::<Vec<_>>());
        plan.put(registry::ENDPOINTS, stored, endpoints);
    }
    plan.wake_after(POLL_MS);
    plan
}

fn publish_public_addresses(addresses: &BTreeSet<String>, view: &View, plan: &mut Plan) {
    let Some(stored) = view.get(&Key::new(registry::SERVICE, API_SERVICE.0, API_SERVICE.1)) else { return };
    let mut service = stored.value();
    let annotations = Service::edit(&mut service).metadata().annotations();
    if addresses.is_empty() {
        annotations.remove_key(PUBLIC_MASTERS_ANNOTATION);
    } else {
        annotations.insert(PUBLIC_MASTERS_ANNOTATION, Vec::from_iter(addresses.iter().map(String::as_str)).join(","));
    }
    plan.put(registry::SERVICE, Some(stored), service);
}

fn ensure_service(
    (namespace, name): (&str, &str),
    address: Option<IpAddr>,
    (labels, ports): (Value, Value),
    view: &View,
    plan: &mut Plan,
) {
    let Some(address) = address else { return };
    match view.get(&Key::new(registry::SERVICE, namespace, name)) {
        None => {
            let metadata = json!({"namespace": namespace, "name": name, "labels": labels});
            plan.create(
                registry::SERVICE,
                json!({"metadata": metadata, "spec": {"clusterIP": address, "ports": ports}}),
            );
        }
        // The Service range changed. A cluster IP is immutable, so the Service is created again.
        Some(stored)
            if stored.header.deletion.is_none() && service::cluster_ips(&stored.value()).first() != Some(&address) =>
        {
            plan.delete(stored, None);
        }
        Some(_) => {}
    }
}
