//! Service: its registry entry, defaults and table row.
//!
//! Rules: kubernetes.io/docs/concepts/services-networking/service and …/dual-stack.

mod allocation;
mod validation;

use super::net::{self, default_text, each, texts};
use super::{age, or_none};
use crate::registry::{self, BASE, Kind, TEXT, column, wide};
use crate::strategy::{Strategy, Tier, restore};
use crate::validate::NameRule;
use crate::views::{Condition, LoadBalancerIngress, Service, ServicePort, TrafficPolicy};
use crate::{Key, Timestamp, Value, ValueExt, json, schema};
use k8s_openapi::api::core::v1;
use std::net::IpAddr;

/// The condition that is `True` while the addresses in `status.loadBalancer` come from the cluster's pool.
pub const POOL_CONDITION: &str = "balsa.dev/PoolAddress";
/// The annotation that names the node that announces a Service's pool addresses.
pub const ANNOUNCED_BY: &str = "balsa.dev/announced-by";
/// The `spec.loadBalancerClass` of the built-in load balancer, which also handles Services without a class,
/// unless they are a cloud provider's.
pub const LOAD_BALANCER_CLASS: &str = "balsa.dev/load-balancer";
const AFFINITY_TIMEOUT: &str = "spec.sessionAffinityConfig.clientIP.timeoutSeconds";

/// The older form of `spec.loadBalancerSourceRanges`, which applies if that field is empty.
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

/// The entries of the source ranges annotation, if it applies.
pub fn annotated_source_ranges(service: &Value) -> Vec<Value> {
    let text = service
        .annotation(SOURCE_RANGES)
        .filter(|_| Service::of(service).spec().load_balancer_source_ranges().is_empty());
    text.filter(|text| !text.trim().is_empty()).into_iter().flat_map(|text| text.split(',')).map(Value::from).collect()
}

pub const KIND: Kind = Kind {
    id: registry::SERVICE,
    kind: "Service",
    plural: "services",
    singular: "service",
    short_names: &["svc"],
    categories: &["all"],
    schema: "io.k8s.api.core.v1.Service",
    define: schema::define::<v1::Service>,
    name_rule: NameRule::Label,
    has_status: true,
    subresources: &[("proxy", "ServiceProxyOptions", "v1", registry::PROXY_VERBS)],
    selectable: &["spec.clusterIP", "spec.type"],
    columns: &[
        column("Type", TEXT),
        column("Cluster-IP", TEXT),
        column("External-IP", TEXT),
        column("Port(s)", TEXT),
        column("Age", TEXT),
        wide("Selector"),
    ],
    row,
    default,
    validate: validation::validate,
    validate_update: validation::validate_update,
    validate_status: validation::validate_status,
    warn: validation::warn,
    tier: Tier::Application,
    strategy: Strategy {
        prepare_update,
        creates_on_update: true,
        admit: allocation::choose_families,
        allocate: allocation::allocate,
        claims: Some(claims),
        returns_deleted: true,
        ..Strategy::DEFAULT
    },
    ..BASE
};

fn service_type(service: Service<'_>) -> &str {
    Some(service.spec().type_().as_str()).filter(|ty| !ty.is_empty()).unwrap_or("ClusterIP")
}

fn is_headless(service: Service) -> bool {
    service.spec().cluster_ip() == "None"
}

fn has_node_ports(service: &Value) -> bool {
    ["NodePort", "LoadBalancer"].contains(&service_type(Service::of(service)))
}

fn allocates_node_ports(service: Service) -> bool {
    match service_type(service) {
        "LoadBalancer" => service.spec().allocate_load_balancer_node_ports() != Some(false),
        other => other == "NodePort",
    }
}

fn is_external(service: Service) -> bool {
    has_node_ports(&service.tree()) || service_type(service) == "ClusterIP" && !service.spec().external_ips().is_empty()
}

fn needs_health_check(service: Service) -> bool {
    service_type(service) == "LoadBalancer" && service.spec().external_traffic_policy() == TrafficPolicy::Local
}

/// A port number that is set. Zero means unset.
fn port_at(object: &Value, path: &str) -> Option<i64> {
    object.at(path).as_i64().filter(|port| *port != 0)
}

