//! Validation of Services, with the field paths and messages of Kubernetes.

use super::{AFFINITY_TIMEOUT, is_external, is_headless, needs_health_check, port_at, service_type};
use crate::kinds::net::{self, texts};
use crate::validate::{self, NameRule, one_of};
use crate::views::Service;
use crate::{FieldErrors, Value, ValueExt, json, network};
use std::collections::BTreeSet;

/// Every port is a rule on every worker, and may be a claim in the Service's transaction.
const PORTS_MAX: usize = 1_000;

pub(super) fn validate(service: &Value, errors: &mut FieldErrors) {
    for range in super::annotated_source_ranges(service) {
        net::cidr(&range, &format!("metadata.annotations[{}]", super::SOURCE_RANGES), errors);
    }
    let (spec, ty) = (service.at("spec"), service_type(Service::of(service)));
    one_of(spec, "spec", "type", &["ClusterIP", "NodePort", "LoadBalancer", "ExternalName"], errors);
    ports(service, errors);
    match ty {
        "ExternalName" => external_name(service, errors),
        _ => cluster_ips(service, errors),
    }
    validate::labels(spec.at("selector"), "spec.selector", errors);
    one_of(spec, "spec", "sessionAffinity", &["ClientIP", "None"], errors);
    if service.at(AFFINITY_TIMEOUT).as_i64().is_some_and(|seconds| !(1..=86_400).contains(&seconds)) {
        errors.invalid(AFFINITY_TIMEOUT, service.at(AFFINITY_TIMEOUT), "must be greater than 0 and less than 86400");
    }
    for (i, address) in spec.items("externalIPs").iter().enumerate() {
        net::endpoint_ip(address, &format!("spec.externalIPs[{i}]"), errors);
    }
    load_balancer(spec, ty, errors);
    traffic_policies(service, errors);
}

fn ports(service: &Value, errors: &mut FieldErrors) {
    let (ports, ty) = (service.items("spec.ports"), service_type(Service::of(service)));
    if ports.is_empty() && !is_headless(Service::of(service)) && ty != "ExternalName" {
        errors.required("spec.ports", "");
    }
    if ports.len() > PORTS_MAX {
        return errors.too_many("spec.ports", ports.len(), PORTS_MAX);
    }
    let (mut names, mut numbers, mut node_ports) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for (i, port) in ports.iter().enumerate() {
        let path = format!("spec.ports[{i}]");
        match port.text("name") {
            "" if ports.len() > 1 => errors.required(format!("{path}.name"), ""),
            "" => {}
            name if !names.insert(name) => errors.duplicate(format!("{path}.name"), port.at("name")),
            _ => validate::dns_label(port.at("name"), &format!("{path}.name"), errors),
        }
        net::port_number(port.at("port"), &format!("{path}.port"), errors);
        net::protocols(port, &path, errors);
        net::port_number_or_name(port.at("targetPort"), &format!("{path}.targetPort"), errors);
        let protocol = port.text("protocol");
        if !numbers.insert((protocol, port.at("port").as_i64())) {
            errors.duplicate(&path, &json!({"protocol": protocol, "port": port.at("port")}));
        }
        let Some(node_port) = port_at(port, "nodePort") else { continue };
        if ["ClusterIP", "ExternalName"].contains(&ty) {
            errors.forbidden(format!("{path}.nodePort"), &format!("may not be used when `type` is '{ty}'"));
        } else if !node_ports.insert((protocol, node_port)) {
            errors.duplicate(format!("{path}.nodePort"), port.at("nodePort"));
        }
    }
}

fn external_name(service: &Value, errors: &mut FieldErrors) {
    for field in ["spec.clusterIPs", "spec.ipFamilies"] {
        if !service.items(field).is_empty() {
            errors.forbidden(field, "may not be set for ExternalName services");
        }
    }
    if !service.at("spec.ipFamilyPolicy").is_null() {
        errors.forbidden("spec.ipFamilyPolicy", "may not be set for ExternalName services");
    }
    let name = service.text("spec.externalName");
    match name.strip_suffix('.').unwrap_or(name) {
        "" => errors.required("spec.externalName", ""),
        name => validate::name(NameRule::Subdomain, &json!(name), "spec.externalName", errors),
    }
}

