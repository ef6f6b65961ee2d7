//! The request that brings an imported object up to date. Pure.

use crate::clean::ASSIGNED_ANNOTATIONS;
use cli_support::rest::{JSON, MERGE_PATCH};
use http::Method;
use inventory::group_and_kind;
use objects::views::{Object, Secret};
use objects::{Value, ValueExt};

pub(crate) struct Update {
    pub(crate) method: Method,
    pub(crate) content_type: &'static str,
    pub(crate) body: Value,
}

/// The cluster fills in fields of these kinds that can never change or be removed.
fn has_assigned_fields(object: &Value) -> bool {
    match group_and_kind(object) {
        ("", "Secret") => Secret::of(object).type_() == "kubernetes.io/service-account-token",
        ("", "Namespace" | "PersistentVolume" | "PersistentVolumeClaim" | "Pod") | ("batch", "Job") => true,
        _ => false,
    }
}

/// A move stops the workloads of the source cluster, which must not stop them in the target too. Returns whether
/// `wanted` was changed for that.
pub(super) fn keep_running(wanted: &mut Value, present: &Value) -> bool {
    if inventory::pods::spec(wanted).is_none() || Object::of(wanted).uid().is_empty() {
        return false;
    }
    for (field, stopped) in [("spec.replicas", Value::from(0)), ("spec.suspend", Value::from(true))] {
        if *wanted.at(field) == stopped && *present.at(field) != stopped {
            wanted.set(field, present.at(field).clone());
            return true;
        }
    }
    false
}

/// Replaces `present`, so that a field that the source has dropped is removed. What the target's controllers own stays.
pub(crate) fn of(mut wanted: Value, present: &Value) -> Update {
    Object::edit(&mut wanted).status().remove();
    if has_assigned_fields(&wanted) {
        return Update { method: Method::PATCH, content_type: MERGE_PATCH, body: wanted };
    }
    // Without `replicas`, an autoscaler sets them.
    for path in
        ["metadata.resourceVersion", "metadata.finalizers", "metadata.ownerReferences", "spec.replicas", "status"]
    {
        if wanted.at(path).is_null() && !present.at(path).is_null() {
            wanted.set(path, present.at(path).clone());
        }
    }
    for (key, value) in Object::of(present).metadata().annotations().iter() {
        if ASSIGNED_ANNOTATIONS.contains(&key) || objects::rollout::STATE.contains(&key) {
            Object::edit(&mut wanted).metadata().annotations().members_mut().entry(key).or_insert_with(|| value.into());
        }
    }
    Update { method: Method::PUT, content_type: JSON, body: wanted }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn dropped_fields_are_removed_and_assigned_ones_stay() {
        let revision = "deployment.kubernetes.io/revision";
        let present = json!({
            "metadata": {"resourceVersion": "7", "annotations": {revision: "3", "old": "x"}},
            "spec": {"replicas": 4, "paused": true},
        });
        let update = of(json!({"apiVersion": "apps/v1", "kind": "Deployment", "spec": {}}), &present);
        assert_eq!(update.method, Method::PUT);
        assert_eq!(update.body["metadata"], json!({"resourceVersion": "7", "annotations": {revision: "3"}}));
        assert_eq!(update.body["spec"], json!({"replicas": 4}));
        assert_eq!(of(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim"}), &present).method, Method::PATCH);
    }

    #[test]
    fn a_stop_in_the_source_cluster_is_not_imported_but_one_in_a_manifest_is() {
        for (uid, replicas, expected) in [("u", 0, 3), ("u", 1, 1), ("", 0, 0)] {
            let mut wanted = json!({"kind": "Deployment", "metadata": {"uid": uid}, "spec": {"replicas": replicas}});
            keep_running(&mut wanted, &json!({"spec": {"replicas": 3}}));
            assert_eq!(wanted["spec"]["replicas"], expected);
        }
    }
}
