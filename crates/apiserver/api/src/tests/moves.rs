//! The admission of a request to move a volume, and of a larger claim template.

use super::*;
use objects::storage::{LOCAL_DRIVER, SELECTED_NODE};
use objects::volumes::moves::{FROM, TO};

fn patch(plural: &str, name: &str, change: Value) -> Request {
    Request { patch: Some(Patch::Merge), ..request(Verb::Patch, plural, name, change) }
}

fn annotation(key: &str, value: Option<&str>) -> Request {
    patch("persistentvolumeclaims", "data", json!({"metadata": {"annotations": {key: value}}}))
}

fn claim_spec(size: &str) -> Value {
    json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}})
}

/// The claims `data` and `log` are on node a. Node `old` has a worker of level 5.
fn with_volumes() -> Cluster {
    let mut cluster = Cluster::new();
    for (name, capabilities) in
        [("a", "volume-moves,verified-transfers"), ("b", "volume-moves,verified-transfers"), ("old", "volume-jobs")]
    {
        let metadata = json!({"name": name, "annotations": {"balsa.dev/capabilities": capabilities}});
        cluster.object(&request(Verb::Create, "nodes", "", json!({"metadata": metadata})));
    }
    for name in ["data", "log"] {
        let mut spec = claim_spec("1Gi");
        spec["volumeName"] = name.into();
        let claim = cluster.object(&request(
            Verb::Create,
            "persistentvolumeclaims",
            "",
            json!({"metadata": {"name": name}, "spec": spec}),
        ));
        let spec = json!({
            "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "csi": {"driver": LOCAL_DRIVER, "volumeHandle": name},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["a"]}]}]}},
            "claimRef": {"namespace": "default", "name": name, "uid": claim["metadata"]["uid"]},
        });
        let metadata = json!({"name": name, "annotations": {SELECTED_NODE: "a"}});
        cluster.object(&request(Verb::Create, "persistentvolumes", "", json!({"metadata": metadata, "spec": spec})));
    }
    cluster
}

fn add_pod(cluster: &mut Cluster, name: &str, owner: Option<(&str, &str)>) {
    let mut pod = pod(name);
    pod["spec"]["volumes"] =
        json!(["data", "log"].map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}})));
    if let Some((api_version, kind)) = owner {
        pod["metadata"]["ownerReferences"] =
            json!([{"apiVersion": api_version, "kind": kind, "name": "o", "uid": "o", "controller": true}]);
    }
    cluster.object(&request(Verb::Create, "pods", "", pod));
    let status = json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
    cluster.object(&Request { subresource: "status".into(), ..patch("pods", name, status) });
}

#[test]
fn everything_that_cannot_follow_is_named_at_once() {
    let mut cluster = with_volumes();
    add_pod(&mut cluster, "bare", None);
    add_pod(&mut cluster, "daemon", Some(("apps/v1", "DaemonSet")));
    add_pod(&mut cluster, "job", Some(("batch/v1", "Job")));
    let budget = json!({"metadata": {"name": "b"}, "spec": {"minAvailable": 2, "selector": {}}});
    cluster.object(&request(Verb::Create, "poddisruptionbudgets", "", budget));
    let status = cluster.run(&annotation(TO, Some("old"))).unwrap_err();
    for part in [
        "node old cannot move volumes",
        "bare has no controller",
        "a DaemonSet",
        "a Job",
        "allows 1 pods to stop, and the move stops 3",
    ] {
        assert!(status.code == 422 && status.message.contains(part), "{part}: {status}");
    }
    cluster.run(&annotation(TO, Some("a"))).expect("it is there already");
}

#[test]
fn a_job_that_replaces_deleted_pods_can_follow() {
    let mut cluster = with_volumes();
    let template = json!({"spec": {"restartPolicy": "OnFailure", "containers": pod("o")["spec"]["containers"]}});
    let metadata = json!({"name": "o", "annotations": {objects::compose::REPLACE_DELETED_PODS: "true"}});
    cluster.object(&request(Verb::Create, "jobs", "", json!({"metadata": metadata, "spec": {"template": template}})));
    add_pod(&mut cluster, "db", Some(("batch/v1", "Job")));
    assert_eq!(cluster.object(&annotation(TO, Some("b"))).annotation(TO), Some("b"));
}

