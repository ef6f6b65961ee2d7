//! The stage `prepare`: the fields that only the server writes, the kind's `Strategy`, and the defaults.

use super::{Write, Writer, warnings, writes_status};
use crate::managed;
use crate::write::{apply, status};
use crate::{Context, Request, admission};
use objects::strategy::restore;
use objects::views::{CertificateSigningRequest, Object, Pod};
use objects::{Kind, Status, Value, ValueExt, json, registry};
use state::View;

/// In these API groups, a write to the status changes no metadata.
const GROUPS_WITH_PURE_STATUS: [&str; 5] = [
    "admissionregistration.k8s.io",
    "apiregistration.k8s.io",
    "flowcontrol.apiserver.k8s.io",
    "resource.k8s.io",
    "storage.k8s.io",
];

pub(super) fn run(write: &mut Write) -> Result<(), Status> {
    let (request, kind, object) = (write.request, write.request.served.kind, &mut write.new);
    let Some(old) = &mut write.old else {
        if kind.id == registry::SIGNING_REQUEST && write.writer == Writer::Client {
            name_requester(request, object);
        }
        return creation(kind, object, write.view, write.context);
    };
    if request.subresource.is_empty() {
        old.advice = warnings::about_content(kind, object);
    }
    if writes_status(request) {
        keep_all_but_status(kind, object, &old.object);
    } else {
        keep_server_fields(kind, object, &old.object);
    }
    old.current = in_current_form(kind, &old.object);
    old.requested = apply::before_allocation(request, object, &old.object);
    (kind.strategy.prepare_update)(object, &old.object, &request.subresource);
    if writes_status(request) {
        status::complete(kind.id, object, &old.object, write.context.now);
    } else {
        default_update(kind, object, &old.object);
        (kind.strategy.admit)(object, Some(&old.object), write.view, write.context.rng)?;
    }
    if kind.id == registry::CRON_JOB {
        objects::kinds::cron_job::note_schedule_change(object, &old.object, write.context.now);
    }
    if request.subresource != "finalize" {
        keep_stored_form(object, &old.object, &old.current);
    }
    Ok(())
}

fn creation(kind: &Kind, object: &mut Value, view: &View, context: &mut Context) -> Result<(), Status> {
    draw_name(object, context);
    let in_force = view.state().feature_level();
    if kind.since > in_force {
        return Err(Status::unavailable(format!(
            "{} require feature level {}, but the cluster is at level {in_force}; upgrade the masters that run an \
             older version first (`balsa status` lists them)",
            kind.resource(),
            kind.since
        )));
    }
    clear_server_fields(object);
    Object::edit(object).metadata().uid().set(Value::from(context.rng.uuid()));
    Object::edit(object).metadata().creation_timestamp().set(context.now);
    if !kind.generation_of.is_empty() || kind.id.is_custom() {
        Object::edit(object).metadata().generation().set(1);
    }
    if kind.has_status && !kind.strategy.creates_status {
        Object::edit(object).status().remove();
    }
    (kind.strategy.prepare_create)(object);
    (kind.default)(object);
    (kind.strategy.admit)(object, None, view, context.rng)?;
    match kind.id {
        registry::POD => {
            admission::complete_pod(object, view, context.rng)?;
            admission::label_keys::merge(object)
        }
        registry::DEFINITION => admission::draw_kind_id(object, view, context.rng),
        _ => Ok(()),
    }
}

/// Removes from a new object what a client cannot choose.
pub(super) fn clear_server_fields(object: &mut Value) {
    let metadata = Object::edit(object).metadata().members_mut();
    for field in ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "selfLink"] {
        metadata.remove(field);
    }
}

fn draw_name(object: &mut Value, context: &mut Context) {
    let metadata = Object::of(object).metadata();
    let prefix = metadata.generate_name().unwrap_or_default();
    if metadata.name().is_empty() && !prefix.is_empty() {
        // 58 characters and 5 drawn ones make a DNS label of 63.
        let base: String = prefix.chars().take(58).collect();
        Object::edit(object).metadata().name().set(Value::from(format!("{base}{}", context.rng.suffix(5))));
    }
}

fn name_requester(request: &Request, signing_request: &mut Value) {
    let user = crate::user_info(&request.identity);
    let spec = CertificateSigningRequest::edit(signing_request).spec().members_mut();
    spec.retain(|field, _| field != "uid" && field != "extra");
    for field in ["username", "groups"] {
        spec.insert(field.into(), user[field].clone());
    }
}

pub(super) fn default_update(kind: &Kind, object: &mut Value, old: &Value) {
    (kind.default)(object);
    if kind.id == registry::POD && Pod::of(object).spec().tolerations() != Pod::of(old).spec().tolerations() {
        admission::tolerations::complete(object, old);
    }
}

/// The stored object as this version would write it. Earlier versions kept zero values, and had fewer defaults.
fn in_current_form(kind: &Kind, stored: &Value) -> Value {
    let mut object = managed::without_entries(stored);
    objects::schema::schemas().normalize(kind.schema, &mut object);
    (kind.default)(&mut object);
    object
}

/// A form that differs from the stored one only in zero values and defaults is not a change.
fn keep_stored_form(object: &mut Value, old: &Value, current: &Value) {
    for field in ["spec", "data", "binaryData", "metadata.labels", "metadata.annotations"] {
        if object.at(field) != old.at(field) && object.at(field) == current.at(field) {
            restore(object, old, field);
        }
    }
}

fn keep_all_but_status(kind: &Kind, object: &mut Value, old: &Value) {
    let mut asked = std::mem::replace(object, old.clone());
    let (mut asked, mut object) = (Object::edit(&mut asked), Object::edit(object));
    // Controllers write metadata together with the status. A cloud controller adds and removes its finalizer in this way.
    if !kind.id.is_custom() && !GROUPS_WITH_PURE_STATUS.contains(&kind.group) && kind.id != registry::SERVICE_CIDR {
        if kind.id != registry::DEPLOYMENT
            && let Some(labels) = asked.by_ref().metadata().labels().take()
        {
            object.by_ref().metadata().labels().set(labels);
        }
        if let Some(annotations) = asked.by_ref().metadata().annotations().take() {
            object.by_ref().metadata().annotations().set(annotations);
        }
        object.by_ref().metadata().finalizers().set_or_remove(asked.by_ref().metadata().finalizers().take());
        if kind.id != registry::POD {
            let owners = asked.by_ref().metadata().owner_references().take();
            object.by_ref().metadata().owner_references().set_or_remove(owners);
        }
    }
    match asked.by_ref().status().take() {
        None if kind.id.is_custom() => object.by_ref().status().remove(),
        status => object.by_ref().status().set(status.unwrap_or(json!({}))),
    }
    object.metadata().resource_version().set(asked.metadata().resource_version().take().unwrap_or_default());
}

/// The status counts as one of them.
fn keep_server_fields(kind: &Kind, object: &mut Value, old: &Value) {
    restore(object, old, "metadata.generation");
    restore(object, old, "metadata.creationTimestamp");
    if Object::of(old).metadata().deletion_timestamp().is_some() {
        restore(object, old, "metadata.deletionTimestamp");
    }
    // If one of these is changed instead, `validate` rejects that.
    for field in ["metadata.uid", "metadata.deletionGracePeriodSeconds"] {
        if object.at(field).is_null() {
            restore(object, old, field);
        }
    }
    Object::edit(object).metadata().managed_fields().remove();
    Object::edit(object).metadata().self_link().remove();
    if kind.has_status {
        restore(object, old, "status");
    }
}
