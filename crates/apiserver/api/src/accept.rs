//! Taking a body in: what it claims to be, the types of its fields, the fields nobody knows.
//!
//! Rules: kubernetes.io/docs/reference/using-api/api-concepts (field validation).

use crate::{OBJECT_BYTES_MAX, Patch, Request, conversion};
use bytes::Bytes;
use objects::json::{DEPTH_MAX, depth, has_null};
use objects::registry::api_version;
use objects::schema::{self, Findings, OBJECT_META, schemas};
use objects::views::Object;
use objects::{FieldErrors, Served, Status, Value, ValueExt, json, record};
use state::View;

/// What a body should be: the object a path names, or one of the small kinds that subresources and
/// verbs take.
#[derive(Clone, Copy)]
pub(crate) struct Expected {
    pub(crate) group: &'static str,
    pub(crate) version: &'static str,
    pub(crate) kind: &'static str,
    pub(crate) schema: &'static str,
}

pub(crate) const SCALE: Expected =
    Expected { group: "autoscaling", version: "v1", kind: "Scale", schema: "io.k8s.api.autoscaling.v1.Scale" };
pub(crate) const BINDING: Expected =
    Expected { group: "", version: "v1", kind: "Binding", schema: "io.k8s.api.core.v1.Binding" };
pub(crate) const EVICTION: Expected =
    Expected { group: "policy", version: "v1", kind: "Eviction", schema: "io.k8s.api.policy.v1.Eviction" };
pub(crate) const TOKEN_REQUEST: Expected = Expected {
    group: "authentication.k8s.io",
    version: "v1",
    kind: "TokenRequest",
    schema: "io.k8s.api.authentication.v1.TokenRequest",
};

impl Expected {
    pub(crate) fn of(served: &Served) -> Expected {
        Expected { group: served.group, version: served.version, kind: served.kind.kind, schema: served.schema }
    }

    /// `Pod in version "v1" cannot be handled as a Pod: WHY`.
    fn unfit(&self, why: &str) -> Status {
        let Expected { version, kind, .. } = self;
        Status::bad_request(format!("{kind} in version {version:?} cannot be handled as a {kind}: {why}"))
    }
}

/// Checks an object against what is expected; returns it without unknown fields and nulls, its
/// quantities in their one text, and the warnings for the caller.
pub(crate) fn accept(request: &Request, expected: &Expected, object: Value) -> Result<(Value, Vec<String>), Status> {
    let (object, findings) = shaped(expected, None, object)?;
    Ok((object, unknown(request, expected, &findings)?))
}

/// The same for an object of the request's own kind, which may be a custom one.
pub(crate) fn accept_own(request: &Request, view: &View, mut object: Value) -> Result<(Value, Vec<String>), Status> {
    let (expected, definition) = (Expected::of(&request.served), conversion::definition(request.served.kind, view)?);
    if let Some(definition) = &definition {
        definition.measure();
    }
    count_containers(request, &object)?;
    if definition.is_some() && !["", expected.kind].contains(&object.text("kind")) {
        let mut errors = FieldErrors::default();
        errors.invalid("kind", object.at("kind"), &format!("must be {}", expected.kind));
        return Err(Status::invalid(request.served.kind, object.text("metadata.name"), errors));
    }
    let version = definition.as_ref().and_then(|definition| definition.version(expected.version));
    if let Some(version) = version.filter(|_| request.patch == Some(crate::Patch::Apply)) {
        version.schema().prune_undeclared(&mut object);
    }
    let (object, findings) = shaped(&expected, definition.as_deref(), object)?;
    if request.served.kind.id == objects::registry::DEFINITION {
        check_nested_keywords(request, view, &object)?;
    }
    Ok((object, unknown(request, &expected, &findings)?))
}

/// An update may keep the mistyped keywords that an earlier release stored.
fn check_nested_keywords(request: &Request, view: &View, definition: &Value) -> Result<(), Status> {
    let mut findings = Findings::default();
    findings.mistyped = crd::mistyped_keywords(definition);
    if !findings.mistyped.is_empty()
        && let Ok(stored) = crate::read::find(request, view)
    {
        let known = crd::mistyped_keywords(&stored.value());
        findings.mistyped.retain(|finding| !known.contains(finding));
    }
    if findings.mistyped.is_empty() {
        return Ok(());
    }
    Err(mistyped(&Expected::of(&request.served), &findings, definition))
}

/// A container with its defaults takes more than 150 bytes, so no more than this fit in a stored object.
const CONTAINERS_MAX: usize = 10_000;