#[test]
fn the_writer_must_be_allowed_to_patch_every_claim_and_to_evict() {
    let mut cluster = with_volumes();
    add_pod(&mut cluster, "db", Some(("apps/v1", "StatefulSet")));
    let binding = json!({"metadata": {"name": "r"}, "subjects": [{"kind": "User", "name": "bob"}], "roleRef": {"kind": "Role", "name": "r"}});
    cluster.object(&request(Verb::Create, "roles", "", json!({"metadata": {"name": "r"}})));
    cluster.object(&request(Verb::Create, "rolebindings", "", binding));
    let mut as_bob = |claims: &[&str], may_evict: bool, request: Request| {
        let rules = json!([
            {"apiGroups": [""], "resources": ["persistentvolumeclaims"], "verbs": ["patch"], "resourceNames": claims},
            {"apiGroups": [""], "resources": ["persistentvolumeclaims/status"], "verbs": ["patch"]},
            {"apiGroups": [""], "resources": ["pods/eviction"], "verbs": [if may_evict { "create" } else { "get" }]},
        ]);
        cluster.object(&patch("roles", "r", json!({"rules": rules})));
        let identity = Identity { user: "bob".into(), groups: Vec::new() };
        cluster.run(&Request { identity, ..request }).map(drop).map_err(|status| status.code)
    };
    let (both, through_status) =
        (["data", "log"], Request { subresource: "status".into(), ..annotation(TO, Some("b")) });
    assert_eq!(as_bob(&both, false, annotation(TO, Some("b"))), Err(403));
    assert_eq!(as_bob(&["data"], true, annotation(TO, Some("b"))), Err(403));
    assert_eq!(as_bob(&["none"], true, through_status), Err(403));
    assert_eq!(as_bob(&both, true, annotation(FROM, Some("a"))), Ok(()));
    assert_eq!(as_bob(&both, false, annotation("other", Some("x"))), Ok(()));
    assert_eq!(as_bob(&both, false, annotation(FROM, Some("b"))), Err(403));
    assert_eq!(as_bob(&both, false, annotation(FROM, None)), Ok(()));
}

fn stateful_set(template_metadata: Value) -> Value {
    let mut set = deployment("s");
    set["spec"]["volumeClaimTemplates"] = json!([{"metadata": template_metadata, "spec": claim_spec("2Gi")}]);
    set
}

#[test]
fn neither_a_template_nor_a_new_claim_can_request_a_move() {
    let (mut cluster, metadata) = (with_volumes(), json!({"name": "new", "annotations": {TO: "b"}}));
    let mut pod = pod("p");
    let template = json!({"metadata": {"annotations": {FROM: "a"}}, "spec": claim_spec("1Gi")});
    pod["spec"]["volumes"] = json!([{"name": "v", "ephemeral": {"volumeClaimTemplate": template}}]);
    let claim = json!({"metadata": metadata, "spec": claim_spec("1Gi")});
    for (plural, object) in [("statefulsets", stateful_set(metadata)), ("pods", pod), ("persistentvolumeclaims", claim)]
    {
        let status = cluster.run(&request(Verb::Create, plural, "", object)).unwrap_err();
        assert!(status.code == 422 && status.message.contains("annotations[balsa.dev/move-"), "{status}");
    }
}

#[test]
fn a_claim_template_can_only_grow_and_only_if_its_class_allows_it() {
    let mut cluster = Cluster::new();
    let metadata = json!({"name": "c", "annotations": {objects::storage::DEFAULT_CLASS: "true"}});
    cluster.object(&request(Verb::Create, "storageclasses", "", json!({"metadata": metadata, "provisioner": "p"})));
    cluster.object(&request(Verb::Create, "statefulsets", "", stateful_set(json!({"name": "data"}))));
    let change = |cluster: &mut Cluster, name: &str, size: &str| {
        let templates = json!([{"metadata": {"name": name}, "spec": claim_spec(size)}]);
        let changed = cluster.run(&patch("statefulsets", "s", json!({"spec": {"volumeClaimTemplates": templates}})));
        changed.err().map(|status| status.message).unwrap_or_default()
    };
    assert!(change(&mut cluster, "data", "3Gi").contains("allowVolumeExpansion in the StorageClass c"));
    cluster.object(&patch("storageclasses", "c", json!({"allowVolumeExpansion": true})));
    assert!(change(&mut cluster, "data", "1Gi").contains("cannot shrink"));
    assert!(change(&mut cluster, "other", "3Gi").contains("field is immutable"));
    assert_eq!([change(&mut cluster, "data", "2048Mi"), change(&mut cluster, "data", "3Gi")], ["", ""]);
    let set = cluster.object(&request(Verb::Get, "statefulsets", "s", Value::Null));
    assert_eq!(set.annotation(objects::kinds::claim_templates::GROWN), Some("data"));
    assert_eq!(change(&mut cluster, "data", "2Gi"), "", "a rollback has the earlier size");
}

#[test]
fn only_the_pods_of_its_volumes_tolerate_the_cordon_of_a_retiring_node() {
    let mut cluster = with_volumes();
    add_pod(&mut cluster, "before", None);
    cluster.object(&patch("nodes", "a", json!({"metadata": {"annotations": {volume_moves::RETIRING: "true"}}})));
    add_pod(&mut cluster, "during", None);
    cluster.object(&request(Verb::Create, "pods", "", pod("other")));
    let tolerates = ["before", "during", "other"].map(|name| {
        let pod = cluster.object(&request(Verb::Get, "pods", name, Value::Null));
        pod["spec"]["tolerations"].to_string().contains("node.kubernetes.io/unschedulable")
    });
    assert_eq!(tolerates, [false, true, false]);
}
