//! What masters and workers share about volumes that a driver mounts: CSI drivers, and the built-in `sized` driver.

pub mod backup;
pub mod holders;
pub mod moves;
pub mod protocol;

use crate::storage::LOCAL_DRIVER;
use crate::strategy::Objects;
use crate::views::{CSIDriverSpec, Condition, PersistentVolume, PersistentVolumeClaim, VolumeSnapshotContent};
use crate::{Key, Value, ValueExt, registry};
use sha2::{Digest, Sha256};

/// The built-in provisioner and driver whose volumes are images of a fixed size on one node.
pub const SIZED_DRIVER: &str = "sized.balsa.dev";
pub const SIZED_CLASS: &str = "sized";
/// The bytes that all `sized` volumes of a node can have together, in the node's capacity.
pub const SIZED_RESOURCE: &str = "balsa.dev/sized-storage";
/// The label of an object for which the worker in its annotation `JOB_NODE` has work to do.
pub const JOB: &str = "balsa.dev/volume-job";
pub const JOB_NODE: &str = "balsa.dev/volume-node";
/// On a built-in volume that is being created: a `protocol::Source` as JSON.
pub const SOURCE: &str = "balsa.dev/volume-source";
pub const SNAPSHOT_GROUP: &str = "snapshot.storage.k8s.io";
/// Keeps a VolumeSnapshotContent until its data is deleted.
pub const SNAPSHOT_PROTECTION: &str = "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection";
/// The condition of a claim whose volume has grown, and whose file system has not.
pub const RESIZE_PENDING: &str = "FileSystemResizePending";

/// The size of the smallest `sized` volume.
pub const SIZED_BYTES_MIN: u64 = 16 << 20;
/// On a claim: the provisioner of its class.
pub const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";

/// The bytes that a claim with this request takes, and that a quota therefore charges.
pub fn charged_bytes(claim: &Value, request: i64) -> i64 {
    if claim.annotation(PROVISIONER) == Some(SIZED_DRIVER) {
        return request.max(SIZED_BYTES_MIN.cast_signed());
    }
    request
}

/// The size of the image of a `sized` volume with this capacity.
pub fn image_bytes(capacity: u64) -> u64 {
    capacity.max(SIZED_BYTES_MIN).saturating_add(4_095) / 4_096 * 4_096
}

/// The node and the handle of the existing `sized` snapshot that a VolumeSnapshotContent names.
pub fn imported_snapshot(content: &Value) -> Option<(&str, &str)> {
    let (node, handle) = VolumeSnapshotContent::of(content).spec().source().snapshot_handle().split_once('/')?;
    // The deletion of the content deletes this handle, so it must not be a volume's.
    if handle.starts_with("snapshot-") && crate::validate::is_dns_subdomain(handle) {
        Some((node, handle))
    } else {
        None
    }
}

pub fn is_built_in(driver: &str) -> bool {
    [LOCAL_DRIVER, SIZED_DRIVER].contains(&driver)
}

/// The driver of a PersistentVolume, unless it is built in.
pub fn csi_driver(volume: &Value) -> Option<&str> {
    Some(PersistentVolume::of(volume).spec().csi().driver()).filter(|driver| !driver.is_empty() && !is_built_in(driver))
}

pub fn digest(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

/// The VolumeAttachment of a volume on a node, under the name that Kubernetes gives it.
pub fn attachment_key(volume: &Value, node: &str) -> Key {
    let volume = PersistentVolume::of(volume);
    let text = format!("{}{}{node}", volume.spec().csi().volume_handle(), volume.spec().csi().driver());
    Key::new(registry::VOLUME_ATTACHMENT, "", &format!("csi-{}", digest(&text)))
}

/// The `spec` of a CSIDriver; null if there is none.
pub fn driver_spec(objects: &dyn Objects, driver: &str) -> Value {
    objects.get(&Key::new(registry::CSI_DRIVER, "", driver)).map(|one| one.value()["spec"].take()).unwrap_or_default()
}

pub fn needs_attachment(objects: &dyn Objects, driver: &str) -> bool {
    CSIDriverSpec::of(&driver_spec(objects, driver)).attach_required() != Some(false)
}

/// Whether a PersistentVolume can be used on several nodes at once.
pub fn is_multi_node(volume: &Value) -> bool {
    PersistentVolume::of(volume)
        .spec()
        .access_modes()
        .iter()
        .any(|mode| mode == "ReadWriteMany" || mode == "ReadOnlyMany")
}

/// Whether a node must still grow the file system or the device of a claim's volume.
pub fn needs_node_expansion(claim: &Value, volume: &Value) -> bool {
    let claim = PersistentVolumeClaim::of(claim);
    let is_pending = claim.status().conditions().iter().any(|one| one.type_() == RESIZE_PENDING)
        || claim.status().allocated_resource_statuses().get("storage").unwrap_or_default().starts_with("NodeResize");
    is_pending
        && crate::storage::bytes(&PersistentVolume::of(volume).spec().capacity().storage().tree())
            > crate::storage::bytes(&claim.status().capacity().storage().tree())
}

pub fn remove_conditions(claim: &mut Value, types: &[&str]) {
    let mut conditions = PersistentVolumeClaim::of(claim).status().conditions().to_vec();
    conditions.retain(|condition| !types.contains(&Condition::of(condition).type_()));
    if conditions.is_empty() {
        PersistentVolumeClaim::edit(claim).status().conditions().remove();
    } else {
        PersistentVolumeClaim::edit(claim).status().conditions().set(conditions);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_snapshot_can_be_imported() {
        let content = |handle: &str| crate::json!({"spec": {"source": {"snapshotHandle": handle}}});
        assert_eq!(imported_snapshot(&content("a/snapshot-1")), Some(("a", "snapshot-1")));
        for handle in ["", "snapshot-1", "a/pvc-1", "a/snapshot-1/../pvc-1"] {
            assert_eq!(imported_snapshot(&content(handle)), None, "{handle}");
        }
    }
}
