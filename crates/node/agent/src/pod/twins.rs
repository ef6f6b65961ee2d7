//! Starts a pod only after any other with its identity or its exclusive claim has stopped.
//!
//! Such twins exist after a restore or a forced deletion. `objects::settling` covers those on other workers.

use crate::Shared;
use crate::assigned::assignment::Assignment;
use objects::views::{Node, Object, Pod};
use objects::{Value, settling, storage};
use runtime::{ContainerState, SandboxInfo};
use std::sync::Arc;
use std::time::Duration;

pub(crate) const CHECK_EVERY: Duration = Duration::from_millis(250);

fn runs(sandbox: &SandboxInfo) -> bool {
    sandbox.containers.iter().any(|container| matches!(container.state, ContainerState::Running { .. }))
}

/// Why a pod without containers must not start yet. `pod_of` returns another pod of this worker by its UID.
fn obstacle(own: &Assignment, sandboxes: &[SandboxInfo], pod_of: impl Fn(&str) -> Option<Value>) -> Option<String> {
    if let Some(node) = own.objects.iter().find(|object| Object::of(object).kind() == settling::WAIT_KIND) {
        return Some(format!(
            "The cluster was restored, and node {} can still run an earlier instance of this pod. If that node is \
             powered off, delete it or give it the taint node.kubernetes.io/out-of-service",
            Node::of(node).name()
        ));
    }
    let (pod, claims) = (&own.pod, settling::exclusive_claims(&own.pod, &own.objects));
    let has_identity = settling::has_identity(pod);
    if !has_identity && claims.is_empty() {
        return None;
    }
    let is_twin = |other: &&SandboxInfo| {
        let shares_claim = || {
            // A pod whose assignment is lost has no spec here, and may have any claim.
            let Some(known) =
                pod_of(&other.uid).filter(|pod| *Pod::of(pod).spec().tree() != objects::json!({"containers": []}))
            else {
                return true;
            };
            storage::claims_of(Pod::of(&known))
                .iter()
                .any(|one| claims.iter().any(|name| one.claim.name == name.as_str()))
        };
        other.uid != Pod::of(pod).uid()
            && other.namespace == Pod::of(pod).namespace()
            && runs(other)
            && (other.name == Pod::of(pod).name() || (!claims.is_empty() && shares_claim()))
    };
    let twin = sandboxes.iter().find(is_twin)?;
    Some(format!("Waiting until pod {} with UID {} has stopped", twin.name, twin.uid))
}

/// As `obstacle`, for this worker now.
pub(crate) fn awaited(shared: &Shared, own: &Assignment) -> Option<String> {
    let sandboxes = shared.worlds.borrow().clone();
    obstacle(own, &sandboxes, |uid| shared.pods.lock().get(uid).map(|other| other.borrow().pod.clone()))
}

/// Reports `epoch` once the pods that its masters do not know have stopped. They are marked as removed by now.
pub(crate) fn settle(shared: &Arc<Shared>, epoch: u64) {
    if epoch <= 1 || *shared.connection.settled_epoch.borrow() >= epoch {
        return;
    }
    let mut unknown: Vec<String> =
        shared.pods.lock().iter().filter(|(_, pod)| pod.borrow().removed).map(|(uid, _)| uid.clone()).collect();
    let shared = shared.clone();
    tokio::spawn(async move {
        while !unknown.is_empty() {
            tokio::time::sleep(CHECK_EVERY).await;
            unknown.retain(|uid| shared.pods.lock().get(uid).is_some_and(|pod| pod.borrow().removed));
        }
        shared.connection.settled_epoch.send_modify(|settled| *settled = epoch.max(*settled));
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::ValueExt;
    use objects::{Timestamp, json};
    use runtime::ContainerInfo;

    fn sandbox(name: &str, state: ContainerState) -> SandboxInfo {
        let container = ContainerInfo {
            id: "c".into(),
            name: "c".into(),
            attempt: 0,
            image: "i".into(),
            image_id: "i".into(),
            state,
        };
        SandboxInfo {
            id: "s".into(),
            uid: "other".into(),
            name: name.into(),
            namespace: "n".into(),
            attempt: 0,
            ready: true,
            ips: Vec::new(),
            containers: vec![container],
        }
    }

    #[test]
    fn a_pod_waits_for_a_running_twin_and_for_an_unsettled_node() {
        let running = |name| [sandbox(name, ContainerState::Running { started: Timestamp(0) })];
        let plain = json!({"metadata": {"namespace": "n", "name": "db-0", "uid": "own"},
            "spec": {"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}});
        let mut member = plain.clone();
        member.set("metadata.ownerReferences", json!([{"kind": "StatefulSet"}]));
        let claim = |mode: &str| json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": {"accessModes": [mode]}});
        let waits = |pod: &Value, object: Value, others: &[SandboxInfo]| {
            let own = Assignment { pod: pod.clone(), objects: vec![object], ..Assignment::default() };
            obstacle(&own, others, |_| Some(plain.clone())).is_some()
        };
        assert!(waits(&member, claim("ReadWriteOnce"), &running("db-0")));
        assert!(!waits(&member, claim("ReadWriteOnce"), &running("db-1")));
        assert!(!waits(&member, claim("ReadWriteOnce"), &[sandbox("db-0", ContainerState::Created)]));
        assert!(!waits(&plain, claim("ReadWriteOnce"), &running("db-0")));
        assert!(waits(&plain, claim("ReadWriteOncePod"), &running("any")));
        let own = Assignment { pod: plain.clone(), objects: vec![claim("ReadWriteOncePod")], ..Assignment::default() };
        assert!(obstacle(&own, &running("any"), |_| None).is_some());
        assert!(obstacle(&own, &running("any"), |_| Some(json!({"spec": {"containers": [{}]}}))).is_none());
        assert!(waits(&member, json!({"kind": settling::WAIT_KIND, "metadata": {"name": "w2"}}), &[]));
    }
}
