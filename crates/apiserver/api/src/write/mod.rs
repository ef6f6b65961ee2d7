//! Writes: create, update, patch, delete, bind, evict. Each becomes a `Txn` with the preconditions
//! under which it holds.
//!
//! Rules: kubernetes.io/docs/reference/using-api/api-concepts and the API conventions.

mod apply;
mod bind;
mod claims;
mod delete;
pub mod predict;
mod resize;
mod status;
mod update;

pub(crate) use bind::bind;
pub use bind::{bind_object, set_condition};
pub use claims::with_claims;
pub use delete::deletion;
pub(crate) use delete::{delete, deleted_status, evict};
pub use resize::review_resize;
pub use update::change;
pub(crate) use update::update;

use crate::accept::{accept_own, encoded};
use crate::hooks::Attempt;
use crate::outcome::{Pending, Reply, Step};
use crate::{Context, Patch, Request, Responses, Stop, Verb, admission, conversion};
use objects::views::Object;
use objects::{
    FieldError, FieldErrors, Key, Kind, Revision, Served, Status, Value, ValueExt, json, registry, validate,
};
use state::{Check, Op, Txn, View};

/// The name of the reason behind a namespace that refuses new content.
pub(crate) fn terminating(kind: &Kind, name: &str, namespace: &str) -> Status {
    let why = format!("unable to create new content in namespace {namespace} because it is being terminated");
    let mut status = Status::forbidden(kind, name, &why);
    let message = format!("namespace {namespace} is being terminated");
    status.causes.0.push(FieldError { path: "metadata.namespace".into(), reason: "NamespaceTerminating", message });
    status
}

pub(crate) fn generates_name(request: &Request) -> bool {
    request.object_name().is_empty()
}

/// Whether a request is a PUT or an apply that creates its object.
pub(crate) fn creates_by_update(request: &Request, view: &View) -> bool {
    (request.patch == Some(Patch::Apply)
        || (request.verb == Verb::Update && request.served.kind.strategy.creates_on_update))
        && request.subresource.is_empty()
        && request.body.value.text("metadata.uid").is_empty()
        && crate::read::find(request, view).is_err()
}

/// Takes the body as an object of the request's kind; returns the stored form and the warnings.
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
    let owners =
        object.get_mut("metadata")?.get_mut("ownerReferences")?.as_array_mut().filter(|owners| owners.len() > 1)?;
    let (n_given, mut seen) = (owners.len(), std::collections::HashSet::new());
    for owner in std::mem::take(owners) {
        if seen.insert(owner.clone()) {
            owners.push(owner);
        }
    }
    (owners.len() < n_given).then(|| "metadata.ownerReferences: duplicate entries were removed".into())
}

/// The warnings about the content of an object.
fn warnings_of(kind: &Kind, object: &Value) -> Vec<String> {
    let unserved = match kind.group {
        "gateway.networking.k8s.io" if edge_config::routes::KINDS.contains(&kind.kind) => {
            edge_config::routes::unsupported(object)
                .map(|why| format!("the built-in gateway controller rejects this route: {why}"))
        }
        "gateway.networking.k8s.io" => {
            Some(format!("{} is stored, but the built-in gateway controller ignores it", kind.kind))
        }
        _ => None,
    };
    let finalizers = object.items("metadata.finalizers").iter().filter_map(Value::as_str);
    let bare =
        finalizers.filter(|name| kind.id.is_custom() && validate::is_bare_finalizer(name)).take(10).map(|name| {
            format!(
                "metadata.finalizers: {name:?}: prefer a name with a domain and a path, such as example.com/cleanup"
            )
        });
    let own =
        if kind.id == registry::AUTOSCALER { metering::autoscalers::warnings(object) } else { (kind.warn)(object) };
    [own, objects::ignored::warnings(kind.id, object), bare.chain(unserved).collect()].concat()
}

/// The warnings that depend on other objects: for a claim, and for an Ingress that the built-in proxy serves.
fn contextual_warnings(request: &Request, object: &Value, view: &View) -> Vec<String> {
    let is_ingress = request.served.kind.id == registry::INGRESS && request.subresource.is_empty();
    if is_ingress && objects::kinds::ingress_class::is_served(object, view) {
        let mut problems = edge_config::nginx::read(object, view).problems;
        problems.extend(edge_config::acme::is_requested(object, view).err());
        return problems;
    }
    if request.served.kind.id == registry::PERSISTENT_VOLUME_CLAIM && request.subresource.is_empty() {
        return Vec::from_iter(objects::kinds::volume_claim::sharing_warning(object, view));
    }
    Vec::new()
}

