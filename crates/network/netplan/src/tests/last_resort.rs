//! What happens to the traffic of a pod whose node the masters have lost. That pod is 10.244.2.7, on the node `n2`.

use super::Worker;
use crate::dns::{Lookup, Zone};
use crate::suspicion::{self, Findings, Inputs, TICK_MS, Targets, Watch};
use crate::{nft, project};
use objects::{Value, json};
use std::sync::Arc;

const LOST: &str = "10.244.2.7";

impl Worker {
    /// `service` is the Service's entry, and `others` are its other endpoints.
    fn with_lost_pod(mut service: Value, others: &[Value]) -> Worker {
        let mut worker = Worker::new();
        worker.set("node/n2", json!({"addresses": ["192.0.2.2"], "pod_cidrs": ["10.244.2.0/24"]}));
        let conditions = json!({"ready": service["prefers_ready"] == true, "serving": false});
        let lost = json!({"addresses": [LOST], "nodeName": "n2", "hostname": "db-0", "conditions": conditions});
        let metadata = json!({"labels": {"kubernetes.io/service-name": "db"},
            "annotations": {objects::node_failure::LAST_RESORT: LOST}});
        let endpoints = [&[lost], others].concat();
        let slice = json!({"metadata": metadata, "ports": [{"port": 8080}], "endpoints": endpoints});
        service["ports"] = json!([{"port": 80}]);
        worker.set("service/shop/db", service);
        worker.set("endpointslice/shop/db-x", project::slice(&slice).unwrap());
        worker.update();
        worker
    }

    fn lose_contact(&mut self) -> crate::Diff {
        self.cluster.set_unresponsive(&["n2".into()].into(), &mut self.dirty);
        self.update()
    }

    fn targets(&self) -> Vec<u8> {
        let script = nft::script(&self.planner.all_rules());
        (1..=2).filter(|n| script.contains(&format!("10.244.{n}.7 . 8080"))).collect()
    }

    fn watch(&self, avoided: &[&str]) -> Inputs {
        let targets = Arc::new(Targets::of(&self.cluster, "n1"));
        let ports = suspicion::ports(&self.cluster, &targets, &avoided.iter().map(|name| (*name).into()).collect());
        Inputs { doubted: suspicion::doubted(&self.cluster), ports, targets, ..Inputs::default() }
    }
}

#[test]
fn the_pod_of_a_lost_node_serves_while_it_responds_and_no_other_does() {
    let plain = json!({"cluster_ips": ["10.96.0.20"]});
    let of_compose = json!({"cluster_ips": ["10.96.0.20"], "prefers_ready": true});
    let ready = json!({"addresses": ["10.244.1.7"]});
    let starting = json!({"addresses": ["10.244.1.7"], "conditions": {"ready": true, "serving": false}});
    for (service, others, while_responding, afterward) in [
        (plain.clone(), vec![], vec![2], vec![]),
        (plain, vec![ready], vec![1], vec![1]),
        (of_compose, vec![starting], vec![2], vec![1, 2]),
    ] {
        let mut worker = Worker::with_lost_pod(service, &others);
        assert_eq!(worker.targets(), while_responding);
        worker.lose_contact();
        assert_eq!(worker.targets(), afterward);
    }
}

#[test]
fn its_name_resolves_while_it_responds() {
    let mut worker = Worker::with_lost_pod(json!({}), &[]);
    let mut zone = Zone::default();
    zone.apply(worker.planner.all_served().records);
    let resolves = |zone: &Zone| {
        ["db-0.db.shop", "db.shop"].map(|name| zone.lookup(&format!("{name}.svc.cluster.local")) != Lookup::NoSuchName)
    };
    assert_eq!(resolves(&zone), [true; 2]);
    zone.apply(worker.lose_contact().records);
    assert_eq!(resolves(&zone), [false; 2]);
}

#[test]
fn an_evicted_pod_keeps_its_connections_while_it_exists_and_responds() {
    for (is_terminating, n_reset) in [(true, [0, 1]), (false, [1, 0])] {
        let mut worker = Worker::with_lost_pod(json!({}), &[]);
        worker.set("evicted/shop/db-0", json!({"node": "n2", "addresses": [LOST], "is_terminating": is_terminating}));
        assert_eq!([worker.update().evicted.len(), worker.lose_contact().evicted.len()], n_reset);
    }
}

/// Probes from one second to another, while the node responds to ICMP or to TCP, and returns the last findings.
fn probe(watch: &mut Watch, seconds: std::ops::Range<u64>, responds: &str) -> Findings {
    for now in (seconds.start * 1_000..seconds.end * 1_000).step_by(TICK_MS as usize) {
        for address in watch.tick(now) {
            if responds == "icmp" {
                watch.receive(address, now, now);
            }
        }
        for (node, _) in watch.due_connections() {
            if responds == "tcp" {
                watch.connected(&node);
            }
        }
    }
    watch.findings()
}

#[test]
fn a_lost_node_is_unresponsive_only_without_probes_and_connections() {
    let worker = Worker::with_lost_pod(json!({}), &[]);
    for (responds, n_unresponsive) in [("icmp", 0), ("tcp", 0), ("nothing", 1)] {
        let mut watch = Watch::default();
        watch.update(worker.watch(&[]), &[]);
        assert_eq!(probe(&mut watch, 0..10, responds).unresponsive.len(), n_unresponsive, "{responds}");
    }
}

#[test]
fn a_node_that_starts_to_drop_icmp_is_avoided_only_for_a_while() {
    let mut worker = Worker::with_lost_pod(json!({}), &[]);
    worker.service("db", json!({"ports": [{"port": 80}]}), json!([{"addresses": [LOST], "nodeName": "n2"}]));
    for (responds, n_avoided) in [("tcp", 0), ("nothing", 1)] {
        let mut watch = Watch::default();
        watch.update(worker.watch(&["n2"]), &[LOST.parse().unwrap()]);
        probe(&mut watch, 0..1, "icmp");
        assert_eq!(probe(&mut watch, 1..2, responds).avoided.len(), 1);
        assert_eq!(probe(&mut watch, 2..60, responds).avoided.len(), n_avoided, "{responds}");
    }
}
