//! Claims and volumes: binding, provisioning, protection and reclaiming.

use super::workloads::key;
use super::*;
use objects::storage::{SELECTED_NODE, TASK};

impl Cluster {
    fn claim(&mut self, spec: Value) -> Key {
        let claim = json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}}});
        self.add(registry::PERSISTENT_VOLUME_CLAIM, "c", claim, json!({"spec": spec}))
    }

    fn volume(&mut self, name: &str, size: &str, spec: Value) -> Key {
        let volume = json!({"spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": size}, "hostPath": {"path": "/v"}}});
        self.add(registry::PERSISTENT_VOLUME, name, volume, json!({"spec": spec}))
    }

    fn consumer(&mut self, volume: Value) -> Key {
        self.node("a");
        let pod = self.pod("p", json!({"spec": {"nodeName": "a", "volumes": [volume]}}));
        self.settle();
        pod
    }
}

fn claimed() -> Value {
    json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}})
}

#[test]
fn the_smallest_volume_that_fits_is_bound_and_is_retained_afterwards() {
    let mut cluster = Cluster::new();
    let volumes = [("small", "1Gi"), ("large", "9Gi"), ("right", "3Gi")]
        .map(|(name, size)| cluster.volume(name, size, json!({})));
    let claim = cluster.claim(json!({"storageClassName": ""}));
    assert_eq!(
        (cluster.field(&claim, "spec.volumeName"), cluster.field(&claim, "status.capacity.storage")),
        (json!("right"), json!("3Gi"))
    );
    cluster.delete(&claim, "Background");
    cluster.settle().claim(json!({"storageClassName": ""}));
    assert_eq!(volumes.map(|volume| cluster.field(&volume, "status.phase")), ["Available", "Bound", "Released"]);
}

#[test]
fn a_built_in_volume_waits_for_its_consumer_and_is_deleted_only_under_the_delete_policy() {
    for (policy, task) in [("Delete", json!("delete")), ("Retain", Value::Null)] {
        let mut cluster = Cluster::new();
        let claim = cluster.claim(json!({}));
        assert_eq!(cluster.n(registry::PERSISTENT_VOLUME), 0);
        let pod = cluster.consumer(claimed());
        let volume = cluster.keys(registry::PERSISTENT_VOLUME).remove(0);
        assert_eq!(
            (cluster.get(&volume).unwrap().annotation(SELECTED_NODE), cluster.field(&claim, "status.phase")),
            (Some("a"), json!("Pending"))
        );
        cluster.patch(
            &volume,
            json!({"metadata": {"labels": {TASK: null}}, "spec": {"persistentVolumeReclaimPolicy": policy}}),
        );
        cluster.patch(&claim, json!({"spec": {"resources": {"requests": {"storage": "5Gi"}}}}));
        assert_eq!(cluster.field(&claim, "status.capacity.storage"), "5Gi");
        cluster.delete(&claim, "Background");
        assert_eq!(cluster.settle().field(&volume, "status.phase"), "Bound");
        cluster.remove(&pod);
        assert_eq!((cluster.settle().get(&claim), cluster.field(&volume, "status.phase")), (None, json!("Released")));
        assert_eq!(cluster.field(&volume, "metadata.labels")[TASK], task);
        cluster.patch(&volume, json!({"spec": {"persistentVolumeReclaimPolicy": "Retain", "claimRef": null}}));
        assert_eq!(cluster.field(&volume, "metadata.labels")[TASK], Value::Null);
    }
}

#[test]
fn an_external_provisioner_is_asked_and_its_volume_is_bound_and_protected() {
    let mut cluster = Cluster::new();
    cluster.add(registry::STORAGE_CLASS, "disks", json!({"provisioner": "example.com/disks"}), json!({}));
    let claim = cluster.claim(json!({"storageClassName": "disks"}));
    assert_eq!(
        cluster.get(&claim).unwrap().annotation("volume.kubernetes.io/storage-provisioner"),
        Some("example.com/disks")
    );
    let reference = json!({"namespace": "default", "name": "c", "uid": cluster.field(&claim, "metadata.uid")});
    let volume = cluster.volume("made", "2Gi", json!({"storageClassName": "disks", "claimRef": reference}));
    cluster.delete(&volume, "Background");
    assert_eq!(
        (cluster.settle().field(&claim, "status.phase"), cluster.field(&volume, "status.phase")),
        (json!("Bound"), json!("Bound"))
    );
}

