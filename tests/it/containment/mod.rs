//! Bad input, panics and stolen credentials affect only themselves. The members are the real binary, with its panic hook.

mod audit;
mod credentials;
mod node;
mod panics;
mod parity;

use crate::cluster::{Cluster, wanted};
use crate::workloads::template;
use serde_json::{Value, json};

/// A pod on `worker-1` that runs a shell script.
fn pod(script: &str) -> Value {
    let mut pod = template("containment", script);
    pod["spec"]["nodeName"] = "worker-1".into();
    pod
}

impl Cluster {
    /// The process IDs of all members, which change if one crashes.
    fn member_processes(&self) -> Vec<String> {
        let mut ids = crate::cluster::processes(&[&self.dir.display().to_string(), "--config"]);
        ids.sort();
        ids
    }

    /// What changes if a pod is replaced or restarted.
    fn fingerprint(&self, pod: &str) -> Value {
        let pod = self.object("pod", pod);
        json!([
            pod["metadata"]["uid"],
            pod["metadata"]["deletionTimestamp"],
            pod["status"]["containerStatuses"][0]["containerID"]
        ])
    }
}

#[test]
fn faults_stay_contained_and_credentials_can_be_withdrawn() {
    const NAME: &str = "faults_stay_contained_and_credentials_can_be_withdrawn";
    if !wanted(NAME) {
        return;
    }
    let cluster = Cluster::up_with_panics(panics::PLANTED, &["--masters", "3", "--workers", "2"]);
    if cluster.runtime() != "containerd" {
        return testkit::skip(NAME, "needs root and containerd");
    }
    cluster.put("Pod", "bystander", pod("sleep 9999"));
    cluster.ready("bystander", &Value::Null);
    let (bystander, members, leader) = (cluster.fingerprint("bystander"), cluster.member_processes(), cluster.leader());
    assert_eq!(members.len(), 5);
    std::thread::scope(|scope| {
        scope.spawn(|| panics::a_planted_panic_affects_only_its_object(&cluster));
        scope.spawn(|| panics::odd_objects_get_their_right_values(&cluster));
        scope.spawn(|| node::a_sub_path_follows_links_only_inside_its_volume(&cluster));
    });
    parity::rest_and_grpc_authorize_alike(&cluster);
    node::a_stalled_runtime_stops_placements_only(&cluster);
    assert_eq!((cluster.member_processes(), cluster.leader()), (members, leader));

    panics::a_worker_restarts_with_a_panicking_pod_in_its_cache(&cluster);
    panics::paused_masters_serve_the_api(&cluster);
    audit::no_request_escapes_the_log(&cluster);
    credentials::a_renewal_does_not_extend_a_short_certificate(&cluster);
    credentials::tokens_expire_and_name_their_hosts(&cluster);
    credentials::revocation_closes_open_connections(&cluster);
    credentials::the_ca_rotates_under_load(&cluster);
    credentials::a_revoked_worker_stays_out(&cluster);
    assert_eq!(cluster.fingerprint("bystander"), bystander);
}
