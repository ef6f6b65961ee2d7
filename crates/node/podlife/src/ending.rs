//! The order in which a pod's containers end: the pod leaves its Services, then the containers stop, then the
//! sidecars stop in the reverse order of their start.
//!
//! Rules: kubernetes.io/docs/concepts/workloads/pods/sidecar-containers.

use crate::{Action, Memory, Observed, State, Step, World, must_be_stopped};
use objects::Timestamp;
use objects::kinds::pod::is_sidecar;
use objects::views::{ConditionStatus, Pod};

/// The longest wait for the other workers to remove a pod from its Services.
pub const DETACH_MAX_MS: i64 = 2_000;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Detach {
    #[default]
    NotAsked,
    Until(Timestamp),
    Done,
}

/// Records that the wait of `Action::Detach` is over.
pub fn detached(memory: &mut Memory) {
    if memory.detach != Detach::NotAsked {
        memory.detach = Detach::Done;
    }
}

/// Whether a container may be signalled now. If a Service selects the pod, the first call starts the wait.
pub(crate) fn is_detached(memory: &mut Memory, now: Timestamp, step: &mut Step) -> bool {
    if memory.detach == Detach::NotAsked && memory.is_selected {
        memory.detach = Detach::Until(now.plus_ms(DETACH_MAX_MS));
        step.actions.push(Action::Detach);
    }
    match memory.detach {
        // The second condition fails if the clock was set back.
        Detach::Until(deadline) if now < deadline && deadline.since_ms(now) <= DETACH_MAX_MS => {
            step.wake_at(deadline);
            false
        }
        _ => true,
    }
}

/// The running containers that are stopped next. When the grace period is over, that is all of them.
pub(crate) fn next_to_stop<'a>(pod: Pod, world: &'a World, is_overdue: bool) -> Vec<&'a Observed> {
    let inits = pod.spec().init_containers();
    let sidecar_rank =
        |one: &Observed| inits.iter().position(|init| is_sidecar(&init.tree()) && init.name() == one.name);
    let rank = |one: &Observed| if is_overdue { usize::MAX } else { sidecar_rank(one).unwrap_or(usize::MAX) };
    let running = || world.containers.iter().filter(|one| must_be_stopped(one));
    let last = running().map(rank).max();
    running().filter(|one| Some(rank(one)) == last).collect()
}

/// Whether a container that is stopped because its sandbox was lost has not done its work, whatever its exit code.
///
/// The kubelet selects the containers to restart before it stops them. If the pod has init containers, it selects only
/// those, and the exit codes of the others decide later.
pub(crate) fn must_rerun(pod: Pod, container: &str) -> bool {
    let inits = pod.spec().init_containers();
    inits.is_empty() || inits.iter().any(|init| init.name() == container)
}

/// Takes over the containers that an earlier worker process was stopping because their sandbox was lost.
pub(crate) fn resume(pod: Pod, memory: &mut Memory) {
    let status = pod.status();
    if status.conditions().find("PodReadyToStartContainers").status() == ConditionStatus::False {
        let all = status.init_container_statuses().iter().chain(status.container_statuses().iter());
        let running = all.filter(|one| one.state().running().is_set() && must_rerun(pod, one.name()));
        memory.interrupted.extend(running.map(|one| (one.container_id().to_string(), Timestamp(0))));
    }
}

/// A probe also fails if its container has just exited. Such a container was not stopped, so its exit code counts.
pub(crate) fn forget_uninterrupted(world: &World, memory: &mut Memory) {
    memory.interrupted.retain(|id, since| match world.containers.iter().find(|one| one.id == *id) {
        Some(Observed { state: State::Exited { finished, .. }, .. }) => *finished >= *since,
        other => other.is_some(),
    });
}
