//! The stage `admit`: the built-in checks of a valid object against the other objects and the rights of its writer.

use super::{Write, Writer, warnings};
use crate::admission::{self, delegation, move_requests, pod_security};
use crate::conversion;
use crate::write::terminating;
use objects::views::Object;
use objects::{Key, Status, registry};
use state::Check;

pub(super) fn run(write: &mut Write) -> Result<(), Status> {
    let (kind, view) = (write.request.served.kind, write.view);
    if kind.id == registry::POD && write.old.is_none() {
        admission::check_new_pod(&write.new, view)?;
    }
    admission::check_cluster_settings(kind, &write.new, view)?;
    admission::restrictions::check(kind, &write.new, write.old_object(), view)?;
    admission::check_limit_ranges(kind, &write.new, write.old_object(), view)?;
    if write.writer == Writer::Client {
        check_client(write)?;
    }
    if write.old.is_some() {
        return Ok(());
    }
    if write.writer == Writer::Client {
        check_destination(write)?;
    }
    if kind.namespaced {
        write.checks.push(Check::NamespaceActive(Object::of(&write.new).namespace().into()));
    }
    Ok(())
}

fn check_client(write: &mut Write) -> Result<(), Status> {
    let (request, view, object) = (write.request, write.view, &write.new);
    let (identity, kind, old) = (&request.identity, request.served.kind, write.old.as_ref().map(|old| &old.object));
    admission::may_read_parameters(identity, kind, object, view)?;
    if let (registry::SIGNING_REQUEST, Some(old)) = (kind.id, old) {
        admission::may_decide(identity, &request.subresource, object, old, view)?;
    }
    write.warnings.extend(warnings::about_context(request, object, old, view)?);
    write.warnings.extend(pod_security::review(kind, object, old, view)?);
    if kind.id == registry::PERSISTENT_VOLUME_CLAIM {
        write.warnings.extend(move_requests::check(identity, object, old, (view, write.context.now))?);
    }
    admission::no_escalation(identity, object, old, kind, view)?;
    delegation::check(identity, kind, Object::of(object), old, view)
}

/// The definition and the namespace of a new object must accept it.
fn check_destination(write: &mut Write) -> Result<(), Status> {
    let (request, view) = (write.request, write.view);
    let (kind, name) = (request.served.kind, Object::of(&write.new).name());
    if !request.options.dry_run && write.given_version.as_ref().is_some_and(|version| version != "0") {
        let why = "resourceVersion should not be set on objects to be created";
        return Err(Status::bad_request(why).at("metadata.resourceVersion"));
    }
    if let Some(definition) = conversion::definition(kind, view)? {
        if definition.is_terminating {
            let why = "create not allowed while custom resource definition is terminating";
            return Err(Status::forbidden(kind, name, why));
        }
        write.checks.push(Check::At(Key::new(registry::DEFINITION, "", &kind.resource()), definition.revision));
    }
    if !kind.namespaced {
        return Ok(());
    }
    match view.get(&Key::new(registry::NAMESPACE, "", &request.namespace)) {
        None => Err(Status::not_found(registry::must(registry::NAMESPACE), &request.namespace)),
        Some(record) if record.header.deletion.is_some() => Err(terminating(kind, name, &request.namespace)),
        Some(_) => Ok(()),
    }
}