#[test]
fn the_claim_of_an_ephemeral_volume_lives_as_long_as_its_pod() {
    let mut cluster = Cluster::new();
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let pod = cluster.consumer(json!({"name": "v", "ephemeral": {"volumeClaimTemplate": {"spec": spec}}}));
    assert_eq!(cluster.field(&key(registry::PERSISTENT_VOLUME_CLAIM, "p-v"), "spec.storageClassName"), "local");
    cluster.remove(&pod);
    assert_eq!(cluster.settle().n(registry::PERSISTENT_VOLUME_CLAIM), 0);
}

#[test]
fn a_single_node_volume_moves_only_after_its_release_or_when_its_node_is_out_of_service() {
    use objects::volumes::holders::{self, Hold};
    let mut cluster = Cluster::new();
    let volume = cluster.volume("v", "2Gi", json!({"hostPath": null, "csi": {"driver": "d", "volumeHandle": "h"}}));
    cluster.claim(json!({"storageClassName": ""}));
    let first = cluster.consumer(claimed());
    let attached = |cluster: &Cluster| {
        let attachments = cluster.keys(registry::VOLUME_ATTACHMENT);
        Vec::from_iter(attachments.iter().map(|key| cluster.get(key).unwrap().text("spec.nodeName").to_string()))
    };
    assert_eq!(attached(&cluster), ["a"]);
    cluster.change(&volume, |volume| holders::store(volume, &[("a".into(), Hold::InUse(1))].into()));
    cluster.remove(&first);
    cluster.node("b");
    cluster.pod("q", json!({"spec": {"nodeName": "b", "volumes": [claimed()]}}));
    cluster.settle();
    assert_eq!(attached(&cluster), ["a"]);
    assert!(cluster.reasons().contains("FailedAttachVolume"), "{}", cluster.reasons());
    cluster.silent_ms.insert("a".into(), 60_000);
    cluster.change(&Key::new(registry::NODE, "", "a"), |node| {
        api::set_condition(node, json!({"type": "Ready", "status": "Unknown"}));
        node.set("spec.taints", json!([{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}]));
    });
    assert_eq!(attached(cluster.settle()), ["b"]);
}

#[test]
fn the_built_in_volume_of_a_deleted_node_goes_with_its_claim() {
    let mut cluster = Cluster::new();
    let claim = cluster.claim(json!({}));
    let pod = cluster.consumer(claimed());
    assert_eq!(cluster.n(registry::PERSISTENT_VOLUME), 1);
    cluster.remove(&pod);
    cluster.remove(&Key::new(registry::NODE, "", "a"));
    cluster.delete(&claim, "Background");
    assert_eq!(cluster.settle().n(registry::PERSISTENT_VOLUME), 0);
}

#[test]
fn a_volume_with_unreadable_holders_is_neither_moved_nor_released() {
    use objects::volumes::holders::ANNOTATION;
    const UNKNOWN: &str = r#"{"a":{"draining":7}}"#;
    let mut cluster = Cluster::new();
    let volume = cluster.volume("v", "2Gi", json!({"hostPath": null, "csi": {"driver": "d", "volumeHandle": "h"}}));
    let claim = cluster.claim(json!({"storageClassName": ""}));
    let first = cluster.consumer(claimed());
    cluster.patch(&volume, json!({"metadata": {"annotations": {ANNOTATION: UNKNOWN}}}));
    cluster.remove(&first);
    cluster.node("b");
    let second = cluster.pod("q", json!({"spec": {"nodeName": "b", "volumes": [claimed()]}}));
    assert_eq!(cluster.settle().n(registry::VOLUME_ATTACHMENT), 1);
    assert_eq!(cluster.get(&volume).unwrap().annotation(ANNOTATION), Some(UNKNOWN));
    cluster.remove(&second);
    cluster.delete(&claim, "Background");
    assert_eq!(cluster.settle().field(&volume, "status.phase"), "Bound");
}

#[test]
fn a_quota_charges_a_sized_claim_its_real_size_under_its_real_class() {
    let mut cluster = Cluster::new();
    cluster.settle();
    let charged = |cluster: &mut Cluster, name: &str, more: Value| {
        let claim = json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}}});
        let key = cluster.add(registry::PERSISTENT_VOLUME_CLAIM, name, claim, more);
        let usage = objects::kinds::quota::usage(
            registry::must(key.kind),
            objects::views::Json::of(&cluster.get(&key).unwrap()),
        );
        ["requests.storage", "sized.storageclass.storage.k8s.io/requests.storage"].map(|name| usage.get(name).copied())
    };
    let by_annotation = json!({"metadata": {"annotations": {"volume.beta.kubernetes.io/storage-class": "sized"}}});
    assert_eq!(charged(&mut cluster, "a", json!({"spec": {"storageClassName": "sized"}})), [Some(16 << 20); 2]);
    assert_eq!(charged(&mut cluster, "b", by_annotation), [Some(16 << 20); 2]);
    assert_eq!(charged(&mut cluster, "c", json!({})), [Some(1), None]);
}

