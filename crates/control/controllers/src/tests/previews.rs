//! The namespaces of previews.

use super::*;
use objects::previews::{ENABLED, EXPIRES, REQUEST};

const ENFORCE: &str = "pod-security.kubernetes.io/enforce";

impl Cluster {
    fn request_preview(&mut self, parent: &str, name: &str, seconds: i64) -> Key {
        let annotations = json!({EXPIRES: self.now.plus_secs(seconds).rfc3339()});
        let metadata =
            json!({"namespace": parent, "name": name, "labels": {REQUEST: "true"}, "annotations": annotations});
        self.create(registry::CONFIG_MAP, json!({"metadata": metadata}));
        self.settle();
        Key::new(registry::NAMESPACE, "", &format!("{parent}-{name}"))
    }
}

fn with_parent() -> Cluster {
    let mut cluster = Cluster::new();
    let metadata = json!({"name": "review", "labels": {ENFORCE: "baseline"}, "annotations": {ENABLED: "true"}});
    cluster.create(registry::NAMESPACE, json!({"metadata": metadata}));
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit"});
    let subjects = json!([{"kind": "ServiceAccount", "namespace": "ci", "name": "shop"}]);
    let metadata = json!({"namespace": "review", "name": "ci"});
    cluster.create(registry::ROLE_BINDING, json!({"metadata": metadata, "roleRef": role, "subjects": subjects}));
    cluster.create(registry::RESOURCE_QUOTA, json!({"metadata": metadata, "spec": {"hard": {"pods": "5"}}}));
    cluster
}

#[test]
fn a_preview_has_the_restrictions_and_rights_of_its_parent_until_it_expires() {
    let mut cluster = with_parent();
    let preview = cluster.request_preview("review", "7", 60);
    assert_eq!(cluster.get(&preview).unwrap().label(ENFORCE), Some("baseline"));
    let [quota, binding] =
        [registry::RESOURCE_QUOTA, registry::ROLE_BINDING].map(|kind| Key::new(kind, "review-7", "ci"));
    assert_eq!(cluster.get(&quota).unwrap()["spec"]["hard"]["pods"], "5");
    assert_eq!(cluster.get(&binding).unwrap()["subjects"][0]["name"], "shop");
    cluster.delete(&Key::new(registry::ROLE_BINDING, "review", "ci"), "");
    assert!(cluster.settle().get(&binding).is_none());
    assert!(cluster.later(59_000).get(&preview).unwrap()["metadata"]["deletionTimestamp"].is_null());
    assert!(cluster.later(10_000).get(&preview).is_none());
    assert!(cluster.get(&Key::new(registry::CONFIG_MAP, "review", "7")).is_none());
}

#[test]
fn a_request_takes_no_existing_namespace_and_needs_an_enabled_parent() {
    let mut cluster = with_parent();
    cluster.create(registry::NAMESPACE, json!({"metadata": {"name": "review-db"}}));
    let taken = cluster.request_preview("review", "db", 60);
    assert!(cluster.get(&Key::new(registry::ROLE_BINDING, "review-db", "ci")).is_none());
    assert!(cluster.later(100_000).get(&taken).is_some());
    let unasked = cluster.request_preview("default", "x", 60);
    assert!(cluster.get(&unasked).is_none());
}

#[test]
fn a_preview_expires_after_its_parent_has_stopped_taking_requests() {
    let mut cluster = with_parent();
    let preview = cluster.request_preview("review", "7", 60);
    cluster
        .change(&Key::new(registry::NAMESPACE, "", "review"), |parent| parent["metadata"]["annotations"] = json!({}));
    assert!(cluster.settle().later(70_000).get(&preview).is_none());
}
