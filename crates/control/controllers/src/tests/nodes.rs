//! Node lifecycle: silence, taints, evictions.

use super::*;
use expect_test::expect;
use objects::kinds::node::condition;

impl Cluster {
    /// Nodes with one ready, stateless replica each. A single node gets an empty neighbour, to which its pod could move.
    fn with_pods(nodes: &[&str], tolerations: Value) -> Cluster {
        let mut cluster = Cluster::new();
        // A terminating ReplicaSet keeps its pods, and creates none.
        let metadata = json!({"namespace": "default", "name": "w", "uid": "w", "finalizers": ["example.com/keep"],
            "deletionTimestamp": cluster.now.rfc3339()});
        let set = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": metadata,
            "spec": {"selector": {"matchLabels": {"app": "w"}}}});
        cluster.store(Key::new(registry::REPLICA_SET, "default", "w"), &set);
        if nodes.len() == 1 {
            cluster.node("spare");
        }
        for node in nodes {
            cluster.node(node);
            let owner =
                json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "w", "uid": "w", "controller": true});
            let metadata = json!({"labels": {"app": "w"}, "ownerReferences": [owner]});
            cluster.pod(
                &format!("on-{node}"),
                json!({"spec": {"nodeName": node, "tolerations": tolerations}, "metadata": metadata}),
            );
        }
        cluster.run_pods().jump(100_000);
        cluster
    }

    pub(super) fn silence(&mut self, node: &str) {
        self.silent_ms.insert(node.into(), 1);
    }

    pub(super) fn heard_again(&mut self, node: &str) {
        self.silent_ms.insert(node.into(), 0);
        self.change(&Key::new(registry::NODE, "", node), |node| {
            api::set_condition(node, json!({"type": "Ready", "status": "True"}));
        });
        self.poll();
    }

    fn taints(&self, node: &str) -> String {
        let node = self.get(&Key::new(registry::NODE, "", node)).unwrap();
        let text = |taint: &Value| format!("{}={}:{}", taint.text("key"), taint.text("value"), taint.text("effect"));
        node.items("spec.taints").iter().map(text).collect::<Vec<_>>().join(", ").replace("=:", ":")
    }

    pub(super) fn is_leaving(&self, pod: &str) -> bool {
        let pod = self.get(&Key::new(registry::POD, "default", pod));
        pod.is_none_or(|pod| !pod.at("metadata.deletionTimestamp").is_null())
    }

    fn ready(&self, pod: &str) -> String {
        let pod = self.get(&Key::new(registry::POD, "default", pod)).unwrap();
        condition(&pod, "Ready").to_string()
    }

    pub(super) fn taint(&mut self, node: &str, taint: Value) {
        self.change(&Key::new(registry::NODE, "", node), |node| {
            let mut taints = node.items("spec.taints").to_vec();
            taints.push(taint);
            node.set("spec.taints", taints);
        });
        self.settle();
    }
}

