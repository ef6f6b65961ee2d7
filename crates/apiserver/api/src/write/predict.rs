//! Predicts what admission will make of an object, without writing it and without calling a webhook.

use super::controller::{controller_request, creation, unreviewed_creation};
use super::object::show_defaults;
use crate::hooks::Attempt;
use crate::{Context, Responses, Stop, Verb, admission};
use objects::views::{Object, Pod};
use objects::{Kind, Status, Value, registry};
use state::{Op, View};

/// The operation that would create an object, after the mutating policies and the built-in admission.
pub fn creation_after_policies(
    mut object: Value,
    kind: &'static Kind,
    view: &View,
    context: &mut Context,
) -> Result<Op, Status> {
    apply_policies(&mut object, kind, view, context)?;
    creation(object, kind, view, context).map(|(op, _)| op)
}

/// Why the creation of an object would be rejected. This is `None` if a mutating webhook might still fix the cause.
pub fn rejection(object: Value, kind: &'static Kind, view: &View, context: &mut Context) -> Option<Status> {
    let status = creation_after_policies(object.clone(), kind, view, context).err()?;
    if !has_mutating_webhook(&object, kind, view) {
        return Some(status);
    }
    // A webhook can add what a namespace requires of a pod, but it cannot make room in a quota.
    let (op, _) = unreviewed_creation(object.clone(), kind, view, context).ok()?;
    if kind.id == registry::POD && crate::quota::lacks_sizes(Pod::of(&object), view) {
        return None;
    }
    crate::quota::charge(&mut state::Txn { ops: vec![op], ..state::Txn::default() }, view).err()
}

/// A pod with the node selector, affinity and tolerations that its RuntimeClass and the mutating policies will add.
pub fn completed_pod(mut pod: Value, view: &View, context: &mut Context) -> Result<Value, Status> {
    let kind = registry::must(registry::POD);
    apply_policies(&mut pod, kind, view, context)?;
    (kind.default)(&mut pod);
    admission::complete_pod(&mut pod, view, context.rng)?;
    Ok(pod)
}

/// Whether a mutating webhook would be called for the creation of an object.
pub fn has_mutating_webhook(object: &Value, kind: &'static Kind, view: &View) -> bool {
    let request = controller_request(Verb::Create, kind, object, &Responses::default());
    Attempt::creation(&request, view).matches_mutating_webhook(object)
}

fn apply_policies(object: &mut Value, kind: &'static Kind, view: &View, context: &mut Context) -> Result<(), Status> {
    let request = controller_request(Verb::Create, kind, object, &Responses::default());
    let attempt = Attempt::creation(&request, view);
    if !attempt.may_be_mutated() {
        return Ok(());
    }
    Object::edit(object).api_version().set(kind.api_version());
    Object::edit(object).kind().set(kind.kind);
    show_defaults(kind, object, view, context)?;
    match attempt.apply_policies(object) {
        Err(Stop::Fail(status)) => Err(status),
        // A policy's parameters need a conversion webhook. The real creation calls it.
        Ok(()) | Err(Stop::Call(_)) => Ok(()),
    }
}
