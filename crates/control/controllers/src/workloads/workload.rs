//! What the controllers that create pods from a template share.

use crate::workloads::claim::owner_reference;
use crate::workloads::replicaset::ready_since;
use crate::{Context, Plan};
use objects::views::{Object, Pod, PodTemplateSpec};
use objects::{Event, KindId, Record, Timestamp, Value, ValueExt, json, record, registry};
use std::sync::Arc;

/// Pods that one plan creates or deletes. The changes wake the controller for the next plan.
pub(crate) const BURST_MAX: usize = 250;
/// An object that admission rejects is tried again this often, because what it needs may have been created.
const REJECTED_RETRY_MS: i64 = 5_000;
/// A failed pod with a fixed place is replaced no sooner than this after its creation.
const REPLACE_AFTER_MS: i64 = 5_000;

pub(crate) fn number(object: &Value, path: &str) -> i64 {
    object.at(path).as_i64().unwrap_or(0)
}

pub(crate) fn is_finished(pod: &Record) -> bool {
    matches!(pod.header.phase.as_deref(), Some("Succeeded" | "Failed"))
}

/// A pod, Job or claim without a name.
pub(crate) fn from_template(template: PodTemplateSpec, owner: &Record) -> Value {
    let mut pod = json!({
        "metadata": {"namespace": owner.key.namespace, "ownerReferences": [owner_reference(owner)]},
        "spec": template.spec(),
    });
    for field in ["labels", "annotations", "finalizers"] {
        let value = template.metadata().member(field);
        if value.is_set() {
            Pod::edit(&mut pod).metadata().members_mut().insert(field.into(), value.to_value());
        }
    }
    pod
}

pub(crate) fn generate_name(pod: &mut Value, base: &str, context: &mut Context) {
    // 57 characters, a dash and 5 drawn ones make a DNS label of 63.
    let base: String = base.chars().take(57).collect();
    Pod::edit(pod).metadata().name().set(format!("{base}-{}", context.rng.suffix(5)));
    Pod::edit(pod).metadata().generate_name().set(format!("{base}-"));
}

pub(crate) fn set_label(object: &mut Value, label: &str, value: impl ToString) {
    Object::edit(object).metadata().labels().insert(label, value.to_string());
}

pub(crate) fn set_annotation(object: &mut Value, key: &str, value: impl ToString) {
    Object::edit(object).metadata().annotations().insert(key, value.to_string());
}

pub(crate) fn remove_annotation(object: &mut Value, key: &str) {
    if object.annotation(key).is_some() {
        Object::edit(object).metadata().annotations().members_mut().remove(key);
    }
}

pub(crate) fn without_finalizer(mut object: Value, name: &str) -> Value {
    let mut kept = Object::of(&object).metadata().finalizers().to_vec();
    kept.retain(|finalizer| finalizer != name);
    match kept.is_empty() {
        true => Object::edit(&mut object).metadata().finalizers().remove(),
        false => Object::edit(&mut object).metadata().finalizers().set(kept),
    }
    object
}

/// `object` at the revision of `stored`, so that a deletion also writes these changes.
pub(crate) fn amended(stored: &Arc<Record>, object: &Value) -> Arc<Record> {
    Record::seal(stored.key.clone(), stored.header.revision, &record::encode(object))
        .map_or_else(|_| stored.clone(), Arc::new)
}

/// Writes the counts of a status. Kubernetes omits those that are zero, except the `required` ones.
pub(crate) fn set_counts(object: &mut Value, counts: &[(&str, i64)], required: &[&str]) {
    for (field, count) in counts {
        match *count == 0 && !required.contains(field) {
            true => drop(Object::edit(object).status().members_mut().remove(*field)),
            false => drop(Object::edit(object).status().members_mut().insert((*field).into(), (*count).into())),
        }
    }
}

/// Whether a pod has been ready for `minReadySeconds` of its owner. The plan wakes when it will have been.
pub(crate) fn is_available(pod: &Record, owner: &Value, now: Timestamp, plan: &mut Plan) -> bool {
    crate::workloads::replicaset::is_active(pod) && is_serving(pod, owner, now, plan)
}

/// The same, also while the pod terminates. A status counts such a pod, and an update does not rely on it.
pub(crate) fn is_serving(pod: &Record, owner: &Value, now: Timestamp, plan: &mut Plan) -> bool {
    let min_ready_ms = number(owner, "spec.minReadySeconds") * 1_000;
    if !pod.header.ready {
        return false;
    }
    let since = (min_ready_ms > 0).then(|| ready_since(pod.view()).unwrap_or(now));
    let left_ms = since.filter(|at| !crate::clock::is_future(*at, now)).map_or(0, |at| min_ready_ms - now.since_ms(at));
    if left_ms > 0 {
        plan.wake_after(left_ms);
    }
    left_ms <= 0
}

/// Deletes a finished pod so that another can take its place, but not so soon that a rejected pod causes a flood.
pub(crate) fn replace_finished(pod: &Arc<Record>, now: Timestamp, plan: &mut Plan) {
    match now.since_ms(pod.header.created.unwrap_or_default()) {
        age @ 0..REPLACE_AFTER_MS => plan.wake_after(REPLACE_AFTER_MS - age),
        _ => plan.delete(pod, None),
    }
}

/// Whether admission accepts an object. If it does not, the owner gets an event and is reconciled again later.
pub(crate) fn is_admitted(
    kind: KindId,
    object: Object,
    (owner, component): (&Record, &str),
    context: &mut Context,
    plan: &mut Plan,
) -> bool {
    let mut admission = api::Context { now: context.now, rng: context.rng };
    let Some(status) = api::predict::rejection(object.to_value(), registry::must(kind), context.view, &mut admission)
    else {
        return true;
    };
    // With the drawn name in it, every attempt would be a new event.
    let stable = object.metadata().generate_name().unwrap_or(object.name());
    let message = format!("Error creating: {}", status.message.replace(object.name(), stable));
    plan.tell(owner, component, Event::warning("FailedCreate", &message), context);
    plan.wake_after(REJECTED_RETRY_MS);
    false
}

pub(crate) fn create_pod(pod: Value, (owner, component): (&Record, &str), context: &Context, plan: &mut Plan) {
    let message = format!("Created pod: {}", Pod::of(&pod).name());
    plan.create(registry::POD, pod);
    plan.tell(owner, component, Event::normal("SuccessfulCreate", message), context);
}

pub(crate) fn delete_pod(pod: &Arc<Record>, (owner, component): (&Record, &str), context: &Context, plan: &mut Plan) {
    plan.delete(pod, None);
    plan.tell(owner, component, Event::normal("SuccessfulDelete", format!("Deleted pod: {}", pod.key.name)), context);
}