fn check_names(request: &Request, object: &mut Value) -> Result<(), Status> {
    let (in_body, in_path) = (object.text("metadata.name"), request.name.as_str());
    if !in_path.is_empty() && !in_body.is_empty() && in_body != in_path {
        let why = format!("the name of the object ({in_body}) does not match the name on the URL ({in_path})");
        return Err(Status::bad_request(why).at("metadata.name"));
    }
    if !in_path.is_empty() {
        object.set("metadata.name", in_path);
    }
    let (in_body, in_path) = (object.text("metadata.namespace").to_string(), request.namespace.as_str());
    if request.served.kind.namespaced {
        if !in_body.is_empty() && in_body != in_path {
            let why = format!(
                "the namespace of the provided object ({in_body}) does not match the namespace sent on the request \
                 ({in_path})"
            );
            return Err(Status::bad_request(why).at("metadata.namespace"));
        }
        object.set("metadata.namespace", in_path);
    } else {
        // Helm charts set it on every object.
        object.remove_at("metadata.namespace");
    }
    Ok(())
}

pub(crate) fn create(request: &Request, view: &View, context: &mut Context) -> Result<Step, Stop> {
    let kind = request.served.kind;
    let (mut object, mut warnings) = match request.patch {
        Some(Patch::Apply) => apply::applied(request, view, &Value::Null, context)?,
        _ => accept_object(request, view, request.body.value.clone())?,
    };
    if request.patch.is_none() {
        apply::track_creation(request, view, &mut object, context)?;
    }
    warnings.extend(warnings_of(kind, &object));
    check_names(request, &mut object)?;
    if request.verb != Verb::Create {
        object.remove_at("metadata.resourceVersion");
    }
    let given_version = object.remove_at("metadata.resourceVersion");
    let attempt = Attempt::creation(request, view);
    mutate_new(&attempt, &mut object, context, &mut warnings)?;
    check_names(request, &mut object)?;
    if kind.id == registry::SIGNING_REQUEST {
        let user = crate::user_info(&request.identity);
        object.object("spec").retain(|field, _| field != "uid" && field != "extra");
        ["username", "groups"].iter().for_each(|field| object["spec"][field] = user[field].clone());
    }
    admit_new(&request.served, &mut object, view, context)?;
    warnings.extend(crate::constraints::check(&request.served, &object, None)?);
    warnings.extend(contextual_warnings(request, &object, view));
    admission::may_read_parameters(&request.identity, kind, &object, view)?;
    warnings.extend(crate::admission::pod_security::review(kind, &object, None, view)?);
    admission::no_escalation(&request.identity, &object, None, kind, view)?;
    admission::delegation::check(&request.identity, kind, Object::of(&object), None, view)?;
    if !request.options.dry_run && given_version.as_ref().is_some_and(|version| version != "0") {
        let why = "resourceVersion should not be set on objects to be created";
        return Err(Status::bad_request(why).at("metadata.resourceVersion").into());
    }
    let key = Key::new(kind.id, &request.namespace, object.text("metadata.name"));
    let mut checks = Vec::new();
    if let Some(definition) = conversion::definition(kind, view)? {
        if definition.is_terminating {
            return Err(Status::forbidden(
                kind,
                &key.name,
                "create not allowed while custom resource definition is terminating",
            )
            .into());
        }
        checks.push(Check::At(Key::new(registry::DEFINITION, "", &kind.resource()), definition.revision));
    }
    if kind.namespaced {
        let namespace = view.get(&Key::new(registry::NAMESPACE, "", &request.namespace));
        match namespace {
            None => return Err(Status::not_found(registry::must(registry::NAMESPACE), &request.namespace).into()),
            Some(record) if record.header.deletion.is_some() => {
                return Err(terminating(kind, &key.name, &request.namespace).into());
            }
            Some(_) => checks.push(Check::NamespaceActive(request.namespace.as_str().into())),
        }
    }
    attempt.validate(&object, &mut warnings)?;
    if view.get(&key).is_some() && !generates_name(request) {
        return Err(Status::already_exists(kind, &key.name).into());
    }
    conversion::to_stored_form(request, view, &mut object)?;
    let encoded = encoded(&object)?;
    let pending = Pending {
        key: key.clone(),
        written: Some(encoded.clone()),
        instead: None,
        created: true,
        warnings,
        revision_given: false,
    };
    let op = Op::Create { key, object: encoded };
    let mut step =
        propose(request, view, Txn { ops: with_claims(op, view, context), checks, ..Txn::default() }, pending)?;
    if let (Step::Answer(Reply::Value { value, .. }), Some(version)) = (&mut step, given_version) {
        value.set("metadata.resourceVersion", version);
    }
    Ok(step)
}

