//! Submits a controller's resize of a pod to the webhooks and policies.

use super::controller::controller_request;
use crate::hooks::{Attempt, Operation};
use crate::{Request, Responses, Stop, Verb};
use objects::resources::sizes;
use objects::views::Pod;
use objects::{Status, Value, registry};
use state::View;

/// The resize must be allowed both as an update of `pods/resize` and as a new pod. Creating a pod is enough to opt in to
/// resizing, so a rule that checks only creations must hold too.
pub fn review_resize(resized: &Value, old: &Value, view: &View, responses: &Responses) -> Result<(), Stop> {
    if !crate::hooks::may_apply(view, registry::must(registry::POD)) {
        return Ok(());
    }
    let kind = registry::must(registry::POD);
    let update = Request { subresource: "resize".into(), ..controller_request(Verb::Update, kind, resized, responses) };
    let attempt = Attempt { request: &update, view, operation: Operation::Update, old };
    let mut mutated = resized.clone();
    attempt.mutate(&mut mutated, &mut Vec::new())?;
    if sizes(&mutated) != sizes(resized) {
        let why = "a mutating policy or webhook changes the new size";
        return Err(Status::forbidden(kind, &update.name, why).into());
    }
    attempt.validate(resized, &mut Vec::new())?;

    let mut creation = controller_request(Verb::Create, kind, resized, responses);
    creation.options.dry_run = true;
    let mut as_new = resized.clone();
    Pod::edit(&mut as_new).spec().node_name().remove();
    Pod::edit(&mut as_new).spec().ephemeral_containers().remove();
    Attempt::creation(&creation, view).validate(&as_new, &mut Vec::new())
}
