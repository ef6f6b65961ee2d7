//! Endpoints: the older form of a Service's endpoints.
//!
//! Rules: kubernetes.io/docs/reference/kubernetes-api/service-resources/endpoints-v1.

use super::age;
use super::net::{self, default_text, each};
use crate::registry::{self, BASE, Kind, TEXT, column};
use crate::strategy::{Strategy, Tier};
use crate::validate::{self, NameRule};
use crate::views::Endpoints;
use crate::{FieldErrors, Timestamp, Value, ValueExt, schema};
use k8s_openapi::api::core::v1;

pub const KIND: Kind = Kind {
    id: registry::ENDPOINTS,
    kind: "Endpoints",
    plural: "endpoints",
    singular: "endpoints",
    short_names: &["ep"],
    schema: "io.k8s.api.core.v1.Endpoints",
    define: schema::define::<v1::Endpoints>,
    columns: &[column("Endpoints", TEXT), column("Age", TEXT)],
    row,
    default,
    validate,
    // A writer of endpoints can direct an Ingress to pods of any namespace.
    tier: Tier::Observed,
    strategy: Strategy::CREATES_ON_UPDATE,
    ..BASE
};

fn default(endpoints: &mut Value) {
    for subset in each(endpoints, "subsets") {
        each(subset, "ports").for_each(|port| default_text(port, "protocol", "TCP"));
    }
}

fn validate(endpoints: &Value, errors: &mut FieldErrors) {
    for (i, subset) in endpoints.items("subsets").iter().enumerate() {
        if subset.items("addresses").is_empty() && subset.items("notReadyAddresses").is_empty() {
            errors.required(format!("subsets[{i}]"), "must specify `addresses` or `notReadyAddresses`");
        }
        for list in ["addresses", "notReadyAddresses"] {
            for (j, address) in subset.items(list).iter().enumerate() {
                let path = format!("subsets[{i}].{list}[{j}]");
                net::endpoint_ip(address.at("ip"), &format!("{path}.ip"), errors);
                for (field, rule) in [("hostname", NameRule::Label), ("nodeName", NameRule::Subdomain)] {
                    if !address.text(field).is_empty() {
                        validate::name(rule, address.at(field), &format!("{path}.{field}"), errors);
                    }
                }
            }
        }
        let ports = subset.items("ports");
        for (j, port) in ports.iter().enumerate() {
            let path = format!("subsets[{i}].ports[{j}]");
            match port.text("name") {
                "" if ports.len() > 1 => errors.required(format!("{path}.name"), ""),
                "" => {}
                _ => validate::dns_label(port.at("name"), &format!("{path}.name"), errors),
            }
            net::port_number(port.at("port"), &format!("{path}.port"), errors);
            net::protocols(port, &path, errors);
        }
    }
}

fn row(endpoints: &Value, now: Timestamp) -> Vec<Value> {
    let mut all = Vec::new();
    for subset in Endpoints::of(endpoints).subsets() {
        let addresses = || subset.addresses().iter().map(|address| address.ip());
        if subset.ports().is_empty() {
            all.extend(addresses().map(String::from));
        }
        for port in subset.ports().iter().map(|port| port.port().unwrap_or(0)) {
            all.extend(
                addresses().map(|ip| if ip.contains(':') { format!("[{ip}]:{port}") } else { format!("{ip}:{port}") }),
            );
        }
    }
    let empty = if Endpoints::of(endpoints).subsets().is_empty() { "<none>" } else { "" };
    vec![net::abbreviated(&all, empty), age(endpoints, now)]
}