/// Rejects containers that cannot be stored before their defaults multiply their size.
fn count_containers(request: &Request, object: &Value) -> Result<(), Status> {
    let kind = request.served.kind;
    let spec = match kind.template {
        _ if kind.id == objects::registry::POD => "spec".to_string(),
        "" => return Ok(()),
        template => format!("{template}.spec"),
    };
    let mut n_containers = 0;
    for list in ["containers", "initContainers", "ephemeralContainers"] {
        n_containers += object.at(&spec).items(list).len();
        if n_containers > CONTAINERS_MAX {
            let mut errors = FieldErrors::default();
            errors.too_many(format!("{spec}.{list}"), n_containers, CONTAINERS_MAX);
            return Err(Status::invalid(kind, object.text("metadata.name"), errors));
        }
    }
    Ok(())
}

/// What a webhook or policy has patched, and the paths of the unknown fields that were dropped from it.
pub(crate) fn mutated(served: &Served, view: &View, object: Value) -> Result<(Value, Vec<String>), Status> {
    let (object, findings) = if Object::of(&object).kind() == served.kind.kind {
        shaped(&Expected::of(served), conversion::definition(served.kind, view)?.as_deref(), object)?
    } else if let Some(expected) =
        [SCALE, BINDING, EVICTION, TOKEN_REQUEST].iter().find(|one| one.kind == Object::of(&object).kind())
    {
        shaped(expected, None, object)?
    } else {
        (object, Findings::default())
    };
    Ok((object, findings.unknown))
}

/// Only the metadata of a custom resource has fixed types. The rest is validated later, by its schema.
fn shape_custom(schema: &crd::Schema, expected: &Expected, object: &mut Value) -> Result<Findings, Status> {
    let mut findings = schemas().check(OBJECT_META, object.at("metadata"));
    findings
        .unknown
        .iter_mut()
        .chain(findings.mistyped.iter_mut().map(|(path, _)| path))
        .for_each(|path| *path = format!("metadata.{path}").trim_end_matches('.').into());
    if !findings.mistyped.is_empty() {
        return Err(mistyped(expected, &findings, object));
    }
    object.object("metadata");
    schema.prune(object, &mut String::new(), &mut findings.unknown);
    schemas().fill_null_entries(OBJECT_META, &mut object["metadata"]);
    drop_nulls(&mut object["metadata"]);
    schemas().normalize(OBJECT_META, &mut object["metadata"]);
    schema.fill(object);
    crd::shorten_whole_numbers(object);
    Ok(findings)
}

fn shaped(
    expected: &Expected,
    definition: Option<&crd::Definition>,
    mut object: Value,
) -> Result<(Value, Findings), Status> {
    if !object.is_object() {
        let what = schema::type_name(&object);
        let why =
            format!("the request body must contain one {} as a JSON object, but is of type {what}", expected.kind);
        return Err(Status::bad_request(why));
    }
    claims(expected, &object)?;
    object.set("apiVersion", api_version(expected.group, expected.version));
    object.set("kind", expected.kind);
    if let Some(version) = definition.and_then(|definition| definition.version(expected.version)) {
        return shape_custom(version.schema(), expected, &mut object).map(|findings| (object, findings));
    }
    if schemas().conform(expected.schema, &mut object) {
        return Ok((object, Findings::default()));
    }
    let findings = schemas().check(expected.schema, &object);
    if !findings.mistyped.is_empty() {
        return Err(mistyped(expected, &findings, &object));
    }
    if !findings.unknown.is_empty() {
        schemas().prune(expected.schema, &mut object);
    }
    if has_null(&object) {
        schemas().fill_null_entries(expected.schema, &mut object);
        drop_nulls(&mut object);
    }
    schemas().normalize(expected.schema, &mut object);
    Ok((object, findings))
}

/// A body that says what it is must say what the path says.
fn claims(expected: &Expected, object: &Value) -> Result<(), Status> {
    let due = api_version(expected.group, expected.version);
    for field in ["apiVersion", "kind"] {
        let claim = object.at(field);
        if !claim.is_null() && !claim.is_string() {
            return Err(expected.unfit("json: cannot unmarshal").at(field));
        }
    }
    let (claimed, kind) = (object.text("apiVersion"), object.text("kind"));
    // The core group has an empty name.
    if !["", &due].contains(&claimed.strip_prefix('/').unwrap_or(claimed)) {
        let why = format!("the API version in the data ({claimed}) does not match the expected API version ({due})");
        return Err(Status::bad_request(why).at("apiVersion"));
    }
    if !kind.is_empty() && kind != expected.kind {
        let why = format!("the object provided is a {kind}, this request is for a {}", expected.kind);
        return Err(Status::bad_request(why).at("kind"));
    }
    Ok(())
}

fn mistyped(expected: &Expected, findings: &Findings, object: &Value) -> Status {
    let causes = schema::type_errors(findings, object);
    let text: Vec<String> = causes.0.iter().map(ToString::to_string).collect();
    let mut status = expected.unfit(&format!("json: cannot unmarshal: {}", text.join(", ")));
    status.causes = causes;
    status
}

