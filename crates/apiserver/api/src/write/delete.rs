//! Deletion and eviction: at once, or marked until whoever holds the object lets go of it.

use super::{propose, same_name, success, with_claims};
use crate::accept::{self, accept};
use crate::hooks::{self, Attempt, Operation};
use crate::outcome::{Pending, Reply, Step};
use crate::read::find;
use crate::{Context, Request, Stop, admission, conversion};
use objects::views::Object;
use objects::{Kind, Record, Status, Value, ValueExt, json, record, registry};
use state::{Op, Txn, View};

pub(crate) fn evict(request: &Request, view: &View, context: &mut Context) -> Result<Step, Stop> {
    let (mut eviction, mut warnings) = match &request.body.value {
        // An eviction says all by its path.
        Value::Null => (json!({}), Vec::new()),
        body => accept(request, &accept::EVICTION, body.clone())?,
    };
    same_name(request, &eviction)?;
    (eviction["apiVersion"], eviction["kind"]) = ("policy/v1".into(), "Eviction".into());
    Object::edit(&mut eviction).metadata().namespace().set(request.namespace.as_str());
    let attempt = Attempt::creation(request, view);
    attempt.mutate(&mut eviction, &mut warnings)?;
    if request.options.dry_run && eviction["deleteOptions"].is_object() {
        eviction["deleteOptions"]["dryRun"] = json!(["All"]);
    }
    attempt.validate(&eviction, &mut warnings)?;
    let mut inner = request.clone();
    inner.options.take_delete_options(eviction.at("deleteOptions"))?;
    let charge = crate::disruption::charge(find(request, view)?, view, context.now)?;
    match delete(&inner, view, context)? {
        Step::Propose(mut txn, pending) => {
            txn.ops.extend(charge);
            Ok(Step::Propose(
                txn,
                Pending { instead: Some(super::success_of_creation()), created: true, warnings, ..pending },
            ))
        }
        Step::Answer(_) => {
            Ok(Step::Answer(Reply::Value { value: super::success_of_creation(), created: true, warnings }))
        }
        other => Ok(other),
    }
}

pub(crate) fn delete(request: &Request, view: &View, context: &mut Context) -> Result<Step, Stop> {
    let (kind, options) = (request.served.kind, &request.options);
    let old = find(request, view)?;
    if !options.precondition_uid.is_empty() && options.precondition_uid != old.header.uid {
        let why = format!(
            "the UID in the precondition ({}) does not match the UID in record ({}). The object might have been \
             deleted and then recreated",
            options.precondition_uid, old.header.uid
        );
        return Err(Status::conflict(kind, &request.name, &why).at("preconditions.uid").into());
    }
    if let Some(revision) = options.precondition_revision.filter(|revision| *revision != old.header.revision.0) {
        let why = format!(
            "the ResourceVersion in the precondition ({revision}) does not match the ResourceVersion in record ({}). \
             The object might have been modified",
            old.header.revision
        );
        return Err(Status::conflict(kind, &request.name, &why).at("preconditions.resourceVersion").into());
    }
    if admission::is_needed(&old.key) {
        return Err(
            Status::forbidden(kind, &request.name, "it is required by the cluster and may not be deleted").into()
        );
    }
    let mut warnings = Vec::new();
    if request.subresource.is_empty() && hooks::may_apply(view, request.served.kind) {
        let old = &conversion::working_form(request, view, old)?;
        let attempt = Attempt { request, view, operation: Operation::Delete, old };
        attempt.mutate(&mut Value::Null, &mut warnings)?;
        attempt.validate(&Value::Null, &mut warnings)?;
    }
    let mut object = old.value();
    let is_disrupted = objects::kinds::node::condition(&object, "DisruptionTarget") == "True";
    if request.subresource == "eviction" && (old.header.deletion.is_none() || !is_disrupted) {
        let disrupted = json!({"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI",
            "message": "Eviction API: evicting", "lastTransitionTime": context.now.rfc3339()});
        super::set_condition(&mut object, disrupted);
    }
    let propagation = if options.propagation.is_empty() { default_propagation(old) } else { &options.propagation };
    if kind.id == objects::registry::JOB && options.propagation.is_empty() && propagation == "Orphan" {
        warnings.push(
            "the pods of a deleted Job are kept by default; set propagationPolicy=Background to delete them".into(),
        );
    }
    let done = mark_deleted(kind, &mut object, options.grace_period_seconds, propagation, context);
    let assumed = old.header.revision;
    let key = old.key.clone();
    let revision_given = options.precondition_revision.is_some();
    if done && kind.strategy.grace_period.is_none() {
        drop(object);
        object = old.value();
    }
    let encoded = record::encode(&object);
    let (op, instead) = match done {
        true if kind.strategy.returns_deleted => (Op::Delete { key: key.clone(), assumed }, None),
        true => (Op::Delete { key: key.clone(), assumed }, Some(deleted_status(request, old))),
        false if Some(&object) == Some(&old.value()) => {
            let json = crate::read::in_served_form(&request.served, old);
            return Ok(Step::Answer(Reply::Object { json, created: false, warnings }));
        }
        false => (Op::Update { key: key.clone(), assumed, object: encoded.clone() }, None),
    };
    let pending = Pending { key, written: Some(encoded), instead, created: false, warnings, revision_given };
    Ok(propose(request, view, Txn { ops: with_claims(op, view, context), ..Txn::default() }, pending)?)
}

