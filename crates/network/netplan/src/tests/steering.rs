//! How Services avoid the endpoints of suspected nodes. The endpoint N is on node N, and this worker is node 1.

use super::Worker;
use crate::suspicion::Suspects;
use crate::{Diff, nft};
use objects::{Value, json};

fn endpoint(n: u8, zone: &str) -> Value {
    json!({"addresses": [format!("10.244.{n}.7")], "nodeName": format!("n{n}"), "zone": zone})
}

impl Worker {
    fn with_web(extra: Value, endpoints: Value) -> Worker {
        let mut worker = Worker::new();
        for n in 2..=4 {
            let node = json!({"addresses": [format!("192.0.2.{n}")], "pod_cidrs": [format!("10.244.{n}.0/24")]});
            worker.set(&format!("node/n{n}"), node);
        }
        worker.web(extra, endpoints);
        worker.update();
        worker
    }

    fn web(&mut self, extra: Value, endpoints: Value) {
        let mut spec = json!({"clusterIPs": ["10.96.0.20"], "ports": [{"name": "http", "port": 80}]});
        spec.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        self.service("web", spec, endpoints);
    }

    fn suspect(&mut self, nodes: &[u8]) -> Diff {
        let names = nodes.iter().map(|n| format!("n{n}").into()).collect();
        self.local.suspects = Suspects::of(&self.cluster, "n1", &names);
        self.update()
    }
}

#[test]
fn new_connections_avoid_a_suspect_unless_nothing_else_is_left() {
    let [here, near, far] = [endpoint(1, "a"), endpoint(2, "a"), endpoint(3, "b")];
    let (by_zone, local) =
        (json!({"trafficDistribution": "PreferSameZone"}), json!({"internalTrafficPolicy": "Local"}));
    for (extra, endpoints, suspects, expected) in [
        (json!({}), json!([here, near, far]), &[2][..], &[1, 3][..]),
        (json!({}), json!([here, near, far]), &[1, 2, 3], &[1]),
        (json!({}), json!([near, far]), &[2, 3], &[2, 3]),
        (by_zone.clone(), json!([here, near, far]), &[2], &[1]),
        (by_zone.clone(), json!([near, far]), &[2], &[3]),
        (by_zone, json!([near, far]), &[2, 3], &[2]),
        (local.clone(), json!([here, near]), &[2], &[1]),
        (local, json!([near, far]), &[2], &[]),
    ] {
        let mut worker = Worker::with_web(extra.clone(), endpoints);
        worker.suspect(suspects);
        let script = nft::script(&worker.planner.all_rules());
        let targets = Vec::from_iter((1..=3).filter(|n| script.contains(&format!("10.244.{n}.7 . 8080"))));
        assert_eq!(targets, expected, "{extra} with {suspects:?}");
    }
}

#[test]
fn a_suspicion_ends_no_udp_flow_and_changes_no_record_or_route() {
    let mut worker = Worker::with_web(json!({"ports": [{"port": 53, "protocol": "UDP"}]}), json!([]));
    let endpoint =
        |n: u8| json!({"address": format!("10.244.{n}.7"), "ready": true, "serving": true, "terminating": false});
    let ports = json!([{"port": 53, "protocol": "UDP"}]);
    worker.set(
        "endpointslice/shop/web-x",
        json!({"service": "web", "ports": ports, "endpoints": [endpoint(2), endpoint(3)]}),
    );
    assert_eq!(worker.update().udp.len(), 1);
    let diff = worker.suspect(&[2]);
    assert!(!diff.rules.is_empty() && diff.udp.is_empty() && diff.records.is_empty() && diff.routes.is_none());
}

#[test]
fn a_sticky_client_keeps_its_endpoint_and_has_one_substitute() {
    let sticky = json!({"sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 60}}});
    let mut worker = Worker::with_web(sticky.clone(), json!([endpoint(2, ""), endpoint(3, ""), endpoint(4, "")]));
    let by_address = |script: &str| {
        let rule = script.lines().find(|line| line.contains(" affinity_") && line.contains("saddr & 0.0.0.7 vmap"));
        rule.unwrap_or_else(|| panic!("{script}")).split_once("vmap").unwrap().1.to_string()
    };
    let suspected = nft::script(&worker.suspect(&[2]).rules);
    assert!(!suspected.contains("delete set") && suspected.contains("goto substitutes_"), "{suspected}");
    let trusted = nft::script(&worker.suspect(&[]).rules);
    assert!(!trusted.contains("delete set") && trusted.contains("numgen random mod 3"), "{trusted}");

    worker.suspect(&[2]);
    let lost = json!({"addresses": ["10.244.2.7"], "conditions": {"ready": false}});
    worker.web(sticky, json!([lost, endpoint(3, ""), endpoint(4, "")]));
    assert_eq!(by_address(&nft::script(&worker.update().rules)), by_address(&suspected));
}

#[test]
fn a_suspect_cannot_claim_the_addresses_of_this_node_or_of_another_nodes_pods() {
    let mut worker = Worker::with_web(json!({}), json!([]));
    worker
        .set("node/n2", json!({"addresses": ["192.0.2.1", "10.244.3.7", "192.0.2.2"], "pod_cidrs": ["10.244.2.0/24"]}));
    worker.suspect(&[2]);
    let addresses = ["192.0.2.1", "10.244.3.7", "192.0.2.2", "10.244.2.255", "fd00::1"];
    let suspected = addresses.map(|address| worker.local.suspects.contains(address.parse().unwrap()));
    assert_eq!(suspected, [false, false, true, true, false]);
}

#[test]
fn connections_are_reset_once_and_only_to_the_lost_nodes_own_pods() {
    let mut worker = Worker::with_web(json!({}), json!([]));
    worker.set("evicted/shop/a", json!({"node": "n2", "addresses": ["10.244.2.7", "10.244.3.7", "192.0.2.2"]}));
    worker.set("evicted/shop/own", json!({"node": "n1", "addresses": ["10.244.1.7"]}));
    let diff = worker.update();
    assert_eq!(nft::script(&diff.rules), "add element ip balsa evicted { 10.244.2.7 }\n");
    assert_eq!(diff.evicted, [[10, 244, 2, 7].into()].into());
    worker.remove("evicted/shop/a");
    let diff = worker.update();
    assert!(diff.evicted.is_empty() && nft::script(&diff.rules).starts_with("delete element ip balsa evicted"));
}
