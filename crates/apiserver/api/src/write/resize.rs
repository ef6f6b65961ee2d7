//! Submits a controller's resize of a pod or a claim to admission.

use super::controller::controller_request;
use crate::hooks::{Attempt, Operation};
use crate::{Request, Responses, Stop, Verb};
use objects::kinds::claim_templates::requested_bytes;
use objects::resources::sizes;
use objects::views::{PersistentVolumeClaim, Pod};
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

/// The growth of a claim must be allowed by its class, the limit ranges, and the webhooks and policies.
pub fn review_growth(grown: &Value, old: &Value, view: &View, responses: &Responses) -> Result<(), Stop> {
    let kind = registry::must(registry::PERSISTENT_VOLUME_CLAIM);
    (kind.strategy.admit)(&mut grown.clone(), Some(old), view, &mut stdx::Rng::new(0))?;
    crate::admission::check_limit_ranges(kind, grown, Some(old), view)?;
    if !crate::hooks::may_apply(view, kind) {
        return Ok(());
    }
    let update = controller_request(Verb::Update, kind, grown, responses);
    let attempt = Attempt { request: &update, view, operation: Operation::Update, old };
    let mut mutated = grown.clone();
    attempt.mutate(&mut mutated, &mut Vec::new())?;
    if requested_bytes(PersistentVolumeClaim::of(&mutated)) != requested_bytes(PersistentVolumeClaim::of(grown)) {
        let why = "a mutating policy or webhook changes the new size";
        return Err(Status::forbidden(kind, &update.name, why).into());
    }
    attempt.validate(grown, &mut Vec::new())
}
