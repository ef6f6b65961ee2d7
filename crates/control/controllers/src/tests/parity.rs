//! Results that `cargo xtask compare` observed on Kubernetes.

use super::workloads::template;
use super::*;

fn workload(kind: KindId, changes: Value) -> (Cluster, Key) {
    let mut cluster = Cluster::new();
    let spec = json!({"selector": {"matchLabels": template().at("metadata.labels")}, "template": template()});
    let key = cluster.add(kind, "x", json!({"spec": spec}), changes);
    (cluster, key)
}

impl Cluster {
    fn first(&self, kind: KindId) -> Value {
        self.get(&self.keys(kind)[0]).unwrap()
    }
}

#[test]
fn a_replica_set_records_the_sizes_of_its_last_scaling() {
    let (mut cluster, key) = workload(registry::DEPLOYMENT, json!({"spec": {"replicas": 4}}));
    let mut max_after = |spec: Value| {
        let set = cluster.patch(&key, json!({"spec": spec})).first(registry::REPLICA_SET);
        set.annotation("deployment.kubernetes.io/max-replicas").unwrap().to_string()
    };
    assert_eq!(max_after(json!({"strategy": {"rollingUpdate": {"maxSurge": 3}}})), "5");
    assert_eq!(max_after(json!({"replicas": 5})), "8");
}

#[test]
fn a_revision_of_a_stateful_set_has_its_hash() {
    let revision = workload(registry::STATEFUL_SET, json!({})).0.first(registry::CONTROLLER_REVISION);
    assert_eq!(
        revision.text("metadata.name"),
        format!("x-{}", revision.label("controller.kubernetes.io/hash").unwrap())
    );
}

#[test]
fn an_orphaned_slice_stays() {
    let mut cluster = Cluster::new();
    let service =
        cluster.add(registry::SERVICE, "x", json!({"spec": {"clusterIP": "None", "selector": {"a": "b"}}}), json!({}));
    let n_slices = cluster.n(registry::ENDPOINT_SLICE);
    cluster.delete(&service, "Orphan");
    assert_eq!((cluster.settle().n(registry::ENDPOINT_SLICE), cluster.get(&service)), (n_slices.max(1), None));
}

#[test]
fn a_definition_with_one_taken_name_gets_the_others() {
    let mut cluster = Cluster::new();
    let version =
        json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let [_, second] = [("as", "A"), ("bs", "B")].map(|(plural, kind)| {
let spec = json!({"group": "c.d", "scope": "Cluster", "names": {"plural": plural, "kind": kind, "shortNames": ["s"]}, "versions": [version]});
cluster.add(registry::DEFINITION, &format!("{plural}.c.d"), json!({"spec": spec}), json!({}))
});
    assert_eq!(
        cluster.get(&second).unwrap().at("status.acceptedNames"),
        &json!({"plural": "bs", "singular": "b", "kind": "B", "listKind": "BList"})
    );
}

#[test]
fn an_attributes_class_outlives_its_claims() {
    let mut cluster = Cluster::new();
    cluster.poll().add(
        registry::VOLUME_ATTRIBUTES_CLASS,
        "fast",
        json!({"driverName": "a", "parameters": {"a": "b"}}),
        json!({}),
    );
    let spec = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "", "volumeAttributesClassName": "fast", "resources": {"requests": {"storage": "1"}}});
    let claim = cluster.add(registry::PERSISTENT_VOLUME_CLAIM, "c", json!({"spec": spec}), json!({}));
    cluster.delete(&Key::new(registry::VOLUME_ATTRIBUTES_CLASS, "", "fast"), "");
    assert_eq!(cluster.settle().n(registry::VOLUME_ATTRIBUTES_CLASS), 1);
    cluster.delete(&claim, "");
    assert_eq!(cluster.settle().n(registry::VOLUME_ATTRIBUTES_CLASS), 0);
}

#[test]
fn a_claim_gets_its_protection_back() {
    let mut cluster = Cluster::new();
    let spec =
        json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "", "resources": {"requests": {"storage": "1"}}});
    let claim = cluster.add(registry::PERSISTENT_VOLUME_CLAIM, "c", json!({"spec": spec}), json!({}));
    cluster.patch(&claim, json!({"metadata": {"finalizers": null}}));
    assert_eq!(cluster.field(&claim, "metadata.finalizers"), json!(["kubernetes.io/pvc-protection"]));
}

#[test]
fn a_broken_pod_below_the_partition_does_not_hold_up_a_parallel_update() {
    let spec = json!({"replicas": 2, "podManagementPolicy": "Parallel", "updateStrategy": {"rollingUpdate": {"partition": 1}}});
    let (mut cluster, set) = workload(registry::STATEFUL_SET, json!({"spec": spec}));
    cluster.run_pod(&Key::new(registry::POD, "default", "x-1"));
    assert_eq!(cluster.set_image(&set, "i:2").tags(), "12");
}

#[test]
fn a_terminating_pod_with_other_labels_is_not_counted() {
    let (mut cluster, set) = workload(registry::REPLICA_SET, json!({}));
    let pod = cluster.keys(registry::POD).remove(0);
    cluster.patch(&pod, json!({"metadata": {"finalizers": ["a.b/c"]}})).delete(&pod, "");
    assert_eq!(cluster.settle().field(&set, "status.terminatingReplicas"), 1);
    assert_eq!(cluster.patch(&pod, json!({"metadata": {"labels": null}})).field(&set, "status.terminatingReplicas"), 0);
}