/// Jobs and ReplicationControllers orphan their pods, unless a finalizer or an earlier deletion says otherwise.
fn default_propagation(old: &Record) -> &'static str {
    let orphans = [objects::registry::JOB, objects::registry::REPLICATION_CONTROLLER].contains(&old.key.kind)
        && old.header.deletion.is_none()
        && !old.value().items("metadata.finalizers").contains(&"foregroundDeletion".into());
    if orphans { "Orphan" } else { "" }
}

pub(crate) fn deleted_status(request: &Request, old: &Record) -> Value {
    let kind = request.served.kind;
    let mut status = success();
    status["details"] = json!({"name": request.name, "kind": kind.plural, "uid": old.header.uid.as_str()});
    if !request.served.group.is_empty() {
        status["details"]["group"] = request.served.group.into();
    }
    status
}

/// Marks an object as being deleted; true when it can go at once.
fn mark_deleted(kind: &Kind, object: &mut Value, grace: Option<i64>, propagation: &str, context: &Context) -> bool {
    let mut finalizers = object.items("metadata.finalizers").to_vec();
    finalizers.retain(|f| f != "orphan" && f != "foregroundDeletion" || propagation.is_empty());
    match propagation {
        // An Event cannot be an owner.
        _ if kind.id == registry::EVENT => {}
        "Orphan" => finalizers.push("orphan".into()),
        "Foreground" => finalizers.push("foregroundDeletion".into()),
        _ => {}
    }
    match finalizers.is_empty() {
        true => drop(object.remove_at("metadata.finalizers")),
        false => object.set("metadata.finalizers", finalizers),
    }
    let grace = kind.strategy.grace_period.map_or(0, |grace_period| grace_period(object, grace));
    let deadline = context.now.plus_secs(grace);
    let earlier = objects::Timestamp::parse(object.text("metadata.deletionTimestamp"));
    if let Some(generation) = object.at("metadata.generation").as_i64()
        && earlier.is_none()
        && kind.id != registry::DEFINITION
    {
        object.set("metadata.generation", generation + 1);
    }
    if earlier.is_none_or(|earlier| deadline < earlier) {
        object.set("metadata.deletionTimestamp", deadline.rfc3339());
        // Of a pod that has stopped it is 0, and stays so.
        let left = object.at("metadata.deletionGracePeriodSeconds").as_i64().unwrap_or(grace);
        if ![registry::NAMESPACE, registry::DEFINITION].contains(&kind.id) {
            object.set("metadata.deletionGracePeriodSeconds", grace.min(left));
        }
    }
    (kind.strategy.prepare_delete)(object);
    // Grace 0 is the worker's word that the pod has stopped, or a person's that it must go.
    let at_once = grace == 0;
    if at_once && kind.strategy.grace_period.is_some() {
        object.set("metadata.deletionGracePeriodSeconds", 0);
    }
    at_once && is_released(kind, object)
}

/// An object being deleted goes when nothing holds it any more.
pub(super) fn is_released(kind: &Kind, object: &Value) -> bool {
    let deleting = !object.at("metadata.deletionTimestamp").is_null();
    let waits_for_worker = object.at("metadata.deletionGracePeriodSeconds").as_i64().unwrap_or(0) > 0;
    deleting && !waits_for_worker && !(kind.strategy.is_held)(object) && object.items("metadata.finalizers").is_empty()
}

/// The operations of a controller's deletion of one object, as the pipeline would make them.
pub fn deletion(old: &Record, grace: Option<i64>, propagation: &str, context: &Context) -> Option<Op> {
    let kind = registry::must(old.key.kind);
    let mut object = old.value();
    let key = old.key.clone();
    let assumed = old.header.revision;
    match mark_deleted(kind, &mut object, grace, propagation, context) {
        true => Some(Op::Delete { key, assumed }),
        false if object == old.value() => None,
        false => Some(Op::Update { key, assumed, object: record::encode(&object) }),
    }
}
