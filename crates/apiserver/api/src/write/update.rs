//! Updates and patches: what the new object is, what it must keep to, and what nobody may write by them.

use super::delete::is_released;
use super::{accept_object, apply, check_names, propose, warnings_of, with_claims};
use crate::accept::{self, accept, encoded};
use crate::hooks::{Attempt, Operation};
use crate::outcome::{Pending, Reply, Step};
use crate::read::{find, scale_of};
use crate::{Context, Patch, Request, Stop, Verb, admission, conversion};
use objects::views::Object;
use objects::{
    FieldError, FieldErrors, Kind, Record, Status, Value, ValueExt, json, patch, record, registry, validate,
};
use state::{Op, Txn, View};

const EPHEMERAL: &str = "spec.ephemeralContainers";
/// In these API groups, a write to the status changes no metadata.
const GROUPS_WITH_PURE_STATUS: [&str; 5] = [
    "admissionregistration.k8s.io",
    "apiregistration.k8s.io",
    "flowcontrol.apiserver.k8s.io",
    "resource.k8s.io",
    "storage.k8s.io",
];

/// Adding one needs its own permission.
fn misplaced_ephemeral(pod: &str) -> Status {
    let mut errors = FieldErrors::default();
    errors.forbidden(EPHEMERAL, "can be set only through the ephemeralcontainers subresource; use `kubectl debug`");
    Status::invalid(registry::must(registry::POD), pod, errors)
}

/// The object an update or patch asks for, made from the present one.
fn desired(request: &Request, view: &View, old: &Value, context: &Context) -> Result<(Value, Vec<String>), Status> {
    let is_scale = request.subresource == "scale";
    let start = || {
        let mut base = old.clone();
        if let Some((to, _)) = request.served.convert {
            to(&mut base);
        }
        if is_scale { scale_of(request.served.kind, &base) } else { base }
    };
    let asked = match (request.verb, request.patch) {
        (Verb::Patch, Some(kind)) => {
            let mut object = if kind == Patch::Apply { Value::Null } else { start() };
            let body = &request.body.value;
            let applied = match kind {
                Patch::Apply => return apply::applied(request, view, old, context),
                Patch::Json => patch::json_patch(&mut object, body),
                Patch::Merge => patch::merge_patch(&mut object, body),
                Patch::Strategic => {
                    let schema = if is_scale { accept::SCALE.schema } else { request.served.schema };
                    patch::strategic_merge(&mut object, body, schema)
                }
            };
            applied.map_err(|error| match error {
                patch::Error::Refused(why) | patch::Error::TestFailed(why) => Status::new(422, "Invalid", why),

                other => Status::bad_request(other.to_string()),
            })?;
            if is_scale && kind == Patch::Strategic {
                // Ansible and the Python client send the parent's type, which Kubernetes ignores.
                object.remove_at("apiVersion");
                object.remove_at("kind");
            }
            object
        }
        _ => request.body.value.clone(),
    };
    if is_scale {
        let (asked, warnings) = accept(request, &accept::SCALE, asked).map_err(|status| of_result(request, status))?;
        let mut object = old.clone();
        object.set(request.served.kind.scale_paths[0], asked.at("spec.replicas").as_i64().unwrap_or(0));
        object.remove_at("metadata.resourceVersion");
        for field in ["name", "namespace", "uid", "resourceVersion"] {
            if let Some(value) = asked.at("metadata").get(field) {
                object.set(&format!("metadata.{field}"), value.clone());
            }
        }
        return Ok((object, warnings));
    }
    accept_object(request, view, asked).map_err(|status| of_result(request, status))
}

/// A patch is well-formed even if its result has mistyped or unknown fields, so that error is 422 and not 400.
fn of_result(request: &Request, status: Status) -> Status {
    let checks_type_late = request.patch == Some(Patch::Strategic);
    let is_about_type =
        checks_type_late && status.causes.0.iter().any(|cause| ["apiVersion", "kind"].contains(&cause.path.as_str()));
    match request.verb == Verb::Patch && status.code == 400 && !status.causes.is_empty() && !is_about_type {
        true => Status { code: 422, reason: "Invalid", ..status },
        false => status,
    }
}

