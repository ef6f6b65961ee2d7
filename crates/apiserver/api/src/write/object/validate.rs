//! The stage `validate`: the rules of the object's kind, and then those of its types (`constraints`).
//!
//! An object outlives the rules of the version that stored it. An update may therefore keep the faults of the stored
//! object, which Kubernetes calls validation ratcheting. The rules of the types are the newer ones, and spare controllers
//! too, so that a stored template keeps yielding pods.

use super::{Old, Write, Writer, spec, writes_status};
use crate::{Request, admission, constraints};
use objects::views::{Object, Pod};
use objects::{FieldError, FieldErrors, Status, Value, registry, validate};
use state::View;

pub(super) fn run(write: &mut Write) -> Result<(), Status> {
    let (request, served) = (write.request, &write.request.served);
    let mut errors = FieldErrors::default();
    validate::metadata(&write.new, served.kind, &mut errors);
    match &write.old {
        None => check_creation(request, write.view, &mut write.new, &mut errors)?,
        Some(old) => check_update(request, write.view, &mut write.new, old, &mut errors)?,
    }
    if !errors.is_empty() {
        return Err(Status::invalid(served.kind, Object::of(&write.new).name(), served.in_its_words(errors)));
    }
    if write.writer == Writer::Client {
        let current = write.old.as_ref().map(|old| &old.current);
        write.warnings.extend(constraints::check(served, &write.new, current)?);
    }
    Ok(())
}

fn check_creation(request: &Request, view: &View, object: &mut Value, errors: &mut FieldErrors) -> Result<(), Status> {
    (request.served.kind.validate)(object, errors);
    if let Some(validate) = request.served.validate {
        validate(object, None, errors);
    }
    admission::validate_schemas(request.served.kind, object, None, view, errors)
}

fn check_update(
    request: &Request,
    view: &View,
    object: &mut Value,
    old: &Old,
    errors: &mut FieldErrors,
) -> Result<(), Status> {
    let kind = request.served.kind;
    if kind.id == registry::POD && request.subresource.is_empty() {
        check_ephemeral_containers(Pod::of(object), Pod::of(&old.object))?;
    }
    let old = if spec(object) == spec(&old.object) { &old.object } else { &old.current };
    validate::metadata_update(object, old, errors);
    admission::validate_schemas(kind, object, Some(old), view, errors)?;
    if writes_status(request) {
        (kind.validate_status)(object, old, errors);
        return Ok(());
    }
    errors.extend(new_faults(kind.validate, object, old));
    if request.subresource == "resize" {
        objects::kinds::pod_resources::validate_resize(object, old, errors);
    } else {
        (kind.validate_update)(object, old, errors);
    }
    if let Some(validate) = request.served.validate {
        validate(object, Some(old), errors);
    }
    Ok(())
}

/// Adding one needs its own permission.
fn check_ephemeral_containers(pod: Pod, old: Pod) -> Result<(), Status> {
    if pod.spec().ephemeral_containers().iter().eq(old.spec().ephemeral_containers()) {
        return Ok(());
    }
    let mut errors = FieldErrors::default();
    let why = "can be set only through the ephemeralcontainers subresource; use `kubectl debug`";
    errors.forbidden("spec.ephemeralContainers", why);
    Err(Status::invalid(registry::must(registry::POD), pod.name(), errors))
}

/// The faults of an object that its stored form does not have, with the same message about the same value.
fn new_faults(validate: fn(&Value, &mut FieldErrors), object: &Value, old: &Value) -> FieldErrors {
    let mut faults = FieldErrors::default();
    validate(object, &mut faults);
    // A full list may hide a new fault behind the old ones.
    let may_hide_one = faults.is_full() && spec(object) != spec(old);
    if !faults.is_empty() && !may_hide_one {
        let mut stored = FieldErrors::default();
        validate(old, &mut stored);
        let is_kept = |fault: &FieldError| {
            stored.0.contains(fault) && value_at(object, &fault.path) == value_at(old, &fault.path)
        };
        faults.0.retain(|fault| !is_kept(fault));
    }
    faults
}

/// `path` is that of a fault, such as `spec.containers[0].image`.
fn value_at<'a>(object: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.').try_fold(object, |value, step| {
        let mut parts = step.split(['[', ']']).filter(|part| !part.is_empty());
        let value = value.get(parts.next()?)?;
        parts.try_fold(value, |list, index| list.get(index.parse::<usize>().ok()?))
    })
}
