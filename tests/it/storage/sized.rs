//! Clones, snapshots and raw block devices of the class `sized`. The test plays the snapshot controller.

use super::Lab;
use crate::cluster::{Cluster, IMAGE};
use objects::volumes::{SIZED_DRIVER, SNAPSHOT_GROUP, SNAPSHOT_PROTECTION};
use serde_json::{Value, json};
use testkit::eventually;

const SNAPSHOTS: &str = "snapshot.storage.k8s.io/v1";

pub(super) fn define(cluster: &Cluster, kind: &str, scope: &str) {
    let plural = format!("{}s", kind.to_lowercase());
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": schema});
    let spec = json!({"group": SNAPSHOT_GROUP, "scope": scope, "names": {"kind": kind, "plural": plural}, "versions": [version]});
    let metadata = json!({"annotations": {"api-approved.kubernetes.io": "unapproved, for a test"}});
    let name = format!("{plural}.{SNAPSHOT_GROUP}");
    cluster.store(
        "apiextensions.k8s.io/v1",
        "CustomResourceDefinition",
        &name,
        json!({"metadata": metadata, "spec": spec}),
    );
    cluster.kubectl(&["wait", "--for=condition=Established", "crd", &name], "");
}

/// The snapshot `then` is one that was retained and imported again.
fn snapshot(cluster: &Cluster, claim: &str) {
    define(cluster, "VolumeSnapshot", "Namespaced");
    define(cluster, "VolumeSnapshotContent", "Cluster");
    let source = json!({"volumeHandle": cluster.json(&["get", "pvc", claim])["spec"]["volumeName"]});
    let retained = content(cluster, "retained", "Retain", source);
    cluster.remove(&["volumesnapshotcontent/retained", "volumesnapshot/retained"]);
    content(cluster, "then", "Delete", json!({"snapshotHandle": retained["status"]["snapshotHandle"]}));
}

/// Creates a VolumeSnapshot and its content.
pub(super) fn create_content(cluster: &Cluster, name: &str, policy: &str, source: Value) {
    cluster.store(SNAPSHOTS, "VolumeSnapshot", name, json!({"status": {"boundVolumeSnapshotContentName": name}}));
    let spec = json!({
        "driver": SIZED_DRIVER, "deletionPolicy": policy, "sourceVolumeMode": "Filesystem", "source": source,
        "volumeSnapshotRef": {"uid": cluster.json(&["get", "volumesnapshot", name])["metadata"]["uid"]},
    });
    let annotations = json!({"snapshot.storage.kubernetes.io/volumesnapshot-being-deleted": "yes"});
    let metadata = json!({"finalizers": [SNAPSHOT_PROTECTION], "annotations": annotations});
    cluster.store(SNAPSHOTS, "VolumeSnapshotContent", name, json!({"metadata": metadata, "spec": spec}));
}

/// Returns the content when it is ready.
fn content(cluster: &Cluster, name: &str, policy: &str, source: Value) -> Value {
    create_content(cluster, name, policy, source);
    eventually("the snapshot", || {
        cluster.object_if("volumesnapshotcontent", name, |content| content["status"]["readyToUse"] == true)
    })
}

fn a_block_device_has_its_size(cluster: &Cluster) {
    cluster.claim("raw", ("sized", "32Mi"), json!({"spec": {"volumeMode": "Block"}}));
    let devices = json!([{"name": "data", "devicePath": "/dev/data"}]);
    let container = json!({"name": "c", "image": IMAGE, "command": ["sleep", "9999"], "volumeDevices": devices});
    cluster.user("raw", "raw", json!({"spec": {"nodeName": "worker-2", "containers": [container]}}));
    cluster.until_running("raw");
    assert_eq!(cluster.shell("raw", "echo raw > /dev/data && head -c 3 /dev/data"), "raw");
    cluster.patch("pvc/raw", json!({"spec": {"resources": {"requests": {"storage": "48Mi"}}}}));
    cluster.until_field(("pvc", "raw"), "/status/capacity/storage", "48Mi");
    assert_eq!(cluster.shell("raw", "wc -c < /dev/data"), (48 << 20).to_string());
}