/// The stored object as this version would write it. Earlier versions kept zero values, and had fewer defaults.
fn in_current_form(kind: &Kind, stored: &Value) -> Value {
    let mut object = managed::without_entries(stored);
    objects::schema::schemas().normalize(kind.schema, &mut object);
    (kind.default)(&mut object);
    object
}

/// The revision an update assumes, when it names one.
fn assumed_revision(request: &Request, object: &Value, old: &Record) -> Result<bool, Status> {
    let kind = request.served.kind;
    let given = object.text("metadata.resourceVersion");
    let named = request.verb == Verb::Update || request_names_revision(request);
    let wrong = |why: &str| {
        let mut errors = FieldErrors::default();
        errors.invalid("metadata.resourceVersion", &json!(given), why);
        Err(Status::invalid(kind, &request.name, errors))
    };
    if given.is_empty() && kind.needs_revision && request.verb == Verb::Update {
        return wrong("must be specified for an update");
    }
    if given.is_empty() || !named || (given == "0" && !kind.needs_revision) {
        return Ok(false);
    }
    match given.parse::<u64>() {
        Err(_) => wrong("must be an unsigned integer, as returned by the server"),
        Ok(given) if given != old.header.revision.0 => Err(Status::modified(kind, &request.name)),
        Ok(_) => Ok(true),
    }
}

/// A patch that carries a resourceVersion asks for optimistic concurrency.
fn request_names_revision(request: &Request) -> bool {
    let body = &request.body.value;
    match request.patch {
        // In a JSON patch an operation writes or tests it, or an object that it lies in.
        Some(Patch::Json) => body.as_array().into_iter().flatten().any(|operation| {
            let value = operation.at("value");
            match operation.text("path") {
                "/metadata/resourceVersion" => operation.text("op") != "remove",
                "/metadata" => !value.text("resourceVersion").is_empty(),
                "" => !value.text("metadata.resourceVersion").is_empty(),
                _ => false,
            }
        }),
        _ => !body.text("metadata.resourceVersion").is_empty(),
    }
}

/// The faults of an object that its stored form does not have, in the same words about the same value. An object
/// outlives the rules of the version that took it: who changes something else, its finalizers say, is not asked
/// to mend it. (Kubernetes calls it validation ratcheting.)
fn new_faults(validate: fn(&Value, &mut FieldErrors), object: &Value, old: &Value) -> FieldErrors {
    let mut faults = FieldErrors::default();
    validate(object, &mut faults);
    // A full list may hide a new fault behind the old ones.
    let may_hide_one = faults.is_full() && object.at("spec") != old.at("spec");
    if !faults.is_empty() && !may_hide_one {
        let mut stored = FieldErrors::default();
        validate(old, &mut stored);
        let is_kept =
            |fault: &FieldError| stored.0.contains(fault) && found(object, &fault.path) == found(old, &fault.path);
        faults.0.retain(|fault| !is_kept(fault));
    }
    faults
}

/// What stands at a path as faults name it: `spec.containers[0].image`.
fn found<'a>(object: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.').try_fold(object, |value, step| {
        let mut parts = step.split(['[', ']']).filter(|part| !part.is_empty());
        let value = value.get(parts.next()?)?;
        parts.try_fold(value, |list, index| list.get(index.parse::<usize>().ok()?))
    })
}

/// What the new object must keep to, given the old one.
fn validate_change(request: &Request, view: &View, object: &mut Value, old: &Value) -> Result<(), Status> {
    let (served, kind) = (&request.served, request.served.kind);
    let mut errors = FieldErrors::default();
    validate::metadata(object, kind, &mut errors);
    validate::metadata_update(object, old, &mut errors);
    admission::validate(kind, object, Some(old), view, &mut errors)?;
    if writes_status(request) {
        (kind.validate_status)(object, old, &mut errors);
    } else {
        errors.extend(new_faults(kind.validate, object, old));
        if request.subresource == "resize" {
            admission::require_level(view, 3, "resizing a pod")?;
            objects::kinds::pod_resources::validate_resize(object, old, &mut errors);
        } else {
            (kind.validate_update)(object, old, &mut errors);
        }
        if let Some(validate) = served.validate {
            validate(object, Some(old), &mut errors);
        }
    }
    match errors.is_empty() {
        true => Ok(()),
        false => Err(Status::invalid(kind, &request.name, served.in_its_words(errors))),
    }
}

