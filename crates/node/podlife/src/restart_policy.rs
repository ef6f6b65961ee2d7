//! Decides whether a container runs again: by its rules, its own restart policy, or its pod's.
//!
//! The action `RestartAllContainers` supersedes the latest attempt of every container. Those attempts are stopped, and
//! then the pod starts over in the same sandbox. They stay in the runtime, so their logs remain readable.

use crate::{Memory, Observed, State, Step, World, hooks, must_be_stopped};
use objects::kinds::restart_rules::{self, Action};
use objects::views::{Container, ContainerStatus, NewCondition, Pod, RestartPolicy};
use objects::{Timestamp, Value};

/// The reason in the status of a superseded attempt that has exited.
pub(crate) const SUPERSEDED: &str = "RestartingAllContainers";
pub(crate) const SUPERSEDED_MESSAGE: &str = "The container is removed because RestartAllContainers in place";
/// It is true while a superseded attempt runs.
const CONDITION: &str = "AllContainersRestarting";
/// The exit code of a container that was lost with its host or its sandbox.
const LOST: i64 = 137;
/// The kubelet gives a superseded container this long, and runs no `preStop` hook.
const GRACE_S: i64 = 2;

fn find<'a>(pod: Pod<'a>, name: &str) -> Container<'a> {
    pod.spec().all_containers().find(|container| container.name() == name).unwrap_or_default()
}

/// The container's own policy, or else its pod's.
pub(crate) fn of<'a>(pod: Pod<'a>, name: &str) -> RestartPolicy<'a> {
    effective(pod, find(pod, name))
}

fn effective<'a>(pod: Pod<'a>, container: Container<'a>) -> RestartPolicy<'a> {
    let own = container.restart_policy();
    if own.as_str().is_empty() { pod.spec().restart_policy() } else { own }
}

/// Whether a container that is no sidecar runs again after an exit. `has_failed` can be true with the code 0.
pub(crate) fn applies(pod: Pod, name: &str, is_init: bool, code: i64, has_failed: bool) -> bool {
    decide(pod, find(pod, name), is_init, code, has_failed)
}

fn decide(pod: Pod, container: Container, is_init: bool, code: i64, has_failed: bool) -> bool {
    let is_complete_init = is_init && !has_failed;
    match restart_rules::action_for(container, code) {
        Some(Action::RestartAll) => true,
        _ if is_complete_init => false,
        Some(Action::Restart) => true,
        None => match effective(pod, container) {
            RestartPolicy::Never => false,
            RestartPolicy::OnFailure => has_failed,
            _ => true,
        },
    }
}

/// Whether any app container runs again after it was lost with its sandbox.
pub(crate) fn survives_loss(pod: Pod) -> bool {
    pod.spec().containers().iter().any(|container| decide(pod, container, false, LOST, true))
}

/// Whether a rule makes a container run again that has this status, and that the runtime no longer has.
pub(crate) fn has_rule_for_lost(pod: Pod, status: ContainerStatus) -> bool {
    if pod.spec().ephemeral_containers().iter().any(|container| container.name() == status.name()) {
        return false;
    }
    let last = if status.state().waiting().is_set() { status.last_state() } else { status.state() };
    let code = last.terminated().exit_code().unwrap_or(LOST);
    let restarts_all = |container| restart_rules::action_for(container, LOST) == Some(Action::RestartAll);
    is_reported_as_superseded(status)
        || restart_rules::action_for(find(pod, status.name()), code).is_some()
        || pod.spec().all_containers().any(restarts_all)
}

fn is_reported_as_superseded(status: ContainerStatus) -> bool {
    let last = status.last_state().terminated();
    last.reason() == SUPERSEDED && last.container_id() == status.container_id()
}

/// Takes over a restart of all containers from an earlier worker process.
pub(crate) fn resume(pod: Pod, memory: &mut Memory) {
    let is_stopping = pod.status().conditions().is_true(CONDITION);
    let statuses = pod.status().init_container_statuses().iter().chain(pod.status().container_statuses());
    let superseded = statuses.filter(|status| is_stopping || is_reported_as_superseded(*status));
    memory.superseded.extend(superseded.map(|status| status.container_id().to_string()));
}

/// Starts a restart of all containers if a rule asks for it, and stops the superseded attempts. Returns whether any of
/// those still runs.
pub(crate) fn stop_superseded(pod: Pod, world: &World, memory: &mut Memory, now: Timestamp, step: &mut Step) -> bool {
    if !restart_rules::can_restart_all(pod.spec()) {
        return false;
    }
    let containers = pod.spec().init_containers().iter().chain(pod.spec().containers());
    let attempts =
        Vec::from_iter(containers.filter_map(|container| Some((container, world.latest(container.name())?))));
    let is_trigger = |(container, attempt): &(Container, &Observed)| {
        let State::Exited { code, .. } = attempt.state else { return false };
        // A container that was stopped for a new image or size has not failed.
        let is_expected = memory.superseded.contains(&attempt.id) || memory.sizes.replaced.contains(&attempt.id);
        !is_expected && restart_rules::action_for(*container, code.into()) == Some(Action::RestartAll)
    };
    if attempts.iter().any(is_trigger) {
        let started = attempts.iter().filter(|(_, attempt)| attempt.state != State::Created);
        memory.superseded.extend(started.map(|(_, attempt)| attempt.id.clone()));
    }
    let running = Vec::from_iter(still_running(world, memory));
    for attempt in &running {
        let message = format!("Stopping container {} to restart all containers", attempt.name);
        hooks::end(&Value::Null, attempt, (GRACE_S, message), memory, now, step);
    }
    !running.is_empty()
}

fn still_running<'a>(world: &'a World, memory: &Memory) -> impl Iterator<Item = &'a Observed> {
    world.containers.iter().filter(|attempt| must_be_stopped(attempt) && memory.superseded.contains(&attempt.id))
}

/// Only a pod that can restart all of its containers has the condition.
pub(crate) fn condition(pod: Pod, world: &World, memory: &Memory, now: Timestamp) -> Option<Value> {
    if !restart_rules::can_restart_all(pod.spec()) {
        return None;
    }
    let new = match still_running(world, memory).next() {
        Some(_) => NewCondition::new(
            CONDITION,
            true,
            "RestartAllContainersStarted",
            "container exited with restart policy rule",
        ),
        None => NewCondition::new(CONDITION, false, "", ""),
    };
    let old = pod.status().conditions().find(CONDITION);
    let since = if old.status() == new.status { old.last_transition_time() } else { None };
    Some(new.since(since.unwrap_or(now)))
}