pub fn cluster_ips(service: &Value) -> Vec<IpAddr> {
    texts(service, "spec.clusterIPs").iter().filter_map(|text| text.parse().ok()).collect()
}

/// The addresses that a Service holds from the load balancer pool.
pub fn pool_addresses(service: &Value) -> Vec<IpAddr> {
    if super::node::condition(service, POOL_CONDITION) != "True" {
        return Vec::new();
    }
    net::load_balancer_addresses(service).iter().filter_map(|text| text.parse().ok()).collect()
}

/// The key of the IPAddress that claims an address.
pub fn address_claim(address: IpAddr) -> Key {
    Key::new(registry::IP_ADDRESS, "", &address.to_string())
}

fn port_claim(port: i64) -> Key {
    Key::new(registry::NODE_PORT_CLAIM, "", &port.to_string())
}

fn claims(service: &Value) -> Vec<Key> {
    let ports = Service::of(service).spec().ports().iter().filter_map(|port| port_at(&port.tree(), "nodePort"));
    let ports = ports.chain(port_at(service, "spec.healthCheckNodePort")).map(port_claim);
    cluster_ips(service).into_iter().chain(pool_addresses(service)).map(address_claim).chain(ports).collect()
}

fn default(service: &mut Value) {
    default_text(service, "spec.type", "ClusterIP");
    default_text(service, "spec.sessionAffinity", "None");
    match Service::of(service).spec().session_affinity() {
        "ClientIP" => service.default_to(AFFINITY_TIMEOUT, 10_800),
        _ => Service::edit(service).spec().session_affinity_config().remove(),
    }
    for port in each(service, "spec.ports") {
        default_text(port, "protocol", "TCP");
        if ServicePort::of(port).target_port().as_str().map_or(port_at(port, "targetPort").is_none(), str::is_empty) {
            let target_port = ServicePort::of(port).port().unwrap_or(0);
            ServicePort::edit(port).target_port().set(target_port);
        }
        if port_at(port, "nodePort").is_none() {
            ServicePort::edit(port).node_port().remove();
        }
    }
    if is_external(Service::of(service)) {
        default_text(service, "spec.externalTrafficPolicy", "Cluster");
    }
    if service_type(Service::of(service)) != "ExternalName" {
        default_text(service, "spec.internalTrafficPolicy", "Cluster");
    }
    if service_type(Service::of(service)) == "LoadBalancer" {
        Service::edit(service).spec().allocate_load_balancer_node_ports().set_default(true);
    }
    match Service::of(service).spec().cluster_ip().to_string() {
        address if address.is_empty() => Service::edit(service).spec().cluster_ip().remove(),
        address if Service::of(service).spec().cluster_ips().is_empty() => {
            Service::edit(service).spec().cluster_ips().set(json!([address]))
        }
        _ => {}
    }
    Service::edit(service).status().load_balancer().set_default(json!({}));
}

fn prepare_update(new: &mut Value, old: &Value, subresource: &str) {
    if subresource == "status" {
        Service::edit(new).status().load_balancer().set_default(json!({}));
        for entry in
            each(new, "status.loadBalancer.ingress").filter(|entry| !LoadBalancerIngress::of(entry).ip().is_empty())
        {
            default_text(entry, "ipMode", "VIP");
        }
        return;
    }
    keep_allocated(new, Service::of(old));
    drop_obsolete(new, Service::of(old));
}

