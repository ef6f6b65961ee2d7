//! Bindings: a pod is given its node, once.

use super::{propose, same_name, success_of_creation};
use crate::accept::{self, accept};
use crate::hooks::Attempt;
use crate::outcome::{Pending, Step};
use crate::read::find;
use crate::{Context, Request};
use objects::views::{Edit, NewCondition, Object, Pod};
use objects::{FieldErrors, Served, Status, Value, ValueExt, record, registry};
use state::{Op, Txn, View};

pub(crate) fn bind(request: &Request, view: &View, _: &mut Context) -> Result<Step, crate::Stop> {
    let (mut binding, mut warnings) = accept(request, &accept::BINDING, request.body.value.clone())?;
    // The resource `bindings` does the same as the subresource.
    let (attempt, kind) = (Attempt::creation(request, view), registry::must(registry::POD));
    let (served, name) = (Served::stored(kind), request.object_name().into());
    let request = &Request { served, name, subresource: "binding".into(), ..request.clone() };
    let old = find(request, view)?;
    same_name(request, &binding)?;
    Object::edit(&mut binding).metadata().namespace().set(request.namespace.as_str());
    attempt.mutate(&mut binding, &mut warnings)?;
    let (target, mut pod) = (binding.at("target"), old.value());
    let mut errors = FieldErrors::default();
    if !["Node", ""].contains(&target.text("kind")) {
        errors.unsupported("target.kind", target.at("kind"), &["Node", "<empty>"]);
    }
    if target.text("name").is_empty() {
        errors.required("target.name", "");
    }
    if !errors.is_empty() {
        return Err(Status::invalid(kind, &request.name, errors).into());
    }
    let node = pod.text("spec.nodeName");
    if !node.is_empty() {
        let why = format!("pod {} is already assigned to node {node:?}", request.name);
        return Err(Status::conflict(kind, &format!("{}/binding", request.name), &why).into());
    }
    if old.header.deletion.is_some() {
        let why = format!("pod {} is being deleted, cannot be assigned to a host", request.name);
        return Err(Status::conflict(kind, &format!("{}/binding", request.name), &why).into());
    }
    if !pod.items("spec.schedulingGates").is_empty() {
        let why = format!("pod {} has non-empty .spec.schedulingGates", request.name);
        return Err(Status::conflict(kind, &format!("{}/binding", request.name), &why).into());
    }
    let uid = binding.text("metadata.uid");
    if !uid.is_empty() && uid != old.header.uid {
        let why = format!("Precondition failed: UID in precondition: {uid}, UID in object meta: {}", old.header.uid);
        return Err(Status::conflict(kind, &format!("{}/binding", request.name), &why).at("metadata.uid").into());
    }
    attempt.validate(&binding, &mut warnings)?;
    if let Some(added) = binding.at("metadata.annotations").as_object() {
        let before = pod.clone();
        pod.object("metadata.annotations").extend(added.clone());
        crate::admission::pod_security::review(kind, &pod, Some(&before), view)?;
    }
    objects::validate::metadata(&pod, kind, &mut errors);
    if !errors.is_empty() {
        return Err(Status::invalid(kind, &request.name, errors).into());
    }
    bind_object(Pod::edit(&mut pod), target.text("name"), view.stamp());
    let op = Op::Update { key: old.key.clone(), assumed: old.header.revision, object: record::encode(&pod) };
    let pending = Pending {
        key: old.key.clone(),
        written: None,
        instead: Some(success_of_creation()),
        created: true,
        warnings,
        revision_given: false,
    };
    Ok(propose(request, view, Txn { ops: vec![op], ..Txn::default() }, pending)?)
}

/// Binds a pod: the node's name and the PodScheduled condition.
pub fn bind_object(mut pod: Edit<Pod>, node: &str, now: objects::Timestamp) {
    pod.by_ref().spec().node_name().set(node);
    pod.by_ref().status().nominated_node_name().remove();
    pod.status().conditions().replace(NewCondition::new("PodScheduled", true, "", "").since(now));
}

/// Replaces the condition of the same type in `status.conditions`, or adds it.
pub fn set_condition(object: &mut Value, condition: Value) {
    Object::edit(object).status().conditions().replace(condition);
}
