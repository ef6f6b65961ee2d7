//! The condition `Unused` of a bound claim, whose transition time shows since when no pod has needed the claim.

use crate::Context;
use crate::workloads::workload::is_finished;
use objects::storage::{self, ClaimUse};
use objects::views::{NewCondition, PersistentVolumeClaim};
use objects::{Record, Value, registry};

const CONDITION: &str = "Unused";

/// A pod that has no node yet counts, and a finished one does not.
fn is_used_by(claim: &Record, pod: &Record) -> bool {
    if is_finished(pod) {
        return false;
    }
    let is_this = |used: &ClaimUse| used.claim == claim.key;
    storage::claims_of(pod.view()).iter().any(is_this)
}

/// Sets the condition in `claim`, which is the new version of `record`.
pub(super) fn update(record: &Record, claim: &mut Value, context: &Context) {
    if record.header.deletion.is_some() {
        return;
    }
    let mut pods = context.view.list(registry::POD, &record.key.namespace, None);
    let condition = if pods.any(|pod| is_used_by(record, pod)) {
        NewCondition::new(CONDITION, false, "PodUsingPVC", "A pod is currently referencing this PVC")
    } else {
        NewCondition::new(CONDITION, true, "NoPodsUsingPVC", "No pods are currently referencing this PVC")
    };
    PersistentVolumeClaim::edit(claim).status().conditions().update(condition, context.now);
}
