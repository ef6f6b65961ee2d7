//! Deletion and eviction: at once, or marked until whoever holds the object lets go of it.

use super::pipeline::Stages;
use super::propose::{Change, Proposal};
use super::{same_name, success, success_of_creation};
use crate::accept::{self, accept};
use crate::hooks::{self, Attempt, Operation};
use crate::outcome::{Pending, Reply};
use crate::read::find;
use crate::{Context, Request, Stop, admission, conversion};
use objects::views::{NewCondition, Object, Pod};
use objects::{Kind, Record, Status, Timestamp, Value, ValueExt, json, record, registry};
use state::{Op, View};

pub(super) struct Deletion<'a> {
    request: &'a Request,
    view: &'a View,
    now: Timestamp,
    old: &'a Record,
    /// The object for webhooks and policies, if one has a rule for its kind.
    shown: Option<Value>,
    warnings: Vec<String>,
}

/// Webhooks and policies see an Eviction, and not the deletion to which it leads.
pub(super) struct Eviction<'a> {
    attempt: Attempt<'a>,
    /// A copy of the request, which gets the options of the deletion.
    of_deletion: &'a mut Request,
    now: Timestamp,
    eviction: Value,
    warnings: Vec<String>,
}

impl<'a> Eviction<'a> {
    pub(super) fn new(request: &'a Request, of_deletion: &'a mut Request, view: &'a View, now: Timestamp) -> Self {
        let attempt = Attempt::creation(request, view);
        Eviction { attempt, of_deletion, now, eviction: json!({}), warnings: Vec::new() }
    }
}

impl Stages for Eviction<'_> {
    fn decode(&mut self) -> Result<(), Stop> {
        let request = self.attempt.request;
        // The path is enough, so the body can be empty.
        if !request.body.value.is_null() {
            (self.eviction, self.warnings) = accept(request, &accept::EVICTION, request.body.value.clone())?;
        }
        same_name(request, &self.eviction)?;
        Object::edit(&mut self.eviction).api_version().set("policy/v1");
        Object::edit(&mut self.eviction).kind().set("Eviction");
        Object::edit(&mut self.eviction).metadata().namespace().set(request.namespace.as_str());
        Ok(())
    }

    fn mutate(&mut self) -> Result<(), Stop> {
        self.attempt.mutate(&mut self.eviction, &mut self.warnings)
    }

    fn prepare(&mut self) -> Result<(), Stop> {
        let Some(options) = self.eviction.get_mut("deleteOptions") else { return Ok(()) };
        self.of_deletion.options.take_delete_options(options)?;
        if self.attempt.request.options.dry_run {
            options["dryRun"] = json!(["All"]);
        }
        Ok(())
    }

    fn review(&mut self) -> Result<(), Stop> {
        self.attempt.validate(&self.eviction, &mut self.warnings)
    }

    /// A webhook also sees an eviction that a budget blocks, because some operators then move the pod themselves.
    fn commit(self) -> Result<Proposal, Stop> {
        let Eviction { attempt: Attempt { view, .. }, of_deletion, now, warnings, .. } = self;
        let deletion = Deletion::new(of_deletion, view, now)?;
        let charges = Vec::from_iter(crate::disruption::charge(deletion.old, view, now)?);
        let value = success_of_creation();
        Ok(match super::pipeline::run(deletion)? {
            Proposal::Unchanged(_) => Proposal::Unchanged(Reply::Value { value, created: true, warnings }),
            Proposal::Change(change) => {
                let pending = Pending { instead: Some(value), created: true, warnings, ..change.pending };
                Proposal::Change(Change { charges, pending, ..change })
            }
        })
    }
}