#[test]
fn a_provisioner_can_ask_for_another_node() {
    for is_replaced in [false, true] {
        let mut cluster = Cluster::new();
        let class = json!({"provisioner": "example.com/full", "volumeBindingMode": "WaitForFirstConsumer"});
        cluster.add(registry::STORAGE_CLASS, "full", class, json!({}));
        let claim = cluster.claim(json!({"storageClassName": "full"}));
        let pod = if is_replaced {
            cluster.node("a");
            let spec = json!({"nodeName": "a", "volumes": [claimed()]});
            cluster.workload(registry::REPLICA_SET, json!({"spec": {"replicas": 1, "template": {"spec": spec}}}));
            cluster.keys(registry::POD).remove(0)
        } else {
            cluster.consumer(claimed())
        };
        let selected = |cluster: &Cluster| cluster.get(&claim).unwrap().annotation(SELECTED_NODE).map(String::from);
        assert_eq!(selected(&cluster).as_deref(), Some("a"));
        cluster.patch(&claim, json!({"metadata": {"annotations": {SELECTED_NODE: null}}}));
        assert_eq!(selected(cluster.later(9_000)), None);
        assert!(cluster.reasons().contains("NodeRejected"), "{}", cluster.reasons());
        let is_deleted =
            cluster.later(2_000).get(&pod).is_none_or(|pod| !pod.at("metadata.deletionTimestamp").is_null());
        assert_eq!(is_deleted, is_replaced);
        if !is_replaced {
            assert_eq!(selected(cluster.later(50_000)).as_deref(), Some("a"));
        }
    }
}

