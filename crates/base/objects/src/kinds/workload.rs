//! ReplicaSet and Deployment: rows, defaulting, validation.
//!
//! Rules: kubernetes.io/docs/reference/kubernetes-api/workload-resources/deployment-v1.

use super::{age, or_none, pod};
use crate::selector::{Requirement, Selector, validate_label_selector};
use crate::{FieldErrors, Timestamp, Value, ValueExt, json, validate};

/// The selector of a workload as a `LabelSelector`. That of a ReplicationController is a plain map.
pub fn selector_of(object: &Value) -> Value {
    match object.text("kind") {
        "ReplicationController" => json!({"matchLabels": object.at("spec.selector")}),
        _ => object.at("spec.selector").clone(),
    }
}

/// A number, or a percentage of `total`.
pub fn scaled(value: &Value, total: i64, round_up: bool) -> i64 {
    match value.as_str() {
        None => value.as_i64().unwrap_or(0),
        Some(text) => {
            let hundredths = text.trim_end_matches('%').parse::<i64>().unwrap_or(0).saturating_mul(total);
            hundredths.saturating_add(if round_up { 99 } else { 0 }).div_euclid(100)
        }
    }
}

/// A selector as kubectl prints it: `app=web,tier in (a,b)`.
pub fn selector_text(selector: &Value) -> String {
    let Some(mut selector) = Selector::from_object(selector) else { return String::new() };
    selector.0.sort_by(|a, b| a.key().cmp(b.key()));
    for requirement in &mut selector.0 {
        if let Requirement::In(_, values) | Requirement::NotIn(_, values) = requirement {
            values.sort();
        }
    }
    let text = |requirement: &Requirement| match requirement {
        Requirement::In(key, values) if values.len() == 1 => format!("{key}={}", values[0]),
        Requirement::In(key, values) => format!("{key} in ({})", values.join(",")),
        Requirement::NotIn(key, values) => format!("{key} notin ({})", values.join(",")),
        Requirement::Exists(key) => key.clone(),
        Requirement::NotExists(key) => format!("!{key}"),
        Requirement::Gt(key, bound) => format!("{key}>{bound}"),
        Requirement::Lt(key, bound) => format!("{key}<{bound}"),
    };
    selector.0.iter().map(text).collect::<Vec<_>>().join(",")
}

pub(super) fn wide_cells(object: &Value) -> [Value; 3] {
    let containers = object.items("spec.template.spec.containers");
    let joined = |field: &str| containers.iter().map(|c| c.text(field)).collect::<Vec<_>>().join(",");
    [joined("name").into(), joined("image").into(), or_none(&selector_text(&selector_of(object)))]
}

pub(super) fn number(object: &Value, path: &str) -> i64 {
    object.at(path).as_i64().unwrap_or(0)
}

pub fn replica_set_row(object: &Value, now: Timestamp) -> Vec<Value> {
    let mut cells: Vec<Value> = ["spec.replicas", "status.replicas", "status.readyReplicas"]
        .iter()
        .map(|path| number(object, path).into())
        .collect();
    cells.push(age(object, now));
    cells.extend(wide_cells(object));
    cells
}

pub fn deployment_row(object: &Value, now: Timestamp) -> Vec<Value> {
    let mut cells = vec![
        format!("{}/{}", number(object, "status.readyReplicas"), number(object, "spec.replicas")).into(),
        number(object, "status.updatedReplicas").into(),
        number(object, "status.availableReplicas").into(),
        age(object, now),
    ];
    cells.extend(wide_cells(object));
    cells
}

fn default_template(object: &mut Value) {
    default_template_at(object, "spec.template");
}

pub(super) fn default_template_at(object: &mut Value, path: &str) {
    let path = format!("{path}.spec");
    let mut spec = object.remove_at(&path).unwrap_or(json!({}));
    pod::default_spec(&mut spec);
    object.set(&path, spec);
}

pub fn default_replica_set(object: &mut Value) {
    object.default_to("spec.replicas", 1);
    object.default_to("status.replicas", 0);
    default_template(object);
}

