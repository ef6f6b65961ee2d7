//! Fails a pod whose task has panicked, and stops its containers.

use crate::assigned::assignment::{Assignment, Evicted};
use crate::{Shared, pod};
use objects::kinds::pod::OBSERVATION;
use objects::views::{Container, List, Pod};
use objects::{Event, Value, ValueExt, json};
use std::sync::Arc;
use stdx::contain::{self, Unit};
use tokio::sync::watch;

/// The reason in the pod's status and event.
pub(crate) const REASON: &str = "InternalError";
const GRACE_S: i64 = 30;
/// Higher than the number of any report that the failed task has sent.
const FIRST_SEQUENCE: u64 = 1 << 32;

/// The assignment without the fields that could have caused the panic, and with the decision to stop the pod.
pub(crate) fn reduced(assignment: Assignment, boot_id: &str, message: &str) -> Assignment {
    let whole = Pod::of(&assignment.pod);
    let names = |list: List<Container>| -> Vec<Value> {
        list.iter().map(|one| json!({"name": one.name(), "image": one.image()})).collect()
    };
    let mut pod = json!({
        "metadata": {
            "name": whole.name(), "namespace": whole.namespace(), "uid": assignment.uid(),
            "annotations": {OBSERVATION: format!("{boot_id}/{FIRST_SEQUENCE}")},
        },
        "spec": {"containers": names(whole.spec().containers()), "initContainers": names(whole.spec().init_containers()), "terminationGracePeriodSeconds": GRACE_S},
    });
    for field in ["metadata.deletionTimestamp", "status.startTime", "status.phase"] {
        if let Some(text) = assignment.pod.at(field).as_str() {
            pod.set(field, text);
        }
    }
    if whole.status().reason() == REASON {
        Pod::edit(&mut pod).status().set(whole.status().to_value());
    }
    let evicted = Some(Evicted { message: message.into(), is_disruption: false });
    Assignment { pod, objects: Vec::new(), shared: Vec::new(), evicted, ..assignment }
}

/// Runs a pod's task inside a panic boundary, until the pod is gone.
pub(crate) async fn live(shared: &Arc<Shared>, mut assigned: watch::Receiver<Assignment>) {
    let Err(panic) = contain::future(Unit::Pod, Box::pin(pod::live(shared, assigned.clone(), None))).await else {
        return;
    };
    let message = format!("The worker cannot run this pod: {panic}");
    let failing = async {
        let named = reduced(assigned.borrow().clone(), "", "");
        tracing::error!(pod = named.uid(), "a pod caused a panic and is being stopped");
        shared.events.about_pod(&named.pod, Event::warning(REASON, &message), "");
        pod::live(shared, assigned.clone(), Some(&message)).await;
    };
    if contain::future(Unit::Pod, Box::pin(failing)).await.is_err() {
        // Once the pod is forgotten, the next complete set of assignments removes its sandbox.
        drop(assigned.wait_for(|assignment| assignment.removed).await);
    }
}
