//! Restrictions that must hold on every path.

use super::*;

#[test]
fn null_in_a_string_map_is_the_empty_string() {
    let peer = json!({"podSelector": {"matchLabels": {"team": null}}});
    let policy = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": "p", "labels": {"a": null}}, "spec": {"podSelector": {}, "ingress": [{"from": [peer]}]},
    });
    let mut applied =
        Request { patch: Some(Patch::Apply), ..request(Verb::Patch, "networkpolicies", "p", policy.clone()) };
    applied.options.field_manager = "helm".into();
    for write in [request(Verb::Create, "networkpolicies", "", policy), applied] {
        let stored = Cluster::new().object(&write);
        assert_eq!(stored["spec"]["ingress"][0]["from"][0]["podSelector"], json!({"matchLabels": {"team": ""}}));
        assert_eq!(stored["metadata"]["labels"], json!({"a": ""}));
    }
}

#[test]
fn null_in_a_merge_patch_still_removes_the_key() {
    let mut cluster = Cluster::new();
    cluster.object(&request(
        Verb::Create,
        "configmaps",
        "",
        json!({"metadata": {"name": "m"}, "data": {"a": "1", "b": null}}),
    ));
    for patch in [Patch::Merge, Patch::Strategic] {
        let body = json!({"data": {"a": null}});
        let stored = cluster.object(&Request { patch: Some(patch), ..request(Verb::Patch, "configmaps", "m", body) });
        assert_eq!(stored["data"], json!({"b": ""}));
    }
}

#[test]
fn a_list_that_names_an_object_returns_only_that_object() {
    let mut cluster = Cluster::new();
    for name in ["mine", "other"] {
        cluster.object(&request(Verb::Create, "secrets", "", json!({"metadata": {"name": name}})));
    }
    let list = cluster.object(&request(Verb::List, "secrets", "mine", Value::Null));
    assert_eq!(Vec::from_iter(list.items("items").iter().map(|item| item.text("metadata.name"))), ["mine"]);
}

#[test]
fn pod_security_checks_an_apparmor_annotation_that_an_update_adds() {
    let mut cluster = Cluster::new();
    let patch = |plural: &str, name: &str, body| Request {
        patch: Some(Patch::Merge),
        ..request(Verb::Patch, plural, name, body)
    };
    let labels = json!({"pod-security.kubernetes.io/enforce": "baseline"});
    cluster.object(&patch("namespaces", "default", json!({"metadata": {"labels": labels}})));
    cluster.object(&request(Verb::Create, "pods", "", pod("p")));
    for subresource in ["", "status"] {
        let annotations = json!({"container.apparmor.security.beta.kubernetes.io/c": "unconfined"});
        let update = patch("pods", "p", json!({"metadata": {"annotations": annotations}}));
        let status = cluster.run(&Request { subresource: subresource.into(), ..update }).unwrap_err();
        assert!(status.message.contains("forbidden AppArmor profile"), "{status}");
    }
}

#[test]
fn the_anonymous_user_is_not_authenticated() {
    let mut cluster = Cluster::new();
    let rule = json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["list"]});
    cluster.object(&request(Verb::Create, "roles", "", json!({"metadata": {"name": "r"}, "rules": [rule]})));
    let binding = json!({
        "metadata": {"name": "b"}, "roleRef": {"kind": "Role", "name": "r"},
        "subjects": [{"kind": "Group", "name": "system:authenticated"}],
    });
    cluster.object(&request(Verb::Create, "rolebindings", "", binding));
    for (user, groups, is_allowed) in [
        ("alice", vec![], true),
        ("system:anonymous", vec![], false),
        ("alice", vec!["system:unauthenticated".into()], false),
    ] {
        let identity = Identity { user: user.into(), groups };
        let list = Request { identity, ..request(Verb::List, "pods", "", Value::Null) };
        assert_eq!(cluster.run(&list).is_ok(), is_allowed, "{:?}", list.identity);
    }
}
