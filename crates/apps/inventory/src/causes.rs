//! Whether an object of the target works yet, for commands that wait for it. The causes are those of `problems`. Pure.

use crate::Inventory;
use crate::group_and_kind;
use crate::{hold, pods};
use objects::compose::UNKEPT_VOLUME;
use objects::kinds::ingress::{backend_fault, backends};
use objects::kinds::node::condition;
use objects::views::{
    ClaimPhase, Event, Ingress, IngressBackend, Object, PersistentVolumeClaim, Pod, PodPhase, Route, Service,
    ServiceType, Workload,
};
use objects::{Timestamp, Value, ValueExt, json};
use serde::Serialize;
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum State {
    /// It may still become ready.
    Waiting,
    Failed,
    Stopped,
    /// It is ready.
    Warning,
}

type Cause = Option<(State, String)>;

pub fn is_checked(object: &Value) -> bool {
    match group_and_kind(object) {
        ("", "PersistentVolumeClaim") | ("networking.k8s.io", "Ingress") => true,
        ("", "Service") => Service::of(object).spec().type_() == ServiceType::LoadBalancer,
        ("gateway.networking.k8s.io", kind) => kind == "Gateway" || kind.ends_with("Route"),
        _ => pods::template(object).is_some(),
    }
}

fn events<'a>(object: &'a Value, cluster: &'a Inventory) -> impl Iterator<Item = &'a Value> {
    let object = Object::of(object);
    let events = cluster.all("Event", object.namespace());
    events.filter(move |event| Event::of(event).involved_object().uid() == object.uid())
}

fn warnings<'a>(object: &'a Value, cluster: &'a Inventory) -> impl Iterator<Item = &'a Value> {
    events(object, cluster).filter(|event| Event::of(event).type_() == "Warning")
}

pub fn last_warning(object: &Value, cluster: &Inventory) -> Option<String> {
    let failures = warnings(object, cluster).filter(|event| Event::of(event).reason() != UNKEPT_VOLUME);
    failures.max_by_key(|event| Event::of(event).last_timestamp()).map(|event| Event::of(event).message().into())
}

fn message<'a>(object: &'a Value, ty: &str, status: &str) -> Option<&'a str> {
    let found = Object::of(object)
        .status()
        .conditions()
        .iter()
        .find(|one| one.type_() == ty && one.status().as_str() == status);
    found.map(|one| one.message())
}

fn ordered_events<'a>(pod: &'a Value, cluster: &'a Inventory) -> Vec<Event<'a>> {
    let mut events = Vec::from_iter(events(pod, cluster).map(Event::of));
    events.sort_by_key(|event| event.metadata().resource_version().parse::<u64>().ok());
    events
}

pub fn of_pod(pod: &Value, cluster: &Inventory) -> Option<String> {
    problems::pod::diagnose(Pod::of(pod), &ordered_events(pod, cluster)).cause()
}

/// Whether a workload's problem with this reason has been repaired. All its `pods` are ready.
pub fn is_repaired<'a>(
    reason: &str,
    mut pods: impl Iterator<Item = &'a Value>,
    cluster: &Inventory,
    now: Timestamp,
) -> bool {
    let relapse = |pod: &Value| problems::pod::relapse(Pod::of(pod), || ordered_events(pod, cluster), now);
    problems::pod::is_repaired_by_ready_pods(reason) && pods.all(|pod| relapse(pod).is_none())
}

fn of_workload(workload: &Value, cluster: &Inventory) -> Cause {
    let (kind, namespace) = (Workload::of(workload).kind(), Workload::of(workload).namespace());
    if hold::is_held(workload) {
        return Some((State::Stopped, format!("start it with `balsa start -n {namespace}`")));
    }
    let selector = Workload::of(workload).spec().selector();
    let selector = if kind == "ReplicationController" { json!({"matchLabels": selector}) } else { selector.to_value() };
    let own = cluster.all("Pod", namespace).filter(|pod| *pod == workload || pods::selects(&selector, pod));
    // An evicted pod stays after its replacement has started.
    let is_replaced = |pod: &Value| !["Pod", "Job"].contains(&kind) && pods::has_finished(pod);
    let own =
        Vec::from_iter(own.filter(|pod| Pod::of(pod).metadata().deletion_timestamp().is_none() && !is_replaced(pod)));
    let count = |path: &str| workload.at(path).as_i64().unwrap_or(0);
    let is_up = |pod: Pod| condition(&pod.tree(), "Ready") == "True" || pod.status().phase() == PodPhase::Succeeded;
    let is_observed = count("status.observedGeneration") >= count("metadata.generation");
    let has_replicas =
        |field: &str| Workload::of(workload).status().member(field).as_i64().unwrap_or(0) == count("spec.replicas");
    let is_ready = match kind {
        "CronJob" => true,
        "Pod" => is_up(Pod::of(workload)),
        "Job" => {
            condition(workload, "Complete") == "True"
                || Workload::of(workload).spec().suspend() == Some(true)
                || count("status.ready") > 0
        }
        "DaemonSet" => is_observed && count("status.numberReady") >= count("status.desiredNumberScheduled").max(1),
        "Deployment" => is_observed && ["replicas", "updatedReplicas", "readyReplicas"].into_iter().all(has_replicas),
        _ => is_observed && has_replicas("readyReplicas"),
    };
    let has_probe =
        pods::containers(Workload::of(workload).spec().template().spec()).any(|one| one.readiness_probe().is_object());
    if has_probe && condition(workload, "Complete") == "True" {
        return Some((
            State::Stopped,
            "it has exited with 0; to run it again, delete the Job and repeat the import".into(),
        ));
    }
    if is_ready {
        let events = own
            .iter()
            .flat_map(|pod| warnings(pod, cluster))
            .filter(|event| Event::of(event).reason() == UNKEPT_VOLUME);
        let messages = Vec::from_iter(BTreeSet::from_iter(events.map(|event| Event::of(event).message())));
        return (!messages.is_empty()).then(|| (State::Warning, messages.join(". ")));
    }
    if let Some(why) = message(workload, "Failed", "True") {
        return Some((State::Failed, why.into()));
    }
    let of_pods = own.iter().filter(|pod| !is_up(Pod::of(pod))).find_map(|pod| of_pod(pod, cluster));
    let cause = of_pods
        .or(message(workload, "ReplicaFailure", "True").map(String::from))
        .or_else(|| last_warning(workload, cluster));
    Some((
        State::Waiting,
        cause.unwrap_or(if own.is_empty() { "it has no pods" } else { "its pods are starting" }.into()),
    ))
}