/// Webhooks see a new object with its defaults, and before it has a UID or a generated name.
fn mutate_new(
    attempt: &Attempt,
    object: &mut Value,
    context: &mut Context,
    warnings: &mut Vec<String>,
) -> Result<(), Stop> {
    if attempt.may_be_mutated() {
        let kind = attempt.request.served.kind;
        for field in ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "selfLink"] {
            object.object("metadata").remove(field);
        }
        // In Kubernetes, admission plugins add the taint and the finalizers of these kinds.
        if [registry::NODE, registry::PERSISTENT_VOLUME, registry::PERSISTENT_VOLUME_CLAIM].contains(&kind.id) {
            (kind.strategy.prepare_create)(object);
            object.remove_at("status.lastPhaseTransitionTime");
        }
        (kind.default)(object);
        admission::complete(kind, object, attempt.view, context.rng)?;
        if kind.id == registry::POD {
            object.remove_at("status");
        }
        attempt.mutate(object, warnings)?;
    }
    Ok(())
}

/// Draws a name that begins as the object asks, where it has none.
fn draw_name(object: &mut Value, context: &mut Context) {
    let prefix = object.text("metadata.generateName");
    if object.text("metadata.name").is_empty() && !prefix.is_empty() {
        // 58 characters and 5 drawn ones make a DNS label of 63.
        let base: String = prefix.chars().take(58).collect();
        object.set("metadata.name", format!("{base}{}", context.rng.suffix(5)));
    }
}

/// Fills, defaults, admits and validates a new object; the path that controllers' objects take too.
fn admit_new(served: &Served, object: &mut Value, view: &View, context: &mut Context) -> Result<(), Status> {
    let kind = served.kind;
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
    for field in ["deletionTimestamp", "deletionGracePeriodSeconds", "selfLink"] {
        object.object("metadata").remove(field);
    }
    object.set("metadata.uid", context.rng.uuid());
    object.set("metadata.creationTimestamp", context.now.rfc3339());
    if !kind.generation_of.is_empty() || kind.id.is_custom() {
        object.set("metadata.generation", 1);
    }
    if kind.has_status && !kind.strategy.creates_status {
        object.remove_at("status");
    }
    (kind.strategy.prepare_create)(object);
    (kind.default)(object);
    (kind.strategy.admit)(object, None, view, context.rng)?;
    admission::complete(kind, object, view, context.rng)?;
    admission::admit(kind, object, view, context.rng)?;
    let mut errors = FieldErrors::default();
    validate::metadata(object, kind, &mut errors);
    (kind.validate)(object, &mut errors);
    if let Some(validate) = served.validate {
        validate(object, None, &mut errors);
    }
    admission::validate(kind, object, None, view, &mut errors)?;
    if !errors.is_empty() {
        return Err(Status::invalid(kind, object.text("metadata.name"), served.in_its_words(errors)));
    }
    admission::check(kind, object, view)?;
    admission::within_limits(kind, object, None, view)?;
    // A second creation of the same name is a conflict, not a clash of the values that the first one holds.
    let key = Key::new(kind.id, object.text("metadata.namespace"), object.text("metadata.name"));
    if kind.strategy.claims.is_some() && view.get(&key).is_some() {
        return Err(Status::already_exists(kind, &key.name));
    }
    (kind.strategy.allocate)(object, None, view, context.rng)
}

