//! What a new cluster starts with: its system namespaces, and the roles that Kubernetes' users expect.

use crate::proposals::{Failure, propose, transaction};
use api::Context;
use controllers::Action;
use front::Front;
use objects::{Key, KindId, Value, ValueExt, json, registry};
use state::{LeaderId, Refusal, Txn};

/// Creates what is missing, and adds the rules of new kinds to the default roles.
pub(crate) async fn ensure(front: &Front, leader: LeaderId) -> Result<(), Failure> {
    migrate_roles(front, leader).await?;
    let namespaces = api::admission::SYSTEM_NAMESPACES.map(|name| json!({"metadata": {"name": name}}));
    let first = namespaces.map(|object| (registry::NAMESPACE, object));
    let then = api::roles::defaults().into_iter().map(|object| (registry::CLUSTER_ROLE, object));
    let objects: Vec<(KindId, Value)> = first.into_iter().chain(then).chain(api::system_objects::all()).collect();
    for (kind, object) in objects {
        let view = front.store.view();
        if let Some(stored) = view.get(&Key::new(kind, "", object.text("metadata.name"))) {
            let is_role = kind == registry::CLUSTER_ROLE;
            let change =
                is_role.then(|| api::change(stored, api::roles::reconciled(&stored.value(), &object))).flatten();
            drop(view);
            if let Some(op) = change {
                propose(front, leader, Txn { ops: vec![op], ..Txn::default() }).await?;
            }
            continue;
        }
        let mut rng = front.rng();
        let mut context = Context { now: front.now(), rng: &mut rng };
        let (op, checks) = api::creation(object, registry::must(kind), &view, &mut context)?;
        drop(view);
        match propose(front, leader, Txn { ops: vec![op], checks, ..Txn::default() }).await {
            Ok(()) | Err(Failure::Refused(Refusal::AlreadyExists(_))) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Moves the rules that aggregation would overwrite to roles of their own, once. The controllers are not running yet.
async fn migrate_roles(front: &Front, leader: LeaderId) -> Result<(), Failure> {
    let view = front.store.view();
    if !api::roles::needs_migration(&view) {
        return Ok(());
    }
    for record in view.list(registry::CLUSTER_ROLE, "", None) {
        let Some((object, own)) = api::roles::migrated(&record.value()) else { continue };
        let mut actions = vec![Action::Update { record: record.clone(), object }];
        if !own.items("rules").is_empty() {
            if view.get(&Key::new(registry::CLUSTER_ROLE, "", own.text("metadata.name"))).is_some() {
                continue;
            }
            actions.push(Action::Create { kind: registry::CLUSTER_ROLE, object: own });
        }
        if let Some(txn) = transaction(front, Action::Together { actions, reads: Vec::new() })? {
            propose(front, leader, txn).await?;
        }
    }
    Ok(())
}
