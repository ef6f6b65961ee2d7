//! The stage `decode`: the object that a body, a patch or an applied configuration asks for.

use super::{Old, Write, Writer, hooks, warnings};
use crate::accept::{self, accept, accept_own};
use crate::managed;
use crate::read::scale_of;
use crate::write::apply;
use crate::{Context, Patch, Request, Verb};
use objects::views::{Namespace, Object, Pod, Workload};
use objects::{FieldErrors, Record, Status, Value, ValueExt, json, patch, registry, validate};
use state::View;

pub(super) fn run(write: &mut Write) -> Result<(), Status> {
    if write.writer != Writer::Client {
        from_controller(write);
        return Ok(());
    }
    let Some(old) = &mut write.old else { return creation(write) };
    let (request, view) = (write.request, write.view);
    (write.new, write.warnings) = updated(request, view, &old.object, write.context)?;
    check_names(request, &mut write.new)?;
    // `allocate` puts an apply's entries back, and only webhooks read them before that.
    let is_mutated = hooks::attempt(request, view, Some(old)).may_be_mutated();
    old.managers = if request.patch == Some(Patch::Apply) && !is_mutated {
        Object::edit(&mut write.new).metadata().managed_fields().take().unwrap_or_default()
    } else {
        write.new.at(managed::PATH).clone()
    };
    if request.subresource == "finalize" {
        write.new = with_finalizers_of(&write.new, &old.object);
    }
    old.is_revision_given = check_revision(request, &write.new, old.record)?;
    check_uid(request, &write.new, old)
}

fn from_controller(write: &mut Write) {
    let (kind, object) = (write.request.served.kind, &mut write.new);
    Object::edit(object).api_version().set(Value::from(kind.api_version()));
    Object::edit(object).kind().set(kind.kind);
    Object::edit(object).metadata().managed_fields().remove();
    // The class decides. A stored template that contradicts it must keep yielding pods.
    if kind.id == registry::POD && Pod::of(object).spec().preemption_policy() == "PreemptLowerPriority" {
        Pod::edit(object).spec().preemption_policy().remove();
    }
}

fn creation(write: &mut Write) -> Result<(), Status> {
    let (request, view) = (write.request, write.view);
    (write.new, write.warnings) = match request.patch {
        Some(Patch::Apply) => apply::applied(request, view, &Value::Null, write.context)?,
        _ => accept_object(request, view, request.body.value.clone())?,
    };
    if request.patch.is_none() {
        apply::track_creation(request, view, &mut write.new, write.context)?;
    }
    write.warnings.extend(warnings::about_content(request.served.kind, &write.new));
    check_names(request, &mut write.new)?;
    let version = Object::edit(&mut write.new).metadata().resource_version().take();
    if request.verb == Verb::Create {
        write.given_version = version;
    }
    Ok(())
}

/// Returns the object in its stored version, and the warnings.
fn accept_object(request: &Request, view: &View, object: Value) -> Result<(Value, Vec<String>), Status> {
    let (mut object, mut warnings) = accept_own(request, view, object)?;
    warnings.extend(drop_repeated_owners(&mut object));
    if let Some((_, from)) = request.served.convert {
        from(&mut object);
    }
    Ok((object, warnings))
}

/// Returns a warning if an owner reference was there twice.
fn drop_repeated_owners(object: &mut Value) -> Option<String> {
    let owners = Object::edit(object).metadata().owner_references().get_mut()?.as_array_mut()?;
    if owners.len() < 2 {
        return None;
    }
    let (n_given, mut seen) = (owners.len(), std::collections::HashSet::new());
    owners.retain(|owner| seen.insert(owner.clone()));
    (owners.len() < n_given).then(|| "metadata.ownerReferences: duplicate entries were removed".into())
}

/// Gives the object the name and the namespace of the URL, unless it has others.
pub(super) fn check_names(request: &Request, object: &mut Value) -> Result<(), Status> {
    let (in_body, in_path) = (Object::of(object).name(), request.name.as_str());
    if !in_path.is_empty() && !in_body.is_empty() && in_body != in_path {
        let why = format!("the name of the object ({in_body}) does not match the name on the URL ({in_path})");
        return Err(Status::bad_request(why).at("metadata.name"));
    }
    if !in_path.is_empty() {
        Object::edit(object).metadata().name().set(in_path);
    }
    if !request.served.kind.namespaced {
        // Helm charts set it on every object.
        Object::edit(object).metadata().namespace().remove();
        return Ok(());
    }
    let (in_body, in_path) = (Object::of(object).namespace(), request.namespace.as_str());
    if !in_body.is_empty() && in_body != in_path {
        let why = format!(
            "the namespace of the provided object ({in_body}) does not match the namespace sent on the request \
             ({in_path})"
        );
        return Err(Status::bad_request(why).at("metadata.namespace"));
    }
    Object::edit(object).metadata().namespace().set(in_path);
    Ok(())
}

/// The object that an update or a patch makes of the stored one, and the warnings.
fn updated(request: &Request, view: &View, old: &Value, context: &Context) -> Result<(Value, Vec<String>), Status> {
    let asked = match (request.verb, request.patch) {
        (Verb::Patch, Some(Patch::Apply)) => return apply::applied(request, view, old, context),
        (Verb::Patch, Some(patch)) => patched(request, patch, old)?,
        _ => request.body.value.clone(),
    };
    if request.subresource != "scale" {
        return accept_object(request, view, asked).map_err(|status| of_result(request, status));
    }
    let (scale, warnings) = accept(request, &accept::SCALE, asked).map_err(|status| of_result(request, status))?;
    let mut object = old.clone();
    object.set(request.served.kind.scale_paths[0], Workload::of(&scale).spec().replicas().unwrap_or(0));
    let metadata = Object::edit(&mut object).metadata().members_mut();
    metadata.remove("resourceVersion");
    for (field, value) in Object::of(&scale).metadata().members() {
        if ["name", "namespace", "uid", "resourceVersion"].contains(&field) {
            metadata.insert(field.into(), value.to_value());
        }
    }
    Ok((object, warnings))
}

