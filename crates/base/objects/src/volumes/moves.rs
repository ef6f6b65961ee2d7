//! The annotations with which a claim asks for another node, and the mark on its volume. `volume-moves` has the rest.

use crate::views::Object;

/// On a claim: the node to which its volume must move.
pub const TO: &str = "balsa.dev/move-to";
/// On a claim: the node that its volume must leave. The scheduler chooses another.
pub const FROM: &str = "balsa.dev/move-from";
/// On a claim: a retired node. The claim's volume there is replaced by its latest backup.
pub const RESTORE: &str = "balsa.dev/restore-lost";
/// On a claim: the backups or old copies that replace its volume, and those of other claims.
pub const REPLACE: &str = "balsa.dev/restore";
pub const REQUESTS: [&str; 4] = [TO, FROM, RESTORE, REPLACE];
/// On a PersistentVolume: the last value of `REPLACE` that was carried out. The same value has no effect again.
pub const REPLACED: &str = "balsa.dev/restored";
/// On a PersistentVolume: its node does not have its data.
pub const MISSING: &str = "balsa.dev/data-missing";
/// On a PersistentVolume: the other nodes that have data under its handle, separated by commas.
pub const FOUND_ON: &str = "balsa.dev/data-found-on";

/// On a Deployment, with the value `true`: its `nodeSelector` for the host name follows its volumes to another node.
pub const FOLLOWS: &str = "balsa.dev/follows-volumes";
pub const HOSTNAME: &str = "kubernetes.io/hostname";

/// On the PersistentVolume of a claim, from the start of a move until its end: `COPYING` or `HELD`.
pub const MOVING: &str = "balsa.dev/moving";
pub const COPYING: &str = "copying";
/// No pod or backup starts on the volume.
pub const HELD: &str = "held";

/// The handle of restored data until it replaces a volume on the same node. The replaced data then gets the handle `copy`.
pub fn staged_handle(copy: &str) -> String {
    format!("{copy}-restored")
}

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