/// A bound claim of the class `sized` on node a, whose worker has created the volume unless `is_copying`.
fn sized_claim(cluster: &mut Cluster, name: &str, spec: Value, is_copying: bool) -> (Key, Key) {
    let claim = json!({"spec": {"storageClassName": "sized", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let more = json!({"metadata": {"annotations": {SELECTED_NODE: "a"}}, "spec": spec});
    let claim = cluster.add(registry::PERSISTENT_VOLUME_CLAIM, name, claim, more);
    let uid = cluster.field(&claim, "metadata.uid");
    let volume = key(registry::PERSISTENT_VOLUME, &format!("pvc-{}", uid.as_str().unwrap()));
    if !is_copying {
        cluster.patch(&volume, json!({"metadata": {"labels": null}}));
    }
    (claim, volume)
}

fn with_sized_node() -> Cluster {
    let mut cluster = Cluster::new();
    let (node, annotations) = (cluster.node("a"), json!({"balsa.dev/capabilities": "volume-drivers"}));
    let capacity = json!({objects::volumes::SIZED_RESOURCE: "100Gi"});
    cluster.patch(&node, json!({"metadata": {"annotations": annotations}, "status": {"capacity": capacity}})).poll();
    cluster
}

#[test]
fn a_deleted_claim_stays_until_its_clone_has_the_data() {
    let mut cluster = with_sized_node();
    let (source, _) = sized_claim(&mut cluster, "source", json!({}), false);
    let (_, copy) = sized_claim(
        &mut cluster,
        "clone",
        json!({"dataSource": {"kind": "PersistentVolumeClaim", "name": "source"}}),
        true,
    );
    cluster.delete(&source, "Background");
    assert_eq!(cluster.settle().field(&source, "status.phase"), "Bound");
    assert_eq!(cluster.patch(&copy, json!({"metadata": {"labels": null}})).get(&source), None);
}

#[test]
fn a_held_volume_is_neither_backed_up_nor_grown_nor_reclaimed() {
    use objects::volumes::{JOB, backup, moves};
    let mut cluster = with_sized_node();
    let (claim, volume) = sized_claim(&mut cluster, "c", json!({}), false);
    cluster.patch(&volume, json!({"metadata": {"annotations": {moves::MOVING: moves::HELD}}}));
    let annotations = json!({backup::SECRET: "s", backup::NOW: "1"});
    cluster.patch(
        &claim,
        json!({"metadata": {"annotations": annotations}, "spec": {"resources": {"requests": {"storage": "2Gi"}}}}),
    );
    assert_eq!(
        (cluster.get(&claim).unwrap().label(JOB), cluster.field(&volume, "spec.capacity.storage")),
        (None, json!("1Gi"))
    );
    cluster.delete(&claim, "Background");
    assert_eq!(cluster.settle().get(&volume).unwrap().label(JOB), None);
    cluster.patch(&volume, json!({"metadata": {"annotations": {moves::MOVING: null}}}));
    assert_eq!(cluster.get(&volume).unwrap().label(JOB), Some("delete"));
}

#[test]
fn a_grown_template_expands_the_claims_of_the_replicas_within_their_quota() {
    let mut cluster = with_sized_node();
    let claims = ["data-w-0", "data-w-1", "data-w-2"].map(|name| sized_claim(&mut cluster, name, json!({}), false).0);
    let sizes =
        |cluster: &Cluster| claims.each_ref().map(|claim| cluster.field(claim, "spec.resources.requests.storage"));
    let spec = json!({"storageClassName": "sized", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}});
    let templates = json!([{"metadata": {"name": "data"}, "spec": spec}]);
    let set =
        cluster.workload(registry::STATEFUL_SET, json!({"spec": {"replicas": 2, "volumeClaimTemplates": templates}}));
    assert_eq!(sizes(&cluster), ["1Gi"; 3], "a set that was created over smaller claims leaves them");

    let quota =
        cluster.add(registry::RESOURCE_QUOTA, "q", json!({"spec": {"hard": {"requests.storage": "4Gi"}}}), json!({}));
    let annotations = json!({objects::kinds::claim_templates::GROWN: "data"});
    cluster.change(&set, |set| {
        set["metadata"]["annotations"] = annotations;
        set["spec"]["revisionHistoryLimit"] = 3.into();
    });
    assert_eq!(sizes(cluster.settle()), ["2Gi", "1Gi", "1Gi"]);
    assert!(cluster.reasons().contains("VolumeResizeFailed"), "{}", cluster.reasons());
    cluster.patch(&quota, json!({"spec": {"hard": {"requests.storage": "9Gi"}}}));
    assert_eq!(sizes(&cluster), ["2Gi", "2Gi", "1Gi"]);
}

#[test]
fn only_a_deployment_that_asks_for_it_selects_the_new_host_of_its_volumes() {
    use objects::volumes::moves::{FOLLOWS, HOSTNAME};
    let mut cluster = with_sized_node();
    let (claim, volume) = sized_claim(&mut cluster, "data", json!({}), false);
    let node = cluster.node("b");
    cluster.patch(&node, json!({"metadata": {"labels": {HOSTNAME: "host-b"}}}));
    let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    let spec = json!({"replicas": 0, "template": {"spec": {"volumes": volumes, "nodeSelector": {HOSTNAME: "a"}}}});
    let deployment = cluster.workload(registry::DEPLOYMENT, json!({"spec": spec}));
    let host = |cluster: &Cluster| cluster.field(&deployment, "spec.template.spec.nodeSelector")[HOSTNAME].take();
    for (follows, expected) in [("false", "a"), ("true", "host-b")] {
        for (node, annotations) in [("a", json!({FOLLOWS: follows})), ("b", json!({}))] {
            for key in [&volume, &claim] {
                cluster.change(key, |object| object["metadata"]["annotations"][SELECTED_NODE] = node.into());
            }
            cluster.patch(&deployment, json!({"metadata": {"annotations": annotations}}));
        }
        assert_eq!(host(&cluster), expected);
    }
}

#[test]
fn a_bound_claim_shows_since_when_it_is_unused() {
    let mut cluster = Cluster::new();
    cluster.volume("v", "2Gi", json!({}));
    let claim = cluster.claim(json!({"storageClassName": ""}));
    let unused = |cluster: &mut Cluster| {
        let object = cluster.settle().get(&claim).unwrap();
        let condition = objects::views::Object::of(&object).status().conditions().find("Unused");
        (condition.status().as_str().to_string(), condition.last_transition_time().unwrap())
    };
    let (status, bound_at) = unused(&mut cluster);
    assert_eq!(status, "True");
    let pod = cluster.later(5_000).pod("p", json!({"spec": {"volumes": [claimed()]}}));
    assert_eq!(unused(&mut cluster).0, "False", "the pod has no node yet");
    cluster.later(5_000).change(&pod, |pod| pod.set("status.phase", "Succeeded"));
    let (status, since) = unused(&mut cluster);
    assert!(status == "True" && since.since_ms(bound_at) >= 10_000);
}