fn cluster_ips(service: &Value, errors: &mut FieldErrors) {
    let (list, families) = (service.at("spec.clusterIPs"), texts(service, "spec.ipFamilies"));
    let addresses = service.items("spec.clusterIPs");
    if addresses.first().is_some_and(|first| first != service.at("spec.clusterIP")) {
        let why = match service.text("spec.clusterIP") {
            "" => "must be empty when `clusterIP` is not specified",
            _ => "first value must match `clusterIP`",
        };
        errors.invalid("spec.clusterIPs", list, why);
    }
    for (i, family) in families.iter().enumerate() {
        if !["IPv4", "IPv6"].contains(family) {
            errors.unsupported(format!("spec.ipFamilies[{i}]"), &json!(family), &["IPv4", "IPv6"]);
        } else if families[..i].contains(family) {
            errors.duplicate(format!("spec.ipFamilies[{i}]"), &json!(family));
        }
    }
    one_of(service, "", "spec.ipFamilyPolicy", &["SingleStack", "PreferDualStack", "RequireDualStack"], errors);
    if is_headless(Service::of(service)) {
        if addresses.len() > 1 {
            errors.invalid("spec.clusterIPs", list, "'None' must be the first and only value");
        }
        if service_type(Service::of(service)) != "ClusterIP" {
            let why = format!("may not be set to 'None' for {} services", service_type(Service::of(service)));
            errors.invalid("spec.clusterIPs[0]", &json!("None"), &why);
        }
        return;
    }
    if addresses.len() > 2 {
        return errors.invalid("spec.clusterIPs", list, "may only hold up to 2 values");
    }
    let mut seen = BTreeSet::new();
    for (i, value) in addresses.iter().enumerate() {
        let path = format!("spec.clusterIPs[{i}]");
        let Some(family) = net::ip(value, &path, errors).map(network::family) else { continue };
        if !seen.insert(family) {
            errors.invalid("spec.clusterIPs", list, "may specify no more than one IP for each IP family");
        } else if let Some(expected) = families.get(i).filter(|expected| **expected != family) {
            errors.invalid(path, value, &format!("expected an {expected} value as indicated by `ipFamilies[{i}]`"));
        }
    }
}

fn load_balancer(spec: &Value, ty: &str, errors: &mut FieldErrors) {
    let ranges = spec.items("loadBalancerSourceRanges");
    for (i, range) in ranges.iter().enumerate() {
        net::cidr(range, &format!("spec.loadBalancerSourceRanges[{i}]"), errors);
    }
    if let Some(class) = spec.at("loadBalancerClass").as_str() {
        validate::qualified_name(class, "spec.loadBalancerClass", errors);
    }
    let set = [
        ("loadBalancerSourceRanges", !ranges.is_empty()),
        ("allocateLoadBalancerNodePorts", !spec.at("allocateLoadBalancerNodePorts").is_null()),
        ("loadBalancerClass", !spec.at("loadBalancerClass").is_null()),
    ];
    for (field, _) in set.iter().filter(|(_, is_set)| *is_set && ty != "LoadBalancer") {
        errors.forbidden(format!("spec.{field}"), "may only be used when `type` is 'LoadBalancer'");
    }
}

fn traffic_policies(service: &Value, errors: &mut FieldErrors) {
    let external = "spec.externalTrafficPolicy";
    if is_external(Service::of(service)) {
        one_of(service, "", external, &["Cluster", "Local"], errors);
    } else if !service.text(external).is_empty() {
        errors.invalid(external, service.at(external), "may only be set for externally-accessible services");
    }
    if port_at(service, "spec.healthCheckNodePort").is_some() && !needs_health_check(Service::of(service)) {
        let why = "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
        errors.invalid("spec.healthCheckNodePort", service.at("spec.healthCheckNodePort"), why);
    }
    one_of(service, "", "spec.internalTrafficPolicy", &["Cluster", "Local"], errors);
    one_of(service, "", "spec.trafficDistribution", &["PreferClose", "PreferSameZone", "PreferSameNode"], errors);
}