/// Patches the form that the client reads: the served version, or a Scale.
fn patched(request: &Request, patch: Patch, old: &Value) -> Result<Value, Status> {
    let (is_scale, body) = (request.subresource == "scale", &request.body.value);
    let mut object = old.clone();
    if let Some((to_served, _)) = request.served.convert {
        to_served(&mut object);
    }
    if is_scale {
        object = scale_of(request.served.kind, &object);
    }
    let schema = if is_scale { accept::SCALE.schema } else { request.served.schema };
    let applied = match patch {
        Patch::Json => patch::json_patch(&mut object, body),
        Patch::Strategic => patch::strategic_merge(&mut object, body, schema),
        Patch::Merge | Patch::Apply => patch::merge_patch(&mut object, body),
    };
    applied.map_err(|error| match error {
        patch::Error::Refused(why) | patch::Error::TestFailed(why) => Status::new(422, "Invalid", why),
        other => Status::bad_request(other.to_string()),
    })?;
    if is_scale && patch == Patch::Strategic {
        // Ansible and the Python client send the parent's type, which Kubernetes ignores.
        Object::edit(&mut object).api_version().remove();
        Object::edit(&mut object).kind().remove();
    }
    Ok(object)
}

/// A patch is well-formed even if its result has mistyped or unknown fields, so that error is 422 and not 400.
fn of_result(request: &Request, status: Status) -> Status {
    let is_about_type = request.patch == Some(Patch::Strategic)
        && status.causes.0.iter().any(|cause| ["apiVersion", "kind"].contains(&cause.path.as_str()));
    if request.verb == Verb::Patch && status.code == 400 && !status.causes.is_empty() && !is_about_type {
        return Status { code: 422, reason: "Invalid", ..status };
    }
    status
}

/// The stored Namespace, with the finalizers and the preconditions of a request to `/finalize`.
fn with_finalizers_of(asked: &Value, old: &Value) -> Value {
    let mut namespace = old.clone();
    // Go's clients leave an empty list out.
    Namespace::edit(&mut namespace).spec().finalizers().set(Namespace::of(asked).spec().finalizers().to_vec());
    for precondition in ["metadata.resourceVersion", "metadata.uid"] {
        objects::strategy::restore(&mut namespace, asked, precondition);
    }
    namespace
}

/// Returns whether the request names the revision that it assumes.
fn check_revision(request: &Request, object: &Value, old: &Record) -> Result<bool, Status> {
    let (kind, given) = (request.served.kind, Object::of(object).metadata().resource_version());
    let wrong = |why: &str| {
        let mut errors = FieldErrors::default();
        errors.invalid("metadata.resourceVersion", &json!(given), why);
        Err(Status::invalid(kind, &request.name, errors))
    };
    if given.is_empty() && kind.needs_revision && request.verb == Verb::Update {
        return wrong("must be specified for an update");
    }
    let is_named = request.verb == Verb::Update || patch_names_revision(request);
    if given.is_empty() || !is_named || (given == "0" && !kind.needs_revision) {
        return Ok(false);
    }
    match given.parse::<u64>() {
        Err(_) => wrong("must be an unsigned integer, as returned by the server"),
        Ok(given) if given != old.header.revision.0 => Err(Status::modified(kind, &request.name)),
        Ok(_) => Ok(true),
    }
}

/// A patch that carries a `resourceVersion` asks for optimistic concurrency.
fn patch_names_revision(request: &Request) -> bool {
    let has_revision = |object: &Value| !Object::of(object).metadata().resource_version().is_empty();
    if request.patch != Some(Patch::Json) {
        return has_revision(&request.body.value);
    }
    // An operation writes or tests it, or an object that contains it.
    request.body.value.as_array().into_iter().flatten().any(|operation| {
        let value = &operation["value"];
        match operation["path"].as_str().unwrap_or_default() {
            "/metadata/resourceVersion" => operation["op"] != "remove",
            "/metadata" => !objects::views::ObjectMeta::of(value).resource_version().is_empty(),
            "" => has_revision(value),
            _ => false,
        }
    })
}

fn check_uid(request: &Request, object: &Value, old: &Old) -> Result<(), Status> {
    let (kind, uid, stored) = (request.served.kind, Object::of(object).uid(), &old.record.header.uid);
    // In a patch of the object itself, another UID is a change to an immutable field, which `validate` reports.
    if uid.is_empty() || uid == stored || (request.verb != Verb::Update && request.subresource.is_empty()) {
        return Ok(());
    }
    if request.verb == Verb::Patch && request.patch != Some(Patch::Apply) && request.subresource != "scale" {
        let mut errors = FieldErrors::default();
        validate::immutable(object, &old.object, "metadata.uid", &mut errors);
        return Err(Status::invalid(kind, &request.name, errors));
    }
    let why = format!("Precondition failed: UID in precondition: {uid}, UID in object meta: {stored}");
    Err(Status::conflict(kind, &request.name, &why).at("metadata.uid"))
}
