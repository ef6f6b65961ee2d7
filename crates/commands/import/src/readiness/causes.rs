//! Why an object of the target does not work. Pure.

use crate::classify::group_and_kind;
use crate::inventory::Inventory;
use crate::{hold, pods};
use objects::compose::{DEPENDS_ON, Dependency, UNKEPT_VOLUME};
use objects::kinds::node::condition;
use objects::{Value, ValueExt, json};
use serde::Serialize;
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum State {
    /// It may still become ready.
    Waiting,
    Failed,
    Stopped,
    /// It is ready.
    Warning,
}

type Cause = Option<(State, String)>;

pub(super) fn is_checked(object: &Value) -> bool {
    match group_and_kind(object) {
        ("", "PersistentVolumeClaim") | ("networking.k8s.io", "Ingress") => true,
        ("", "Service") => object.text("spec.type") == "LoadBalancer",
        ("gateway.networking.k8s.io", kind) => kind == "Gateway" || kind.ends_with("Route"),
        _ => pods::template(object).is_some(),
    }
}

fn warnings<'a>(object: &'a Value, cluster: &'a Inventory) -> impl Iterator<Item = &'a Value> {
    let events = cluster.all("Event", object.text("metadata.namespace"));
    events
        .filter(|event| event.text("type") == "Warning" && event.at("involvedObject.uid") == object.at("metadata.uid"))
}

pub(crate) fn last_warning(object: &Value, cluster: &Inventory) -> Option<String> {
    let failures = warnings(object, cluster).filter(|event| event.text("reason") != UNKEPT_VOLUME);
    failures.max_by_key(|event| event.text("lastTimestamp")).map(|event| event.text("message").into())
}

fn message<'a>(object: &'a Value, ty: &str, status: &str) -> Option<&'a str> {
    let found =
        object.items("status.conditions").iter().find(|one| one.text("type") == ty && one.text("status") == status);
    found.map(|one| one.text("message"))
}

pub(crate) fn of_pod(pod: &Value, cluster: &Inventory) -> Option<String> {
    if pod.items("spec.schedulingGates").iter().any(|gate| gate.text("name") == DEPENDS_ON) {
        let all: Vec<Dependency> = serde_json::from_str(pod.annotation(DEPENDS_ON)?).ok()?;
        return Some(format!("it waits for {}", Vec::from_iter(all.into_iter().map(|one| one.name)).join(", ")));
    }
    let statuses = pod.items("status.initContainerStatuses").iter().chain(pod.items("status.containerStatuses"));
    for status in statuses.filter(|status| status.at("ready") != true) {
        let code =
            status.at("state.terminated.exitCode").as_i64().or(status.at("lastState.terminated.exitCode").as_i64());
        match (status.text("state.waiting.reason"), code) {
            ("" | "CrashLoopBackOff", Some(code)) => {
                let [namespace, name] = ["metadata.namespace", "metadata.name"].map(|path| pod.text(path));
                return Some(format!(
                    "{} exited with {code}; see `kubectl logs -n {namespace} {name}`",
                    status.text("name")
                ));
            }
            ("" | "ContainerCreating" | "PodInitializing", _) => {}
            (reason, _) => return Some(format!("{reason}: {}", status.text("state.waiting.message"))),
        }
    }
    let stated = message(pod, "PodScheduled", "False").or(pod.at("status.message").as_str());
    stated.map(String::from).or_else(|| last_warning(pod, cluster))
}

