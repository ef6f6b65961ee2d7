//! Decides whether NetworkPolicies allow one connection. This is for connections that Balsa makes on behalf of a
//! namespace, which no rule in the kernel attributes to it.
//!
//! Rules: kubernetes.io/docs/concepts/services-networking/network-policies.

use crate::model::{IpBlock, Pod, Policy, PolicyPeer, PolicyPort, PolicyRule, Protocol};
use crate::peers::Group;
use ipnet::IpNet;
use objects::selector::{Labels, Selector};
use std::net::IpAddr;

/// One end of a connection.
pub struct Party<'a> {
    pub namespace: &'a str,
    pub namespace_labels: &'a Labels,
    /// Its addresses are those that the connection uses.
    pub pod: &'a Pod,
    /// All policies of its namespace.
    pub policies: &'a [Policy],
}

fn contains(block: &IpBlock, address: &IpAddr) -> bool {
    let has = |text: &str| text.trim().parse::<IpNet>().map(|network| network.contains(address));
    has(&block.cidr).unwrap_or(false) && block.except.iter().all(|text| has(text).is_ok_and(|is_inside| !is_inside))
}

fn is_peer(peer: &PolicyPeer, namespace: &str, other: &Party) -> bool {
    if let Some(block) = &peer.ip_block {
        return other.pod.addresses.iter().any(|address| contains(block, address));
    }
    Group::of(namespace, peer).is_some_and(|group| {
        group.covers(other.namespace, other.namespace_labels) && group.pods.matches(&other.pod.labels)
    })
}

fn is_port(listed: &PolicyPort, destination: &Pod, port: u16, protocol: Protocol) -> bool {
    if listed.protocol != protocol {
        return false;
    }
    if let Some(name) = listed.port.as_str() {
        let mut named = destination.named_ports.iter();
        return named.any(|own| own.name == name && own.protocol == protocol && own.port == port);
    }
    match listed.port.as_u64() {
        Some(first) => (first..=listed.end_port.map_or(first, u64::from)).contains(&port.into()),
        None => listed.port.is_null(),
    }
}

/// Whether `from` may connect to the TCP port `port` of `to`.
pub fn allows(from: &Party, to: &Party, port: u16) -> bool {
    allows_over(from, to, port, Protocol::Tcp)
}

pub fn allows_over(from: &Party, to: &Party, port: u16, protocol: Protocol) -> bool {
    let passes = |own: &Party, ty: &str, rules: fn(&Policy) -> &Vec<PolicyRule>, other: &Party| {
        let isolates = |policy: &&Policy| {
            policy.policy_types.iter().any(|listed| listed == ty)
                && Selector::from_object(&policy.pod_selector).is_none_or(|selector| selector.matches(&own.pod.labels))
        };
        let matches = |rule: &PolicyRule| {
            (rule.peers.is_empty() || rule.peers.iter().any(|peer| is_peer(peer, own.namespace, other)))
                && (rule.ports.is_empty() || rule.ports.iter().any(|listed| is_port(listed, to.pod, port, protocol)))
        };
        let isolating: Vec<&Policy> = own.policies.iter().filter(isolates).collect();
        isolating.is_empty() || isolating.into_iter().flat_map(rules).any(matches)
    };
    passes(from, "Egress", |policy| &policy.egress, to) && passes(to, "Ingress", |policy| &policy.ingress, from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Port;
    use objects::{Value, json};

    /// From a pod without labels in the namespace `team` to port 9000 of a pod in `store`.
    fn check(ty: &str, selector: Value, rules: Value) -> bool {
        let spec = json!({"podSelector": selector, "policyTypes": [ty], ty.to_lowercase(): rules});
        let policies = [crate::project::policy(&json!({"spec": spec}))];
        let (egress, ingress): (&[Policy], &[Policy]) =
            if ty == "Egress" { (&policies, &[]) } else { (&[], &policies) };
        let labels = |key: &str, value: &str| Labels::from([(key.into(), value.into())]);
        let server = Pod {
            labels: labels("app", "s3"),
            addresses: vec!["10.0.0.5".parse().unwrap()],
            named_ports: vec![Port { name: "s3".into(), port: 9000, ..Port::default() }],
        };
        let (team, store, client) = (labels("name", "team"), labels("name", "store"), Pod::default());
        let from = Party { namespace: "team", namespace_labels: &team, pod: &client, policies: egress };
        allows(&from, &Party { namespace: "store", namespace_labels: &store, pod: &server, policies: ingress }, 9000)
    }

    #[test]
    fn a_connection_needs_a_rule_at_each_isolated_end() {
        let named = |name: &str| json!({"matchLabels": {"name": name}});
        for (ty, rules, expected) in [
            ("Ingress", json!([]), false),
            ("Ingress", json!([{}]), true),
            ("Ingress", json!([{"from": [{"podSelector": {}}]}]), false),
            ("Ingress", json!([{"from": [{"namespaceSelector": named("team")}], "ports": [{"port": "s3"}]}]), true),
            ("Ingress", json!([{"from": [{"namespaceSelector": named("other")}]}]), false),
            ("Ingress", json!([{"from": [{"namespaceSelector": {}, "podSelector": named("app")}]}]), false),
            ("Ingress", json!([{"ports": [{"port": 8000, "endPort": 9000}]}]), true),
            ("Ingress", json!([{"ports": [{"port": 80}, {"protocol": "UDP"}]}]), false),
            ("Egress", json!([]), false),
            ("Egress", json!([{"to": [{"namespaceSelector": named("store")}]}]), true),
            ("Egress", json!([{"to": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]}]), true),
            ("Egress", json!([{"to": [{"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.0.0.0/24"]}}]}]), false),
        ] {
            assert_eq!(check(ty, json!({}), rules.clone()), expected, "{ty} {rules}");
        }
        assert!(check("Ingress", named("another pod"), json!([])));
    }
}
