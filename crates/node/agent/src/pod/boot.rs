//! Holds back the stored pods that `podlife::boot` does not let start without a master.

use crate::assigned::assignment::{Assignment, Hold};
use objects::node_failure::RECREATE_KIND;
use objects::views::{Object, Pod};
use podlife::boot::{self, Context, MASTER_WAIT_MS, Start};
use runtime::SandboxInfo;
use std::time::Duration;
use tokio::time::Instant;

/// The hold of a stored pod at the worker's start. A pod whose sandbox still runs has none.
pub(super) fn hold(assignment: &Assignment, sandboxes: &[SandboxInfo], wait: Option<Duration>) -> Option<Hold> {
    let pod = Pod::of(&assignment.pod);
    if sandboxes.iter().any(|sandbox| sandbox.uid == pod.uid() && sandbox.ready) {
        return None;
    }
    let is_recreated = assignment.objects.iter().any(|object| Object::of(object).kind() == RECREATE_KIND);
    match boot::start(pod, Context { is_pinned: assignment.is_pinned(), is_recreated }) {
        Start::AtOnce => None,
        Start::AfterWait => {
            Some(Hold::Until(Instant::now() + wait.unwrap_or(Duration::from_millis(MASTER_WAIT_MS as u64))))
        }
        Start::AfterMaster => Some(Hold::UntilMaster),
    }
}

/// Why the pod must not start yet.
pub(super) fn obstacle(assignment: &Assignment) -> Option<String> {
    const CAUSE: &str = "The pod's processes were lost, and it may have been replaced on another node";
    match assignment.hold? {
        Hold::Until(until) if Instant::now() >= until => None,
        Hold::Until(_) => Some(format!("{CAUSE}. It starts when a master responds, or after bootWaitSeconds")),
        Hold::UntilMaster => Some(format!("{CAUSE}. It starts when a master responds")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[tokio::test(start_paused = true)]
    async fn a_pod_is_held_only_if_its_sandbox_was_lost() {
        let stored = |owners| Assignment {
            pod: json!({"metadata": {"uid": "u", "ownerReferences": owners}}),
            ..Assignment::default()
        };
        let mut member = stored(json!([{"apiVersion": "apps/v1", "kind": "StatefulSet", "controller": true}]));
        let mut bare = stored(json!([]));
        let sandbox = |ready| SandboxInfo {
            id: "s".into(),
            uid: "u".into(),
            name: "p".into(),
            namespace: "n".into(),
            attempt: 0,
            ready,
            ips: Vec::new(),
            containers: Vec::new(),
        };
        assert_eq!(hold(&member, &[sandbox(true)], None), None);
        member.hold = hold(&member, &[sandbox(false)], None);
        bare.hold = hold(&bare, &[], None);
        tokio::time::advance(Duration::from_secs(59)).await;
        assert!(obstacle(&bare).is_some());
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(obstacle(&bare).is_none() && obstacle(&member).is_some());
    }
}