/// Wraps a transaction, or answers at once for a dry run.
fn propose(request: &Request, view: &View, mut txn: Txn, pending: Pending) -> Result<Step, Status> {
    if !(request.options.dry_run && request.options.skips_quota) {
        crate::quota::charge(&mut txn, view)?;
    }
    if request.options.dry_run {
        let value = match (&pending.instead, &pending.written) {
            (Some(value), _) => value.clone(),
            (None, Some(written)) => {
                let mut object: Value = serde_json::from_slice(written).expect("it was just encoded");
                if let Some(Op::Update { assumed, .. } | Op::Delete { assumed, .. }) = txn.ops.first() {
                    object.set("metadata.resourceVersion", assumed.to_string());
                }
                if let Some((to_served, _)) = request.served.convert {
                    to_served(&mut object);
                }
                object
            }
            (None, None) => Value::Null,
        };
        return Ok(Step::Answer(Reply::Value { value, created: pending.created, warnings: pending.warnings }));
    }
    txn.ops.iter_mut().filter(|op| *op.key() == pending.key).for_each(|op| apply::note_creator(request, view, op));
    Ok(Step::Propose(Txn { client_request: request.client_request, ..txn }, pending))
}

pub fn success() -> Value {
    json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success"})
}

/// The response to a binding or an eviction.
fn success_of_creation() -> Value {
    let mut status = success();
    status["code"] = 201.into();
    status
}

/// The same of a write whose object is no longer known, with the revision that it was given.
pub(crate) fn success_at(revision: Revision) -> Value {
    let mut status = success();
    status.set("metadata.resourceVersion", revision.to_string());
    status
}

/// A body about one object may not name another.
fn same_name(request: &Request, body: &Value) -> Result<(), Status> {
    for (field, in_path) in [("name", &request.name), ("namespace", &request.namespace)] {
        let in_body = body.at("metadata").text(field);
        if !in_body.is_empty() && in_body != in_path {
            let why = format!("{field} in URL ({in_path}) does not match {field} in {} ({in_body})", body.text("kind"));
            return Err(Status::bad_request(why).at(format!("metadata.{field}")));
        }
    }
    Ok(())
}

/// The operation of a controller's creation of an object, with the built-in admission only.
pub fn creation(
    object: Value,
    kind: &'static Kind,
    view: &View,
    context: &mut Context,
) -> Result<(Op, Vec<Check>), Status> {
    let (op, checks) = created(object, kind, view, context, None).map_err(|stop| match stop {
        Stop::Fail(status) => status,
        Stop::Call(_) => Status::internal("a creation without webhooks made a call"),
    })?;
    crate::quota::charge(&mut Txn { ops: vec![op.clone()], ..Txn::default() }, view).map(|()| (op, checks))
}

/// The same with webhooks and policies. The caller charges quotas, once for its whole transaction.
pub fn reviewed_creation(
    object: Value,
    kind: &'static Kind,
    view: &View,
    context: &mut Context,
    responses: &Responses,
) -> Result<(Op, Vec<Check>), Stop> {
    if kind.id == registry::EVENT || !crate::hooks::may_apply(view, kind) {
        return created(object, kind, view, context, None);
    }
    let request = controller_request(Verb::Create, kind, &object, responses);
    created(object, kind, view, context, Some(Attempt::creation(&request, view)))
}

/// A controller's write of an object, as webhooks and policies see it.
fn controller_request(verb: Verb, kind: &'static Kind, object: &Value, responses: &Responses) -> Request {
    let identity = authz::Identity { user: crate::hooks::CONTROLLER_USER.into(), groups: Vec::new() };
    let (namespace, name) = (object.text("metadata.namespace").into(), object.text("metadata.name").into());
    Request { namespace, name, responses: responses.clone(), ..Request::new(identity, verb, Served::stored(kind)) }
}

fn created(
    mut object: Value,
    kind: &'static Kind,
    view: &View,
    context: &mut Context,
    attempt: Option<Attempt>,
) -> Result<(Op, Vec<Check>), Stop> {
    object.set("apiVersion", kind.api_version());
    object.set("kind", kind.kind);
    object.remove_at(managed::PATH);
    // The class decides. A stored template that contradicts it must keep yielding pods.
    if kind.id == registry::POD && object.text("spec.preemptionPolicy") == "PreemptLowerPriority" {
        object.remove_at("spec.preemptionPolicy");
    }
    attempt.iter().try_for_each(|attempt| mutate_new(attempt, &mut object, context, &mut Vec::new()))?;
    admit_new(&Served::stored(kind), &mut object, view, context)?;
    attempt.iter().try_for_each(|attempt| attempt.validate(&object, &mut Vec::new()))?;
    let namespace = object.text("metadata.namespace");
    let key = Key::new(kind.id, namespace, object.text("metadata.name"));
    let checks = kind.namespaced.then(|| Check::NamespaceActive(namespace.into())).into_iter().collect();
    Ok((Op::Create { key, object: encoded(&object)? }, checks))
}
