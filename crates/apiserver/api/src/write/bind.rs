//! Bindings: a pod is given its node, once.

use super::pipeline::Stages;
use super::propose::{Change, Proposal};
use super::{same_name, success_of_creation};
use crate::accept::{self, accept};
use crate::admission::pod_security;
use crate::hooks::Attempt;
use crate::outcome::Pending;
use crate::read::find;
use crate::{Request, Stop};
use objects::views::{Edit, NewCondition, Object, Pod};
use objects::{FieldErrors, Served, Status, Value, ValueExt, record, registry};
use state::{Op, View};

pub(super) struct Binding<'a> {
    /// The request as webhooks and policies see it.
    attempt: Attempt<'a>,
    of_pod: &'a Request,
    view: &'a View,
    binding: Value,
    pod: Value,
    warnings: Vec<String>,
}

/// The resource `bindings` does the same as the subresource of the pod.
pub(super) fn request_of_pod(request: &Request) -> Request {
    let (served, name) = (Served::stored(registry::must(registry::POD)), request.object_name().into());
    Request { served, name, subresource: "binding".into(), ..request.clone() }
}

impl<'a> Binding<'a> {
    pub(super) fn new(request: &'a Request, of_pod: &'a Request, view: &'a View) -> Binding<'a> {
        let attempt = Attempt::creation(request, view);
        Binding { attempt, of_pod, view, binding: Value::Null, pod: Value::Null, warnings: Vec::new() }
    }

    fn conflict(&self, why: &str) -> Status {
        Status::conflict(self.of_pod.served.kind, &format!("{}/binding", self.of_pod.name), why)
    }
}

impl Stages for Binding<'_> {
    fn decode(&mut self) -> Result<(), Stop> {
        (self.binding, self.warnings) = accept(self.of_pod, &accept::BINDING, self.of_pod.body.value.clone())?;
        self.pod = find(self.of_pod, self.view)?.value();
        same_name(self.of_pod, &self.binding)?;
        Object::edit(&mut self.binding).metadata().namespace().set(self.of_pod.namespace.as_str());
        Ok(())
    }

    fn mutate(&mut self) -> Result<(), Stop> {
        self.attempt.mutate(&mut self.binding, &mut self.warnings)
    }

    fn prepare(&mut self) -> Result<(), Stop> {
        let added = Object::of(&self.binding).metadata().annotations();
        if added.is_object() {
            let annotations = Object::edit(&mut self.pod).metadata().annotations().members_mut();
            annotations.extend(added.iter().map(|(key, value)| (key.into(), value.into())));
        }
        Ok(())
    }

    fn validate(&mut self) -> Result<(), Stop> {
        let (kind, mut errors) = (self.of_pod.served.kind, FieldErrors::default());
        validate_target(&self.binding, &mut errors);
        if errors.is_empty() {
            objects::validate::metadata(&self.pod, kind, &mut errors);
        }
        if errors.is_empty() { Ok(()) } else { Err(Status::invalid(kind, &self.of_pod.name, errors).into()) }
    }

    fn admit(&mut self) -> Result<(), Stop> {
        let (pod, name, uid) = (Pod::of(&self.pod), &self.of_pod.name, Object::of(&self.binding).uid());
        let node = pod.spec().node_name();
        if !node.is_empty() {
            return Err(self.conflict(&format!("pod {name} is already assigned to node {node:?}")).into());
        }
        if pod.metadata().deletion_timestamp().is_some() {
            return Err(self.conflict(&format!("pod {name} is being deleted, cannot be assigned to a host")).into());
        }
        if !pod.spec().scheduling_gates().is_empty() {
            return Err(self.conflict(&format!("pod {name} has non-empty .spec.schedulingGates")).into());
        }
        if !uid.is_empty() && uid != pod.uid() {
            let why = format!("Precondition failed: UID in precondition: {uid}, UID in object meta: {}", pod.uid());
            return Err(self.conflict(&why).at("metadata.uid").into());
        }
        // An annotation can select an AppArmor profile.
        if Object::of(&self.binding).metadata().annotations().is_object() {
            let stored = find(self.of_pod, self.view)?.value();
            pod_security::review(self.of_pod.served.kind, &self.pod, Some(&stored), self.view)?;
        }
        Ok(())
    }

    fn review(&mut self) -> Result<(), Stop> {
        self.attempt.validate(&self.binding, &mut self.warnings)
    }

    fn commit(mut self) -> Result<Proposal, Stop> {
        let old = find(self.of_pod, self.view)?;
        bind_object(Pod::edit(&mut self.pod), self.binding.text("target.name"), self.view.stamp());
        let op = Op::Update { key: old.key.clone(), assumed: old.header.revision, object: record::encode(&self.pod) };
        let pending = Pending {
            key: old.key.clone(),
            written: None,
            instead: Some(success_of_creation()),
            created: true,
            warnings: self.warnings,
            revision_given: false,
        };
        Ok(Proposal::Change(Change::new(op, pending)))
    }
}

fn validate_target(binding: &Value, errors: &mut FieldErrors) {
    if !["Node", ""].contains(&binding.text("target.kind")) {
        errors.unsupported("target.kind", binding.at("target.kind"), &["Node", "<empty>"]);
    }
    if binding.text("target.name").is_empty() {
        errors.required("target.name", "");
    }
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
