//! Workload kinds, storage and rollout strategies, with real containers.

pub(crate) mod database;
mod jobs;
mod nodes;
mod partitions;
mod rollouts;

use crate::cluster::{Cluster, IMAGE, wanted};
use serde_json::{Value, json};
use testkit::eventually;

/// A cluster with containers and network namespaces, or `None` if this machine cannot have one.
pub(crate) fn cluster(test: &str, masters: u8, workers: u8) -> Option<Cluster> {
    let cluster = wanted(test)
        .then(|| Cluster::up_with(&["--masters", &masters.to_string(), "--workers", &workers.to_string()]))?;
    if cluster.runtime() != "containerd" || cluster.mode() != "namespaces" {
        testkit::skip(test, "it needs root, containerd and network namespaces");
        return None;
    }
    Some(cluster)
}

/// A pod template with one container that runs a shell script.
pub(crate) fn template(app: &str, script: &str) -> Value {
    let container =
        json!({"name": "c", "image": IMAGE, "imagePullPolicy": "IfNotPresent", "command": ["sh", "-c", script]});
    json!({"metadata": {"labels": {"app": app}}, "spec": {"terminationGracePeriodSeconds": 1, "containers": [container]}})
}

impl Cluster {
    pub(crate) fn put(&self, kind: &str, name: &str, mut object: Value) {
        object["apiVersion"] = objects::registry::by_alias(kind).unwrap().api_version().into();
        (object["kind"], object["metadata"]["name"]) = (kind.into(), name.into());
        assert!(self.apply(&object.to_string()), "{object}");
    }

    /// Null if the object does not exist.
    pub(crate) fn object(&self, kind: &str, name: &str) -> Value {
        serde_json::from_slice(&self.run(&["get", kind, name, "-o", "json"]).stdout).unwrap_or_default()
    }

    pub(crate) fn items(&self, kind: &str, selector: &str) -> Vec<Value> {
        serde_json::from_value(self.json(&["get", kind, "-l", selector])["items"].take()).unwrap()
    }

    /// An observation: the object if it satisfies the condition, or else an error that shows it.
    pub(crate) fn object_if(
        &self,
        kind: &str,
        name: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Result<Value, String> {
        let object = self.object(kind, name);
        if condition(&object) { Ok(object) } else { Err(format!("{kind} {name} is {object:#}")) }
    }

    /// Waits for a ready pod of this name that is not `earlier`.
    pub(crate) fn ready(&self, name: &str, earlier: &Value) -> Value {
        eventually("a ready pod", || {
            self.object_if("pod", name, |pod| {
                pod["status"]["containerStatuses"][0]["ready"] == true
                    && pod["metadata"]["deletionTimestamp"].is_null()
                    && pod["metadata"]["uid"] != earlier["metadata"]["uid"]
            })
        })
    }

    /// Waits for a leader other than `old`, and returns it.
    pub(crate) fn next_leader(&self, old: &str) -> String {
        eventually("a new leader", || Some(self.leader()).filter(|leader| !leader.is_empty() && leader != old))
    }

    pub(crate) fn replace_leader(&self) {
        let old = self.leader();
        self.dev(&["kill", &old]);
        self.next_leader(&old);
        self.dev(&["start", &old]);
    }
}

fn node_of(pod: &Value) -> &str {
    pod["spec"]["nodeName"].as_str().unwrap()
}

/// The parts mostly wait, so those that do not disturb each other run side by side.
#[test]
fn workloads_survive_failures_and_rollouts_undo_themselves() {
    let Some(cluster) = cluster("workloads_survive_failures_and_rollouts_undo_themselves", 3, 3) else { return };
    std::thread::scope(|scope| {
        scope.spawn(|| rollouts::bad_revisions_are_rolled_back_without_a_failed_request(&cluster));
        scope.spawn(|| rollouts::a_canary_and_a_configuration_change_roll_out(&cluster));
        scope.spawn(|| nodes::storage_limits_are_enforced(&cluster));
    });
    database::committed_rows_survive(&cluster);
    partitions::an_ordinal_never_has_two_live_pods(&cluster);
    jobs::counts_are_exact_across_leader_kills(&cluster);
    nodes::disk_pressure_spares_idle_pods(&cluster);
}
