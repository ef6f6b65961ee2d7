//! The creations and updates of the masters' own controllers.

use super::delete::is_released;
use super::object::{Write, Writer, spec};
use super::propose::Proposal;
use super::{apply, pipeline};
use crate::{Context, Request, Responses, Stop, Verb, hooks};
use authz::Identity;
use objects::views::Object;
use objects::{Kind, Record, Served, Status, Value, ValueExt, record, registry};
use state::{Check, Op, Txn, View};

/// The operation that creates an object, with the built-in admission only.
pub fn creation(
    object: Value,
    kind: &'static Kind,
    view: &View,
    context: &mut Context,
) -> Result<(Op, Vec<Check>), Status> {
    let (op, checks) = unreviewed_creation(object, kind, view, context).map_err(|stop| match stop {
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
    if kind.id == registry::EVENT || !hooks::may_apply(view, kind) {
        return unreviewed_creation(object, kind, view, context);
    }
    let request = controller_request(Verb::Create, kind, &object, responses);
    run(Write::creation(&request, view, context, Writer::ReviewedController, object))
}

/// Runs the webhooks and policies for a deletion by the service account `account` of `kube-system`.
pub fn review_deletion(
    old: &Record,
    account: &str,
    propagation: &str,
    view: &View,
    responses: &Responses,
) -> Result<(), Stop> {
    let Some(kind) = crd::kind_by_id(view, old.key.kind).filter(|kind| hooks::may_apply(view, kind)) else {
        return Ok(());
    };
    let mut request =
        Request::new(Identity::service_account("kube-system", account), Verb::Delete, Served::stored(kind));
    request.namespace = old.key.namespace.to_string();
    request.name = old.key.name.to_string();
    request.responses = responses.clone();
    request.options.propagation = propagation.into();
    let shown = crate::conversion::working_form(&request, view, old)?;
    let attempt = hooks::Attempt { request: &request, view, operation: hooks::Operation::Delete, old: &shown };
    attempt.mutate(&mut Value::Null, &mut Vec::new())?;
    attempt.validate(&Value::Null, &mut Vec::new())
}

/// It charges no quota.
pub(super) fn unreviewed_creation(
    object: Value,
    kind: &'static Kind,
    view: &View,
    context: &mut Context,
) -> Result<(Op, Vec<Check>), Stop> {
    // The stages read only the kind of this request.
    let request =
        Request::new(Identity { user: String::new(), groups: Vec::new() }, Verb::Create, Served::stored(kind));
    run(Write::creation(&request, view, context, Writer::Controller, object))
}

fn run(write: Write) -> Result<(Op, Vec<Check>), Stop> {
    match pipeline::run(write)? {
        Proposal::Change(change) => Ok((change.op, change.checks)),
        Proposal::Unchanged(_) => Err(Status::internal("a creation changed nothing").into()),
    }
}

/// A controller's write of an object, as webhooks and policies see it.
pub(super) fn controller_request(verb: Verb, kind: &'static Kind, object: &Value, responses: &Responses) -> Request {
    let identity = Identity { user: hooks::CONTROLLER_USER.into(), groups: Vec::new() };
    let (namespace, name) = (Object::of(object).namespace().into(), Object::of(object).name().into());
    Request { namespace, name, responses: responses.clone(), ..Request::new(identity, verb, Served::stored(kind)) }
}

/// The operation that updates an object, or deletes it with its last finalizer. `None` if nothing changes.
pub fn change(old: &Record, mut object: Value) -> Option<Op> {
    let kind = registry::must(old.key.kind);
    let mut before = old.value();
    // The annotations that a controller writes are part of its status.
    let mut fields = kind.generation_of.iter().filter(|field| **field != "metadata.annotations");
    if fields.any(|field| object.at(field) != before.at(field))
        || (old.key.kind.is_custom() && spec(&object) != spec(&before))
    {
        Object::edit(&mut object).metadata().generation().set(old.header.generation + 1);
    }
    Object::edit(&mut object).metadata().resource_version().remove();
    Object::edit(&mut before).metadata().resource_version().remove();
    apply::track_controller(kind, Object::of(&before), &mut object);
    if object == before {
        return None;
    }
    let (key, assumed) = (old.key.clone(), old.header.revision);
    if is_released(kind, &object) {
        return Some(Op::Delete { key, assumed });
    }
    Some(Op::Update { key, assumed, object: record::encode(&object) })
}
