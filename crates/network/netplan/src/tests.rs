//! Fixtures shared by the tests: a worker's copy of the feed with its planner.

mod dns;
mod encryption;
mod host;
mod incremental;
mod kernel;
mod last_resort;
mod policies;
mod routes;
mod services;
mod steering;

use crate::{Cluster, Diff, Dirty, Local, Planner, project};
use objects::{Value, json};
use serde::Serialize;

struct Worker {
    cluster: Cluster,
    local: Local,
    dirty: Dirty,
    planner: Planner,
}

impl Worker {
    /// The worker `n1` of a dual-stack cluster.
    fn new() -> Worker {
        let local = Local { node: "n1".into(), bridge_is_filtered: true, ..Local::default() };
        let mut worker =
            Worker { cluster: Cluster::default(), local, dirty: Dirty::default(), planner: Planner::default() };
        let settings = json!({"pod_cidrs": ["10.244.0.0/16", "fd00:244::/56"], "service_cidrs": ["10.96.0.0/16", "fd00:96::/112"], "dns": "10.96.0.10"});
        worker.set(Cluster::SETTINGS, settings);
        worker.set("node/n1", json!({"addresses": ["192.0.2.1", "2001:db8::1"], "pod_cidrs": ["10.244.1.0/24", "fd00:244:0:1::/64"], "zone": "a"}));
        worker
    }

    fn set(&mut self, key: &str, entry: impl Serialize) {
        self.cluster.set(key, Some(&serde_json::to_vec(&entry).unwrap()), &mut self.dirty).unwrap();
    }

    fn remove(&mut self, key: &str) {
        self.cluster.set(key, None, &mut self.dirty).unwrap();
    }

    /// Adds a Service of the namespace `shop` and its one EndpointSlice, both as the API stores them.
    fn service(&mut self, name: &str, spec: Value, endpoints: Value) {
        let ports = spec["ports"].as_array().into_iter().flatten();
        let ports: Vec<Value> =
            ports.map(|port| json!({"name": port["name"].as_str().unwrap_or(""), "port": 8080})).collect();
        let slice = json!({"metadata": {"labels": {"kubernetes.io/service-name": name}}, "ports": ports, "endpoints": endpoints});
        self.set(&format!("service/shop/{name}"), project::service(&json!({"spec": spec})));
        self.set(&format!("endpointslice/shop/{name}-x"), project::slice(&slice).unwrap());
    }

    fn update(&mut self) -> Diff {
        self.planner.update(&self.cluster, &self.local, std::mem::take(&mut self.dirty))
    }
}
