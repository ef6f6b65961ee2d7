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
use crate::{Key, Timestamp, Value, ValueExt, json, schema};
use k8s_openapi::api::core::v1;
use std::net::IpAddr;

/// The condition that is `True` while the addresses in `status.loadBalancer` come from the cluster's pool.
pub const POOL_CONDITION: &str = "balsa.dev/PoolAddress";
/// The annotation that names the node that announces a Service's pool addresses.
pub const ANNOUNCED_BY: &str = "balsa.dev/announced-by";
/// The `spec.loadBalancerClass` of the built-in load balancer, which also handles Services without a class.
pub const LOAD_BALANCER_CLASS: &str = "balsa.dev/load-balancer";
const AFFINITY_TIMEOUT: &str = "spec.sessionAffinityConfig.clientIP.timeoutSeconds";

/// The older form of `spec.loadBalancerSourceRanges`, which applies if that field is empty.
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

/// The entries of the source ranges annotation, if it applies.
pub fn annotated_source_ranges(service: &Value) -> Vec<Value> {
    let text = service.annotation(SOURCE_RANGES).filter(|_| service.items("spec.loadBalancerSourceRanges").is_empty());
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
    since: 2,
    listed_early: true,
    ..BASE
};

fn service_type(service: &Value) -> &str {
    Some(service.text("spec.type")).filter(|ty| !ty.is_empty()).unwrap_or("ClusterIP")
}

fn is_headless(service: &Value) -> bool {
    service.text("spec.clusterIP") == "None"
}

fn has_node_ports(service: &Value) -> bool {
    ["NodePort", "LoadBalancer"].contains(&service_type(service))
}

fn is_external(service: &Value) -> bool {
    has_node_ports(service) || service_type(service) == "ClusterIP" && !service.items("spec.externalIPs").is_empty()
}

fn needs_health_check(service: &Value) -> bool {
    service_type(service) == "LoadBalancer" && service.text("spec.externalTrafficPolicy") == "Local"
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
    let ports = service.items("spec.ports").iter().filter_map(|port| port_at(port, "nodePort"));
    let ports = ports.chain(port_at(service, "spec.healthCheckNodePort")).map(port_claim);
    cluster_ips(service).into_iter().chain(pool_addresses(service)).map(address_claim).chain(ports).collect()
}

fn default(service: &mut Value) {
    default_text(service, "spec.type", "ClusterIP");
    default_text(service, "spec.sessionAffinity", "None");
    match service.text("spec.sessionAffinity") {
        "ClientIP" => service.default_to(AFFINITY_TIMEOUT, 10_800),
        _ => drop(service.remove_at("spec.sessionAffinityConfig")),
    }
    for port in each(service, "spec.ports") {
        default_text(port, "protocol", "TCP");
        if port.at("targetPort").as_str().map_or(port_at(port, "targetPort").is_none(), str::is_empty) {
            port.set("targetPort", port.at("port").as_i64().unwrap_or(0));
        }
        if port_at(port, "nodePort").is_none() {
            port.remove_at("nodePort");
        }
    }
    if is_external(service) {
        default_text(service, "spec.externalTrafficPolicy", "Cluster");
    }
    if service_type(service) != "ExternalName" {
        default_text(service, "spec.internalTrafficPolicy", "Cluster");
    }
    if service_type(service) == "LoadBalancer" {
        service.default_to("spec.allocateLoadBalancerNodePorts", true);
    }
    match service.text("spec.clusterIP").to_string() {
        address if address.is_empty() => drop(service.remove_at("spec.clusterIP")),
        address if service.items("spec.clusterIPs").is_empty() => service.set("spec.clusterIPs", json!([address])),
        _ => {}
    }
    service.default_to("status.loadBalancer", json!({}));
}

fn prepare_update(new: &mut Value, old: &Value, subresource: &str) {
    if subresource == "status" {
        new.default_to("status.loadBalancer", json!({}));
        for entry in each(new, "status.loadBalancer.ingress").filter(|entry| !entry.text("ip").is_empty()) {
            default_text(entry, "ipMode", "VIP");
        }
        return;
    }
    keep_allocated(new, old);
    drop_obsolete(new, old);
}

