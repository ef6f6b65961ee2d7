//! StatefulSet: order, updates, claims, and the rule that an ordinal has at most one pod.

use super::workloads::key;
use super::*;
use objects::fence;

fn with_claims(when_deleted: &str, when_scaled: &str) -> (Cluster, Key) {
    let claim = json!({"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let policy = json!({"whenDeleted": when_deleted, "whenScaled": when_scaled});
    let mut cluster = Cluster::new();
    let set = cluster.workload(registry::STATEFUL_SET, json!({"spec": {"replicas": 2, "volumeClaimTemplates": [claim], "persistentVolumeClaimRetentionPolicy": policy}}));
    cluster.run_all();
    (cluster, set)
}

#[test]
fn ordered_pods_start_one_by_one_and_parallel_pods_at_once() {
    for (policy, first) in [("OrderedReady", "w-0"), ("Parallel", "w-0 w-1 w-2")] {
        let mut cluster = Cluster::new();
        let set = cluster.workload(
            registry::STATEFUL_SET,
            json!({"spec": {"replicas": 3, "serviceName": "s", "podManagementPolicy": policy}}),
        );
        assert_eq!(cluster.names(registry::POD), first);
        let pod = cluster.run_all().get(&key(registry::POD, "w-2")).unwrap();
        assert_eq!((pod.text("spec.hostname"), pod.text("spec.subdomain")), ("w-2", "s"));
        assert_eq!(cluster.patch(&set, json!({"spec": {"replicas": 1}})).names(registry::POD), "w-0");
    }
}

#[test]
fn an_update_goes_down_to_the_partition_and_a_rollback_reuses_its_revision() {
    let mut cluster = Cluster::new();
    let set = cluster.workload(registry::STATEFUL_SET, json!({"spec": {"replicas": 3, "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 1}}}}));
    assert_eq!(cluster.run_all().set_image(&set, "i:2").tags(), "112");
    assert_eq!(cluster.run_all().tags(), "122");
    cluster.remove(&key(registry::POD, "w-0"));
    assert_eq!(cluster.run_all().tags(), "122");
    // The pod of the bad revision never becomes ready, and does not block the way back.
    assert_eq!(cluster.set_image(&set, "i:3").tags(), "123");
    assert_eq!(cluster.set_image(&set, "i:2").tags(), "122");
    assert_eq!(cluster.n(registry::CONTROLLER_REVISION), 3);
    cluster.patch(&set, json!({"spec": {"updateStrategy": {"rollingUpdate": {"partition": 0}}}})).run_all();
    assert_eq!(
        (cluster.tags(), cluster.field(&set, "status.currentRevision")),
        ("222".into(), cluster.field(&set, "status.updateRevision"))
    );
}

#[test]
fn a_new_template_replaces_the_only_pod_while_it_is_unready_only_if_nothing_runs_in_it() {
    let (running, waiting) = (json!([{"state": {"running": {}}}]), json!([{"state": {"waiting": {}}}]));
    let in_post_start = json!([{"containerID": "c", "state": {"waiting": {"reason": "ContainerCreating"}}}]);
    for (status, tags) in [
        (json!({"phase": "Running", "containerStatuses": running}), "1"),
        (json!({"phase": "Pending", "initContainerStatuses": running, "containerStatuses": waiting}), "1"),
        (json!({"phase": "Running", "containerStatuses": waiting}), "2"),
        (json!({"phase": "Pending"}), "2"),
        (json!({"phase": "Pending", "containerStatuses": in_post_start}), "1"),
    ] {
        for policy in ["OrderedReady", "Parallel"] {
            let mut cluster = Cluster::new();
            let set = cluster.workload(registry::STATEFUL_SET, json!({"spec": {"podManagementPolicy": policy}}));
            cluster.patch(&key(registry::POD, "w-0"), json!({"status": status}));
            assert_eq!(cluster.set_image(&set, "i:2").tags(), tags, "{policy} {status}");
        }
    }
}

#[test]
fn on_delete_updates_only_deleted_pods() {
    let mut cluster = Cluster::new();
    let set = cluster
        .workload(registry::STATEFUL_SET, json!({"spec": {"replicas": 2, "updateStrategy": {"type": "OnDelete"}}}));
    assert_eq!(cluster.run_all().set_image(&set, "i:2").tags(), "11");
    cluster.remove(&key(registry::POD, "w-0"));
    assert_eq!(cluster.run_all().tags(), "21");
}

#[test]
fn claims_are_deleted_only_as_the_retention_policy_says() {
    for (when_deleted, when_scaled, scaled, deleted) in
        [("Retain", "Retain", 2, 2), ("Retain", "Delete", 1, 1), ("Delete", "Retain", 2, 0), ("Delete", "Delete", 1, 0)]
    {
        let (mut cluster, set) = with_claims(when_deleted, when_scaled);
        cluster.remove(&key(registry::POD, "w-1"));
        assert_eq!(cluster.run_all().names(registry::PERSISTENT_VOLUME_CLAIM), "data-w-0 data-w-1");
        assert_eq!(cluster.patch(&set, json!({"spec": {"replicas": 1}})).n(registry::PERSISTENT_VOLUME_CLAIM), scaled);
        cluster.delete(&set, "Background");
        assert_eq!(cluster.settle().n(registry::PERSISTENT_VOLUME_CLAIM), deleted, "{when_deleted} {when_scaled}");
    }
}

/// A set whose only pod is on a node that has been silent for a minute. Returns the pod's UID.
fn cut_off(annotations: Value) -> (Cluster, Value) {
    let mut cluster = Cluster::new();
    let (node, _) = (cluster.node("a"), cluster.node("b"));
    cluster.patch(&node, json!({"metadata": {"annotations": {objects::kinds::node::CAPABILITIES: "fencing"}}}));
    cluster.workload(registry::STATEFUL_SET, json!({"spec": {"template": {"metadata": {"annotations": annotations}}}}));
    let pod = key(registry::POD, "w-0");
    let uid = cluster.patch(&pod, json!({"spec": {"nodeName": "a"}})).run_all().field(&pod, "metadata.uid");
    cluster.silent_ms.insert("a".into(), 1);
    cluster.poll().later(60_000);
    (cluster, uid)
}

#[test]
fn a_pod_on_a_silent_node_is_replaced_only_when_the_node_is_out_of_service() {
    let (mut cluster, uid) = cut_off(json!({}));
    let pod = key(registry::POD, "w-0");
    assert!(cluster.field(&pod, "metadata.deletionTimestamp").is_null());
    assert_eq!(cluster.jump(86_400_000).field(&pod, "metadata.uid"), uid);
    assert!(!cluster.field(&pod, "metadata.deletionTimestamp").is_null());
    cluster.patch(
        &key(registry::NODE, "a"),
        json!({"spec": {"taints": [{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}]}}),
    );
    assert_ne!(cluster.field(&pod, "metadata.uid"), uid);
}

#[test]
fn a_fenced_pod_is_replaced_after_its_lease_and_a_new_leader_waits_again() {
    let (mut cluster, uid) = cut_off(json!({fence::AFTER: "10s"}));
    let mut remains = |id: u64, elapsed_ms: i64| {
        cluster.facts.tenure = Tenure { id, elapsed_ms };
        cluster.poll().field(&key(registry::POD, "w-0"), "metadata.uid") == uid
    };
    assert_eq!(
        [remains(0, 12_999), remains(1, 50_000), remains(1, 62_999), remains(1, 63_000)],
        [true, true, true, false]
    );
}
