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
    warn,
    generation_of: &["spec"],
    tier: Tier::Application,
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

fn warn(policy: &Value) -> Vec<String> {
    let spec = NetworkPolicy::of(policy).spec();
    let ingress = spec.ingress().iter().enumerate().map(|(i, rule)| (format!("spec.ingress[{i}].from"), rule.from()));
    let egress = spec.egress().iter().enumerate().map(|(i, rule)| (format!("spec.egress[{i}].to"), rule.to()));
    let mut warnings = Vec::new();
    for (path, peers) in ingress.chain(egress) {
        for (i, peer) in peers.iter().enumerate() {
            let block = peer.ip_block();
            let Some(cidr) = block.cidr() else { continue };
            warnings.extend(net::ambiguous_cidr(cidr, format_args!("{path}[{i}].ipBlock.cidr")));
            warnings.extend(net::ambiguous_cidrs(block.except(), format_args!("{path}[{i}].ipBlock.except")));
        }
    }
    warnings
}

fn row(policy: &Value, now: Timestamp) -> Vec<Value> {
    vec![or_none(&workload::selector_text(&NetworkPolicy::of(policy).spec().pod_selector().tree())), age(policy, now)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_with_bits_after_its_prefix_causes_a_warning() {
        let block = json!({"cidr": "10.0.0.0/8", "except": ["10.0.0.1/32", "10.1.2.3/24"]});
        let policy = json!({"spec": {"egress": [{"to": [{"podSelector": {}}, {"ipBlock": block}]}]}});
        let expected = "spec.egress[0].to[1].ipBlock.except[1]: \"10.1.2.3/24\" is ambiguous, and covers all of \
            10.1.2.0/24; write that, or 10.1.2.3/32 for one address";
        assert_eq!(warn(&policy), [expected]);
    }
}