/// Fields that the schema lacks or the body has twice: an error, warnings or nothing, as asked.
fn unknown(request: &Request, expected: &Expected, findings: &Findings) -> Result<Vec<String>, Status> {
    let unknown = findings.unknown.iter().map(|path| ("unknown", path));
    let found: Vec<(&str, &String)> =
        unknown.chain(request.body.duplicates.iter().map(|path| ("duplicate", path))).collect();
    if found.is_empty() {
        return Ok(Vec::new());
    }
    let told: Vec<String> = found.iter().map(|(what, path)| format!("{what} field {path:?}")).collect();
    match request.options.field_validation.as_str() {
        // A manager cannot own a field that does not exist.
        mode if mode == "Strict" || (request.patch == Some(Patch::Apply) && !findings.unknown.is_empty()) => {
            let is_undeclared = request.patch == Some(Patch::Apply) && !findings.unknown.is_empty();
            let suffix = if is_undeclared { ": field not declared in schema" } else { "" };
            let mut status = expected.unfit(&format!("strict decoding error: {}{suffix}", told.join(", ")));
            for ((_, path), told) in found.iter().zip(&told) {
                status.causes.told(path.as_str(), told.clone());
            }
            Err(status)
        }
        "Ignore" => Ok(Vec::new()),
        _ => Ok(told),
    }
}

/// Null means "not set" in the API; stored objects do not hold it.
fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, inner| !inner.is_null());
            fields.values_mut().for_each(drop_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}

/// Patches could otherwise build an object that no request may carry. The margin is for managed fields.
const STORED_OBJECTS_MAX: usize = objects::json::OBJECTS_MAX * 13 / 10;

/// The bytes to store, unless they are nested too deeply, or too many: then the field that holds most of them is named.
pub(crate) fn encoded(object: &Value) -> Result<Bytes, Status> {
    if depth(object) > DEPTH_MAX {
        return Err(Status::bad_request(format!("the object is nested deeper than {DEPTH_MAX} levels")));
    }
    let encoded = record::encode(object);
    // Each object takes at least six bytes.
    if encoded.len() > 6 * STORED_OBJECTS_MAX && objects::json::count_objects(&encoded) > STORED_OBJECTS_MAX {
        let path = heaviest(object);
        let why = format!("{path}: Too many: a stored object can contain {STORED_OBJECTS_MAX} objects; split it");
        return Err(Status::new(422, "Invalid", why).at(path));
    }
    if encoded.len() <= OBJECT_BYTES_MAX {
        return Ok(encoded);
    }
    let path = heaviest(object);
    let why = format!(
        "Request entity too large: the object is {} bytes, most of them in {path}: limit is {OBJECT_BYTES_MAX}",
        encoded.len()
    );
    Err(Status { message: why, ..Status::too_large(OBJECT_BYTES_MAX) }.at(path))
}

/// The smallest part that still holds more than half of the object.
pub fn heaviest(object: &Value) -> String {
    let size = |value: &Value| value.to_string().len();
    let half = size(object) / 2;
    let (mut here, mut path) = (object, String::new());
    loop {
        let heavy = match here {
            Value::Object(fields) => fields
                .iter()
                .find(|(_, inner)| size(inner) > half)
                .map(|(field, inner)| (if path.is_empty() { field.clone() } else { format!("{path}.{field}") }, inner)),
            Value::Array(items) => items
                .iter()
                .enumerate()
                .find(|(_, inner)| size(inner) > half)
                .map(|(i, inner)| (format!("{path}[{i}]"), inner)),
            _ => None,
        };
        match heavy {
            Some((inner_path, inner)) => (path, here) = (inner_path, inner),
            None => return path,
        }
    }
}

/// The options of a request that are words: each has its few, whatever the face.
pub(crate) fn options(request: &Request) -> Result<(), Status> {
    let options = &request.options;
    if request.patch == Some(Patch::Apply) && options.field_manager.is_empty() {
        let mut causes = FieldErrors::default();
        causes.required("fieldManager", "is required for apply patch");
        return Err(Status::invalid_options(request.verb.options_kind(), causes));
    }
    if request.patch == Some(Patch::Strategic) && request.served.kind.id.is_custom() {
        return Err(Status::unsupported_media(
            "application/strategic-merge-patch+json",
            &["application/json-patch+json", "application/merge-patch+json", "application/apply-patch+yaml"],
        ));
    }
    let words = [
        ("fieldValidation", &options.field_validation, &["", "Ignore", "Strict", "Warn"][..]),
        ("propagationPolicy", &options.propagation, &["", "Background", "Foreground", "Orphan"][..]),
        ("resourceVersionMatch", &options.resource_version_match, &["", "Exact", "NotOlderThan"][..]),
    ];
    for (name, word, supported) in words {
        if !supported.contains(&word.as_str()) {
            let mut causes = FieldErrors::default();
            causes.unsupported(name, &json!(word), &supported[1..]);
            return Err(Status::invalid_options(request.verb.options_kind(), causes));
        }
    }
    Ok(())
}
