//! The forms that objects have while the old and the new version both run.

use crate::merge;
use crate::object::{LiveState, name};
use crate::render::DesiredState;
use compose::backends::workload_name;
use compose::isolation::network_peers;
use objects::views::{NetworkPolicy, Service};
use objects::{Value, json};

fn union(mut items: Vec<Value>, others: Vec<Value>) -> Vec<Value> {
    for other in others {
        if !items.contains(&other) {
            items.push(other);
        }
    }
    items
}

/// A policy that allows what `policy` allows, and what `other` does. Without `other`, the workload's other version has no
/// policy, and the pods of its networks are admitted.
fn widened(policy: &Value, other: Option<&Value>, other_workload: &Value) -> Value {
    let (mut both, own) = (policy.clone(), NetworkPolicy::of(policy).spec());
    let (ingress, egress) = match other.map(|other| NetworkPolicy::of(other).spec()) {
        Some(other) => (other.ingress().to_vec(), other.egress().to_vec()),
        None => {
            let template = crate::object::template(other_workload);
            let published = template.spec().containers().iter().flat_map(|container| container.ports());
            let published = published.filter(|port| !port.name().starts_with("http"));
            let ports = Vec::from_iter(
                published.map(|port| json!({"port": port.container_port(), "protocol": port.protocol()})),
            );
            // A rule with an empty list would admit everything.
            let rules =
                [("from", network_peers(template)), ("ports", ports)].into_iter().filter(|(_, list)| !list.is_empty());
            (rules.map(|(key, list)| json!({key: list})).collect(), Vec::new())
        }
    };
    NetworkPolicy::edit(&mut both).spec().ingress().set(union(own.ingress().to_vec(), ingress));
    if own.egress().is_empty() || egress.is_empty() {
        NetworkPolicy::edit(&mut both).spec().egress().remove();
        NetworkPolicy::edit(&mut both).spec().policy_types().remove();
    } else {
        NetworkPolicy::edit(&mut both).spec().egress().set(union(own.egress().to_vec(), egress));
    }
    both
}

/// For a wanted policy. `None` for a service that has no old pods.
pub(super) fn policy(policy: &Value, wanted: &DesiredState, live: LiveState) -> Option<Value> {
    let (present, workload) = (live.counterpart(policy), live.workload(name(policy))?);
    if present.is_some_and(|present| merge::changes(policy, present).is_none())
        || wanted.untouched.contains(name(policy))
    {
        return None;
    }
    Some(widened(policy, present.map(merge::applied).as_ref(), workload))
}

/// For a policy that is deleted at the end, while its service stays.
pub(super) fn last_policy(present: &Value, wanted: &DesiredState) -> Option<Value> {
    Some(widened(&merge::applied(present), None, wanted.contents.workload(name(present))?))
}

/// The Service behind Ingresses keeps the ports that they use until they have changed.
pub(super) fn backend(service: &Value, present: &Value) -> Option<Value> {
    workload_name(name(service))?;
    let (mut both, own, applied) = (service.clone(), Service::of(service).spec().ports(), merge::applied(present));
    let dropped = Service::of(&applied)
        .spec()
        .ports()
        .iter()
        .filter(|old| own.iter().all(|new| new.name() != old.name() && new.port() != old.port()));
    Service::edit(&mut both).spec().ports().set(union(own.to_vec(), dropped.map(|port| port.to_value()).collect()));
    Some(both)
}
