//! Keeps a pod from running twice after a restore or a recovery.
//!
//! The new epoch has lost some writes, so any worker can still run a pod that the masters do not know. Each worker
//! reports the epoch for which it has stopped those. Until all have, a pod that must be unique is assigned together
//! with an object of the kind `WAIT_KIND`, and its worker does not start it.

use crate::views::{PersistentVolumeClaim, Pod};
use crate::{Value, storage};

/// On a Node: the newest epoch for which its worker has stopped the pods that the masters do not know.
pub const SETTLED_EPOCH: &str = "balsa.dev/settled-epoch";
/// The object has the name of a node that has not settled.
pub const WAIT_KIND: &str = "UnsettledNode";

/// Whether the name of the pod is an identity that only one process may have.
pub fn has_identity(pod: &Value) -> bool {
    Pod::of(pod).metadata().owner_references().iter().any(|owner| owner.kind() == "StatefulSet")
}

/// The names of the pod's `ReadWriteOncePod` claims. `objects` has its claims, among others.
pub fn exclusive_claims(pod: &Value, objects: &[Value]) -> Vec<String> {
    let is_exclusive = |object: &PersistentVolumeClaim| {
        object.kind() == "PersistentVolumeClaim" && object.spec().access_modes().contains("ReadWriteOncePod")
    };
    let mut names: Vec<String> =
        objects.iter().map(PersistentVolumeClaim::of).filter(is_exclusive).map(|claim| claim.name().into()).collect();
    let used = storage::claims_of(Pod::of(pod));
    names.retain(|name| used.iter().any(|one| one.claim.name == name.as_str()));
    names
}
