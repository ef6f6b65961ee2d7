//! DaemonSet: which nodes get a pod, and rolling updates with and without surge.

use super::workloads::key;
use super::*;

fn on_three_nodes(changes: Value) -> (Cluster, Key) {
    let mut cluster = Cluster::new();
    ["a", "b", "c"].iter().for_each(|name| drop(cluster.node(name)));
    let set = cluster.workload(registry::DAEMON_SET, changes);
    cluster.run_all();
    (cluster, set)
}

fn sorted_tags(cluster: &Cluster) -> String {
    let mut tags: Vec<char> = cluster.tags().chars().collect();
    tags.sort_unstable();
    tags.into_iter().collect()
}

#[test]
fn pods_follow_the_labels_and_taints_of_nodes() {
    let (mut cluster, set) = on_three_nodes(json!({"spec": {"template": {"spec": {"nodeSelector": {"role": "x"}}}}}));
    let mut patch = |node: &str, changes: Value| cluster.patch(&key(registry::NODE, node), changes).n(registry::POD);
    let taint = |effect: &str| json!({"spec": {"taints": [{"key": "k", "effect": effect}]}});
    let label = json!({"metadata": {"labels": {"role": "x"}}});
    assert_eq!(patch("a", label.clone()), 1);
    assert_eq!([patch("b", json!({"spec": {"unschedulable": true}})), patch("b", label.clone())], [1, 2]);
    assert_eq!(
        [
            patch("c", taint("NoSchedule")),
            patch("c", label),
            patch("a", taint("NoSchedule")),
            patch("a", taint("NoExecute"))
        ],
        [2, 2, 2, 1]
    );
    assert_eq!(cluster.field(&set, "status.desiredNumberScheduled"), 1);
}

#[test]
fn an_update_replaces_one_pod_at_a_time_and_a_surge_starts_the_new_pod_first() {
    for (surge, during) in [(0, "112"), (1, "1112")] {
        let rolling = json!({"maxSurge": surge, "maxUnavailable": 1 - surge});
        let (mut cluster, set) =
            on_three_nodes(json!({"spec": {"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": rolling}}}));
        assert_eq!(sorted_tags(cluster.set_image(&set, "i:2")), during);
        assert_eq!(
            (cluster.run_all().tags(), cluster.field(&set, "status.updatedNumberScheduled")),
            ("222".into(), json!(3))
        );
    }
}

#[test]
fn pods_follow_the_scheduling_of_their_runtime_class() {
    let mut cluster = Cluster::new();
    cluster.poll().node("plain");
    let sandboxed = cluster.node("sandboxed");
    let taints = json!([{"key": "sandbox", "effect": "NoSchedule"}]);
    cluster.patch(&sandboxed, json!({"metadata": {"labels": {"sandbox": "yes"}}, "spec": {"taints": taints}}));
    let scheduling =
        json!({"nodeSelector": {"sandbox": "yes"}, "tolerations": [{"key": "sandbox", "operator": "Exists"}]});
    cluster.add(registry::RUNTIME_CLASS, "s", json!({"handler": "runsc", "scheduling": scheduling}), json!({}));
    let set =
        cluster.workload(registry::DAEMON_SET, json!({"spec": {"template": {"spec": {"runtimeClassName": "s"}}}}));
    assert_eq!(cluster.field(&set, "status.desiredNumberScheduled"), 1);
    let pods = cluster.all_pods();
    assert!(pods.len() == 1 && pods[0].1.at("spec.affinity").to_string().contains("sandboxed"), "{pods:?}");
}

#[test]
fn a_terminating_pod_counts_in_the_status_while_it_is_ready() {
    let (mut cluster, set) = on_three_nodes(json!({}));
    let pod = cluster.keys(registry::POD).remove(0);
    cluster.change(&pod, |pod| pod.set("metadata.finalizers", json!(["a.b/c"])));
    cluster.delete(&pod, "");
    assert_eq!((cluster.settle().field(&set, "status.numberAvailable"), cluster.n(registry::POD)), (json!(3), 3));
}

#[test]
fn a_surge_keeps_a_ready_pod_that_is_not_available_yet() {
    let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}});
    let (mut cluster, set) = on_three_nodes(json!({"spec": {"minReadySeconds": 3_600, "updateStrategy": strategy}}));
    cluster.set_image(&set, "i:2");
    let staying = cluster.all_pods().into_iter().filter(|(_, pod)| pod.at("metadata.deletionTimestamp").is_null());
    assert_eq!(staying.count(), 6);
}

#[test]
fn the_end_of_a_surge_keeps_the_pods_that_serve() {
    let strategy = |surge: u8| json!({"spec": {"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": 1 - surge.min(1)}}}});
    let (mut cluster, set) = on_three_nodes(strategy(3));
    assert_eq!(sorted_tags(cluster.set_image(&set, "i:2").patch(&set, strategy(0))), "112");
}

#[test]
fn a_stopped_daemon_that_a_finalizer_holds_is_replaced() {
    let (mut cluster, _) = on_three_nodes(json!({}));
    let pod = cluster.keys(registry::POD).remove(0);
    cluster.change(&pod, |pod| pod.set("metadata.finalizers", json!(["a.b/c"])));
    cluster.delete(&pod, "");
    assert_eq!(cluster.patch(&pod, json!({"status": {"phase": "Failed"}})).n(registry::POD), 4);
}
