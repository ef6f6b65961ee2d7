//! Evicts the pods of a node. Each workload loses one pod at a time, also without a disruption budget.

use anyhow::Result;
use cli_support::eprintln;
use cli_support::text::printable;
use objects::views::{Object, Pod};
use objects::{Timestamp, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use volume_commands::api::{Api, Name};

/// A replacement that is not ready by then no longer delays the next eviction.
const START_MAX_MS: i64 = 120_000;
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The kind and the UID.
fn controller(pod: &Value) -> Option<(&str, &str)> {
    let mut owners = Object::of(pod).metadata().owner_references().iter();
    owners.find(|owner| owner.controller() == Some(true)).map(|owner| (owner.kind(), owner.uid()))
}

/// A DaemonSet's pods stop with the worker.
pub(crate) fn must_leave(pod: &Value) -> bool {
    !Pod::of(pod).status().phase().is_finished()
        && Pod::of(pod).metadata().deletion_grace_period_seconds() != Some(0)
        && controller(pod).is_none_or(|(kind, _)| kind != "DaemonSet")
}

fn is_terminating(pod: &Value) -> bool {
    Object::of(pod).metadata().deletion_timestamp().is_some()
}

/// Whether the workload of a pod on `node` is still replacing an earlier one.
fn must_wait(pod: &Value, siblings: &[Value], node: &str, now: Timestamp) -> bool {
    let is_replacing = |other: &Value| {
        let view = Pod::of(other);
        if view.spec().node_name() == node {
            return is_terminating(other);
        }
        let is_young = view.metadata().creation_timestamp().is_some_and(|at| now.since_ms(at) < START_MAX_MS);
        is_young && !is_terminating(other) && !view.status().conditions().is_true("Ready")
    };
    let mut own = siblings.iter().filter(|other| must_leave(other) && controller(other) == controller(pod));
    controller(pod).is_some() && own.any(is_replacing)
}

/// Returns when the pods that the node has now are gone. A pod that tolerates the cordon can come back.
pub(crate) fn run(api: &Api, node: &str) -> Result<()> {
    let uid = |pod: &Value| Object::of(pod).uid().to_string();
    let (first, mut reported) = (BTreeSet::from_iter(api.pods_on(node)?.iter().map(uid)), BTreeSet::new());
    loop {
        let mut pods = api.pods_on(node)?;
        pods.retain(|pod| must_leave(pod) && first.contains(&uid(pod)));
        if pods.is_empty() {
            return Ok(());
        }
        let (mut namespaces, mut served) = (BTreeMap::new(), BTreeSet::new());
        for pod in pods.iter().filter(|pod| !is_terminating(pod)) {
            let name = Name::of(pod);
            if !namespaces.contains_key(&name.namespace) {
                namespaces.insert(name.namespace.clone(), api.pods_in(&name.namespace)?);
            }
            let siblings = namespaces.get(&name.namespace).map_or(&[][..], Vec::as_slice);
            if must_wait(pod, siblings, node, cli_support::now())
                || controller(pod).is_some_and(|owner| served.contains(&owner))
            {
                continue;
            }
            match api.evict(pod)? {
                None => {
                    eprintln!("Evicted pod {name}.");
                    served.extend(controller(pod));
                }
                Some(why) if reported.insert(uid(pod)) => eprintln!("Waiting to evict pod {name}: {}", printable(&why)),
                Some(_) => {}
            }
        }
        std::thread::sleep(LOOK_EVERY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn a_workload_loses_its_next_pod_after_the_replacement_of_the_last() {
        let pod = |owner: &str, node: &str, mut metadata: Value, ready: &str| {
            metadata["ownerReferences"] = json!([{"kind": "ReplicaSet", "uid": owner, "controller": true}]);
            metadata["creationTimestamp"] = Timestamp(0).rfc3339().into();
            json!({"metadata": metadata, "spec": {"nodeName": node}, "status": {"conditions": [{"type": "Ready", "status": ready}]}})
        };
        let waits =
            |other: Value, now_ms| must_wait(&pod("w", "a", json!({}), "True"), &[other], "a", Timestamp(now_ms));
        assert!(waits(pod("w", "a", json!({"deletionTimestamp": Timestamp(0).rfc3339()}), "True"), 0));
        assert!(waits(pod("w", "b", json!({}), "False"), 0) && waits(pod("w", "", json!({}), "False"), 0));
        assert!(!waits(pod("w", "b", json!({}), "False"), START_MAX_MS));
        assert!(!waits(pod("w", "b", json!({}), "True"), 0) && !waits(pod("other", "b", json!({}), "False"), 0));
    }
}
