//! NetworkPolicy: which connections pods may accept and open.
//!
//! Rules: kubernetes.io/docs/concepts/services-networking/network-policies.

use super::net::{self, default_text, each};
use super::{age, or_none, workload};
use crate::registry::{self, BASE, Kind, TEXT, column};
use crate::selector::validate_label_selector;
use crate::strategy::Tier;
use crate::views::NetworkPolicy;
use crate::{FieldErrors, Timestamp, Value, ValueExt, json, schema, validate};
use k8s_openapi::api::networking::v1;

pub const KIND: Kind = Kind {
    id: registry::NETWORK_POLICY,
    group: "networking.k8s.io",
    kind: "NetworkPolicy",
    plural: "networkpolicies",
    singular: "networkpolicy",
    short_names: &["netpol"],
    schema: "io.k8s.api.networking.v1.NetworkPolicy",
    define: schema::define::<v1::NetworkPolicy>,
    columns: &[column("Pod-Selector", TEXT), column("Age", TEXT)],
    row,
    default,
    validate,
    generation_of: &["spec"],
    tier: Tier::Application,
    since: 2,
    ..BASE
};

fn default(policy: &mut Value) {
    NetworkPolicy::edit(policy).spec().pod_selector().set_default(json!({}));
    for direction in ["spec.ingress", "spec.egress"] {
        for rule in each(policy, direction) {
            each(rule, "ports").for_each(|port| default_text(port, "protocol", "TCP"));
        }
    }
    if NetworkPolicy::of(policy).spec().policy_types().is_empty() {
        let has_egress = !NetworkPolicy::of(policy).spec().egress().is_empty();
        NetworkPolicy::edit(policy).spec().policy_types().set(if has_egress {
            json!(["Ingress", "Egress"])
        } else {
            json!(["Ingress"])
        });
    }
}

fn validate(policy: &Value, errors: &mut FieldErrors) {
    validate_label_selector(policy.at("spec.podSelector"), "spec.podSelector", errors);
    for (direction, peers) in [("spec.ingress", "from"), ("spec.egress", "to")] {
        for (i, rule) in policy.items(direction).iter().enumerate() {
            for (j, entry) in rule.items("ports").iter().enumerate() {
                port(entry, &format!("{direction}[{i}].ports[{j}]"), errors);
            }
            for (j, entry) in rule.items(peers).iter().enumerate() {
                peer(entry, &format!("{direction}[{i}].{peers}[{j}]"), errors);
            }
        }
    }
    let types = policy.items("spec.policyTypes");
    if types.len() > 2 {
        let why = "may not specify more than two policyTypes";
        return errors.invalid("spec.policyTypes", policy.at("spec.policyTypes"), why);
    }
    for (i, ty) in types.iter().enumerate().filter(|(_, ty)| *ty != "Ingress" && *ty != "Egress") {
        errors.unsupported(format!("spec.policyTypes[{i}]"), ty, &["Ingress", "Egress"]);
    }
}

fn port(entry: &Value, path: &str, errors: &mut FieldErrors) {
    validate::one_of(entry, path, "protocol", net::PROTOCOLS, errors);
    let (first, last, last_path) = (entry.at("port"), entry.at("endPort"), format!("{path}.endPort"));
    if !first.is_null() {
        net::port_number_or_name(first, &format!("{path}.port"), errors);
    }
    match first {
        _ if last.is_null() => {}
        Value::Null => errors.invalid(last_path, last, "may not be specified when `port` is not specified"),
        Value::String(_) => errors.invalid(last_path, last, "may not be specified when `port` is non-numeric"),
        _ if last.as_i64() < first.as_i64() => {
            errors.invalid(last_path, last, "must be greater than or equal to `port`")
        }
        _ => net::port_number(last, &last_path, errors),
    }
}

fn peer(peer: &Value, path: &str, errors: &mut FieldErrors) {
    let selectors = ["podSelector", "namespaceSelector"].map(|field| (field, peer.at(field)));
    for (field, selector) in selectors {
        validate_label_selector(selector, &format!("{path}.{field}"), errors);
    }
    let (block, has_selector) = (peer.at("ipBlock"), selectors.iter().any(|(_, selector)| !selector.is_null()));
    match (block.is_null(), has_selector) {
        (true, true) => return,
        (true, false) => return errors.required(path, "must specify a peer"),
        (false, true) => errors.forbidden(path, "may not specify both ipBlock and another peer"),
        (false, false) => {}
    }
    if block.text("cidr").is_empty() {
        return errors.required(format!("{path}.ipBlock.cidr"), "");
    }
    let Some(cidr) = net::cidr(block.at("cidr"), &format!("{path}.ipBlock.cidr"), errors) else { return };
    for (i, value) in block.items("except").iter().enumerate() {
        let at = format!("{path}.ipBlock.except[{i}]");
        let except = net::cidr(value, &at, errors);
        if except.is_some_and(|except| !cidr.contains(&except) || except.prefix_len() <= cidr.prefix_len()) {
            errors.invalid(at, value, "must be a strict subset of `cidr`");
        }
    }
}

fn row(policy: &Value, now: Timestamp) -> Vec<Value> {
    vec![or_none(&workload::selector_text(&NetworkPolicy::of(policy).spec().pod_selector().tree())), age(policy, now)]
}
