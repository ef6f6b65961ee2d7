//! Finished pods that nobody removed: when there are too many, the namespace with the most loses its oldest.
//!
//! Rules: kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle (garbage collection of Pods).

use crate::{Context, Definition, Plan};
use objects::{Record, registry};
use std::sync::Arc;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "finished-pods",
    watches: &[(registry::POD, |event, _| Vec::from_iter((has_ended(event) && event.new.is_some()).then(all_pods)))],
    other_keys: |_| vec![all_pods()],
    reconcile: |_, context| reconcile(context),
    ..Definition::BASE
};

/// Kubernetes' default of `terminated-pod-gc-threshold`.
pub(crate) const FINISHED_MAX: usize = 12_500;
/// Removed in one plan; what that changes brings the next.
const BURST_MAX: usize = 500;

/// The one key of this controller.
fn all_pods() -> objects::Key {
    objects::Key::new(registry::POD, "", "")
}

/// Whether an event removes a pod, or moves it to a final phase.
pub(crate) fn has_ended(event: &state::Event) -> bool {
    let is_finished = |pod: &Arc<Record>| matches!(pod.header.phase.as_deref(), Some("Succeeded" | "Failed"));
    event.new.as_ref().is_none_or(|new| is_finished(new) && !event.old.as_ref().is_none_or(is_finished))
}

pub(crate) fn reconcile(context: &mut Context) -> Plan {
    excess(context, FINISHED_MAX)
}

pub(crate) fn excess(context: &Context, finished_max: usize) -> Plan {
    let mut plan = Plan::default();
    let is_finished = |pod: &&Arc<Record>| {
        pod.header.deletion.is_none() && matches!(pod.header.phase.as_deref(), Some("Succeeded" | "Failed"))
    };
    let mut finished: Vec<&Arc<Record>> = context.view.list(registry::POD, "", None).filter(is_finished).collect();
    if finished.len() <= finished_max {
        return plan;
    }
    finished.sort_by_key(|pod| (pod.header.created, pod.key.clone()));
    let excess =
        stdx::excess::of_largest(finished.iter().map(|pod| (pod.key.namespace.as_str(), 1)), finished_max as u64);
    excess.iter().take(BURST_MAX).for_each(|position| plan.delete(finished[*position], Some(0)));
    if excess.len() > BURST_MAX {
        plan.wake_after(0);
    }
    plan
}
