//! The fields that the creator of an object manages.

use crate::managed::merge::everything;
use crate::managed::shape::field_step;
use crate::managed::{FieldSet, Shape};
use objects::views::{Object, Pod, Toleration};
use objects::{Value, ValueExt};

/// Kubernetes compares a new object with an empty one of its Go type, which already has these fields with zero values.
fn always_present(kind: &str) -> &'static [&'static str] {
    match kind {
        "ControllerRevision" => &["revision"],
        "Event" => &[
            "source",
            "deprecatedSource",
            "involvedObject",
            "regarding",
            "reportingComponent",
            "reportingInstance",
            "eventTime",
            "firstTimestamp",
            "lastTimestamp",
            "deprecatedFirstTimestamp",
            "deprecatedLastTimestamp",
        ],
        "NetworkPolicy" => &["spec.podSelector"],
        "PriorityClass" => &["value"],
        "StatefulSet" => &["spec.serviceName"],
        _ => &[],
    }
}

/// For an object with its defaults, before admission.
pub(crate) fn of_new(shape: Shape, object: &Value) -> FieldSet {
    let mut fields = everything(shape, object);
    if matches!(shape, Shape::Custom(_)) {
        return fields;
    }
    let kind = Object::of(object).kind();
    let is_unset = |value: &Value| value.is_null() || objects::fields::is_zero(value);
    for path in always_present(kind).iter().chain(&["spec"]).filter(|path| is_unset(object.at(path))) {
        disown(&mut fields, path);
    }
    if kind == "Pod" {
        ["spec", "spec.containers"].iter().for_each(|path| disown(&mut fields, path));
    }
    if kind == "Namespace" && object["spec"]["finalizers"] == objects::json!(["kubernetes"]) {
        ["spec", "spec.finalizers"].iter().for_each(|path| disown(&mut fields, path));
    }
    fields
}

/// For a stored object. The fields that admission adds to a pod have no manager.
pub(crate) fn of_stored(shape: Shape, object: &Value) -> FieldSet {
    let (mut fields, pod) = (of_new(shape, object), Pod::of(object));
    if (pod.api_version(), pod.kind()) != ("v1", "Pod") {
        return fields;
    }
    let is_default = |toleration: Toleration| {
        ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"].contains(&toleration.key())
    };
    let mut added = vec!["spec.priority", "spec.preemptionPolicy"];
    if pod.spec().service_account_name() == "default" {
        added.extend(["spec.serviceAccount", "spec.serviceAccountName"]);
    }
    if pod.spec().tolerations().iter().all(is_default) {
        added.push("spec.tolerations");
    }
    added.iter().for_each(|path| disown(&mut fields, path));
    fields
}

/// Removes a field from a set. The fields below it stay.
fn disown(set: &mut FieldSet, path: &str) {
    let (name, rest) = path.split_once('.').unwrap_or((path, ""));
    let step = field_step(name);
    let Some(child) = set.children.get_mut(&step) else { return };
    if rest.is_empty() {
        child.is_member = false;
    } else {
        disown(child, rest);
    }
    if child.is_empty() {
        set.children.remove(&step);
    }
}
