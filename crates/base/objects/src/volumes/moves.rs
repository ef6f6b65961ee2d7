//! The annotations with which a claim asks for another node, and the mark on its volume. `volume-moves` has the rest.

use crate::views::Object;

/// On a claim: the node to which its volume must move.
pub const TO: &str = "balsa.dev/move-to";
/// On a claim: the node that its volume must leave. The scheduler chooses another.
pub const FROM: &str = "balsa.dev/move-from";
/// On a claim: a retired node. The claim's volume there is replaced by its latest backup.
pub const RESTORE: &str = "balsa.dev/restore-lost";
pub const REQUESTS: [&str; 3] = [TO, FROM, RESTORE];

/// On a Deployment, with the value `true`: its `nodeSelector` for the host name follows its volumes to another node.
pub const FOLLOWS: &str = "balsa.dev/follows-volumes";
pub const HOSTNAME: &str = "kubernetes.io/hostname";

/// On the PersistentVolume of a claim, from the start of a move until its end: `COPYING` or `HELD`.
pub const MOVING: &str = "balsa.dev/moving";
pub const COPYING: &str = "copying";
/// No pod or backup starts on the volume.
pub const HELD: &str = "held";

pub fn is_moving(volume: Object) -> bool {
    volume.annotation(MOVING).is_some()
}

pub fn is_held(volume: Object) -> bool {
    volume.annotation(MOVING).is_some_and(|value| value != COPYING)
}

/// Also of a ReplicaSet, which has the annotations of its Deployment.
pub fn follows_volumes(workload: Object) -> bool {
    workload.annotation(FOLLOWS) == Some("true")
}
