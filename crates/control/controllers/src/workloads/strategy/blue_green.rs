//! Blue-green rollouts. The Service's selector is pinned to one ReplicaSet by its template hash, and one write switches
//! it to the new ReplicaSet when all of its pods are available.

use super::{Bounds, completed, steps};
use crate::workloads::deployment::{HASH_LABEL, Rollout};
use crate::workloads::workload::{remove_annotation, set_annotation};
use crate::{Context, Definition, Plan};
use objects::rollout::{BLUE_GREEN, Policy};
use objects::views::{Deployment, Object, Service};
use objects::{Key, Record, Value, ValueExt, registry};
use state::{Event, View};
use std::sync::Arc;

/// On a Service: the Deployment that has pinned it.
const PINNED_BY: &str = "balsa.dev/pinned-by";

/// Removes the pin when its Deployment is gone or no longer asks for it. The Service would select no later revision.
pub(crate) const UNPIN: Definition = Definition {
    name: "blue-green-unpin",
    primary: Some(registry::SERVICE),
    watches: &[(registry::DEPLOYMENT, |event, view| {
        let was_switching = event.old.as_ref().is_some_and(|old| old.annotation(BLUE_GREEN).is_some());
        let services = view.list(registry::SERVICE, &event.key.namespace, None).take_while(|_| was_switching);
        services.filter(|service| service.annotation(PINNED_BY).is_some()).map(|service| service.key.clone()).collect()
    })],
    reconcile: unpin,
    ..Definition::BASE
};

pub(crate) fn deployments_of_service(event: &Event, view: &View) -> Vec<Key> {
    view.list(registry::DEPLOYMENT, &event.key.namespace, None)
        .filter(|one| one.annotation(BLUE_GREEN) == Some(&event.key.name))
        .map(|one| one.key.clone())
        .collect()
}

fn unpin(key: &Key, context: &mut Context) -> Plan {
    let mut plan = Plan::default();
    let Some(record) = context.view.get(key).filter(|service| service.annotation(PINNED_BY).is_some()) else {
        return plan;
    };
    let mut service = record.value();
    let Some(name) = service.annotation(PINNED_BY) else { return plan };
    let deployment = context.view.get(&Key::new(registry::DEPLOYMENT, &key.namespace, name));
    // A misspelled name stops the rollout, and must not expose the pods of an unpromoted revision.
    let exists = |name: &str| context.view.get(&Key::new(registry::SERVICE, &key.namespace, name)).is_some();
    let wanted = deployment.and_then(|deployment| Policy::of(&deployment.value()).service);
    if wanted.is_none_or(|wanted| wanted != key.name && exists(&wanted)) {
        Service::edit(&mut service).spec().selector().members_mut().remove(HASH_LABEL);
        remove_annotation(&mut service, PINNED_BY);
        plan.update(record, service);
    }
    plan
}

fn usable<'a>(name: &str, rollout: &Rollout, view: &'a View) -> Result<&'a Arc<Record>, String> {
    let record = view.get(&Key::new(registry::SERVICE, &rollout.record.key.namespace, name)).ok_or("does not exist")?;
    let mut terms = record
        .header
        .selector
        .iter()
        .flat_map(|selector| selector.iter())
        .filter(|(label, _)| *label != HASH_LABEL)
        .peekable();
    if terms.peek().is_none()
        || !terms.all(|(label, value)| Deployment::of(&rollout.value).spec().template().label(label) == Some(value))
    {
        return Err("does not select the pod template".into());
    }
    match record.value().annotation(PINNED_BY) {
        Some(other) if other != rollout.record.key.name => Err(format!("is switched by Deployment {other}")),
        _ => Ok(record),
    }
}

fn pin(service: &Arc<Record>, set: usize, rollout: &Rollout, plan: &mut Plan) {
    let mut object = service.value();
    Service::edit(&mut object)
        .spec()
        .selector()
        .insert(HASH_LABEL, rollout.sets[set].value.label(HASH_LABEL).unwrap_or(""));
    set_annotation(&mut object, PINNED_BY, &rollout.record.key.name);
    plan.put(registry::SERVICE, Some(service), object);
}

/// Returns `false` if no new pod may start yet, because the Service would select it.
pub(super) fn guide(
    policy: &Policy,
    name: &str,
    rollout: &mut Rollout,
    next: &mut Value,
    context: &Context,
    plan: &mut Plan,
) -> bool {
    let serving = rollout
        .olds()
        .filter(|set| rollout.sets[*set].replicas > 0)
        .max_by_key(|set| (completed(rollout, *set), rollout.sets[*set].status("availableReplicas")));
    let service = match usable(name, rollout, context.view) {
        Ok(service) => service,
        Err(why) => {
            rollout.guidance.report =
                Some(("False", "ServiceNotUsable", format!("Cannot switch Service {name}: it {why}")));
            return serving.is_none();
        }
    };
    let pinned = service.header.selector.as_ref().and_then(|selector| selector.get(HASH_LABEL));
    let active =
        rollout.sets.iter().position(|set| pinned.is_some() && set.record.header.labels.get(HASH_LABEL) == pinned);
    let Some(active) = active else {
        serving.or(rollout.newest).into_iter().for_each(|set| pin(service, set, rollout, plan));
        return serving.is_none();
    };
    if Some(active) == rollout.newest {
        if Object::of(&rollout.value).status().conditions().iter().any(|one| one.reason() == "ServiceNotUsable") {
            rollout.guidance.report =
                Some(("True", "Completed", format!("Service {name} selects revision {}", rollout.revision())));
        }
        return true;
    }
    let is_return = rollout.newest.is_some_and(|newest| completed(rollout, newest).is_some());
    if !is_return {
        steps::guide(&policy.steps, active, rollout, next, context.now, plan);
    }
    if let Some(newest) = rollout.newest.filter(|newest| {
        rollout.guidance.bounds.is_none() && rollout.sets[*newest].status("availableReplicas") >= rollout.replicas
    }) {
        pin(service, newest, rollout, plan);
        if !is_return {
            rollout.guidance.report =
                Some(("Unknown", "Switched", format!("Switched Service {name} to revision {}", rollout.revision())));
        }
    }
    // The old pods stay until the switch is stored.
    rollout.guidance.bounds = Some(Bounds { new: rollout.replicas, old: (active, rollout.replicas) });
    true
}
