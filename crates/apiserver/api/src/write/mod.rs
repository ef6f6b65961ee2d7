//! Writes: create, update, patch, delete, bind, evict. Each runs `pipeline`, and becomes a `Txn` with the preconditions
//! under which it holds.

mod apply;
mod bind;
mod claims;
mod controller;
mod delete;
mod object;
mod pipeline;
pub mod predict;
mod propose;
mod resize;
mod status;

pub use bind::{bind_object, set_condition};
pub use claims::with_claims;
pub use controller::{change, creation, review_deletion, reviewed_creation};
pub(crate) use delete::deleted_status;
pub use delete::deletion;
pub use resize::{review_growth, review_resize};

use crate::outcome::Step;
use crate::{Context, Patch, Request, Stop, Verb};
use object::{Write, Writer};
use objects::{FieldError, Kind, Revision, Status, Value, ValueExt, json};
use propose::propose;
use state::View;

pub(crate) fn create(request: &Request, view: &View, context: &mut Context) -> Result<Step, Stop> {
    let proposal = pipeline::run(Write::creation(request, view, context, Writer::Client, Value::Null))?;
    Ok(propose(request, view, context, proposal)?)
}

pub(crate) fn update(request: &Request, view: &View, context: &mut Context) -> Result<Step, Stop> {
    let proposal = pipeline::run(Write::update(request, view, context)?)?;
    Ok(propose(request, view, context, proposal)?)
}

pub(crate) fn delete(request: &Request, view: &View, context: &mut Context) -> Result<Step, Stop> {
    let proposal = pipeline::run(delete::Deletion::new(request, view, context.now)?)?;
    Ok(propose(request, view, context, proposal)?)
}

pub(crate) fn evict(request: &Request, view: &View, context: &mut Context) -> Result<Step, Stop> {
    // Admission sees only the options in the Eviction, so those of the query must not apply.
    let options = crate::request::Options { dry_run: request.options.dry_run, ..Default::default() };
    let mut of_deletion = Request { options, ..request.clone() };
    let proposal = pipeline::run(delete::Eviction::new(request, &mut of_deletion, view, context.now))?;
    Ok(propose(&of_deletion, view, context, proposal)?)
}

pub(crate) fn bind(request: &Request, view: &View, context: &mut Context) -> Result<Step, Stop> {
    let of_pod = bind::request_of_pod(request);
    let proposal = pipeline::run(bind::Binding::new(request, &of_pod, view))?;
    Ok(propose(&of_pod, view, context, proposal)?)
}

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