/// An update that leaves allocated values out keeps them.
fn keep_allocated(new: &mut Value, old: Service) {
    if service_type(Service::of(new)) != "ExternalName" && service_type(old) != "ExternalName" {
        if Service::of(new).spec().cluster_ip().is_empty() {
            restore(new, &old.tree(), "spec.clusterIP");
        }
        let address_changed = Service::of(new).spec().cluster_ip() != old.spec().cluster_ip();
        if address_changed && Service::of(new).spec().cluster_ips() == old.spec().cluster_ips() {
            let cluster_ips = json!([Service::of(new).spec().cluster_ip()]);
            Service::edit(new).spec().cluster_ips().set(cluster_ips);
        }
        for field in ["spec.clusterIPs", "spec.ipFamilies"] {
            if new.items(field).is_empty() && !address_changed {
                restore(new, &old.tree(), field);
            }
            let is_downgrade = Service::of(new).spec().ip_family_policy() == "SingleStack"
                && old.spec().ip_family_policy() != "SingleStack"
                && new.at(field) == old.tree().at(field);
            if let ([first, _], true) = (old.tree().items(field), is_downgrade) {
                new.set(field, json!([first]));
            }
        }
        if Service::of(new).spec().ip_family_policy().is_empty() {
            restore(new, &old.tree(), "spec.ipFamilyPolicy");
        }
    }
    if allocates_node_ports(Service::of(new)) && allocates_node_ports(old) {
        let used: Vec<i64> =
            Service::of(new).spec().ports().iter().filter_map(|port| port_at(&port.tree(), "nodePort")).collect();
        for port in each(new, "spec.ports").filter(|port| port_at(port, "nodePort").is_none()) {
            let before = old.spec().ports().iter().find(|before| before.name() == ServicePort::of(port).name());
            if let Some(number) =
                before.and_then(|before| port_at(&before.tree(), "nodePort")).filter(|n| !used.contains(n))
            {
                ServicePort::edit(port).node_port().set(number);
            }
        }
    }
    if needs_health_check(Service::of(new))
        && needs_health_check(old)
        && port_at(new, "spec.healthCheckNodePort").is_none()
    {
        restore(new, &old.tree(), "spec.healthCheckNodePort");
    }
}

/// Removes the unchanged fields that the old type needed and the new type forbids.
fn drop_obsolete(new: &mut Value, old: Service) {
    type Applies = fn(Service) -> bool;
    let internal = ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy", "internalTrafficPolicy"];
    let dependent: [(Applies, &[&str]); 4] = [
        (|service| service_type(service) != "ExternalName", &internal),
        (is_external, &["externalTrafficPolicy"]),
        (needs_health_check, &["healthCheckNodePort"]),
        (|service| service_type(service) == "LoadBalancer", &["allocateLoadBalancerNodePorts", "loadBalancerClass"]),
    ];
    for (applies, fields) in dependent {
        for field in fields.iter().filter(|_| applies(old)) {
            if !applies(Service::of(new)) && Service::of(new).spec().member(field) == old.spec().member(field) {
                Service::edit(new).spec().members_mut().remove(*field);
            }
        }
    }
    if has_node_ports(&old.tree()) && !has_node_ports(new) {
        let was_allocated = |port: ServicePort| old.spec().ports().iter().any(|o| o.node_port() == port.node_port());
        each(new, "spec.ports")
            .filter(|port| was_allocated(ServicePort::of(port)))
            .for_each(|port| ServicePort::edit(port).node_port().remove());
    }
    if service_type(Service::of(new)) != "LoadBalancer" {
        Service::edit(new).status().load_balancer().set(json!({}));
        remove_pool_condition(new);
    }
}

pub fn remove_pool_condition(service: &mut Value) {
    remove_condition(service, POOL_CONDITION);
}

pub fn remove_condition(service: &mut Value, ty: &str) {
    let mut conditions = Service::of(service).status().conditions().to_vec();
    conditions.retain(|condition| Condition::of(condition).type_() != ty);
    match conditions.is_empty() {
        true => Service::edit(service).status().conditions().remove(),
        false => Service::edit(service).status().conditions().set(conditions),
    }
}

fn row(service: &Value, now: Timestamp) -> Vec<Value> {
    let addresses = [net::load_balancer_addresses(service), texts(service, "spec.externalIPs")].concat().join(",");
    let external = match service_type(Service::of(service)) {
        "ExternalName" => Service::of(service).spec().external_name().into(),
        "LoadBalancer" if addresses.is_empty() => "<pending>".into(),
        _ => or_none(&addresses),
    };
    let port = |port: ServicePort| match port_at(&port.tree(), "nodePort") {
        Some(node_port) => format!("{}:{node_port}/{}", port.port().unwrap_or(0), port.protocol()),
        None => format!("{}/{}", port.port().unwrap_or(0), port.protocol()),
    };
    let ports: Vec<String> = Service::of(service).spec().ports().iter().map(port).collect();
    let selector = super::workload::selector_text(&json!({"matchLabels": Service::of(service).spec().selector()}));
    vec![
        service_type(Service::of(service)).into(),
        or_none(Service::of(service).spec().cluster_ip()),
        external,
        or_none(&ports.join(",")),
        age(service, now),
        or_none(&selector),
    ]
}