impl<'a> Deletion<'a> {
    pub(super) fn new(request: &'a Request, view: &'a View, now: Timestamp) -> Result<Deletion<'a>, Status> {
        Ok(Deletion { request, view, now, old: find(request, view)?, shown: None, warnings: Vec::new() })
    }

    fn check_preconditions(&self) -> Result<(), Status> {
        let (options, stored) = (&self.request.options, &self.old.header);
        let conflict = |why: &str| Status::conflict(self.request.served.kind, &self.request.name, why);
        if !options.precondition_uid.is_empty() && options.precondition_uid != stored.uid {
            let why = format!(
                "the UID in the precondition ({}) does not match the UID in record ({}). The object might have been \
                 deleted and then recreated",
                options.precondition_uid, stored.uid
            );
            return Err(conflict(&why).at("preconditions.uid"));
        }
        if let Some(revision) = options.precondition_revision.filter(|revision| *revision != stored.revision.0) {
            let why = format!(
                "the ResourceVersion in the precondition ({revision}) does not match the ResourceVersion in record \
                 ({}). The object might have been modified",
                stored.revision
            );
            return Err(conflict(&why).at("preconditions.resourceVersion"));
        }
        Ok(())
    }

    /// Returns the object as it is marked, and whether it is removed at once.
    fn marked(&mut self) -> (Value, bool) {
        let (kind, options, mut object) = (self.request.served.kind, &self.request.options, self.old.value());
        if self.request.subresource == "eviction"
            && (self.old.header.deletion.is_none()
                || !Pod::of(&object).status().conditions().is_true("DisruptionTarget"))
        {
            let disrupted =
                NewCondition::new("DisruptionTarget", true, "EvictionByEvictionAPI", "Eviction API: evicting");
            super::set_condition(&mut object, disrupted.since(self.now));
        }
        let is_default = options.propagation.is_empty();
        let propagation = if is_default { default_propagation(self.old) } else { &options.propagation };
        if kind.id == registry::JOB && is_default && propagation == "Orphan" {
            let warning =
                "the pods of a deleted Job are kept by default; set propagationPolicy=Background to delete them";
            self.warnings.push(warning.into());
        }
        let is_removed = mark_deleted(kind, &mut object, options.grace_period(), propagation, self.now);
        (object, is_removed)
    }
}

impl Stages for Deletion<'_> {
    fn decode(&mut self) -> Result<(), Stop> {
        self.check_preconditions()?;
        if self.request.subresource.is_empty() && hooks::may_apply(self.view, self.request.served.kind) {
            self.shown = Some(conversion::working_form(self.request, self.view, self.old)?);
        }
        Ok(())
    }

    fn mutate(&mut self) -> Result<(), Stop> {
        let Some(old) = &self.shown else { return Ok(()) };
        let attempt = Attempt { request: self.request, view: self.view, operation: Operation::Delete, old };
        attempt.mutate(&mut Value::Null, &mut self.warnings)
    }

    fn admit(&mut self) -> Result<(), Stop> {
        if admission::is_needed(&self.old.key) {
            let why = "it is required by the cluster and may not be deleted";
            return Err(Status::forbidden(self.request.served.kind, &self.request.name, why).into());
        }
        Ok(())
    }

    fn review(&mut self) -> Result<(), Stop> {
        let Some(old) = &self.shown else { return Ok(()) };
        let attempt = Attempt { request: self.request, view: self.view, operation: Operation::Delete, old };
        attempt.validate(&Value::Null, &mut self.warnings)
    }

    fn commit(mut self) -> Result<Proposal, Stop> {
        let (mut object, is_removed) = self.marked();
        let Deletion { request, old, warnings, .. } = self;
        let (strategy, key, assumed) = (request.served.kind.strategy, old.key.clone(), old.header.revision);
        if !is_removed && object == old.value() {
            let json = crate::read::in_served_form(&request.served, old);
            return Ok(Proposal::Unchanged(Reply::Object { json, created: false, warnings }));
        }
        if is_removed && strategy.grace_period.is_none() {
            drop(object);
            object = old.value();
        }
        let written = record::encode(&object);
        let op = if is_removed {
            Op::Delete { key: key.clone(), assumed }
        } else {
            Op::Update { key: key.clone(), assumed, object: written.clone() }
        };
        let instead = (is_removed && !strategy.returns_deleted).then(|| deleted_status(request, old));
        let revision_given = request.options.precondition_revision.is_some();
        let pending = Pending { key, written: Some(written), instead, created: false, warnings, revision_given };
        Ok(Proposal::Change(Change::new(op, pending)))
    }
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
fn mark_deleted(kind: &Kind, object: &mut Value, grace: Option<i64>, propagation: &str, now: Timestamp) -> bool {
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
    let deadline = now.plus_secs(grace);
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
    match mark_deleted(kind, &mut object, grace, propagation, context.now) {
        true => Some(Op::Delete { key, assumed }),
        false if object == old.value() => None,
        false => Some(Op::Update { key, assumed, object: record::encode(&object) }),
    }
}
