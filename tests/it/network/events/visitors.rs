//! The pods that exist only during one event.

use crate::cluster::IMAGE;
use crate::network::lab::{Lab, items, merge, object};
use serde_json::{Value, json};
use std::path::Path;
use std::time::{Duration, Instant};
use testkit::eventually;

const N_STARTERS: usize = 6;
const HOG: &str = "hog";
/// It takes all but 300 MiB at once, and then 20 MiB per second. A development cluster's threshold is 256 MiB.
const FILL: &str = "fallocate -l $(df -m /data | awk 'END { print $(NF - 2) - 300 }')M /data/ballast; \
    while sleep 0.5; do dd if=/dev/zero bs=1M count=10 >>/data/file; done";

fn pod_spec(script: &str, mut volume: Value, extra: Value) -> Value {
    volume["name"] = "data".into();
    let mounts = json!([{"name": "data", "mountPath": "/data"}]);
    let container = json!({"name": "main", "image": IMAGE, "command": ["sh", "-c", script], "volumeMounts": mounts});
    let mut spec = json!({"terminationGracePeriodSeconds": 1, "containers": [container], "volumes": [volume]});
    merge(&mut spec, extra);
    spec
}

fn on(host: u8) -> Value {
    json!({"kubernetes.io/hostname": format!("worker-{host}")})
}

fn pods(lab: &Lab, app: &str) -> Vec<Value> {
    items(&lab.cluster.json(&["get", "pods", "-l", &format!("app={app}")])["items"]).to_vec()
}

/// Calls `interrupt` once the first of several new pods has its link.
pub(super) fn while_starting(lab: &Lab, host: u8, runs: &Path, interrupt: impl FnOnce()) {
    let extra = json!({"restartPolicy": "Never", "nodeSelector": on(host)});
    let spec = pod_spec("echo ran >>/data/$HOSTNAME", json!({"hostPath": {"path": runs}}), extra);
    let pod = |n| {
        object("v1", "Pod", &format!("starter-{n}"), json!({"metadata": {"labels": {"app": "starter"}}, "spec": spec}))
    };
    let ports = || {
        let shown = lab.shell(&format!("master-{host}"), "ip -brief link show master balsa0");
        Vec::from_iter(shown.lines().filter_map(|line| line.split('@').next()).map(String::from))
    };
    let (before, began) = (ports(), Instant::now());
    std::thread::scope(|scope| {
        scope.spawn(|| lab.apply(&Vec::from_iter((0..N_STARTERS).map(pod))));
        // `eventually` pauses for longer than a start takes.
        while ports().iter().all(|port| before.contains(port)) {
            assert!(began.elapsed() < Duration::from_secs(60), "no pod starts: {:?}", pods(lab, "starter"));
        }
        interrupt();
    });
}

pub(super) fn check_runs(lab: &Lab, runs: &Path) {
    let ended = eventually("the starters to end", || {
        let all = pods(lab, "starter");
        let has_ended = |pod: &Value| ["Succeeded", "Failed"].iter().any(|phase| pod["status"]["phase"] == *phase);
        if all.iter().all(has_ended) { Ok(all) } else { Err(format!("{all:?}")) }
    });
    assert_eq!(ended.len(), N_STARTERS);
    for pod in ended {
        let written = std::fs::read_to_string(runs.join(pod["metadata"]["name"].as_str().unwrap())).unwrap_or_default();
        assert!(pod["status"]["phase"] == "Succeeded" && written == "ran\n", "it wrote {written:?}: {}", pod["status"]);
    }
    delete_starters(lab);
}

pub(super) fn delete_starters(lab: &Lab) {
    for pod in pods(lab, "starter") {
        lab.delete("pod", pod["metadata"]["name"].as_str().unwrap());
    }
}

/// Returns once the writer is stopped, and its replacement waits.
pub(super) fn fill_disk(lab: &Lab, host: u8) {
    let claim = json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}}});
    let spec = pod_spec(FILL, json!({"persistentVolumeClaim": {"claimName": HOG}}), json!({"nodeSelector": on(host)}));
    let template = json!({"metadata": {"labels": {"app": HOG}}, "spec": spec});
    let deployment = json!({"spec": {"selector": {"matchLabels": {"app": HOG}}, "template": template}});
    lab.apply(&[object("v1", "PersistentVolumeClaim", HOG, claim), object("apps/v1", "Deployment", HOG, deployment)]);
    eventually("the writer to be evicted", || pods(lab, HOG).iter().any(|pod| pod["status"]["reason"] == "Evicted"));
}

/// Removes the files as the manual says.
pub(super) fn free_disk(lab: &Lab) {
    let hogs = pods(lab, HOG);
    assert!(hogs.iter().all(|pod| pod["status"]["phase"] != "Running"), "the writer has returned: {hogs:?}");
    lab.delete("deployment", HOG);
    let toleration = json!({"key": "node.kubernetes.io/disk-pressure", "operator": "Exists"});
    let extra = json!({"restartPolicy": "Never", "tolerations": [toleration]});
    let spec = pod_spec("rm /data/ballast /data/file", json!({"persistentVolumeClaim": {"claimName": HOG}}), extra);
    lab.apply(&[object("v1", "Pod", "cleanup", json!({"spec": spec}))]);
    lab.wait_for("pod", "cleanup", "success", |pod| pod["status"]["phase"] == "Succeeded");
    lab.delete("pod", "cleanup");
    lab.delete("pvc", HOG);
}
