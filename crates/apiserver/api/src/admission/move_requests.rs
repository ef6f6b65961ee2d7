//! Admits a claim's request to move its volume. The leader then evicts pods for the writer, who must be allowed to do so.

use crate::move_plan::{Member, Plan};
use authz::{Attributes, Identity, Verdict};
use objects::views::{Object, Pod};
use objects::{FieldErrors, Key, Status, Timestamp, Value, json, registry};
use state::View;

fn check_rights(identity: &Identity, namespace: &str, claims: &[&str], view: &View) -> Result<(), String> {
    let allows = |verb: &str, resource: &str, name: &str| {
        let needed = Attributes { verb, resource: resource.into(), namespace, name, ..Attributes::default() };
        match authz::authorize(view, identity, &needed) {
            Verdict::No(why) => Err(why),
            Verdict::Yes(_) => Ok(()),
        }
    };
    for name in claims {
        allows("patch", "persistentvolumeclaims", name)
            .or_else(|_| allows("update", "persistentvolumeclaims", name))?;
    }
    // The pods can be replaced during the move, so a right for some names is not enough.
    allows("create", "pods/eviction", "")
}

/// Returns the warnings.
pub(crate) fn check(
    identity: &Identity,
    claim: &Value,
    old: Option<&Value>,
    (view, now): (&View, Timestamp),
) -> Result<Vec<String>, Status> {
    let (claim, old, kind) =
        (Object::of(claim), old.map(Object::of), registry::must(registry::PERSISTENT_VOLUME_CLAIM));
    let mut errors = FieldErrors::default();
    volume_moves::validate(claim, old, &mut errors);
    if !errors.is_empty() {
        return Err(Status::invalid(kind, claim.name(), errors));
    }
    let Some(request) = volume_moves::Request::of(claim) else { return Ok(Vec::new()) };
    if old.and_then(volume_moves::Request::of).as_ref() == Some(&request) {
        return Ok(Vec::new());
    }
    let annotation = request.annotation().0;
    let field = format!("metadata.annotations[{annotation}]");
    let mut plan = match view.get(&Key::new(kind.id, claim.namespace(), claim.name())) {
        Some(stored) if old.is_some() => Plan::of(stored, &request, view, now),
        _ => {
            Some(Plan { blockers: vec!["a new claim has no volume; remove the annotation".into()], ..Plan::default() })
        }
    };
    let others = plan.iter().flat_map(|plan| &plan.members).map(|member| member.claim.key.name.as_str());
    let claims = Vec::from_iter(others.chain([claim.name()]));
    if let Err(why) = check_rights(identity, claim.namespace(), &claims, view) {
        let why = format!("the annotation {annotation} needs a further permission: {why}");
        return Err(Status::forbidden(kind, claim.name(), &why).at(field));
    }
    let Some(plan) = &mut plan else { return Ok(Vec::new()) };
    if request.is_restore() && plan.blockers.is_empty() {
        plan.check_retired(view);
    }
    if !plan.blockers.is_empty() {
        let what = if matches!(request, volume_moves::Request::Replace(_)) { "be restored" } else { "move" };
        errors.forbidden(field, &format!("the volume cannot {what}: {}", plan.blockers.join(". ")));
        return Err(Status::invalid(kind, claim.name(), errors));
    }
    let delays = plan.delays.iter().map(|why| format!("the move will wait, because {why}"));
    Ok(delays.chain(plan.warnings.clone()).collect())
}

/// A retirement can take hours, and a move can fail after its evictions. Until its switch, a volume's pods have no other node.
pub(crate) fn tolerate_retirement(pod: &mut Value, view: &View) {
    let is_on_retiring_node = |claim: &Key| {
        let member = view.get(claim).and_then(|claim| Member::of(claim, view));
        let node = member.and_then(|member| view.get(&Key::new(registry::NODE, "", member.node())));
        node.is_some_and(|node| node.annotation(volume_moves::RETIRING).is_some())
    };
    if objects::storage::claims_of(Pod::of(pod)).iter().any(|used| is_on_retiring_node(&used.claim)) {
        let toleration =
            json!({"key": "node.kubernetes.io/unschedulable", "operator": "Exists", "effect": "NoSchedule"});
        if !Pod::of(pod).spec().tolerations().iter().any(|own| *own.tree() == toleration) {
            Pod::edit(pod).spec().tolerations().push(toleration);
        }
    }
}