pub fn default_deployment(object: &mut Value) {
    object.default_to("spec.replicas", 1);
    object.default_to("spec.revisionHistoryLimit", 10);
    object.default_to("spec.progressDeadlineSeconds", 600);
    object.default_to("spec.strategy.type", "RollingUpdate");
    if object.text("spec.strategy.type") == "RollingUpdate" {
        object.default_to("spec.strategy.rollingUpdate.maxUnavailable", "25%");
        object.default_to("spec.strategy.rollingUpdate.maxSurge", "25%");
    }
    object.default_to("status", json!({}));
    default_template(object);
}

pub(super) fn validate_workload(object: &Value, errors: &mut FieldErrors) {
    validate::non_negative(object, "", "spec.replicas", errors);
    validate::non_negative(object, "", "spec.minReadySeconds", errors);
    validate_selector(object, errors);
    validate_template(object, "spec.template", &["Always"], errors);
    if !object.at("spec.template.spec.activeDeadlineSeconds").is_null() {
        let why = format!("activeDeadlineSeconds in {} is not Supported", object.text("kind"));
        errors.forbidden("spec.template.spec.activeDeadlineSeconds", &why);
    }
}

/// The selector must select the template.
pub(super) fn validate_selector(object: &Value, errors: &mut FieldErrors) {
    let selector = &selector_of(object);
    if object.at("spec.selector").is_null() {
        errors.required("spec.selector", "");
    }
    validate_label_selector(selector, "spec.selector", errors);
    match Selector::from_object(selector) {
        // Absent, or with an operator that is refused above.
        None => {}
        Some(parsed) => {
            if parsed.0.is_empty() {
                errors.invalid("spec.selector", selector, "empty selector is invalid for deployment");
            }
            let labels = object.at("spec.template.metadata.labels");
            let pairs = labels.as_object().into_iter().flatten();
            let map = pairs.map(|(key, value)| (key.as_str().into(), value.as_str().unwrap_or("").into())).collect();
            if !parsed.matches(&map) {
                let shown = if labels.is_null() { json!({}) } else { labels.clone() };
                errors.invalid("spec.template.metadata.labels", &shown, "`selector` does not match template `labels`");
            }
        }
    }
}

/// Validates the pod template at `path`, whose restart policy must be one of `policies`.
pub(super) fn validate_template(object: &Value, path: &str, policies: &[&str], errors: &mut FieldErrors) {
    let (metadata, spec) = (object.at(path).at("metadata"), object.at(path).at("spec"));
    validate::labels(metadata.at("labels"), &format!("{path}.metadata.labels"), errors);
    validate::annotations(metadata.at("annotations"), &format!("{path}.metadata.annotations"), errors);
    validate::finalizers(metadata.at("finalizers"), &format!("{path}.metadata.finalizers"), errors);
    super::security::app_armor_annotations(metadata, &format!("{path}.metadata"), errors);
    crate::scheduling::validate(object.at(path), &format!("{path}.metadata"), errors);
    crate::sizing::validate(object.at(path), &format!("{path}.metadata"), errors);
    crate::fence::validate(object.at(path), &format!("{path}.metadata"), errors);
    pod::validate_spec(spec, &format!("{path}.spec"), errors);
    if !spec.items("ephemeralContainers").is_empty() {
        errors
            .forbidden(format!("{path}.spec.ephemeralContainers"), "ephemeral containers not allowed in pod template");
    }
    // `validate_spec` reports a policy that no pod may have.
    let policy = spec.text("restartPolicy");
    if ["Always", "OnFailure", "Never"].contains(&policy) && !policies.contains(&policy) {
        errors.unsupported(format!("{path}.spec.restartPolicy"), spec.at("restartPolicy"), policies);
    }
}

pub fn warn(object: &Value) -> Vec<String> {
    let mut warnings = super::pod_warnings::of_template(object.at("spec.template"), "spec.template.");
    warnings.extend(crate::fence::misplaced(object));
    warnings.extend(crate::scheduling::misplaced(object));
    warnings.extend(crate::rollout::misplaced(object));
    if object["kind"] != "DaemonSet" {
        warnings.extend(super::pod_warnings::of_name(object));
    }
    warnings
}

