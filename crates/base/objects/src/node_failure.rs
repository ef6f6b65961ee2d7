//! What the failure of its node costs a pod: whether a second instance is harmless, and what the first one would lose.

use crate::strategy::Objects;
use crate::views::{Deployment, Pod, Toleration, UpdateStrategy, Volume};
use crate::{Key, Record, compose, registry};
use std::collections::BTreeSet;
use std::sync::Arc;

pub const NOT_READY: &str = "node.kubernetes.io/not-ready";
pub const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
/// The `tolerationSeconds` that admission gives a pod for those two taints, as in Kubernetes.
pub const DEFAULT_TOLERATION_S: i64 = 300;
/// What that default means for a stateless replica. Up to feature level 6, admission wrote this value into every pod.
pub const STATELESS_TOLERATION_S: i64 = 3;
/// On a pod whose creator has asked for `STATELESS_TOLERATION_S`, which would otherwise read as the default of level 6.
pub const OWN_TOLERATIONS: &str = "balsa.dev/own-tolerations";
/// The reason of the `Ready` condition of a pod that was ready until its node stopped being ready.
pub const NODE_NOT_READY: &str = "NodeNotReady";
/// On an EndpointSlice: the addresses of such pods, separated by commas.
pub const LAST_RESORT: &str = "balsa.dev/last-resort";
/// The condition of a pod that keeps a `VOLUME` of its image in an `emptyDir`.
pub const HOLDS_IMAGE_VOLUME: &str = "balsa.dev/HoldsImageVolume";
/// A pod of a `Recreate` Deployment is assigned to its worker together with an object of this kind.
pub const RECREATE_KIND: &str = "RecreateStrategy";

/// Whether admission would write this toleration, if its default were `seconds`.
pub fn has_default_form(toleration: Toleration, seconds: i64) -> bool {
    [NOT_READY, UNREACHABLE].contains(&toleration.key())
        && toleration.operator() == "Exists"
        && toleration.effect() == "NoExecute"
        && toleration.toleration_seconds() == Some(seconds)
}

/// Whether a ReplicaSet or a ReplicationController controls the pod.
pub fn is_replica(pod: Pod) -> bool {
    matches!(controller_of(pod), Some(("apps/v1", "ReplicaSet") | ("v1", "ReplicationController")))
}

/// The API version and the kind of the pod's controller.
pub fn controller_of<'a>(pod: Pod<'a>) -> Option<(&'a str, &'a str)> {
    let owner = pod.metadata().owner_references().iter().find(|owner| owner.controller() == Some(true))?;
    Some((owner.api_version(), owner.kind()))
}

/// The controller of an object, if it is of this built-in kind.
pub fn controller<'a>(record: &Record, kind: crate::KindId, objects: &'a dyn Objects) -> Option<&'a Arc<Record>> {
    let owner = record.header.controller()?;
    objects.get(&Key::new(kind, &record.key.namespace, &owner.name)).filter(|found| found.header.uid == owner.uid)
}

/// Whether the Deployment of a ReplicaSet has the strategy `Recreate`.
pub fn is_recreated_set(set: &Record, objects: &dyn Objects) -> bool {
    let Some(deployment) = controller(set, registry::DEPLOYMENT, objects) else { return false };
    deployment.view::<Deployment>().spec().strategy().type_() == UpdateStrategy::Recreate
}

/// The same for a pod.
pub fn is_recreated(pod: &Record, objects: &dyn Objects) -> bool {
    controller(pod, registry::REPLICA_SET, objects).is_some_and(|set| is_recreated_set(set, objects))
}

/// Whether a container can write to a claim, a host path or a network volume. A volume of an unknown type counts.
pub fn writes_lasting_volume(pod: Pod) -> bool {
    let mut written = BTreeSet::new();
    for container in pod.spec().all_containers() {
        written.extend(container.volume_mounts().iter().filter(|mount| !mount.read_only()).map(|mount| mount.name()));
        written.extend(container.volume_devices().iter().map(|device| device.name()));
    }
    pod.spec().volumes().iter().any(|volume| written.contains(volume.name()) && is_lasting_and_writable(volume))
}

fn is_lasting_and_writable(volume: Volume) -> bool {
    const OF_THE_POD: [&str; 6] = ["emptyDir", "configMap", "secret", "downwardAPI", "projected", "image"];
    let is_read_only = volume.persistent_volume_claim().read_only()
        || volume.nfs().read_only()
        || volume.csi().read_only() == Some(true);
    !OF_THE_POD.iter().any(|source| volume.member(source).is_set()) && !is_read_only
}

/// Whether the pod keeps, in an `emptyDir`, what Docker would keep in a volume.
pub fn holds_image_volume(pod: Pod) -> bool {
    let filled = BTreeSet::from_iter(pod.annotation(compose::FILL_FROM_IMAGE).unwrap_or("").split(','));
    let is_filled = |volume: Volume| volume.empty_dir().is_set() && filled.contains(volume.name());
    pod.status().conditions().is_true(HOLDS_IMAGE_VOLUME) || pod.spec().volumes().iter().any(is_filled)
}

/// Whether a replacement can run while this pod still does, and nothing is lost with this pod.
pub fn is_stateless(record: &Record, objects: &dyn Objects) -> bool {
    let pod = record.view::<Pod>();
    is_replica(pod) && !writes_lasting_volume(pod) && !holds_image_volume(pod) && !is_recreated(record, objects)
}

/// Whether a pod is not ready only because its node is not.
pub fn is_last_resort(record: &Record) -> bool {
    if record.header.ready || record.header.phase.as_deref() != Some("Running") {
        return false;
    }
    record.view::<Pod>().status().conditions().find("Ready").reason() == NODE_NOT_READY
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json;

    #[test]
    fn only_a_writable_mount_of_a_lasting_volume_makes_a_writer() {
        for (mut volume, is_mounted_read_only, expected) in [
            (json!({"persistentVolumeClaim": {"claimName": "c"}}), false, true),
            (json!({"persistentVolumeClaim": {"claimName": "c"}}), true, false),
            (json!({"persistentVolumeClaim": {"claimName": "c", "readOnly": true}}), false, false),
            (json!({"hostPath": {"path": "/data"}}), false, true),
            (json!({"hostPath": {"path": "/etc/localtime"}}), true, false),
            (json!({"nfs": {"server": "s", "path": "/"}}), false, true),
            (json!({"futureType": {}}), false, true),
            (json!({"emptyDir": {}}), false, false),
            (json!({"secret": {"secretName": "s"}}), false, false),
        ] {
            volume["name"] = "v".into();
            let init = json!({"volumeMounts": [{"name": "v", "readOnly": is_mounted_read_only}]});
            let pod = json!({"spec": {"volumes": [volume], "initContainers": [init]}});
            assert_eq!(writes_lasting_volume(Pod::of(&pod)), expected, "{pod}");
        }
    }
}