fn writes_status(request: &Request) -> bool {
    ["status", "approval"].contains(&request.subresource.as_str())
}

/// Whether a change is a new generation. For a custom resource, that is any change outside the metadata and the status.
fn is_new_generation(kind: &Kind, new: &Value, old: &Value) -> bool {
    let names = [new, old].into_iter().filter_map(Value::as_object).flat_map(|fields| fields.keys());
    let mut own =
        names.filter(|name| kind.id.is_custom() && *name != "metadata" && (*name != "status" || !kind.has_status));
    let is_unset = |value: &Value| value.is_null() || (!kind.id.is_custom() && *value == json!({}));
    let differ = |new: &Value, old: &Value| new != old && !(is_unset(new) && is_unset(old));
    own.any(|name| new[name] != old[name])
        || kind.generation_of.iter().any(|field| differ(new.at(field), old.at(field)))
}

/// Webhooks of `/scale` see and change a Scale.
fn mutate(attempt: &Attempt, object: &mut Value, warnings: &mut Vec<String>) -> Result<(), Stop> {
    let kind = attempt.request.served.kind;
    if attempt.request.subresource == "scale" {
        let mut scale = scale_of(kind, object);
        attempt.mutate(&mut scale, warnings)?;
        object.set(kind.scale_paths[0], scale.at("spec.replicas").as_i64().unwrap_or(0));
        return Ok(());
    }
    (kind.default)(object);
    if kind.id == registry::POD && object.at("spec.tolerations") != attempt.old.at("spec.tolerations") {
        admission::add_default_tolerations(object);
    }
    attempt.mutate(object, warnings)
}

