//! The marks that `balsa node drain` leaves on a node and on its pods.

use crate::Record;

/// On a Node from `balsa node drain` until `balsa node resume`. The value lists what the drain has set.
pub const DRAINED: &str = "balsa.dev/drained";
/// A label of a pod, whose value is the pod's UID. Its ReplicaSet starts a replacement, and deletes the pod once that is
/// available. A template cannot have the UID, so it cannot cause endless replacements.
pub const REPLACE_FIRST: &str = "balsa.dev/replace-first";

pub fn is_replaced_first(pod: &Record) -> bool {
    pod.header.labels.get(REPLACE_FIRST).is_some_and(|uid| *uid == *pod.header.uid)
}
