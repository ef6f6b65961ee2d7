//! How a worker shares its host: cgroups, resizes, devices, runtime classes and shutdown.
//!
//! `cargo xtask vm` covers what needs systemd, cgroup v2 or a reboot.

mod devices;
mod features;
mod kubelet_view;
mod platforms;
mod programs;
mod resources;
mod shutdown;

use crate::cluster::Cluster;
use crate::workloads::{cluster, template};
use serde_json::Value;

/// A pod that runs a shell script, with `more` merged into its container.
fn pod(script: &str, more: &Value) -> Value {
    let mut pod = template("hosts", script);
    objects::patch::merge_patch(&mut pod["spec"]["containers"][0], more).unwrap();
    pod
}

fn condition<'a>(object: &'a Value, ty: &str) -> &'a Value {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    conditions.find(|one| one["type"] == ty).unwrap_or(&Value::Null)
}

impl Cluster {
    fn start_pod(&self, name: &str, pod: Value) -> Value {
        self.put("Pod", name, pod);
        self.ready(name, &Value::Null)
    }

    fn shell(&self, pod: &str, script: &str) -> String {
        self.ok(&["exec", pod, "--", "sh", "-c", script]).trim().into()
    }

    fn worker_config(&self) -> Value {
        std::fs::read_to_string(self.dir.join("nodes/worker-1/config.yaml")).unwrap().parse().unwrap()
    }

    fn restart_worker(&self) {
        self.dev(&["kill", "worker-1"]);
        self.dev(&["start", "worker-1"]);
    }
}

#[test]
fn a_worker_shares_its_host_exclusive() {
    let Some(cluster) = cluster("a_worker_shares_its_host_exclusive", 1, 1) else { return };
    std::thread::scope(|scope| {
        scope.spawn(|| resources::requests_follow_usage(&cluster));
        scope.spawn(|| features::a_pod_waits_for_a_node_with_its_handler(&cluster));
        scope.spawn(|| features::a_container_gets_its_stop_signal(&cluster));
        scope.spawn(|| features::newer_features_work_or_keep_the_pod_pending(&cluster));
        scope.spawn(|| features::a_rule_restarts_all_containers_with_new_variables(&cluster));
        resources::a_pod_is_resized_without_a_restart(&cluster);
        resources::a_resize_that_does_not_fit_waits(&cluster);
        kubelet_view::pods_see_what_they_see_with_a_kubelet(&cluster);
    });
    devices::devices_stay_allocated_across_restarts(&cluster);
    resources::limits_of_the_host_are_enforced(&cluster);
    resources::a_restart_removes_the_cgroup_of_an_unfinished_start(&cluster);
    shutdown::pods_stop_by_priority_and_return(&cluster);
}