pub(crate) fn update(request: &Request, view: &View, context: &mut Context) -> Result<Step, Stop> {
    let kind = request.served.kind;
    let old = find(request, view).map_err(|missing| match request.body.value.text("metadata.uid") {
        uid if request.patch == Some(Patch::Apply) && request.subresource.is_empty() && !uid.is_empty() => {
            let why = format!("the applied object has the UID {uid}, and no such object exists; remove metadata.uid");
            Status::conflict(kind, &request.name, &why)
        }
        _ => missing,
    })?;
    let old_object = conversion::working_form(request, view, old)?;
    let (mut object, mut warnings) = desired(request, view, &old_object, context)?;
    check_names(request, &mut object)?;
    let is_scale = request.subresource == "scale";
    let old_scale = is_scale.then(|| scale_of(kind, &old_object));
    let attempt =
        Attempt { request, view, operation: Operation::Update, old: old_scale.as_ref().unwrap_or(&old_object) };
    let is_apply = request.patch == Some(Patch::Apply);
    // An apply's entries are put back below, and only webhooks read them before that.
    let managers = match is_apply && !attempt.may_be_mutated() {
        true => object.remove_at(managed::PATH).unwrap_or_default(),
        false => object.at(managed::PATH).clone(),
    };
    if request.subresource == "finalize" {
        // Go's clients leave an empty list out.
        let finalizers = object.items("spec.finalizers").to_vec();
        let assumed = ["metadata.resourceVersion", "metadata.uid"].map(|field| (field, object.at(field).clone()));
        object = old_object.clone();
        object.set("spec.finalizers", finalizers);
        for (field, value) in assumed {
            match value.is_null() {
                true => drop(object.remove_at(field)),
                false => object.set(field, value),
            }
        }
    }
    let revision_given = assumed_revision(request, &object, old)?;
    let uid = object.text("metadata.uid");
    // In a patch, another UID is a change to an immutable field.
    if !uid.is_empty() && uid != old.header.uid && (request.verb == Verb::Update || !request.subresource.is_empty()) {
        if request.verb == Verb::Patch && !is_apply && request.subresource != "scale" {
            let mut errors = FieldErrors::default();
            validate::immutable(&object, &old_object, "metadata.uid", &mut errors);
            return Err(Status::invalid(kind, &request.name, errors).into());
        }
        let why = format!("Precondition failed: UID in precondition: {uid}, UID in object meta: {}", old.header.uid);
        return Err(Status::conflict(kind, &request.name, &why).at("metadata.uid").into());
    }
    if attempt.may_be_mutated() {
        mutate(&attempt, &mut object, &mut warnings)?;
        check_names(request, &mut object)?;
    }
    let advice = if request.subresource.is_empty() { warnings_of(kind, &object) } else { Vec::new() };
    keep_what_clients_may_not_write(request, &mut object, &old_object);
    let current = in_current_form(kind, &old_object);
    let requested = apply::before_allocation(request, &object, &old_object);
    (kind.strategy.prepare_update)(&mut object, &old_object, &request.subresource);
    if writes_status(request) {
        super::status::complete(kind.id, &mut object, &old_object, context.now);
    } else {
        (kind.default)(&mut object);
        if kind.id == registry::POD && object.at("spec.tolerations") != old_object.at("spec.tolerations") {
            admission::add_default_tolerations(&mut object);
        }
        (kind.strategy.admit)(&mut object, Some(&old_object), view, context.rng)?;
    }
    if kind.id == registry::CRON_JOB {
        objects::kinds::cron_job::note_schedule_change(&mut object, &old_object, context.now);
    }
    // A form that differs from the stored one only in zero values and defaults is not a change.
    for field in ["spec", "data", "binaryData", "metadata.labels", "metadata.annotations"] {
        if request.subresource != "finalize"
            && object.at(field) != old_object.at(field)
            && object.at(field) == current.at(field)
        {
            objects::strategy::restore(&mut object, &old_object, field);
        }
    }
    if kind.id == registry::POD
        && request.subresource.is_empty()
        && object.items(EPHEMERAL) != old_object.items(EPHEMERAL)
    {
        return Err(misplaced_ephemeral(&request.name).into());
    }
    let base = if object.at("spec") == old_object.at("spec") { &old_object } else { &current };
    validate_change(request, view, &mut object, base)?;
    warnings.extend(crate::constraints::check(&request.served, &object, Some(&current))?);
    admission::within_limits(kind, &object, Some(&old_object), view)?;
    admission::may_read_parameters(&request.identity, kind, &object, view)?;
    if kind.id == registry::SIGNING_REQUEST {
        admission::may_decide(&request.identity, &request.subresource, &object, &old_object, view)?;
    }
    admission::check(kind, &object, view)?;
    warnings.extend(super::contextual_warnings(request, &object, view));
    if request.subresource.is_empty()
        && let Some(definition) = conversion::definition(kind, view)?
    {
        let tolerated =
            definition.version(kind.version).map(|version| version.schema().tolerated(&object, &old_object));
        warnings.extend(tolerated.unwrap_or_default());
    }
    warnings.extend(crate::admission::pod_security::review(kind, &object, Some(&old_object), view)?);
    if request.subresource != "status" {
        (kind.strategy.allocate)(&mut object, Some(&old_object), view, context.rng)?;
    }
    admission::no_escalation(&request.identity, &object, Some(&old_object), kind, view)?;
    admission::delegation::check(&request.identity, kind, Object::of(&object), Some(&old_object), view)?;
    let is_new_generation = !writes_status(request) && is_new_generation(kind, &object, &old_object);
    if is_new_generation {
        object.set("metadata.generation", old.header.generation + 1);
    }
    // A new generation of a workload repeats the warnings about its template. Other updates return only new warnings.
    let repeats = advice.is_empty() || (is_new_generation && kind.id != registry::POD) || kind.id == registry::SERVICE;
    let known = if repeats { Vec::new() } else { warnings_of(kind, &old_object) };
    warnings.extend(advice.into_iter().filter(|warning| !known.contains(warning)));
    object.set("metadata.resourceVersion", old.header.revision.to_string());
    if !managers.is_null() && (is_apply || request.subresource.is_empty()) {
        object.set(managed::PATH, managers);
    }
    match is_apply {
        true => managed::keep_times(&old_object, &mut object),
        false => apply::track(request, view, &old_object, &mut object, requested, context)?,
    }
    let scale = is_scale.then(|| scale_of(kind, &object));
    attempt.validate(scale.as_ref().unwrap_or(&object), &mut warnings)?;
    conversion::to_stored_form(request, view, &mut object)?;
    let unchanged = if kind.id.is_custom() { old.value() } else { old_object };
    if object == unchanged {
        let reply = match scale {
            Some(value) => Reply::Value { value, created: false, warnings },
            None => Reply::Object { json: crate::read::in_served_form(&request.served, old), created: false, warnings },
        };
        return Ok(Step::Answer(reply));
    }
    let encoded = encoded(&object)?;
    let assumed = old.header.revision;
    let op = match is_released(kind, &object) {
        true => Op::Delete { key: old.key.clone(), assumed },
        false => Op::Update { key: old.key.clone(), assumed, object: encoded.clone() },
    };
    let pending = Pending {
        key: old.key.clone(),
        written: Some(encoded),
        instead: scale,
        created: false,
        warnings,
        revision_given,
    };
    Ok(propose(request, view, Txn { ops: with_claims(op, view, context), ..Txn::default() }, pending)?)
}

