//! The pipeline: one request, one view, one step.

use crate::access::{self, Operation};
use crate::list;
use crate::outcome::{Pending, Reply, Step};
use crate::watch::Watch;
use crate::{Context, Request, Stop, Verb, read, write};
use objects::{Record, Status};
use state::{Outcome, Refusal, View};

/// Decides what a request leads to, as seen from `view`.
pub fn step(request: &Request, view: &View, context: &mut Context) -> Step {
    match decide(request, view, context) {
        Ok(step) => step,
        Err(Stop::Fail(status)) => Step::Fail(status),
        Err(Stop::Call(calls)) => Step::Call(calls),
    }
}

fn decide(request: &Request, view: &View, context: &mut Context) -> Result<Step, Stop> {
    let kind = request.served.kind;
    if !request.is_authorized {
        access::authorize(request, view)?;
        if write::creates_by_update(request, view) {
            access::require(request, Verb::Create, view)?;
        }
    }
    stdx::contain::panic_if_planted(stdx::contain::Unit::Request, request.object_name());
    crate::accept::options(request)?;
    if !request.subresource.is_empty() && !crate::discovery::has_subresource(kind, &request.subresource) {
        let message = crate::discovery::absent_subresource(kind, &request.subresource);
        let status =
            if kind.id.is_custom() { Status::not_found(kind, &request.name) } else { Status::new(404, "NotFound", "") };
        return Err(Status { message, ..status }.into());
    }
    // What is made or deleted by the dozen is so in one namespace.
    let in_bulk = matches!(request.verb, Verb::Create | Verb::DeleteCollection) && request.name.is_empty();
    if in_bulk && kind.namespaced && request.namespace.is_empty() {
        return Err(Status::method_not_allowed().into());
    }
    if kind.id == objects::registry::BINDING && request.verb == Verb::Create {
        if request.object_name().is_empty() {
            return Err(Status::bad_request("metadata.name must name the pod").at("metadata.name").into());
        }
        return write::bind(request, view, context);
    }
    if kind.create_only {
        return crate::review::answer(request, view);
    }
    let reads = matches!(request.verb, Verb::Get | Verb::List | Verb::Watch);
    if let Some(why) = kind.read_only.filter(|_| !reads) {
        return Err(Status { message: why.into(), ..Status::method_not_allowed() }.into());
    }
    let key = || objects::Key::new(kind.id, "", &request.name);
    if !reads && kind.id == objects::registry::IP_ADDRESS && objects::kinds::claim::is_held(&key(), view) {
        let why = "IPAddress objects of a Service are created and deleted with it; change the Service instead";
        return Err(Status { message: why.into(), ..Status::method_not_allowed() }.into());
    }
    if !reads && let Some(reply) = crate::replay(request, view) {
        return Ok(Step::Answer(reply));
    }
    let operation = Operation::of(request).ok_or_else(Status::method_not_allowed)?;
    if operation.connects() || request.options.proxy_path.is_some() {
        crate::connect::admit(request, view)?;
    }
    Ok(match operation {
        Operation::Get => Step::Answer(read::get(request, view)?),
        Operation::GetScale => Step::Answer(read::scale(request, view)?),
        Operation::List => list::list(request, view)?,
        Operation::Watch => Step::Watch(Watch::new(request, view)?),
        Operation::Create => write::create(request, view, context)?,
        Operation::Update if write::creates_by_update(request, view) => write::create(request, view, context)?,
        Operation::Update => write::update(request, view, context)?,
        Operation::Delete => write::delete(request, view, context)?,
        // The shell deletes each of these.
        Operation::DeleteCollection if kind.strategy.deletes_collections => list::list(request, view)?,
        Operation::DeleteCollection => return Err(Status::method_not_allowed().into()),
        Operation::Bind => write::bind(request, view, context)?,
        Operation::Evict => write::evict(request, view, context)?,
        Operation::IssueToken => crate::tokens::issue(request, view, context)?,
        Operation::Log | Operation::Exec => read::worker_call(request, view)?,
        Operation::PortForward => crate::connect::port_forward(request, view)?,
        Operation::Proxy if kind.id == objects::registry::NODE => crate::connect::metrics(request, view)?,
        Operation::Proxy => crate::connect::proxy(request, view)?,
        Operation::Metrics => crate::connect::metrics(request, view)?,
    })
}

/// What the outcome of a proposal means for its request. `Err(None)` asks for another step on a
/// fresh view: somebody else was faster, and the caller assumed nothing.
pub fn concluded(request: &Request, pending: Pending, outcome: Outcome) -> Result<Reply, Option<Status>> {
    let kind = request.served.kind;
    let name = pending.key.name.as_str();
    match outcome {
        Outcome::Applied(revisions) => {
            let revision = revisions.first().copied().unwrap_or_default();
            if let Some(mut value) = pending.instead {
                if request.subresource == "scale" {
                    value["metadata"]["resourceVersion"] = revision.to_string().into();
                }
                return Ok(Reply::Value { value, created: pending.created, warnings: pending.warnings });
            }
            let written = pending.written.unwrap_or_default();
            let json = match request.served.convert {
                None => objects::record::with_revision(&written, revision),
                Some(_) => Record::seal(pending.key, revision, &written)
                    .map(|record| read::in_served_form(&request.served, &record)),
            };
            let json = json.map_err(|error| Status::internal(error.to_string()))?;
            Ok(Reply::Object { json, created: pending.created, warnings: pending.warnings })
        }
        Outcome::Refused(refusal) => Err(match refusal {
            // Another object claimed the same address or port first: decide again.
            Refusal::AlreadyExists(key) if key != pending.key => None,
            // A generated name was taken: draw another.
            Refusal::AlreadyExists(_) if request.name.is_empty() && write::generates_name(request) => None,
            Refusal::AlreadyExists(_) if matches!(request.verb, Verb::Update | Verb::Patch) => None,
            Refusal::AlreadyExists(_) => Some(Status::already_exists(kind, name)),
            Refusal::Conflict(key) if pending.revision_given && key == pending.key => {
                Some(Status::modified(kind, name))
            }
            Refusal::Conflict(_) | Refusal::NotFound(_) => None,
            Refusal::NamespaceMissing(namespace) => {
                Some(Status::not_found(objects::registry::must(objects::registry::NAMESPACE), &namespace))
            }
            Refusal::NamespaceTerminating(namespace) => Some(write::terminating(kind, name, &namespace)),
            Refusal::Fenced => Some(Status::unavailable("the leader changed; try again")),
            Refusal::Forgotten => {
                Some(Status::timeout("the request is too old to determine whether the write was applied"))
            }
            Refusal::Malformed(why) => Some(Status::internal(why)),
        }),
    }
}
