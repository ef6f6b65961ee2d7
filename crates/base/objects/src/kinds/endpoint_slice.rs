//! EndpointSlice: a part of a Service's endpoints.
//!
//! Rules: kubernetes.io/docs/concepts/services-networking/endpoint-slices.

use super::age;
use super::net::{self, default_text, each};
use crate::registry::{self, BASE, Kind, TEXT, column};
use crate::strategy::Tier;
use crate::validate::{self, NameRule};
use crate::views::{DiscoveryEndpointPort, EndpointSlice, ServicePort};
use crate::{FieldErrors, Timestamp, Value, ValueExt, network, schema};
use k8s_openapi::api::discovery::v1;
use std::collections::BTreeSet;

/// The label that names the Service of a slice.
pub const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// The label that names the controller of a slice.
pub const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const ENDPOINTS_MAX: usize = 1_000;
const ADDRESSES_MAX: usize = 100;
const PORTS_MAX: usize = 20_000;

pub const KIND: Kind = Kind {
    id: registry::ENDPOINT_SLICE,
    group: "discovery.k8s.io",
    kind: "EndpointSlice",
    plural: "endpointslices",
    singular: "endpointslice",
    schema: "io.k8s.api.discovery.v1.EndpointSlice",
    define: schema::define::<v1::EndpointSlice>,
    columns: &[column("AddressType", TEXT), column("Ports", TEXT), column("Endpoints", TEXT), column("Age", TEXT)],
    row,
    default,
    validate,
    validate_update: |new, old, errors| validate::immutable(new, old, "addressType", errors),
    warn,
    generation_of: &["endpoints", "ports", "metadata.labels"],
    // A writer of endpoints can direct an Ingress to pods of any namespace.
    tier: Tier::Observed,
    ..BASE
};

fn default(slice: &mut Value) {
    for port in each(slice, "ports") {
        ServicePort::edit(port).name().set_default("");
        default_text(port, "protocol", "TCP");
    }
}

fn warn(slice: &Value) -> Vec<String> {
    let is_names = EndpointSlice::of(slice).address_type() == "FQDN";
    Vec::from_iter(is_names.then(|| "addressType: FQDN endpoints are deprecated and receive no traffic".into()))
}

fn validate(slice: &Value, errors: &mut FieldErrors) {
    let ty = slice.text("addressType");
    match ty {
        "" => errors.required("addressType", ""),
        _ => validate::one_of(slice, "", "addressType", &["IPv4", "IPv6", "FQDN"], errors),
    }
    for (field, max) in [("endpoints", ENDPOINTS_MAX), ("ports", PORTS_MAX)] {
        if slice.items(field).len() > max {
            return errors.too_many(field, slice.items(field).len(), max);
        }
    }
    for (i, endpoint) in slice.items("endpoints").iter().enumerate() {
        validate_endpoint(endpoint, ty, &format!("endpoints[{i}]"), errors);
    }
    let mut names = BTreeSet::new();
    for (i, port) in slice.items("ports").iter().enumerate() {
        let path = format!("ports[{i}]");
        if !names.insert(port.text("name")) {
            errors.duplicate(format!("{path}.name"), port.at("name"));
        } else if !port.text("name").is_empty() {
            validate::dns_label(port.at("name"), &format!("{path}.name"), errors);
        }
        if !port.at("port").is_null() {
            net::port_number(port.at("port"), &format!("{path}.port"), errors);
        }
        net::protocols(port, &path, errors);
    }
}

fn validate_endpoint(endpoint: &Value, ty: &str, path: &str, errors: &mut FieldErrors) {
    let addresses = endpoint.items("addresses");
    match addresses.len() {
        0 => errors.required(format!("{path}.addresses"), "must contain at least 1 address"),
        n if n > ADDRESSES_MAX => return errors.too_many(format!("{path}.addresses"), n, ADDRESSES_MAX),
        _ => {}
    }
    for (j, address) in addresses.iter().enumerate() {
        let at = format!("{path}.addresses[{j}]");
        if ty == "FQDN" {
            validate::name(NameRule::Subdomain, address, &at, errors);
        } else if let Some(parsed) = net::endpoint_ip(address, &at, errors)
            && ["IPv4", "IPv6"].contains(&ty)
            && network::family(parsed) != ty
        {
            errors.invalid(at, address, &format!("must be an {ty} address"));
        }
    }
    for (field, rule) in [("hostname", NameRule::Label), ("nodeName", NameRule::Subdomain)] {
        if !endpoint.at(field).is_null() {
            validate::name(rule, endpoint.at(field), &format!("{path}.{field}"), errors);
        }
    }
}

fn row(slice: &Value, now: Timestamp) -> Vec<Value> {
    let port = |port: DiscoveryEndpointPort| port.port().map_or("*".into(), |number| number.to_string());
    let ports: Vec<String> = EndpointSlice::of(slice).ports().iter().map(port).collect();
    let addresses = EndpointSlice::of(slice).endpoints().iter().flat_map(|endpoint| endpoint.addresses());
    let addresses: Vec<String> = addresses.map(String::from).collect();
    let cell = |items: &[String]| net::abbreviated(items, "<unset>");
    vec![EndpointSlice::of(slice).address_type().into(), cell(&ports), cell(&addresses), age(slice, now)]
}
