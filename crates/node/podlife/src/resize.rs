//! In-place resize: whether a new size fits the node, and bringing the cgroups to the size that was accepted.
//!
//! The pod that `step` sees has its accepted size. A size that is not accepted is only a `Pending` condition.
//! Rules: kubernetes.io/docs/tasks/configure-pod-container/resize-container-resources.

use crate::{Action, Memory, Node, Note, Observed, Step, World, must_be_stopped, status};
use objects::kinds::pod_resources::restarts_for;
use objects::needs::{self, Side, amounts};
use objects::resources::{self, COMPUTE, INFEASIBLE, Limits, RESIZE_IN_PROGRESS, RESIZE_PENDING, has_pod_level};
use objects::views::{Condition, Container, ContainerStatus, Pod, PodStatus};
use objects::{Timestamp, Value, ValueExt, json};
use std::collections::{BTreeMap, BTreeSet};

/// The pause after a failed attempt.
const RETRY_MS: i64 = 5_000;

/// Why a new size is not accepted.
#[derive(Clone, Debug, PartialEq)]
pub struct Pending {
    /// The size exceeds the node. Otherwise, other pods are in the way.
    pub is_infeasible: bool,
    pub message: String,
}

/// What is known of the sizes that are in effect.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sizes {
    /// The limits of the pod's cgroup; `None` after a restart of the worker.
    pod: Option<Limits>,
    /// By container name: an attempt, and its `resources`.
    containers: BTreeMap<String, (u32, Value)>,
    /// The IDs of the containers that are restarted for their new size or image.
    pub(crate) replaced: BTreeSet<String>,
    failure: Option<(Timestamp, String)>,
}

impl Pending {
    pub fn reason(&self) -> &'static str {
        if self.is_infeasible { INFEASIBLE } else { "Deferred" }
    }
}

/// Whether `resized`, the pod `current` with a new size, fits next to the other pods of the node.
pub fn fits<'a>(
    (current, resized): (&Value, &Value),
    others: impl Iterator<Item = &'a Value>,
    node: &Node,
) -> Result<(), Pending> {
    let mut used = needs::Resources::new();
    others.for_each(|other| needs::add(&mut used, &needs::requests(other)));
    let (before, after) = (needs::stated(current, Side::Requests), needs::stated(resized, Side::Requests));
    let mut verdict = Ok(());
    for resource in COMPUTE {
        let of = |amounts: &needs::Resources| amounts.get(resource).copied().unwrap_or(0);
        let (wanted, used, capacity) = (of(&after), of(&used), of(&node.allocatable));
        if wanted <= of(&before) {
            continue;
        }
        if wanted > capacity {
            let message =
                format!("Node didn't have enough capacity: {resource}, requested: {wanted}, capacity: {capacity}");
            return Err(Pending { is_infeasible: true, message });
        }
        if used.saturating_add(wanted) > capacity {
            let message = format!(
                "Node didn't have enough resource: {resource}, requested: {wanted}, used: {used}, capacity: {capacity}"
            );
            verdict = Err(Pending { is_infeasible: false, message });
        }
    }
    verdict
}

impl Sizes {
    /// Records that a sandbox is started with the pod's current size.
    pub(crate) fn starts_sandbox(&mut self, pod: &Value) {
        self.pod = Some(Limits::of_pod(pod));
    }

    /// Records that an attempt is started with the container's current size.
    pub(crate) fn starts(&mut self, container: &Value, attempt: u32) {
        let container = Container::of(container);
        self.containers.insert(container.name().into(), (attempt, container.resources().to_value()));
    }

    /// The `resources` that are in effect for an attempt. Those of an earlier worker are in the pod's status.
    fn actual<'a>(&'a self, pod: &'a Value, container: &'a Value, attempt: &Observed) -> &'a Value {
        if let Some((number, resources)) = self.containers.get(&attempt.name)
            && *number == attempt.attempt
        {
            return resources;
        }
        match status::old_status(pod, &attempt.name) {
            Some(old) if ContainerStatus::of(old).container_id() == attempt.id && old["resources"].is_object() => {
                &old["resources"]
            }
            _ => &container["resources"],
        }
    }

    /// The resources in which a running attempt differs from its container.
    fn changed(&self, pod: &Value, container: &Value, attempt: &Observed) -> Vec<&'static str> {
        let (actual, wanted) = (self.actual(pod, container, attempt), Container::of(container).resources());
        let amount = |resources: &Value, side: Side, name: &str| amounts(resources.at(side.name())).get(name).copied();
        let differs = |name: &&str| {
            Side::BOTH.iter().any(|side| amount(actual, *side, name) != amount(&wanted.tree(), *side, name))
        };
        if *actual == *wanted.tree() { Vec::new() } else { COMPUTE.into_iter().filter(differs).collect() }
    }
}

fn running<'a>(pod: &'a Value, world: &'a World) -> impl Iterator<Item = (&'a Value, &'a Observed)> {
    let attempts = resources::containers(pod)
        .filter_map(|container| Some((container, world.latest(Container::of(container).name())?)));
    attempts.filter(|(_, attempt)| must_be_stopped(attempt))
}

