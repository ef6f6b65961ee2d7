//! What a silent node costs each kind of pod with default settings.

use super::*;
use objects::node_failure::{HOLDS_IMAGE_VOLUME, UNREACHABLE};
use objects::views::Pod;

fn toleration(seconds: i64) -> Value {
    json!({"key": UNREACHABLE, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds})
}

fn with_volume(mut source: Value) -> Value {
    source["name"] = "v".into();
    let container = json!({"name": "c", "image": "i:1", "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    json!({"spec": {"volumes": [source], "containers": [container]}})
}

fn recreate() -> Value {
    json!({"strategy": {"type": "Recreate"}})
}

impl Cluster {
    /// A workload whose only pod runs on the node `a`. `spec` and `pod` are merge patches. Returns the pod's key.
    fn with_workload(kind: KindId, spec: Value, pod: Value) -> (Cluster, Key) {
        let mut cluster = Cluster::new();
        cluster.node("a");
        cluster.node("spare");
        let mut template = json!({"metadata": {"labels": {"app": "w"}},
            "spec": {"nodeName": "a", "containers": [{"name": "c", "image": "i:1"}]}});
        objects::patch::merge_patch(&mut template, &pod).unwrap();
        let mut object = match kind {
            registry::POD => template,
            registry::JOB => json!({"spec": {"template": template}}),
            _ => json!({"spec": {"selector": {"matchLabels": {"app": "w"}}, "template": template}}),
        };
        let metadata = json!({"name": "w", "namespace": "default"});
        objects::patch::merge_patch(&mut object, &json!({"metadata": metadata, "spec": spec})).unwrap();
        cluster.create(kind, object);
        cluster.settle().run_pods().jump(100_000);
        let key = cluster.keys(registry::POD).pop().unwrap();
        (cluster, key)
    }

    /// The seconds of silence after which the pod is evicted, rounded up to 10.
    fn seconds_until_evicted(&mut self, pod: &Key) -> i64 {
        self.silence("a");
        (1..=40).find(|_| self.later(10_000).is_leaving(&pod.name)).map_or(i64::MAX, |n| n * 10)
    }
}

#[test]
fn only_a_stateless_replica_is_evicted_within_seconds() {
    let none = || json!({});
    let own = |seconds: i64| json!({"spec": {"tolerations": [toleration(seconds)]}});
    let fenced = json!({"metadata": {"annotations": {objects::fence::AFTER: "20s"}}});
    for (kind, spec, pod, expected) in [
        (registry::DEPLOYMENT, none(), none(), 10),
        (registry::DEPLOYMENT, none(), with_volume(json!({"emptyDir": {}})), 10),
        (registry::DEPLOYMENT, recreate(), none(), 310),
        (registry::DEPLOYMENT, none(), with_volume(json!({"hostPath": {"path": "/v"}})), 310),
        (registry::DEPLOYMENT, none(), with_volume(json!({"persistentVolumeClaim": {"claimName": "c"}})), 310),
        (registry::DEPLOYMENT, none(), own(300), 310),
        (registry::DEPLOYMENT, recreate(), own(3), 10),
        (registry::JOB, none(), json!({"spec": {"restartPolicy": "Never"}}), 310),
        (registry::STATEFUL_SET, none(), none(), 310),
        (registry::STATEFUL_SET, none(), fenced, 10),
        (registry::POD, none(), none(), 310),
        (registry::POD, none(), own(3), 10),
        (registry::POD, none(), own(40), 50),
    ] {
        let (mut cluster, key) = Cluster::with_workload(kind, spec.clone(), pod.clone());
        assert_eq!(cluster.seconds_until_evicted(&key), expected, "{kind:?} {spec} {pod}");
    }
}

#[test]
fn a_replica_with_a_volume_of_its_image_is_not_stateless() {
    let (mut cluster, key) = Cluster::with_workload(registry::DEPLOYMENT, json!({}), json!({}));
    cluster.change(&key, |pod| api::set_condition(pod, json!({"type": HOLDS_IMAGE_VOLUME, "status": "True"})));
    assert_eq!(cluster.seconds_until_evicted(&key), 310);
}

#[test]
fn a_pod_with_data_waits_for_its_drained_node() {
    let (mut cluster, key) = Cluster::with_workload(registry::DEPLOYMENT, json!({}), json!({}));
    cluster.change(&key, |pod| api::set_condition(pod, json!({"type": HOLDS_IMAGE_VOLUME, "status": "True"})));
    let annotations = json!({objects::maintenance::DRAINED: "{}"});
    cluster.change(&Key::new(registry::NODE, "", "a"), |node| node.set("metadata.annotations", annotations));
    assert_eq!(cluster.seconds_until_evicted(&key), i64::MAX);
}

#[test]
fn the_stored_default_of_level_6_is_not_a_pods_own_choice() {
    let (mut cluster, key) = Cluster::with_workload(registry::POD, json!({}), json!({}));
    cluster.change(&key, |pod| Pod::edit(pod).spec().tolerations().set(json!([toleration(3)])));
    assert_eq!(cluster.seconds_until_evicted(&key), 310);
}

#[test]
fn an_outage_of_all_nodes_does_not_use_up_the_default() {
    let (mut cluster, key) = Cluster::with_workload(registry::POD, json!({}), json!({}));
    cluster.silence("a");
    cluster.silence("spare");
    cluster.later(400_000).heard_again("spare");
    assert!(!cluster.later(290_000).is_leaving(&key.name));
    assert!(cluster.later(20_000).is_leaving(&key.name));
}

#[test]
fn a_recreated_writer_is_replaced_only_after_it_has_stopped() {
    let writer = with_volume(json!({"hostPath": {"path": "/v"}}));
    let mut impatient = writer.clone();
    Pod::edit(&mut impatient).spec().tolerations().push(toleration(3));
    for (spec, pod, n_pods) in [(json!({}), json!({}), 2), (recreate(), impatient, 2), (recreate(), writer, 1)] {
        let (mut cluster, key) = Cluster::with_workload(registry::DEPLOYMENT, spec, pod);
        cluster.silence("a");
        while !cluster.later(1_000).is_leaving(&key.name) {}
        assert_eq!(cluster.n(registry::POD), n_pods);
        cluster.remove(&key);
        assert_eq!(cluster.settle().n(registry::POD), 1);
    }
}

#[test]
fn a_replica_that_names_a_tainted_node_is_not_created_in_a_loop() {
    let (mut cluster, _) = Cluster::with_workload(registry::DEPLOYMENT, json!({}), json!({}));
    let added = cluster.now.plus_secs(-10).rfc3339();
    cluster.taint("a", json!({"key": "lent", "effect": "NoExecute", "timeAdded": added}));
    assert!(cluster.later(5_000).n(registry::POD) <= 5);
}

#[test]
fn a_slice_lists_the_pods_that_only_their_silent_node_makes_unready() {
    let (mut cluster, key) = Cluster::with_workload(registry::POD, json!({}), json!({}));
    cluster.change(&key, |pod| Pod::edit(pod).status().pod_ips().set(json!([{"ip": "10.244.1.7"}])));
    let spec = json!({"selector": {"app": "w"}, "ports": [{"port": 80}]});
    cluster.create(registry::SERVICE, json!({"metadata": {"name": "w", "namespace": "default"}, "spec": spec}));
    let listed = |cluster: &mut Cluster| {
        let view = cluster.settle().view();
        let slice = view.slices_of("default", "w").next().unwrap();
        slice.annotation(objects::node_failure::LAST_RESORT).unwrap_or("").to_string()
    };
    assert_eq!(listed(&mut cluster), "");
    cluster.silence("a");
    assert_eq!(listed(cluster.later(5_000)), "10.244.1.7");
    let stopped = json!({"type": "Ready", "status": "False", "reason": "ContainersNotReady"});
    cluster.change(&key, |pod| api::set_condition(pod, stopped));
    assert_eq!(listed(&mut cluster), "");
}
