//! The rules for ephemeral containers beyond those of any container.
//!
//! Rules: kubernetes.io/docs/concepts/workloads/pods/ephemeral-containers.

use crate::meaning::meaning;
use crate::{FieldErrors, Value, ValueExt, json};

const PATH: &str = "spec.ephemeralContainers";

pub(super) fn validate(container: &Value, spec: &Value, path: &str, errors: &mut FieldErrors) {
    let fields = [
        "ports",
        "resources",
        "lifecycle",
        "livenessProbe",
        "readinessProbe",
        "startupProbe",
        "resizePolicy",
        "restartPolicy",
        "restartPolicyRules",
    ];
    for field in
        fields.iter().filter(|field| ![json!(null), json!({}), json!([]), json!("")].contains(container.at(field)))
    {
        errors.forbidden(format!("{path}.{field}"), "cannot be set for an Ephemeral Container");
    }
    for (i, mount) in container.items("volumeMounts").iter().enumerate() {
        for field in ["subPath", "subPathExpr"].iter().filter(|field| !mount.text(field).is_empty()) {
            errors.forbidden(format!("{path}.volumeMounts[{i}].{field}"), "cannot be set for an Ephemeral Container");
        }
    }
    let target = container.text("targetContainerName");
    if !target.is_empty()
        && !spec
            .items("containers")
            .iter()
            .chain(spec.items("initContainers"))
            .any(|other| other.text("name") == target)
    {
        errors.not_found(format!("{path}.targetContainerName"), &json!(target));
    }
}

/// An update of the subresource `ephemeralcontainers` changes nothing else.
pub(super) fn keep_the_rest(pod: &mut Value, old: &Value) {
    let containers = std::mem::replace(pod, old.clone()).remove_at(PATH);
    pod.remove_at(PATH);
    containers.into_iter().for_each(|containers| pod.set(PATH, containers));
}

pub(super) fn validate_update(new: &Value, old: &Value, errors: &mut FieldErrors) {
    let present: Vec<Value> = new.items(PATH).iter().map(meaning).collect();
    for container in old.items(PATH).iter().filter(|container| !present.contains(&meaning(container))) {
        errors.forbidden(
            PATH,
            &format!("existing ephemeral container {:?} may not be removed or changed", container.text("name")),
        );
    }
}