fn of_claim(claim: &Value, cluster: &Inventory) -> Cause {
    if PersistentVolumeClaim::of(claim).status().phase() == ClaimPhase::Bound {
        return None;
    }
    let mut pods = cluster.all("Pod", PersistentVolumeClaim::of(claim).namespace());
    let is_wanted =
        pods.any(|pod| pods::claims(Pod::of(pod).spec()).any(|name| name == PersistentVolumeClaim::of(claim).name()));
    Some(match last_warning(claim, cluster) {
        Some(why) => (State::Waiting, why),
        None if is_wanted => (State::Waiting, "it is not bound yet".into()),
        None => (State::Stopped, "it is not bound, because no pod or copy has used it".into()),
    })
}

fn of_address(object: &Value, cluster: &Inventory) -> Cause {
    if !Service::of(object).status().load_balancer().ingress().is_empty() {
        return None;
    }
    Some((State::Waiting, last_warning(object, cluster).unwrap_or("it has no address".into())))
}

fn of_ingress(ingress: &Value, cluster: &Inventory) -> Cause {
    let namespace = Ingress::of(ingress).namespace();
    if let Some(reading) = crate::ingress::read(ingress, cluster).filter(|reading| reading.is_closed) {
        return Some((State::Failed, [reading.problems, reading.unresolved].concat().join("; ")));
    }
    let fault = |backend: IngressBackend| {
        backend_fault(backend, cluster.get("Service", namespace, backend.service().name()).map(Service::of))
    };
    if cluster.knows("Service", namespace)
        && let Some(why) = backends(Ingress::of(ingress)).find_map(fault)
    {
        return Some((State::Failed, why));
    }
    of_address(ingress, cluster).or_else(|| Some((State::Warning, last_warning(ingress, cluster)?)))
}

/// `None` for an object that works.
pub fn of(object: &Value, cluster: &Inventory) -> Cause {
    match Object::of(object).kind() {
        "PersistentVolumeClaim" => of_claim(object, cluster),
        "Ingress" => of_ingress(object, cluster),
        "Service" => of_address(object, cluster),
        kind if pods::WORKLOADS.contains(&kind) => of_workload(object, cluster),
        _ => Some((State::Waiting, problems::unmet_condition(Route::of(object))?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_object_has_its_cause() {
        let web = "{kind: Deployment, spec: {replicas: 1, selector: {}}}";
        let pod = |status: &str| format!("{web}\n{{kind: Pod, status: {{{status}}}}}");
        for (objects, expected) in [
            (web.to_string(), "it has no pods"),
            (pod("containerStatuses: [{state: {waiting: {reason: ErrImagePull, message: m}}}]"), "ErrImagePull: m"),
            (pod("containerStatuses: [{name: c, lastState: {terminated: {exitCode: 3}}}]"), "c exited with 3"),
            (pod("conditions: [{type: PodScheduled, status: 'False', message: no node}]"), "no node"),
            ("{kind: Job, spec: {template: {spec: {containers: [{readinessProbe: {}}]}}}, status: {conditions: [{type: Complete, status: 'True'}]}}".into(), "exited with 0"),
            ("{kind: Job, status: {ready: 1}}".into(), "works"),
            ("{kind: PersistentVolumeClaim}\n{kind: Event, type: Warning, message: no class}".into(), "no class"),
            ("{kind: Ingress, metadata: {annotations: {traefik.io/middlewares: a}}}".into(), "503"),
            (
                "{kind: HTTPRoute, status: {parents: [{conditions: [{type: Accepted, reason: NotAllowed}]}]}}".into(),
                "NotAllowed",
            ),
        ] {
            let objects: Vec<Value> = objects.lines().map(|line| serde_saphyr::from_str(line).unwrap()).collect();
            let cause = of(&objects[0], &objects.iter().cloned().collect()).map_or("works".into(), |(_, cause)| cause);
            assert!(cause.contains(expected), "{cause}");
        }
    }
}