/// Restores system fields, and the half of the object (status or the rest) that this subresource
/// does not write.
fn keep_what_clients_may_not_write(request: &Request, object: &mut Value, old: &Value) {
    let kind = request.served.kind;
    let restore = |object: &mut Value, path: &str| objects::strategy::restore(object, old, path);
    if writes_status(request) {
        let status = object.remove_at("status");
        let resource_version = object.at("metadata.resourceVersion").clone();
        let mut metadata = std::mem::replace(object, old.clone())["metadata"].take();
        // Controllers write labels and annotations together with the status.
        for field in ["labels", "annotations"].into_iter().filter(|field| {
            !kind.id.is_custom()
                && !GROUPS_WITH_PURE_STATUS.contains(&kind.group)
                && kind.id != registry::SERVICE_CIDR
                && (*field != "labels" || kind.id != registry::DEPLOYMENT)
        }) {
            if let Some(map) = metadata.remove_at(field) {
                object["metadata"][field] = map;
            }
        }
        match status {
            None if kind.id.is_custom() => drop(object.remove_at("status")),
            status => object.set("status", status.unwrap_or(json!({}))),
        }
        object.set("metadata.resourceVersion", resource_version);
        return;
    }
    restore(object, "metadata.generation");
    restore(object, "metadata.creationTimestamp");
    if !old.at("metadata.deletionTimestamp").is_null() {
        restore(object, "metadata.deletionTimestamp");
    }
    // Left out, these stay as they are; changed, they are refused below.
    for field in ["uid", "deletionGracePeriodSeconds"] {
        if object.at("metadata").get(field).is_none() {
            restore(object, &format!("metadata.{field}"));
        }
    }
    object.remove_at("metadata.managedFields");
    object.remove_at("metadata.selfLink");
    if kind.has_status {
        restore(object, "status");
    }
}

/// The operation of a controller's update; generation follows the spec as it does for everyone.
/// `None` when nothing changes; a deletion when the last finalizer goes.
pub fn change(old: &Record, mut object: Value) -> Option<Op> {
    let kind = registry::must(old.key.kind);
    let mut before = old.value();
    // The annotations that a controller writes are part of its status.
    let mut fields = kind.generation_of.iter().filter(|field| **field != "metadata.annotations");
    if fields.any(|field| object.at(field) != before.at(field))
        || (old.key.kind.is_custom() && object.at("spec") != before.at("spec"))
    {
        object.set("metadata.generation", old.header.generation + 1);
    }
    object.remove_at("metadata.resourceVersion");
    before.remove_at("metadata.resourceVersion");
    apply::track_controller(kind, Object::of(&before), &mut object);
    let (key, assumed) = (old.key.clone(), old.header.revision);
    match () {
        () if object == before => None,
        () if is_released(kind, &object) => Some(Op::Delete { key, assumed }),
        () => Some(Op::Update { key, assumed, object: record::encode(&object) }),
    }
}