fn a_volume_that_cannot_be_created_is_deleted(cluster: &Cluster) {
    let class = json!({"provisioner": SIZED_DRIVER, "volumeBindingMode": "WaitForFirstConsumer", "parameters": {"fsType": "xfs"}});
    cluster.store("storage.k8s.io/v1", "StorageClass", "xfs", class);
    cluster.claim("tiny", ("xfs", "16Mi"), json!({}));
    cluster.user("tiny", "tiny", json!({"spec": {"nodeName": "worker-2"}}));
    cluster.until_event("tiny", "needs at least 300 MiB");
    cluster.remove(&["pod,pvc", "tiny"]);
    eventually("the deletion of the volume", || !cluster.kubectl(&["get", "pv"], "").contains("default/tiny"));
}

pub(super) fn volumes_are_copied_and_deleted(cluster: &Cluster) {
    cluster.claim("original", ("sized", "33M"), json!({}));
    cluster.user(
        "original",
        "original",
        json!({"spec": {"nodeName": "worker-2", "securityContext": {"runAsUser": 1000}}}),
    );
    cluster.claim("huge", ("sized", "1Pi"), json!({}));
    cluster.user("huge", "huge", json!({}));
    cluster.until_running("original");
    let filled = cluster.shell(
        "original",
        "ls -A /data; echo first > /data/file; dd if=/dev/zero of=/data/fill bs=1M count=40 2>&1; rm /data/fill",
    );
    assert!(filled.starts_with("dd:") && filled.contains("No space left"), "{filled}");
    snapshot(cluster, "original");
    cluster.shell("original", "echo second > /data/file");

    let sources = [
        ("restored", json!({"apiGroup": SNAPSHOT_GROUP, "kind": "VolumeSnapshot", "name": "then"}), "first"),
        ("clone", json!({"kind": "PersistentVolumeClaim", "name": "original"}), "second"),
    ];
    for (name, source, _) in &sources {
        cluster.claim(name, ("sized", "64Mi"), json!({"spec": {"dataSource": source}}));
        cluster.user(name, name, json!({}));
    }
    cluster.claim("same", ("sized", "33M"), json!({"spec": {"dataSource": sources[0].1}}));
    cluster.user("same", "same", json!({}));
    cluster.until_running("same");
    a_block_device_has_its_size(cluster);
    a_volume_that_cannot_be_created_is_deleted(cluster);
    for (name, _, contents) in sources {
        assert_eq!(cluster.until_running(name)["spec"]["nodeName"], "worker-2");
        assert_eq!(cluster.shell(name, "ls -A /data"), "file");
        assert_eq!(cluster.shell(name, "head -c 40000000 /dev/zero > /data/fill && cat /data/file"), contents);
    }
    // Where the kernel cannot grow a mounted ext4, a new pod does it.
    cluster.patch("pvc/clone", json!({"spec": {"resources": {"requests": {"storage": "128Mi"}}}}));
    eventually("an attempt to grow", || {
        cluster.json(&["get", "pvc", "clone"])["status"]["capacity"]["storage"] == "128Mi"
            || cluster.events().contains("restart the pod")
    });
    cluster.remove(&["pod/clone"]);
    cluster.user("clone", "clone", json!({}));
    cluster.until_running("clone");
    cluster.shell("clone", "head -c 80000000 /dev/zero > /data/fill");
    cluster.until_event("huge", "did not have enough free storage");

    let names = ["original", "restored", "clone", "same", "raw", "huge"];
    cluster.remove(&[&["pod,pvc"], &names[..]].concat());
    cluster.remove(&["volumesnapshotcontent/then"]);
    let store = cluster.dir.join("nodes/worker-2/data/persistent");
    eventually("the deletion of the images", || std::fs::read_dir(&store).unwrap().next().is_none());
    assert!(!cluster.events().contains("VolumeFailedDelete"), "{}", cluster.events());
}
