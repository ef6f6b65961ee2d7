//! Accepts or defers the resizes of pods, and limits the cgroups of all pods together.

use crate::assigned::assignment::Assignment;
use crate::{Shared, node};
use objects::needs::{self, Side};
use objects::resources::{Limits, set_sizes, sizes};
use objects::views::Pod;
use objects::{Event, Value};
use runtime::NodeLimits;
use runtime::cgroup_tree::Settings;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;

const CHECK_EVERY: Duration = Duration::from_secs(1);

type Pods = BTreeMap<String, watch::Sender<Assignment>>;

/// Gives a new version of a pod the size of the known one, and records the size that it asks for.
pub(crate) fn hold_back(new: &mut Assignment, known: &Assignment) {
    let (wanted, accepted) = (sizes(&new.pod), sizes(&known.pod));
    if wanted != accepted {
        set_sizes(&mut new.pod, &accepted);
        (new.wanted_sizes, new.resize_pending) = (Some(wanted), known.resize_pending.clone());
    }
}

/// Accepts the size that a pod asks for, if it fits.
pub(crate) fn decide(shared: &Shared, pods: &Pods, assignment: &mut Assignment) {
    let Some(wanted) = &assignment.wanted_sizes else { return };
    let (uid, mut resized) = (assignment.uid(), assignment.pod.clone());
    set_sizes(&mut resized, wanted);
    let others: Vec<_> = pods.iter().filter(|(other, _)| **other != uid).map(|(_, sender)| sender.borrow()).collect();
    let others = others.iter().filter(|other| other.holds_its_place()).map(|other| &other.pod);
    match podlife::resize::fits((&assignment.pod, &resized), others, &node::for_admission(&shared.node)) {
        Ok(()) => (assignment.pod, assignment.wanted_sizes, assignment.resize_pending) = (resized, None, None),
        Err(pending) => {
            if assignment.resize_pending.as_ref().is_none_or(|before| before.reason() != pending.reason()) {
                let reason = format!("Resize{}", pending.reason());
                shared.events.about_pod(&assignment.pod, Event::warning(&reason, &pending.message), "");
            }
            assignment.resize_pending = Some(pending);
        }
    }
}

/// Decides again for the pods that wait for room, the highest priority first.
pub(crate) fn reconsider(shared: &Shared) {
    let mut changed = Vec::new();
    {
        let pods = shared.pods.lock();
        let mut waiting: Vec<_> = pods.values().filter(|sender| sender.borrow().wanted_sizes.is_some()).collect();
        waiting.sort_by_key(|sender| std::cmp::Reverse(podlife::shutdown::priority(&sender.borrow().pod)));
        for sender in waiting {
            // Every writer of an assignment holds the lock on `pods`.
            let mut assignment = sender.borrow().clone();
            decide(shared, &pods, &mut assignment);
            if assignment != *sender.borrow() {
                changed.push(assignment.uid());
                sender.send_replace(assignment);
            }
        }
    }
    changed.iter().for_each(|uid| shared.pods.save(uid));
}

fn node_limits(shared: &Shared) -> NodeLimits {
    let (node, host) = (&shared.options.node, &shared.options.host);
    let request = |pod: &Value| needs::stated(pod, Side::Requests).get("cpu").copied().unwrap_or(0);
    let pods = shared.pods.lock();
    let assignments = pods.values().map(|sender| sender.borrow());
    let burstable =
        assignments.filter(|one| one.holds_its_place() && Pod::of(&one.pod).status().qos_class() == "Burstable");
    let limits = Limits {
        cpu_request_milli: node.cpu_for_pods_milli(),
        cpu_limit_milli: None,
        memory_limit: Some(node.memory_for_pods()).filter(|bytes| *bytes > 0),
    };
    NodeLimits {
        all: Settings { limits, pids: Some(node.machine.pids - host.reserved_pids).filter(|pids| *pids > 0) },
        burstable_cpu_milli: burstable.map(|one| request(&one.pod)).sum(),
        may_swap: host.pods_may_swap,
    }
}

pub(crate) async fn keep(shared: &Shared) {
    drop(shared.node.features.subscribe().wait_for(|features| features.resizing).await);
    let (mut applied, mut reported) = (None, String::new());
    loop {
        reconsider(shared);
        let limits = node_limits(shared);
        if applied != Some(limits) {
            match shared.options.runtime.limit_node(limits).await {
                Ok(()) => applied = Some(limits),
                Err(error) if error.to_string() == reported => {}
                Err(error) => {
                    reported = error.to_string();
                    tracing::warn!(%error, "failed to limit the cgroup of all pods");
                    shared.events.about_node(Event::warning("FailedNodeAllocatableEnforcement", &reported));
                }
            }
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}