pub fn validate_replica_set(object: &Value, errors: &mut FieldErrors) {
    validate_workload(object, errors);
}

/// An int or a percentage of at most 100 %; returns whether it is zero.
pub(super) fn int_or_percent(object: &Value, path: &str, most_100: bool, errors: &mut FieldErrors) -> bool {
    let value = object.at(path);
    match value {
        Value::Number(number) => {
            if number.as_i64().is_none_or(|n| n < 0) {
                errors.invalid(path, value, "must be greater than or equal to 0");
            }
            number.as_i64() == Some(0)
        }
        Value::String(text) => match text.strip_suffix('%').and_then(|digits| digits.parse::<u32>().ok()) {
            None => {
                let why = "a valid percent string must be a numeric string followed by an ending '%' (e.g. '1%',  \
                           or '93%', regex used for validation is '[0-9]+%')";
                errors.invalid(path, value, why);
                false
            }
            Some(percent) => {
                if most_100 && percent > 100 {
                    errors.invalid(path, value, "must not be greater than 100%");
                }
                percent == 0
            }
        },
        _ => false,
    }
}

pub fn validate_deployment(object: &Value, errors: &mut FieldErrors) {
    validate_workload(object, errors);
    crate::rollout::Policy::read(object, errors);
    let strategy = object.at("spec.strategy");
    match strategy.text("type") {
        "RollingUpdate" => {
            let base = "spec.strategy.rollingUpdate";
            let no_unavailable = int_or_percent(object, &format!("{base}.maxUnavailable"), true, errors);
            let no_surge = int_or_percent(object, &format!("{base}.maxSurge"), false, errors);
            if no_unavailable && no_surge {
                let value = strategy.at("rollingUpdate.maxUnavailable");
                errors.invalid(format!("{base}.maxUnavailable"), value, "may not be 0 when `maxSurge` is 0");
            }
        }
        "Recreate" => {
            if !strategy.at("rollingUpdate").is_null() {
                let why = "may not be specified when strategy `type` is 'Recreate'";
                errors.forbidden("spec.strategy.rollingUpdate", why);
            }
        }
        _ => errors.unsupported("spec.strategy.type", strategy.at("type"), &["Recreate", "RollingUpdate"]),
    }
    validate::non_negative(object, "", "spec.revisionHistoryLimit", errors);
    let (deadline, min_ready) = (object.at("spec.progressDeadlineSeconds"), number(object, "spec.minReadySeconds"));
    validate::non_negative(object, "", "spec.progressDeadlineSeconds", errors);
    if deadline.as_i64().is_some_and(|seconds| seconds <= min_ready) {
        errors.invalid("spec.progressDeadlineSeconds", deadline, "must be greater than minReadySeconds");
    }
}

/// Counts are not negative, and none is more than the pods there are.
pub(super) fn counts(new: &Value, total: &str, parts: &[&str], errors: &mut FieldErrors) {
    let replicas = number(new, total);
    for path in parts {
        validate::non_negative(new, "", path, errors);
        if number(new, path) > replicas {
            errors.invalid(*path, new.at(path), &format!("cannot be greater than {total}"));
        }
    }
    validate::non_negative(new, "", total, errors);
    validate::non_negative(new, "", "status.observedGeneration", errors);
}

pub fn validate_replica_set_status(new: &Value, _: &Value, errors: &mut FieldErrors) {
    let parts = ["status.fullyLabeledReplicas", "status.readyReplicas", "status.availableReplicas"];
    counts(new, "status.replicas", &parts, errors);
}

pub fn validate_deployment_status(new: &Value, old: &Value, errors: &mut FieldErrors) {
    let parts = ["status.updatedReplicas", "status.readyReplicas", "status.availableReplicas"];
    counts(new, "status.replicas", &parts, errors);
    validate::non_negative(new, "", "status.unavailableReplicas", errors);
    let collisions = "status.collisionCount";
    if number(new, collisions) < number(old, collisions) {
        errors.invalid(collisions, new.at(collisions), "cannot be decremented");
    }
}

pub fn validate_selector_kept(new: &Value, old: &Value, errors: &mut FieldErrors) {
    validate::immutable(new, old, "spec.selector", errors);
}
