//! The worker's calls to a CSI driver, and their failures. The test itself plays the attacher and the resizer.

use super::Lab;
use super::driver::{Driver, HUNG, NAME};
use crate::cluster::Cluster;
use serde_json::{Value, json};
use std::path::PathBuf;
use testkit::{assert_empty, eventually};

fn volume(cluster: &Cluster, name: &str) {
    let secret = json!({"namespace": "default", "name": "csi"});
    let source = json!({"driver": NAME, "volumeHandle": name, "volumeAttributes": {"tier": "gold"}, "nodeStageSecretRef": secret});
    let spec = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "storageClassName": "csi", "csi": source});
    cluster.store("v1", "PersistentVolume", name, json!({"spec": spec}));
    cluster.claim(name, ("csi", "1Gi"), json!({"spec": {"volumeName": name}}));
}

/// The name and the node of each VolumeAttachment of a volume.
fn attachments(cluster: &Cluster, volume: &str) -> Vec<[String; 2]> {
    let all = cluster.json(&["get", "volumeattachments"])["items"].take();
    let own = all.as_array().unwrap().iter().filter(|one| one["spec"]["source"]["persistentVolumeName"] == volume);
    own.map(|one| [&one["metadata"]["name"], &one["spec"]["nodeName"]].map(|text| text.as_str().unwrap().into()))
        .collect()
}

fn attach(cluster: &Cluster, volume: &str, node: &str) {
    let name = &eventually("the attachment", || match &attachments(cluster, volume)[..] {
        [[name, own]] if own == node => Ok(name.clone()),
        others => Err(format!("{others:?}")),
    });
    let status = json!({"status": {"attached": true, "attachmentMetadata": {"lun": "7"}}}).to_string();
    cluster.kubectl(&["patch", "volumeattachment", name, "--subresource=status", "--type=merge", "-p", &status], "");
}

fn on(node: &str) -> Value {
    json!({"spec": {"nodeName": node, "securityContext": {"runAsUser": 1000, "fsGroup": 2000}}})
}

pub(super) fn a_volume_survives_faults_and_moves(cluster: &Cluster) {
    let data = tempfile::tempdir().unwrap();
    let first = Driver {
        node: "worker-1".into(),
        data: data.path().into(),
        calls: Default::default(),
        broken: Default::default(),
    };
    let kubelet_dir = |node: &str| PathBuf::from(cluster.config(node)["kubeletDir"].as_str().unwrap());
    let running = first.serve(&kubelet_dir("worker-1"));
    let _second =
        Driver { node: "worker-2".into(), broken: Default::default(), ..first.clone() }.serve(&kubelet_dir("worker-2"));
    let n_calls = |parts: &[&str]| {
        first.calls.lock().unwrap().iter().filter(|call| parts.iter().all(|part| call.contains(part))).count()
    };
    let until_call = |parts: &[&str]| eventually(&format!("the call {parts:?}"), || n_calls(parts) > 0);
    let spec = json!({
        "podInfoOnMount": true, "fsGroupPolicy": "File", "requiresRepublish": true, "tokenRequests": [{"audience": "vault"}],
        "volumeLifecycleModes": ["Persistent", "Ephemeral"],
    });
    cluster.store("storage.k8s.io/v1", "CSIDriver", NAME, json!({"spec": spec}));
    cluster.store(
        "storage.k8s.io/v1",
        "StorageClass",
        "csi",
        json!({"provisioner": NAME, "allowVolumeExpansion": true}),
    );
    cluster.until_field(("node", "worker-1"), "/metadata/labels/test.csi~1zone", "z");
    let listed = cluster.until_field(("csinode", "worker-1"), "/spec/drivers/0/nodeID", "id-worker-1");
    assert_eq!(listed["spec"]["drivers"][0]["allocatable"]["count"], 5);

    // Neither a hung volume, a missing Secret nor an error of the driver is final, and each affects only its pod.
    first.broken.lock().unwrap().insert("stage");
    for name in [HUNG, "disk"] {
        volume(cluster, name);
        cluster.user(name, name, on("worker-1"));
        attach(cluster, name, "worker-1");
    }
    cluster.until_event("disk", "secret default/csi not found");
    cluster.store("v1", "Secret", "csi", json!({"stringData": {"key": "sesame"}}));
    cluster.until_event("disk", "injected stage error");
    first.broken.lock().unwrap().clear();
    cluster.until_running("disk");
    until_call(&["stage", HUNG]);
    cluster.remove(&["pod/hung"]);
    assert_eq!(cluster.shell("disk", "echo kept > /data/file && stat -c %g /data/file"), "2000");
    until_call(&["worker-1 stage", "sesame", r#""lun": "7""#, "gold"]);
    until_call(&["worker-1 publish", r#"pod.name": "disk""#, "serviceAccount.tokens", "vault"]);

    let inline = json!({"spec": {"nodeName": "worker-2", "volumes": [{"name": "data", "csi": {"driver": NAME, "nodePublishSecretRef": {"name": "csi"}}}]}});
    cluster.user("inline", "", inline);
    cluster.until_running("inline");
    until_call(&["worker-2 publish", r#"ephemeral": "true""#, "sesame"]);

    // The restarted worker and driver know the volume, and go on with it.
    drop(running);
    cluster.dev(&["kill", "worker-1"]);
    let running = first.serve(&kubelet_dir("worker-1"));
    cluster.dev(&["start", "worker-1"]);
    cluster.patch("pvc/disk", json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}}));
    cluster.patch("pv/disk", json!({"spec": {"capacity": {"storage": "2Gi"}}}));
    let pending =
        json!({"status": {"conditions": [{"type": "FileSystemResizePending", "status": "True"}]}}).to_string();
    cluster.kubectl(&["patch", "pvc/disk", "--subresource=status", "--type=merge", "-p", &pending], "");
    cluster.until_field(("pvc", "disk"), "/status/capacity/storage", "2Gi");
    assert_eq!(n_calls(&["expand", "2147483648"]), 1);
    eventually("a second publish", || n_calls(&["worker-1 publish", "\"disk\""]) > 1);
    eventually("the driver's usage", || {
        cluster
            .try_kubectl(&["get", "--raw", "/api/v1/nodes/worker-1/proxy/stats/summary"], "")
            .is_ok_and(|page| page.contains("4321"))
    });

    // While the first node cannot unpublish, the data stays, and the second node waits.
    first.broken.lock().unwrap().insert("unpublish");
    cluster.remove(&["pod/disk", "pod/inline"]);
    cluster.user("moved", "disk", on("worker-2"));
    cluster.until_event("moved", "Multi-Attach error");
    cluster.until_event("worker-1", "injected unpublish error");
    assert_eq!(attachments(cluster, "disk")[0][1], "worker-1");
    first.broken.lock().unwrap().clear();
    attach(cluster, "disk", "worker-2");
    assert_eq!(n_calls(&["worker-1 unstage", "\"disk\""]), 1);
    cluster.until_running("moved");
    assert_eq!(cluster.shell("moved", "cat /data/file"), "kept");
    cluster.remove(&["pod/moved"]);
    eventually("the last detach", || assert_empty(attachments(cluster, "disk")));
    assert_eq!(std::fs::read_dir(kubelet_dir("worker-2").join("pods")).unwrap().count(), 0);

    // A driver goes away while its worker is down.
    cluster.dev(&["kill", "worker-1"]);
    drop(running);
    cluster.dev(&["start", "worker-1"]);
    eventually("the driver's withdrawal", || !cluster.json(&["get", "csinode", "worker-1"]).to_string().contains(NAME));
}
