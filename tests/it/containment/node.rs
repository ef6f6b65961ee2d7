//! A slow container runtime, and links in volumes.

use super::pod;
use crate::cluster::Cluster;
use crate::workloads::template;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use testkit::eventually;

/// Stopped processes, which continue when this is dropped.
struct Stalled(Vec<Pid>);

impl Drop for Stalled {
    fn drop(&mut self) {
        self.0.iter().for_each(|pid| kill(*pid, Signal::SIGCONT).unwrap());
    }
}

fn condition<'a>(node: &'a Value, name: &str) -> Option<&'a str> {
    node["status"]["conditions"].as_array()?.iter().find(|one| one["type"] == name)?["status"].as_str()
}

pub(super) fn a_stalled_runtime_stops_placements_only(cluster: &Cluster) {
    let before = cluster.fingerprint("bystander");
    let stalled = Stalled(cluster.containerds().iter().map(|pid| Pid::from_raw(pid.parse().unwrap())).collect());
    stalled.0.iter().for_each(|pid| kill(*pid, Signal::SIGSTOP).unwrap());
    let is_tainted = |node: &Value| node["spec"]["taints"][0]["key"] == "node.kubernetes.io/runtime-unavailable";
    eventually("the taint", || cluster.object_if("node", "worker-1", is_tainted));
    let mut waiting = template("waiting", "sleep 9999");
    waiting["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": "worker-1"});
    cluster.put("Pod", "waiting", waiting);
    // Longer than the default wait before the pods of a failed node are replaced.
    std::thread::sleep(std::time::Duration::from_secs(9));
    let node = cluster.object("node", "worker-1");
    assert_eq!([condition(&node, "Ready"), condition(&node, "RuntimeUnavailable")], [Some("True"); 2]);
    assert!(cluster.object("pod", "waiting")["spec"]["nodeName"].is_null());
    drop(stalled);
    cluster.ready("waiting", &Value::Null);
    assert_eq!(cluster.fingerprint("bystander"), before);
    cluster.words("delete pod waiting").unwrap();
}

pub(super) fn a_sub_path_follows_links_only_inside_its_volume(cluster: &Cluster) {
    for (name, target) in [("inner-link", "real"), ("outer-link", "/etc")] {
        let mut linked = pod("cat /mnt/file; sleep 9999");
        let mut setup = linked["spec"]["containers"][0].clone();
        setup["name"] = "setup".into();
        setup["command"][2] = format!("mkdir /v/real; echo inside > /v/real/file; ln -s {target} /v/link").into();
        setup["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
        linked["spec"]["initContainers"] = json!([setup]);
        linked["spec"]["volumes"] = json!([{"name": "v", "emptyDir": {}}]);
        linked["spec"]["containers"][0]["volumeMounts"] =
            json!([{"name": "v", "mountPath": "/mnt", "subPath": "link"}]);
        cluster.put("Pod", name, linked);
    }
    cluster.eventually_prints("logs inner-link", "inside");
    let waiting = |pod: &Value| pod["status"]["containerStatuses"][0]["state"]["waiting"]["message"].to_string();
    eventually("the link to be rejected", || {
        cluster.object_if("pod", "outer-link", |pod| waiting(pod).contains("subPath"))
    });
    cluster.words("delete pod inner-link outer-link").unwrap();
}
