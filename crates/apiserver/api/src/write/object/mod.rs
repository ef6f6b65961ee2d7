//! The write of a whole object: a creation, an update, a patch or an apply, also through a subresource.
//!
//! Each stage has a module. Rules: kubernetes.io/docs/reference/using-api/api-concepts and the API conventions.

mod admit;
mod allocate;
mod commit;
mod decode;
mod hooks;
mod prepare;
mod replicas;
mod validate;
mod warnings;

pub(super) use hooks::show_defaults;

use super::pipeline::Stages;
use super::propose::Proposal;
use crate::{Context, Patch, Request, Stop, conversion, read};
use objects::views::Object;
use objects::{Record, Status, Value};
use state::{Check, View};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Writer {
    Client,
    /// It creates objects from stored templates, so newer rules and the rights of a user do not apply.
    Controller,
    /// The same, with webhooks and policies.
    ReviewedController,
}

pub(super) struct Write<'a, 'r> {
    request: &'a Request,
    view: &'a View,
    context: &'a mut Context<'r>,
    writer: Writer,
    /// `None` for a creation.
    old: Option<Old<'a>>,
    new: Value,
    warnings: Vec<String>,
    /// What must still be true when a creation is applied.
    checks: Vec<Check>,
    /// The `resourceVersion` in the body of a creation.
    given_version: Option<Value>,
}

/// The stored object of an update, and what a stage notes for a later one.
struct Old<'a> {
    record: &'a Record,
    /// A custom resource is in the version of the request.
    object: Value,
    /// What webhooks and policies see instead, for `/scale`.
    scale: Option<Value>,
    /// From `decode`: the request names the revision that it assumes.
    is_revision_given: bool,
    /// From `decode`: the managed fields of the new object.
    managers: Value,
    /// From `prepare`: the stored object as this version would write it.
    current: Value,
    /// From `prepare`: a Service without the values that the server chooses.
    requested: Option<Value>,
    /// From `prepare`: the warnings about the content of the new object.
    advice: Vec<String>,
}

impl<'a, 'r> Write<'a, 'r> {
    /// `object` is a controller's. That of a client is decoded from its request.
    pub(super) fn creation(
        request: &'a Request,
        view: &'a View,
        context: &'a mut Context<'r>,
        writer: Writer,
        object: Value,
    ) -> Write<'a, 'r> {
        let (warnings, checks) = (Vec::new(), Vec::new());
        Write { request, view, context, writer, old: None, new: object, warnings, checks, given_version: None }
    }

    pub(super) fn update(request: &'a Request, view: &'a View, context: &'a mut Context<'r>) -> Result<Self, Stop> {
        let (kind, uid) = (request.served.kind, Object::of(&request.body.value).uid());
        let record = read::find(request, view).map_err(|missing| {
            if request.patch != Some(Patch::Apply) || !request.subresource.is_empty() || uid.is_empty() {
                return missing;
            }
            let why = format!("the applied object has the UID {uid}, and no such object exists; remove metadata.uid");
            Status::conflict(kind, &request.name, &why)
        })?;
        let object = conversion::working_form(request, view, record)?;
        let old = Old {
            record,
            scale: (request.subresource == "scale").then(|| read::scale_of(kind, &object)),
            object,
            is_revision_given: false,
            managers: Value::Null,
            current: Value::Null,
            requested: None,
            advice: Vec::new(),
        };
        Ok(Write { old: Some(old), ..Write::creation(request, view, context, Writer::Client, Value::Null) })
    }

    fn old_object(&self) -> Option<&Value> {
        self.old.as_ref().map(|old| &old.object)
    }
}

impl Stages for Write<'_, '_> {
    fn decode(&mut self) -> Result<(), Stop> {
        Ok(decode::run(self)?)
    }

    fn mutate(&mut self) -> Result<(), Stop> {
        hooks::mutate(self)
    }

    fn prepare(&mut self) -> Result<(), Stop> {
        Ok(prepare::run(self)?)
    }

    fn validate(&mut self) -> Result<(), Stop> {
        Ok(validate::run(self)?)
    }

    fn admit(&mut self) -> Result<(), Stop> {
        Ok(admit::run(self)?)
    }

    fn allocate(&mut self) -> Result<(), Stop> {
        Ok(allocate::run(self)?)
    }

    fn review(&mut self) -> Result<(), Stop> {
        hooks::review(self)
    }

    fn commit(self) -> Result<Proposal, Stop> {
        commit::run(self)
    }
}

/// The `spec` of an object of any kind.
pub(super) fn spec(object: &Value) -> &Value {
    object.get("spec").unwrap_or(&Value::Null)
}

fn writes_status(request: &Request) -> bool {
    ["status", "approval"].contains(&request.subresource.as_str())
}
