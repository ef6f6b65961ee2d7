//! Keeps the LoadBalancer Service that gives all Ingresses one address, while `ingressAddress` asks for it.
//!
//! The load balancer controller assigns the address and moves it. Workers send its traffic to their own proxy.

use crate::{Context, Definition, Plan};
use netplan::project::{GATEWAY_ANNOTATION, INGRESS_GATEWAY};
use objects::edge::{self, IngressAddress};
use objects::kinds::service::pool_addresses;
use objects::views::Service;
use objects::{Key, Value, ValueExt, json, network, registry};
use state::{Event, View};
use std::net::IpAddr;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "ingress-address",
    watches: &[(registry::CONFIG_MAP, if_concerned), (registry::SERVICE, if_concerned)],
    other_keys: |_| vec![service_key()],
    reconcile,
    ..Definition::BASE
};

fn service_key() -> Key {
    Key::new(registry::SERVICE, network::NAMESPACE, "balsa-ingress")
}

fn if_concerned(event: &Event, _: &View) -> Vec<Key> {
    Vec::from_iter([edge::key(), network::key(), service_key()].contains(&event.key).then(service_key))
}

/// For the load balancer controller, which chooses among the nodes whose proxy listens.
pub(super) fn if_proxy_changed(event: &Event, view: &View) -> Vec<Key> {
    let is_concerned = view.get(&service_key()).is_some() && super::exposure::changes_proxy(event);
    Vec::from_iter(is_concerned.then(service_key))
}

fn is_own(service: &Value) -> bool {
    service.annotation(GATEWAY_ANNOTATION) == Some(INGRESS_GATEWAY)
}

/// Empty unless the Service has an address from the pool.
pub(super) fn assigned(view: &View) -> Vec<IpAddr> {
    let service = view.get(&service_key()).map(|record| record.value());
    service.filter(is_own).as_ref().map(pool_addresses).unwrap_or_default()
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let own = view.get(key).filter(|service| is_own(&service.value()));
    let obstacle = if view.get(key).is_some() && own.is_none() {
        Some("ingressAddress: the Service balsa-ingress was not created by Balsa; delete it")
    } else if network::Settings::of(view).load_balancer_pool.is_empty() {
        Some("ingressAddress: set loadBalancerPool in the ConfigMap balsa-network")
    } else {
        None
    };
    let setting = IngressAddress::of(view);
    let (IngressAddress::Pool(requested), None) = (setting, obstacle) else {
        if let (IngressAddress::Pool(_), Some(why), Some(settings)) = (setting, obstacle, view.get(&edge::key())) {
            plan.tell(settings, "ingress-controller", objects::Event::warning("AddressNotAssigned", why), context);
        }
        if let Some(service) = own.filter(|service| service.header.deletion.is_none()) {
            plan.delete(service, None);
        }
        return plan;
    };
    let new = json!({
        "metadata": {"namespace": key.namespace, "name": key.name, "annotations": {GATEWAY_ANNOTATION: INGRESS_GATEWAY}},
        "spec": {
            "type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ipFamilyPolicy": "PreferDualStack",
            "loadBalancerClass": objects::kinds::service::LOAD_BALANCER_CLASS,
            "ports": [{"name": "http", "port": 80}, {"name": "https", "port": 443}],
        },
    });
    let mut service = own.map_or(new, |stored| stored.value());
    match requested {
        Some(address) => Service::edit(&mut service).spec().load_balancer_ip().set(address.to_string()),
        None => Service::edit(&mut service).spec().load_balancer_ip().remove(),
    }
    plan.put(registry::SERVICE, own, service);
    plan
}