pub(super) fn validate_update(new: &Value, old: &Value, errors: &mut FieldErrors) {
    let types = [service_type(Service::of(new)), service_type(Service::of(old))];
    if !types.contains(&"ExternalName") {
        // The families of a headless Service select addresses and allocate nothing.
        let fields = if is_headless(Service::of(new)) && is_headless(Service::of(old)) {
            &[][..]
        } else {
            &["clusterIPs", "ipFamilies"]
        };
        for field in fields {
            let (now, before) = (new.at("spec").items(field), old.at("spec").items(field));
            if let Some(i) = now.iter().zip(before).position(|(now, before)| now != before) {
                errors.invalid(format!("spec.{field}[{i}]"), new.at("spec").at(field), "may not change once set");
            } else if now.len() < before.len() && new.text("spec.ipFamilyPolicy") != "SingleStack" {
                let why = "must be set to 'SingleStack' when releasing the secondary clusterIP";
                errors.invalid("spec.ipFamilyPolicy", new.at("spec.ipFamilyPolicy"), why);
            }
        }
    }
    if types == ["LoadBalancer"; 2] && new.at("spec.loadBalancerClass") != old.at("spec.loadBalancerClass") {
        errors.invalid("spec.loadBalancerClass", new.at("spec.loadBalancerClass"), "may not change once set");
    }
    let health = "spec.healthCheckNodePort";
    if needs_health_check(Service::of(new)) && needs_health_check(Service::of(old)) && new.at(health) != old.at(health)
    {
        errors.forbidden(health, "field is immutable");
    }
}

pub(super) fn validate_status(new: &Value, _: &Value, errors: &mut FieldErrors) {
    if service_type(Service::of(new)) != "LoadBalancer" && !new.items("status.loadBalancer.ingress").is_empty() {
        return errors.forbidden("status.loadBalancer.ingress", "may only be used when `spec.type` is 'LoadBalancer'");
    }
    net::load_balancer_status(new, errors);
}

pub(super) fn warn(service: &Value) -> Vec<String> {
    let hints = ["service.kubernetes.io/topology-mode", "service.kubernetes.io/topology-aware-hints"];
    let enabled =
        hints.into_iter().filter(|name| service.annotation(name).is_some_and(|mode| mode.eq_ignore_ascii_case("auto")));
    let is_headless = Service::of(service).spec().cluster_ip() == "None";
    let has_external_ips = !Service::of(service).spec().external_ips().is_empty();
    let is_external_name = service_type(Service::of(service)) == "ExternalName";
    let source_ranges = Service::of(service).spec().load_balancer_source_ranges();
    let unused = [
        (is_headless && has_external_ips, "spec.externalIPs is ignored for headless services"),
        (is_external_name && has_external_ips, "spec.externalIPs is ignored when spec.type is \"ExternalName\""),
        (
            is_headless && Service::of(service).spec().session_affinity() == "ClientIP",
            "spec.sessionAffinity is ignored for headless services",
        ),
        (
            is_headless && !Service::of(service).spec().load_balancer_ip().is_empty(),
            "spec.loadBalancerIP is ignored for headless services",
        ),
        (
            !is_external_name && !Service::of(service).spec().external_name().is_empty(),
            "spec.externalName is ignored unless spec.type is \"ExternalName\"",
        ),
    ];
    enabled
        .map(|name| {
            format!("metadata.annotations[{name}]: topology hints have no effect; use spec.trafficDistribution")
        })
        .chain(unused.into_iter().filter(|(applies, _)| *applies).map(|(_, warning)| warning.into()))
        .chain(net::ambiguous_cidrs(source_ranges, "spec.loadBalancerSourceRanges"))
        .collect()
}