#[test]
fn a_silent_node_is_marked_tainted_and_its_pods_are_not_ready() {
    let mut cluster = Cluster::with_pods(&["a", "b"], json!(null));
    cluster.silence("a");
    cluster.later(3_900);
    assert_eq!(cluster.taints("a"), "");
    cluster.later(200);
    expect![[r#"
        Ready=Unknown NodeStatusUnknown: Kubelet stopped posting node status.
        MemoryPressure=Unknown NodeStatusNeverUpdated: Kubelet never posted node status.
        DiskPressure=Unknown NodeStatusNeverUpdated: Kubelet never posted node status.
        PIDPressure=Unknown NodeStatusNeverUpdated: Kubelet never posted node status.
    "#]]
    .assert_eq(&conditions(&cluster.get(&Key::new(registry::NODE, "", "a")).unwrap()));
    expect!["node.kubernetes.io/unreachable:NoSchedule, node.kubernetes.io/unreachable:NoExecute"]
        .assert_eq(&cluster.taints("a"));
    assert_eq!((cluster.ready("on-a"), cluster.ready("on-b")), ("False".into(), "True".into()));
    assert_eq!(cluster.taints("b"), "");
    expect!["NodeNotReady x1"].assert_eq(&cluster.reasons());
}

/// Nodes without pods, which have all just sent their last heartbeat.
fn fallen_silent(n: usize) -> (Cluster, Vec<String>) {
    let (mut cluster, names) = (Cluster::new(), Vec::from_iter((0..n).map(|i| format!("n{i}"))));
    names.iter().for_each(|name| drop(cluster.node(name)));
    cluster.jump(100_000);
    names.iter().for_each(|name| cluster.silence(name));
    (cluster, names)
}

#[test]
fn many_late_nodes_extend_the_timeout() {
    for (n, timeout_ms) in [(10, 4_000), (50, 5_000)] {
        let (mut cluster, names) = fallen_silent(n);
        cluster.later(timeout_ms - 100);
        assert!(names.iter().all(|name| cluster.taints(name).is_empty()), "{n} nodes");
        cluster.later(200);
        assert!(names.iter().all(|name| cluster.taints(name).contains("unreachable")), "{n} nodes");
    }
}

#[test]
fn the_last_node_to_reconnect_keeps_the_extended_timeout() {
    let (mut cluster, names) = fallen_silent(50);
    cluster.later(4_100);
    cluster.silent_ms.extend(names[1..].iter().map(|name| (name.clone(), 0)));
    cluster.poll().later(800);
    assert_eq!(cluster.taints("n0"), "");
    cluster.later(200);
    expect!["NodeNotReady x1"].assert_eq(&cluster.reasons());
}

#[test]
fn nodes_that_are_already_unreachable_do_not_extend_the_timeout() {
    let (mut cluster, _) = fallen_silent(50);
    cluster.node("other");
    cluster.later(10_000).silence("other");
    cluster.later(4_100);
    assert!(cluster.taints("other").contains("unreachable"));
}

#[test]
fn its_pods_leave_when_their_tolerations_end() {
    let mut cluster = Cluster::with_pods(&["a"], json!(null));
    cluster.silence("a");
    cluster.later(4_100);
    assert!(!cluster.is_leaving("on-a"));
    cluster.later(2_800);
    assert!(!cluster.is_leaving("on-a"), "not before its time");
    cluster.later(1_300);
    assert!(cluster.is_leaving("on-a"));
    let pod = cluster.get(&Key::new(registry::POD, "default", "on-a")).unwrap();
    expect![[r#"
        ContainersReady=True
        Ready=False NodeNotReady
        DisruptionTarget=True DeletionByTaintManager: Taint manager: deleting due to NoExecute taint
    "#]]
    .assert_eq(&conditions(&pod));
    expect!["NodeNotReady x1, TaintManagerEviction x1"].assert_eq(&cluster.reasons());
}

#[test]
fn pods_stay_while_their_worker_is_being_upgraded() {
    let mut cluster = Cluster::with_pods(&["a"], json!(null));
    let until = cluster.now.plus_secs(30).rfc3339();
    cluster.change(&Key::new(registry::NODE, "", "a"), |node| {
        node.set("metadata.annotations", json!({"balsa.dev/restarting-until": until}));
    });
    cluster.silence("a");
    cluster.later(20_000);
    assert!(!cluster.is_leaving("on-a"));
    cluster.later(12_000);
    assert!(cluster.is_leaving("on-a"));
}

#[test]
fn explicit_tolerations_are_obeyed() {
    let toleration = |seconds: Value| json!([{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds}]);
    let mut cluster = Cluster::with_pods(&["a"], toleration(json!(60)));
    cluster.silence("a");
    cluster.later(5_000).jump(55_000);
    assert!(!cluster.is_leaving("on-a"));
    cluster.later(6_000);
    assert!(cluster.is_leaving("on-a"));
    // Without a bound, for ever; with none of it, at once.
    let mut cluster = Cluster::with_pods(&["a"], json!([{"operator": "Exists"}]));
    cluster.silence("a");
    cluster.later(5_000).jump(3_600_000);
    assert!(!cluster.is_leaving("on-a"));
    let mut cluster = Cluster::with_pods(&["a"], toleration(json!(0)));
    cluster.silence("a");
    cluster.later(5_100);
    assert!(cluster.is_leaving("on-a"));
}

#[test]
fn the_shortest_of_several_matching_tolerations_counts() {
    let of = |key: &str, seconds: i64| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds});
    let unreachable = "node.kubernetes.io/unreachable";
    let mut cluster = Cluster::with_pods(&["a"], json!([of(unreachable, 20), of(unreachable, 10)]));
    cluster.silence("a");
    cluster.later(16_000);
    assert!(cluster.is_leaving("on-a"));
}

#[test]
fn a_node_that_is_heard_again_in_time_keeps_its_pods() {
    let mut cluster = Cluster::with_pods(&["a"], json!(null));
    cluster.silence("a");
    cluster.later(5_000);
    cluster.heard_again("a");
    assert_eq!((cluster.taints("a"), cluster.ready("on-a")), (String::new(), "True".into()));
    cluster.jump(60_000);
    assert!(!cluster.is_leaving("on-a"));
}

#[test]
fn a_pod_that_was_not_ready_stays_so_when_its_node_is_back() {
    let mut cluster = Cluster::with_pods(&["a"], json!(null));
    let key = Key::new(registry::POD, "default", "on-a");
    cluster.change(&key, |pod| {
        for ty in ["ContainersReady", "Ready"] {
            api::set_condition(pod, json!({"type": ty, "status": "False", "reason": "ContainersNotReady"}));
        }
    });
    cluster.silence("a");
    cluster.later(5_000);
    cluster.heard_again("a");
    assert_eq!(cluster.ready("on-a"), "False");
}

#[test]
fn a_worker_that_says_it_is_not_ready_is_tainted_so() {
    let mut cluster = Cluster::with_pods(&["a"], json!(null));
    cluster.change(&Key::new(registry::NODE, "", "a"), |node| {
        api::set_condition(node, json!({"type": "Ready", "status": "False", "reason": "KubeletNotReady"}));
    });
    cluster.settle();
    expect!["node.kubernetes.io/not-ready:NoSchedule, node.kubernetes.io/not-ready:NoExecute"]
        .assert_eq(&cluster.taints("a"));
    cluster.later(4_000);
    assert!(cluster.is_leaving("on-a"));
}

#[test]
fn pressure_and_cordon_show_as_taints() {
    let mut cluster = Cluster::with_pods(&["a"], json!(null));
    let node = Key::new(registry::NODE, "", "a");
    for ty in ["MemoryPressure", "DiskPressure", "PIDPressure", "NetworkUnavailable"] {
        cluster.change(&node, |node| api::set_condition(node, json!({"type": ty, "status": "True"})));
    }
    cluster.change(&node, |node| node.set("spec.unschedulable", true));
    cluster.taint("a", json!({"key": "mine", "value": "x", "effect": "NoSchedule"}));
    expect![[r#"
        mine=x:NoSchedule
        node.kubernetes.io/memory-pressure:NoSchedule
        node.kubernetes.io/disk-pressure:NoSchedule
        node.kubernetes.io/pid-pressure:NoSchedule
        node.kubernetes.io/network-unavailable:NoSchedule
        node.kubernetes.io/unschedulable:NoSchedule"#]]
    .assert_eq(&cluster.taints("a").replace(", ", "\n"));
    assert!(!cluster.is_leaving("on-a"), "NoSchedule moves nobody");
    for ty in ["MemoryPressure", "DiskPressure", "PIDPressure", "NetworkUnavailable"] {
        cluster.change(&node, |node| api::set_condition(node, json!({"type": ty, "status": "False"})));
    }
    cluster.change(&node, |node| drop(node.remove_at("spec.unschedulable")));
    cluster.settle();
    assert_eq!(cluster.taints("a"), "mine=x:NoSchedule");
}

#[test]
fn a_no_execute_taint_of_a_person_evicts_by_key_and_value() {
    let tolerates = json!([{"key": "maintenance", "operator": "Equal", "value": "soon", "effect": "NoExecute", "tolerationSeconds": 30}]);
    let mut cluster = Cluster::with_pods(&["a", "b"], tolerates);
    cluster.taint("a", json!({"key": "maintenance", "value": "now", "effect": "NoExecute"}));
    cluster.taint("b", json!({"key": "maintenance", "value": "soon", "effect": "NoExecute"}));
    assert!(cluster.is_leaving("on-a") && !cluster.is_leaving("on-b"));
    cluster.later(31_000);
    assert!(cluster.is_leaving("on-b"));
}

#[test]
fn when_most_nodes_fall_silent_nothing_is_evicted() {
    let mut cluster = Cluster::with_pods(&["a", "b", "c", "d", "e"], json!(null));
    for node in ["a", "b", "c"] {
        cluster.silence(node);
    }
    cluster.later(5_000).jump(60_000);
    assert!(!cluster.is_leaving("on-a"), "3 of 5 are more than 55 %");
    expect!["node.kubernetes.io/unreachable:NoSchedule, node.kubernetes.io/unreachable:NoExecute"]
        .assert_eq(&cluster.taints("a"));
    // One comes back: two of five are an ordinary fault.
    cluster.heard_again("c");
    assert!(cluster.is_leaving("on-a") && cluster.is_leaving("on-b") && !cluster.is_leaving("on-c"));
}

#[test]
fn nothing_is_evicted_while_no_node_could_take_it() {
    let mut cluster = Cluster::with_pods(&["a", "b"], json!(null));
    cluster.silence("a");
    cluster.silence("b");
    cluster.later(60_000);
    assert!(!cluster.is_leaving("on-a") && !cluster.is_leaving("on-b"));
    cluster.heard_again("a");
    cluster.later(10_000);
    assert!(!cluster.is_leaving("on-b"), "b may still be reconnecting");
    cluster.later(10_000);
    assert!(!cluster.is_leaving("on-a") && cluster.is_leaving("on-b"));
}

#[test]
fn a_cordoned_node_cannot_take_evicted_pods() {
    let mut cluster = Cluster::with_pods(&["a", "b"], json!(null));
    cluster.patch(&Key::new(registry::NODE, "", "b"), json!({"spec": {"unschedulable": true}}));
    cluster.silence("a");
    assert!(!cluster.later(60_000).is_leaving("on-a"));
}

#[test]
fn two_silent_nodes_of_three_are_evicted_all_the_same() {
    let mut cluster = Cluster::with_pods(&["a", "b", "c"], json!(null));
    cluster.silence("a");
    cluster.silence("b");
    cluster.later(10_000);
    assert!(cluster.is_leaving("on-a") && cluster.is_leaving("on-b"));
}

#[test]
fn what_a_person_asked_for_is_done_while_evictions_are_halted() {
    let mut cluster = Cluster::with_pods(&["a", "b", "c"], json!(null));
    for node in ["a", "b", "c"] {
        cluster.silence(node);
    }
    cluster.later(5_000).jump(60_000);
    cluster.taint("a", json!({"key": "mine", "effect": "NoExecute"}));
    assert!(cluster.is_leaving("on-a") && !cluster.is_leaving("on-b"));
}

#[test]
fn a_new_node_has_a_full_window() {
    let mut cluster = Cluster::new();
    cluster.create(registry::NODE, json!({"metadata": {"name": "n"}}));
    // The leader has been in office for long and has never heard of it.
    cluster.silent_ms.insert("n".into(), 1_000_000);
    cluster.later(3_900);
    assert_eq!(cluster.taints("n"), "node.kubernetes.io/not-ready:NoSchedule, node.kubernetes.io/not-ready:NoExecute");
    cluster.later(200);
    expect![[r#"
        Ready=Unknown NodeStatusNeverUpdated: Kubelet never posted node status.
        MemoryPressure=Unknown NodeStatusNeverUpdated: Kubelet never posted node status.
        DiskPressure=Unknown NodeStatusNeverUpdated: Kubelet never posted node status.
        PIDPressure=Unknown NodeStatusNeverUpdated: Kubelet never posted node status.
    "#]]
    .assert_eq(&conditions(&cluster.get(&Key::new(registry::NODE, "", "n")).unwrap()));
}

#[test]
fn leaving_pods_of_a_node_out_of_service_need_not_be_waited_for() {
    let mut cluster = Cluster::with_pods(&["a"], json!(null));
    cluster.silence("a");
    cluster.later(10_000);
    assert!(cluster.is_leaving("on-a"));
    assert_eq!(cluster.n(registry::POD), 1, "nobody knows whether it has stopped");
    cluster.taint(
        "a",
        json!({"key": "node.kubernetes.io/out-of-service", "value": "nodeshutdown", "effect": "NoExecute"}),
    );
    assert_eq!(cluster.n(registry::POD), 0);
}

#[test]
fn a_finished_pod_is_not_evicted() {
    let mut cluster = Cluster::with_pods(&["a"], json!(null));
    cluster.change(&Key::new(registry::POD, "default", "on-a"), |pod| pod.set("status.phase", "Succeeded"));
    cluster.silence("a");
    cluster.later(5_000).jump(60_000);
    assert!(!cluster.is_leaving("on-a"));
}

#[test]
fn a_new_leader_evicts_nobody_before_it_has_missed_a_node_itself() {
    let mut cluster = Cluster::with_pods(&["a", "b", "c", "d", "e"], json!(null));
    for node in ["a", "b", "c"] {
        cluster.silence(node);
    }
    cluster.later(5_000).jump(60_000);
    for node in ["a", "b", "c"] {
        cluster.silence(node);
    }
    cluster.later(3_000);
    assert!(!cluster.is_leaving("on-a"), "it counts from its election on");
    cluster.later(5_000);
    assert!(!cluster.is_leaving("on-a"), "3 of 5 are too many still");
    cluster.heard_again("c");
    assert!(cluster.is_leaving("on-a"));
}

#[test]
fn wrong_clocks_of_masters_keep_no_dead_node() {
    let mut cluster = Cluster::with_pods(&["a", "b"], json!(null));
    // By the master that made it, it was made in an hour.
    cluster.jump(-3_600_000);
    cluster.silence("a");
    cluster.later(4_100);
    assert_ne!(cluster.taints("a"), "");
    // The next leader's clock is behind that of the one which tainted it.
    cluster.jump(-3_600_000).silence("a");
    cluster.later(10_000);
    assert!(cluster.is_leaving("on-a"));
}

#[test]
fn a_pod_on_a_local_volume_waits_for_its_node_unless_an_operator_controls_it() {
    let mut cluster = Cluster::new();
    cluster.node("a");
    cluster.node("spare");
    let version =
        json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let names = json!({"plural": "databases", "kind": "Database"});
    let spec = json!({"group": "example.com", "scope": "Namespaced", "names": names, "versions": [version]});
    cluster.add(registry::DEFINITION, "databases.example.com", json!({"spec": spec}), json!({}));
    let kind = crd::kind_named(&cluster.view(), "example.com/v1", "Database").unwrap();
    let metadata = json!({"namespace": "default", "name": "db", "uid": "db-uid"});
    let database = json!({"apiVersion": "example.com/v1", "kind": "Database", "metadata": metadata});
    cluster.store(Key::new(kind.id, "default", "db"), &database);

    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["a"]}]});
    let (modes, size) = (json!(["ReadWriteOnce"]), json!({"storage": "1Gi"}));
    let affinity = json!({"required": {"nodeSelectorTerms": [term]}});
    let volume = json!({"accessModes": modes, "capacity": size, "local": {"path": "/v"}, "nodeAffinity": affinity});
    cluster.add(registry::PERSISTENT_VOLUME, "v", json!({"spec": volume}), json!({}));
    let claim =
        json!({"accessModes": modes, "resources": {"requests": size}, "storageClassName": "", "volumeName": "v"});
    cluster.add(registry::PERSISTENT_VOLUME_CLAIM, "c", json!({"spec": claim}), json!({}));
    let spec = json!({"nodeName": "a", "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]});
    let owner =
        json!({"apiVersion": "example.com/v1", "kind": "Database", "name": "db", "uid": "db-uid", "controller": true});
    cluster.pod("plain", json!({"spec": spec}));
    cluster.pod("operated", json!({"metadata": {"ownerReferences": [owner]}, "spec": spec}));
    cluster.run_pods().jump(100_000);
    assert!(!cluster.is_leaving("operated"));
    cluster.silence("a");
    assert!(!cluster.later(300_000).is_leaving("operated"));
    cluster.later(10_000);
    assert_eq!([cluster.is_leaving("plain"), cluster.is_leaving("operated")], [false, true]);
}

#[test]
fn a_policy_that_a_node_cannot_enforce_is_reported_for_the_pods_that_it_selects() {
    let mut cluster = Cluster::with_pods(&["a"], json!(null));
    cluster.poll();
    let policy = |app: &str| {
        let spec = json!({"podSelector": {"matchLabels": {"app": app}}});
        json!({"metadata": {"name": app, "namespace": "default"}, "spec": spec})
    };
    cluster.create(registry::NETWORK_POLICY, policy("other"));
    assert!(!cluster.settle().reasons().contains("NetworkPolicyNotEnforced"));
    cluster.create(registry::NETWORK_POLICY, policy("w"));
    assert!(cluster.settle().reasons().contains("NetworkPolicyNotEnforced"));
}

#[test]
fn a_node_with_a_longer_timeout_keeps_its_pods_until_then() {
    let mut cluster = Cluster::with_pods(&["a", "b"], json!(null));
    cluster.change(&Key::new(registry::NODE, "", "a"), |node| {
        node.set("metadata.labels", json!({objects::kinds::node::TIMEOUT: "1m"}));
    });
    cluster.silence("a");
    cluster.later(59_900);
    assert_eq!((cluster.taints("a").as_str(), cluster.ready("on-a").as_str()), ("", "True"));
    cluster.later(200);
    assert!(cluster.taints("a").contains("unreachable"));
    cluster.later(5_000);
    assert!(cluster.is_leaving("on-a"));
    assert!(["3s", "6m", "soon", ""].iter().all(|text| objects::kinds::node::timeout_ms(text).is_err()));
}

#[test]
fn a_terminating_pod_stops_being_ready_with_its_node() {
    let mut cluster = Cluster::with_pods(&["a"], json!(null));
    cluster.delete(&Key::new(registry::POD, "default", "on-a"), "");
    assert_eq!(cluster.settle().ready("on-a"), "True");
    cluster.silence("a");
    assert_eq!(cluster.later(4_100).ready("on-a"), "False");
    cluster.heard_again("a");
    assert_eq!(cluster.ready("on-a"), "True");
}

#[test]
fn a_pod_gets_its_seconds_under_an_older_taint() {
    let mut cluster = Cluster::with_pods(&["a"], json!([{"operator": "Exists"}]));
    cluster.taint("a", json!({"key": "lent", "effect": "NoExecute"}));
    let tolerations = json!([{"key": "lent", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 15}]);
    let waiting = cluster.pod("bound", json!({"spec": {"tolerations": tolerations}}));
    let now = cluster.jump(60_000).now.rfc3339();
    cluster.pod("created", json!({"spec": {"nodeName": "a", "tolerations": tolerations}}));
    cluster.change(&waiting, |pod| {
        pod.set("spec.nodeName", "a");
        api::set_condition(pod, json!({"type": "PodScheduled", "status": "True", "lastTransitionTime": now}));
    });
    let leaving = |cluster: &mut Cluster| ["bound", "created"].map(|pod| cluster.is_leaving(pod));
    assert_eq!(leaving(cluster.later(14_900)), [false; 2]);
    assert_eq!(leaving(cluster.later(1_200)), [true; 2]);
}

#[test]
fn the_longest_toleration_does_not_overflow() {
    let mut cluster = Cluster::with_pods(&["a"], json!([{"operator": "Exists"}]));
    let tolerations = json!([{"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": i64::MAX}]);
    cluster.pod("patient", json!({"spec": {"nodeName": "a", "tolerations": tolerations}}));
    cluster.taint("a", json!({"key": "lent", "effect": "NoExecute"}));
    assert!(!cluster.later(60_000).is_leaving("patient"));
}

#[test]
fn a_terminating_pod_is_given_up_only_when_its_toleration_ends() {
    let tolerations = json!([{"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 20}]);
    let (mut cluster, key) = (Cluster::with_pods(&["a"], tolerations), Key::new(registry::POD, "default", "on-a"));
    let is_given_up = |cluster: &mut Cluster| {
        objects::kinds::lifecycle::is_evicted_by_taint(cluster.view().get(&key).unwrap().view())
    };
    cluster.delete(&key, "");
    cluster.silence("a");
    assert!(!is_given_up(cluster.later(10_000)));
    assert!(is_given_up(cluster.later(22_000)));
}