/// Applies the accepted size to a pod that has a sandbox.
pub(crate) fn run(pod: &Value, world: &World, memory: &mut Memory, now: Timestamp, step: &mut Step) {
    if !memory.support.resizing {
        return;
    }
    let sizes = &mut memory.sizes;
    let pod_changed = sizes.pod != Some(Limits::of_pod(pod));
    let mut containers = Vec::new();
    for (container, attempt) in running(pod, world) {
        let changed = sizes.changed(pod, container, attempt);
        if changed.iter().any(|resource| restarts_for(container, resource)) {
            sizes.replaced.insert(attempt.id.clone());
        } else if !changed.is_empty() || (pod_changed && has_pod_level(Pod::of(pod).spec())) {
            containers.push(attempt.name.clone());
        }
    }
    match &sizes.failure {
        Some((at, _)) if *at <= now && now < at.plus_ms(RETRY_MS) => step.wake_at(at.plus_ms(RETRY_MS)),
        // After a failure, some limits may be those of a size that has since been taken back.
        Some(_) => {
            let kept = running(pod, world).filter(|(_, attempt)| !sizes.replaced.contains(&attempt.id));
            step.actions.push(Action::Resize { containers: kept.map(|(_, attempt)| attempt.name.clone()).collect() });
        }
        None if pod_changed || !containers.is_empty() => step.actions.push(Action::Resize { containers }),
        None => {}
    }
}

/// Records the result of `Action::Resize`.
pub fn resized(
    (pod, world): (&Value, &World),
    containers: &[String],
    result: Result<(), String>,
    memory: &mut Memory,
    now: Timestamp,
) -> Option<Note> {
    let note = |ty, reason, message| Note { ty, reason, message, container: String::new() };
    let sizes = &mut memory.sizes;
    if let Err(why) = result {
        let is_new = sizes.failure.replace((now, why.clone())).is_none_or(|(_, before)| before != why);
        return is_new.then(|| note("Warning", "ResizeError", format!("Pod resize error: {why}")));
    }
    let limits = Limits::of_pod(pod);
    let mut has_changed = sizes.pod.replace(limits).is_some_and(|before| before != limits);
    for (container, attempt) in running(pod, world).filter(|(_, attempt)| containers.contains(&attempt.name)) {
        has_changed |= !sizes.changed(pod, container, attempt).is_empty();
        sizes.starts(container, attempt.attempt);
    }
    sizes.failure = None;
    has_changed.then(|| note("Normal", "ResizeCompleted", "Pod resize completed".into()))
}

/// Adds the sizes to the status of a container.
pub(crate) fn describe(pod: &Value, container: &Value, world: &World, memory: &Memory, status: &mut Value) {
    let Some(attempt) = world.latest(Container::of(container).name()) else { return };
    let actual = if must_be_stopped(attempt) {
        memory.sizes.actual(pod, container, attempt)
    } else {
        &Container::of(container).resources().tree()
    };
    ContainerStatus::edit(status).resources().set(if actual.is_object() { actual.clone() } else { json!({}) });
    if Side::Requests.of(container).is_object() {
        ContainerStatus::edit(status).allocated_resources().set(Side::Requests.of(container).clone());
    }
}

/// Adds the pod's own size and the resize conditions to its status.
pub(crate) fn describe_pod(pod: &Value, world: &World, memory: &Memory, now: Timestamp, status: &mut Value) {
    let sizes = &memory.sizes;
    let pod_lags = sizes.failure.is_some() || sizes.pod.is_some_and(|limits| limits != Limits::of_pod(pod));
    if has_pod_level(Pod::of(pod).spec()) {
        let is_old = pod_lags && Pod::of(pod).status().resources().is_object();
        PodStatus::edit(status)
            .resources()
            .set(pod.at(if is_old { "status.resources" } else { "spec.resources" }).clone());
        PodStatus::edit(status)
            .allocated_resources()
            .set(Value::Object(Side::Requests.of(&pod["spec"]).as_object().cloned().unwrap_or_default()));
    }
    if ["Succeeded", "Failed"].contains(&PodStatus::of(status).phase().as_str()) {
        return;
    }
    let mut conditions = PodStatus::of(status).conditions().to_vec();
    let mut add = |ty: &str, cause: Option<(&str, &str)>| {
        let since = Pod::of(pod).status().conditions().find(ty).last_transition_time().unwrap_or(now).rfc3339();
        let mut condition = json!({"type": ty, "status": "True", "lastProbeTime": null, "lastTransitionTime": since});
        if let Some((reason, message)) = cause {
            Condition::edit(&mut condition).reason().set(reason);
            Condition::edit(&mut condition).message().set(message);
        }
        conditions.push(condition);
    };
    if let Some(pending) = &memory.resize_pending {
        add(RESIZE_PENDING, Some((pending.reason(), &pending.message)));
    }
    if pod_lags || running(pod, world).any(|(container, attempt)| !sizes.changed(pod, container, attempt).is_empty()) {
        add(RESIZE_IN_PROGRESS, sizes.failure.as_ref().map(|(_, why)| ("Error", why.as_str())));
    }
    PodStatus::edit(status).conditions().set(conditions);
}
