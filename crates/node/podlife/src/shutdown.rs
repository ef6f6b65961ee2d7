//! Graceful node shutdown: all pods leave their Services, and then they stop in the order of their priority.
//!
//! A pod that always restarts stays on the node, and runs again after the boot. Any other running pod fails, because
//! its exit code would not mean that its work is done.
//! Rules: kubernetes.io/docs/concepts/cluster-administration/node-shutdown.

use crate::{Action, Memory, Step, World, grace, must_be_stopped, stop_all};
use objects::views::{Pod, RestartPolicy};
use objects::{Timestamp, Value};
use std::collections::BTreeMap;

const MESSAGE: &str = "Pod was terminated in response to imminent node shutdown.";

/// What the shutdown of its node means for one pod.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Halt {
    /// Pods of lower priority are stopping. Nothing of this pod starts or stops.
    Waiting,
    /// The pod is killed at this time.
    Until(Timestamp),
}

/// The pods that stop next, and their time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Turn {
    pub priority: i64,
    pub seconds: i64,
}

pub fn priority(pod: &Value) -> i64 {
    Pod::of(pod).spec().priority().unwrap_or(0)
}

/// The turn of the lowest priority among the pods that still run. Each later priority keeps the time that its pods
/// ask for, up to an equal share.
pub fn next_turn<'a>(running: impl Iterator<Item = &'a Value>, left_s: i64) -> Option<Turn> {
    let mut graces = BTreeMap::<i64, i64>::new();
    for pod in running {
        let longest = graces.entry(priority(pod)).or_default();
        *longest = grace(pod).max(*longest);
    }
    let share = left_s / i64::try_from(graces.len()).ok().filter(|n| *n > 0)?;
    let (priority, _) = graces.pop_first()?;
    Some(Turn { priority, seconds: left_s - graces.values().map(|grace| share.min(*grace)).sum::<i64>() })
}

/// Stops a pod that is not being deleted.
pub(crate) fn stop(pod: Pod, world: &World, until: Timestamp, memory: &mut Memory, now: Timestamp, step: &mut Step) {
    let own = now.plus_secs(grace(&pod.tree())).min(until);
    let leaves = *memory.leaves.insert(memory.leaves.map_or(own, |known| known.min(own)));
    if world.containers.iter().any(must_be_stopped) {
        let mut running = world.containers.iter().filter(|container| must_be_stopped(container));
        let can_finish = pod.spec().restart_policy() != RestartPolicy::Always
            || running.any(|container| crate::restart_policy::of(pod, &container.name) != RestartPolicy::Always);
        if can_finish && memory.evicted.is_none() {
            crate::evict(MESSAGE, true, memory);
        }
        stop_all(&pod.tree(), world, ((leaves.since_ms(now) + 999) / 1000).max(1), memory, now, step);
        if now < leaves {
            step.wake_at(leaves);
        }
    } else if let Some(sandbox) = world.sandbox.as_ref().filter(|sandbox| sandbox.ready) {
        step.actions.push(Action::StopSandbox { id: sandbox.id.clone() });
    }
}

/// The reason in the status of a pod that was ended with this message.
pub(crate) fn reason_of(message: &str) -> &'static str {
    if message == MESSAGE { "Terminated" } else { "Evicted" }
}