/// An update that leaves allocated values out keeps them.
fn keep_allocated(new: &mut Value, old: &Value) {
    if service_type(new) != "ExternalName" && service_type(old) != "ExternalName" {
        if new.text("spec.clusterIP").is_empty() {
            restore(new, old, "spec.clusterIP");
        }
        let address_changed = new.at("spec.clusterIP") != old.at("spec.clusterIP");
        if address_changed && new.at("spec.clusterIPs") == old.at("spec.clusterIPs") {
            new.set("spec.clusterIPs", json!([new.text("spec.clusterIP")]));
        }
        for field in ["spec.clusterIPs", "spec.ipFamilies"] {
            if new.items(field).is_empty() && !address_changed {
                restore(new, old, field);
            }
            let is_downgrade = new.text("spec.ipFamilyPolicy") == "SingleStack"
                && old.text("spec.ipFamilyPolicy") != "SingleStack"
                && new.at(field) == old.at(field);
            if let ([first, _], true) = (old.items(field), is_downgrade) {
                new.set(field, json!([first]));
            }
        }
        if new.text("spec.ipFamilyPolicy").is_empty() {
            restore(new, old, "spec.ipFamilyPolicy");
        }
    }
    if has_node_ports(new) && has_node_ports(old) {
        let used: Vec<i64> = new.items("spec.ports").iter().filter_map(|port| port_at(port, "nodePort")).collect();
        for port in each(new, "spec.ports").filter(|port| port_at(port, "nodePort").is_none()) {
            let before = old.items("spec.ports").iter().find(|before| before.text("name") == port.text("name"));
            if let Some(number) = before.and_then(|before| port_at(before, "nodePort")).filter(|n| !used.contains(n)) {
                port.set("nodePort", number);
            }
        }
    }
    if needs_health_check(new) && needs_health_check(old) && port_at(new, "spec.healthCheckNodePort").is_none() {
        restore(new, old, "spec.healthCheckNodePort");
    }
}

/// Removes the unchanged fields that the old type needed and the new type forbids.
fn drop_obsolete(new: &mut Value, old: &Value) {
    type Applies = fn(&Value) -> bool;
    let internal = ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy", "internalTrafficPolicy"];
    let dependent: [(Applies, &[&str]); 4] = [
        (|service| service_type(service) != "ExternalName", &internal),
        (is_external, &["externalTrafficPolicy"]),
        (needs_health_check, &["healthCheckNodePort"]),
        (|service| service_type(service) == "LoadBalancer", &["allocateLoadBalancerNodePorts", "loadBalancerClass"]),
    ];
    for (applies, fields) in dependent {
        for field in fields.iter().filter(|_| applies(old)) {
            if !applies(new) && new.at("spec").at(field) == old.at("spec").at(field) {
                new.object("spec").remove(*field);
            }
        }
    }
    if has_node_ports(old) && !has_node_ports(new) {
        let was_allocated =
            |port: &Value| old.items("spec.ports").iter().any(|o| o.at("nodePort") == port.at("nodePort"));
        each(new, "spec.ports").filter(|port| was_allocated(port)).for_each(|port| drop(port.remove_at("nodePort")));
    }
    if service_type(new) != "LoadBalancer" {
        new.set("status.loadBalancer", json!({}));
        remove_pool_condition(new);
    }
}

pub fn remove_pool_condition(service: &mut Value) {
    let mut conditions = service.items("status.conditions").to_vec();
    conditions.retain(|condition| condition.text("type") != POOL_CONDITION);
    match conditions.is_empty() {
        true => drop(service.remove_at("status.conditions")),
        false => service.set("status.conditions", conditions),
    }
}

fn row(service: &Value, now: Timestamp) -> Vec<Value> {
    let addresses = [net::load_balancer_addresses(service), texts(service, "spec.externalIPs")].concat().join(",");
    let external = match service_type(service) {
        "ExternalName" => service.text("spec.externalName").into(),
        "LoadBalancer" if addresses.is_empty() => "<pending>".into(),
        _ => or_none(&addresses),
    };
    let port = |port: &Value| match port_at(port, "nodePort") {
        Some(node_port) => format!("{}:{node_port}/{}", port.at("port"), port.text("protocol")),
        None => format!("{}/{}", port.at("port"), port.text("protocol")),
    };
    let ports: Vec<String> = service.items("spec.ports").iter().map(port).collect();
    let selector = super::workload::selector_text(&json!({"matchLabels": service.at("spec.selector")}));
    vec![
        service_type(service).into(),
        or_none(service.text("spec.clusterIP")),
        external,
        or_none(&ports.join(",")),
        age(service, now),
        or_none(&selector),
    ]
}