fn of_workload(workload: &Value, cluster: &Inventory) -> Cause {
    let (kind, namespace) = (workload.text("kind"), workload.text("metadata.namespace"));
    if hold::is_held(workload) {
        return Some((State::Stopped, format!("start it with `balsa start -n {namespace}`")));
    }
    let selector = workload.at("spec.selector");
    let selector = if kind == "ReplicationController" { json!({"matchLabels": selector}) } else { selector.clone() };
    let own = cluster.all("Pod", namespace).filter(|pod| *pod == workload || pods::selects(&selector, pod));
    let own = Vec::from_iter(own.filter(|pod| pod.at("metadata.deletionTimestamp").is_null()));
    let count = |path: &str| workload.at(path).as_i64().unwrap_or(0);
    let is_up = |pod: &Value| condition(pod, "Ready") == "True" || pod.text("status.phase") == "Succeeded";
    let is_observed = count("status.observedGeneration") >= count("metadata.generation");
    let has_replicas = |field: &str| workload.at("status").at(field).as_i64().unwrap_or(0) == count("spec.replicas");
    let is_ready = match kind {
        "CronJob" => true,
        "Pod" => is_up(workload),
        "Job" => {
            condition(workload, "Complete") == "True"
                || workload.at("spec.suspend") == true
                || count("status.ready") > 0
        }
        "DaemonSet" => is_observed && count("status.numberReady") >= count("status.desiredNumberScheduled").max(1),
        "Deployment" => is_observed && ["replicas", "updatedReplicas", "readyReplicas"].into_iter().all(has_replicas),
        _ => is_observed && has_replicas("readyReplicas"),
    };
    let has_probe = pods::containers(workload.at("spec.template.spec")).any(|one| one.at("readinessProbe").is_object());
    if has_probe && condition(workload, "Complete") == "True" {
        return Some((
            State::Stopped,
            "it has exited with 0; to run it again, delete the Job and repeat the import".into(),
        ));
    }
    if is_ready {
        let events =
            own.iter().flat_map(|pod| warnings(pod, cluster)).filter(|event| event.text("reason") == UNKEPT_VOLUME);
        let messages = Vec::from_iter(BTreeSet::from_iter(events.map(|event| event.text("message"))));
        return (!messages.is_empty()).then(|| (State::Warning, messages.join(". ")));
    }
    if let Some(why) = message(workload, "Failed", "True") {
        return Some((State::Failed, why.into()));
    }
    let of_pods = own.iter().filter(|pod| !is_up(pod)).find_map(|pod| of_pod(pod, cluster));
    let cause = of_pods
        .or(message(workload, "ReplicaFailure", "True").map(String::from))
        .or_else(|| last_warning(workload, cluster));
    Some((
        State::Waiting,
        cause.unwrap_or(if own.is_empty() { "it has no pods" } else { "its pods are starting" }.into()),
    ))
}

fn of_claim(claim: &Value, cluster: &Inventory) -> Cause {
    if claim.text("status.phase") == "Bound" {
        return None;
    }
    let mut pods = cluster.all("Pod", claim.text("metadata.namespace"));
    let is_wanted = pods.any(|pod| pods::claims(pod.at("spec")).any(|name| name == claim.text("metadata.name")));
    Some(match last_warning(claim, cluster) {
        Some(why) => (State::Waiting, why),
        None if is_wanted => (State::Waiting, "it is not bound yet".into()),
        None => (State::Stopped, "it is not bound, because no pod or copy has used it".into()),
    })
}

fn of_address(object: &Value, cluster: &Inventory) -> Cause {
    if !object.items("status.loadBalancer.ingress").is_empty() {
        return None;
    }
    Some((State::Waiting, last_warning(object, cluster).unwrap_or("it has no address".into())))
}

fn of_ingress(ingress: &Value, cluster: &Inventory) -> Cause {
    let namespace = ingress.text("metadata.namespace");
    if let Some(reading) = crate::ingress::read(ingress, cluster).filter(|reading| reading.is_closed) {
        return Some((State::Failed, [reading.problems, reading.unresolved].concat().join("; ")));
    }
    for backend in objects::kinds::ingress::backends(ingress).map(|backend| backend.at("service")) {
        let (name, port) = (backend.text("name"), backend.at("port"));
        let is_it = |one: &Value| {
            if port.at("name").is_null() {
                one.at("port") == port.at("number")
            } else {
                one.at("name") == port.at("name")
            }
        };
        let has_port = |service: &Value| {
            service.text("spec.type") == "ExternalName" || service.items("spec.ports").iter().any(is_it)
        };
        if cluster.knows("Service", namespace) && !cluster.get("Service", namespace, name).is_some_and(has_port) {
            return Some((State::Failed, format!("there is no Service {name} with the port {port}")));
        }
    }
    of_address(ingress, cluster).or_else(|| Some((State::Warning, last_warning(ingress, cluster)?)))
}

fn of_route(route: &Value) -> Cause {
    let parts = route.items("status.parents").iter().chain(route.items("status.listeners")).chain([route.at("status")]);
    let conditions = parts.flat_map(|part| part.items("conditions"));
    let required =
        Vec::from_iter(conditions.filter(|one| ["Accepted", "ResolvedRefs", "Programmed"].contains(&one.text("type"))));
    if required.is_empty() {
        return Some((State::Waiting, "no controller has accepted it".into()));
    }
    let unmet = required.iter().find(|one| one.text("status") != "True")?;
    Some((State::Waiting, format!("{}: {}", unmet.text("reason"), unmet.text("message"))))
}

/// `None` for an object that works.
pub(crate) fn of(object: &Value, cluster: &Inventory) -> Cause {
    match object.text("kind") {
        "PersistentVolumeClaim" => of_claim(object, cluster),
        "Ingress" => of_ingress(object, cluster),
        "Service" => of_address(object, cluster),
        kind if pods::WORKLOADS.contains(&kind) => of_workload(object, cluster),
        _ => of_route(object),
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
