//! What NetworkPolicies ask of a worker apart from their rules.

use super::Worker;
use crate::LocalPod;
use crate::model::Pod;
use objects::{Value, json};

/// A worker with one pod, which a policy isolates.
fn guarded(selector: Value, peer: Value) -> Worker {
    let mut worker = Worker::new();
    let pod = Pod { addresses: vec![[10, 244, 1, 2].into()], ..Pod::default() };
    worker.local.pods.insert(("shop".into(), "uid".into()), LocalPod { pod, ..LocalPod::default() });
    let spec =
        json!({"podSelector": selector, "policyTypes": ["Ingress"], "ingress": [{"from": [{"podSelector": peer}]}]});
    worker.set("networkpolicy/shop/only", crate::project::policy(&json!({"spec": spec})));
    worker
}

#[test]
fn the_flows_of_a_pod_or_a_peer_end_with_it() {
    let mut worker = guarded(json!({}), json!({}));
    worker.set("pod/shop/peer", json!({"addresses": ["10.244.2.2"]}));
    worker.set("pod/other/stranger", json!({"addresses": ["10.244.2.3"]}));
    assert!(worker.update().released.is_empty());
    worker.remove("pod/shop/peer");
    worker.remove("pod/other/stranger");
    assert_eq!(worker.update().released, [[10, 244, 2, 2].into()].into());
    worker.local.pods.clear();
    assert_eq!(worker.update().released, [[10, 244, 1, 2].into()].into());
}

#[test]
fn a_pod_with_unknown_labels_is_isolated_by_every_policy_of_its_namespace() {
    let script = |has_unknown_labels| {
        let mut worker = guarded(json!({"matchLabels": {"app": "db"}}), json!({}));
        worker.local.pods.values_mut().for_each(|pod| pod.has_unknown_labels = has_unknown_labels);
        crate::nft::script(&worker.update().rules)
    };
    assert!(!script(false).contains("isolated_ingress { 10.244.1.2 "));
    let closed = script(true);
    assert!(closed.contains("isolated_ingress { 10.244.1.2 ") && !closed.contains("@peers"), "{closed}");
    assert!(!closed.contains("isolated_egress { 10.244.1.2 "), "no policy restricts egress");
}

#[test]
fn a_large_selector_counts_against_the_budget_of_its_namespace() {
    let huge = json!({"matchExpressions": vec![json!({"key": "k", "operator": "DoesNotExist"}); 40_000]});
    let mut worker = guarded(json!({}), huge);
    (0..5_001).for_each(|i| worker.set(&format!("pod/other/{i}"), json!({})));
    assert!(worker.update().problems.iter().any(|problem| problem.contains("too large")));
}

#[test]
fn the_proxies_of_current_workers_are_peers_in_kube_system() {
    let (system, (key, value)) = (json!({"matchLabels": {"name": "kube-system"}}), crate::PROXY_LABEL);
    for (peer, expected) in [
        (json!({"namespaceSelector": system}), true),
        (json!({"namespaceSelector": system, "podSelector": {"matchLabels": {key: value}}}), true),
        (json!({"namespaceSelector": system, "podSelector": {"matchLabels": {key: "other"}}}), false),
        (json!({"podSelector": {}}), false),
    ] {
        let mut worker = guarded(json!({}), json!({}));
        worker.set("namespace/kube-system", &system["matchLabels"]);
        worker.set("node/new", json!({"addresses": ["192.0.2.2"], "marks_proxy": true}));
        worker.set("networkpolicy/shop/only", json!({"policyTypes": ["Ingress"], "ingress": [{"from": [peer]}]}));
        let script = crate::nft::script(&worker.update().rules);
        assert!(script.contains("proxies { 192.0.2.2 }"), "{script}");
        assert_eq!(script.contains("@proxies"), expected, "{peer}");
    }
}

#[test]
fn a_proxy_has_its_own_address_for_the_nodes_that_know_it() {
    let script = |cidr: &str, knows_proxy_source: bool| {
        let mut worker = guarded(json!({}), json!({}));
        let node = json!({"addresses": ["192.0.2.2"], "pod_cidrs": ["10.244.7.0/24"], "marks_proxy": true, "knows_proxy_source": knows_proxy_source});
        worker.set("node/new", node);
        let rule = json!({"from": [{"ipBlock": {"cidr": cidr}}]});
        worker.set("networkpolicy/shop/only", json!({"policyTypes": ["Ingress"], "ingress": [rule]}));
        crate::nft::script(&worker.update().rules)
    };
    assert!(script("192.0.2.0/24", true).contains("snat to") && !script("192.0.2.0/24", false).contains("snat to"));
    assert!(script("198.51.100.0/24", true).contains("proxy_sources { 10.244.7.1 }"));
    let is_admitted = |cidr: &str| script(cidr, true).matches("{ 10.244.7.1").count() > 1;
    assert_eq!(["192.0.2.0/24", "198.51.100.0/24"].map(is_admitted), [true, false]);
}
