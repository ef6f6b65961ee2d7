//! New volumes of the built-in provisioners, their data sources, and the space for `sized` volumes.

use super::PROVISIONED_BY;
use super::claims::{REQUEST, reference};
use crate::Context;
use crate::workloads::workload::{set_annotation, set_label};
use objects::kinds::node::{CAPABILITY_VOLUME_DRIVERS, has_capability};
use objects::storage::{Claim, DataSource, LOCAL_DRIVER, SELECTED_NODE, TASK, Volume, bytes};
use objects::views::{
    Node, Object, PersistentVolume, PersistentVolumeClaim, StorageClass, VolumeMode, VolumeSnapshot,
    VolumeSnapshotContent,
};
use objects::volumes::protocol::Source;
use objects::volumes::{self, JOB, JOB_NODE, RESIZE_PENDING, SIZED_DRIVER, SIZED_RESOURCE, SOURCE, backup};
use objects::{Key, Record, Value, ValueExt, json, registry};
use state::View;

/// A source and the node that holds it.
type Located = (Source, Option<String>);

pub(super) fn volume_name(claim: &Record) -> String {
    format!("pvc-{}", claim.header.uid)
}

fn clone_source(claim: &Claim, name: &str, view: &View) -> Result<Located, String> {
    let original = view.get(&Key::new(registry::PERSISTENT_VOLUME_CLAIM, &claim.key.namespace, name));
    let original = Claim::of(original.ok_or_else(|| format!("the data source, claim {name:?}, does not exist"))?);
    let volume = view.get(&Key::new(registry::PERSISTENT_VOLUME, "", &original.volume)).map(|volume| volume.value());
    let volume = volume
        .filter(|volume| PersistentVolume::of(volume).spec().claim_ref().uid() == original.uid)
        .unwrap_or_default();
    if !original.is_bound || PersistentVolume::of(&volume).spec().csi().driver() != SIZED_DRIVER {
        return Err(format!("the data source, claim {name:?}, must be bound to a volume of {SIZED_DRIVER}"));
    }
    if original.is_deleting || volumes::moves::is_moving(Object::of(&volume)) {
        return Err(format!("the data source, claim {name:?}, is being deleted or moved"));
    }
    if original.is_block != claim.is_block
        || claim.bytes < bytes(&PersistentVolume::of(&volume).spec().capacity().storage().tree())
    {
        return Err(format!("the claim needs the volumeMode and at least the size of its data source {name:?}"));
    }
    Ok((
        Source::Image(PersistentVolume::of(&volume).spec().csi().volume_handle().into()),
        volume.annotation(SELECTED_NODE).map(String::from),
    ))
}

fn snapshot_source(claim: &Claim, name: &str, view: &View) -> Result<Located, String> {
    let get = |plural: &str, namespace: &str, name: &str| {
        Some(view.get(&Key::new(super::snapshots::kind(view, plural)?, namespace, name))?.value())
    };
    let snapshot = get("volumesnapshots", &claim.key.namespace, name);
    let snapshot = snapshot.ok_or_else(|| format!("the data source, VolumeSnapshot {name:?}, does not exist"))?;
    let snapshot = VolumeSnapshot::of(&snapshot);
    let content = get("volumesnapshotcontents", "", snapshot.status().bound_volume_snapshot_content_name());
    let content = content
        .filter(|content| VolumeSnapshotContent::of(content).spec().volume_snapshot_ref().uid() == snapshot.uid());
    let content = content.filter(|content| VolumeSnapshotContent::of(content).status().ready_to_use());
    let content = content.ok_or_else(|| format!("the data source, VolumeSnapshot {name:?}, is not ready"))?;
    let content = VolumeSnapshotContent::of(&content);
    let location = content.status().snapshot_handle().split_once('/');
    let Some((node, handle)) =
        location.filter(|(_, handle)| content.spec().driver() == SIZED_DRIVER && !handle.is_empty())
    else {
        return Err(format!("the data source, VolumeSnapshot {name:?}, is not a snapshot of {SIZED_DRIVER}"));
    };
    // A user who wrote a block device must not have the kernel mount it.
    let is_block = content.spec().source_volume_mode() != VolumeMode::Filesystem;
    let least = content.status().restore_size().and_then(|n| u64::try_from(n).ok()).unwrap_or(0);
    if is_block != claim.is_block || objects::volumes::image_bytes(claim.bytes.unsigned_abs()) < least {
        return Err(format!(
            "the claim needs the volumeMode and at least the size of its data source {name:?}, {least} bytes"
        ));
    }
    Ok((Source::Image(handle.into()), Some(node.into())))
}

pub(super) fn source(record: &Record, claim: &Claim, view: &View) -> Result<Located, String> {
    match &claim.source {
        Some(DataSource::Claim(name)) => clone_source(claim, name, view),
        Some(DataSource::Snapshot(name)) => snapshot_source(claim, name, view),
        Some(DataSource::Other) => Err("this data source is not supported".into()),
        None if claim.is_restore => {
            Ok((backup::restore_source(&record.value()).ok_or(format!("{} is malformed", backup::RESTORE_FROM))?, None))
        }
        None => Ok((Source::Empty, None)),
    }
}

fn check_space(node: &Record, more: i64, view: &View) -> Result<(), String> {
    let is_sized =
        |volume: &&std::sync::Arc<Record>| volume.view::<PersistentVolume>().spec().csi().driver() == SIZED_DRIVER;
    let volumes = view.list(registry::PERSISTENT_VOLUME, "", None).filter(is_sized).map(|volume| Volume::of(volume));
    let own = volumes.filter(|volume| volume.node.as_deref() == Some(&node.key.name));
    let free = own.fold(bytes(&node.view::<Node>().status().capacity().member(SIZED_RESOURCE).tree()), |free, one| {
        free.saturating_sub(one.bytes)
    });
    if more > free {
        return Err(format!(
            "node {} has {} MiB left for sized volumes, and {} MiB are needed",
            node.key.name,
            free.max(0) >> 20,
            more >> 20
        ));
    }
    Ok(())
}

/// A volume for a claim. It is bound once the node's worker has created it.
pub(super) fn new_volume(
    record: &Record,
    claim: &Claim,
    class: StorageClass,
    node: &Record,
    view: &View,
) -> Result<Value, String> {
    let (object, name, driver) = (record.value(), volume_name(record), class.provisioner());
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node.key.name]}]});
    let mut volume = json!({
        "metadata": {"name": name, "annotations": {PROVISIONED_BY: driver, SELECTED_NODE: node.key.name}},
        "spec": {
            "accessModes": PersistentVolumeClaim::of(&object).spec().access_modes(), "capacity": {"storage": object.at(REQUEST)}, "claimRef": reference(record),
            "csi": {"driver": driver, "volumeHandle": name}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
            "persistentVolumeReclaimPolicy": class.member("reclaimPolicy"), "storageClassName": class.name(),
        },
    });
    let (source, holder) = source(record, claim, view)?;
    if driver == LOCAL_DRIVER && source == Source::Empty {
        set_label(&mut volume, TASK, "create");
        return Ok(volume);
    }
    if !has_capability(&node.value(), CAPABILITY_VOLUME_DRIVERS) {
        return Err(format!("this claim needs a worker with containerd on node {}", node.key.name));
    }
    let uses_bucket = claim.is_restore && record.annotation(backup::SECRET).is_none();
    if uses_bucket && !has_capability(&node.value(), backup::CAPABILITY) {
        return Err(format!("this claim needs a worker of version 0.7 or newer on node {}", node.key.name));
    }
    if let Some(holder) = holder.filter(|holder| node.key.name != holder) {
        return Err(format!("the data source is on node {holder}, so the claim's pod must run there"));
    }
    if driver == SIZED_DRIVER {
        check_space(node, claim.bytes, view)?;
        PersistentVolume::edit(&mut volume)
            .spec()
            .volume_mode()
            .set(PersistentVolumeClaim::of(&object).spec().member("volumeMode").to_value());
        for (to, value) in
            [("spec.csi.fsType", class.parameters().member("fsType")), ("spec.mountOptions", *class.mount_options())]
        {
            if value.is_set() {
                volume.set(to, value.to_value());
            }
        }
    }
    set_annotation(&mut volume, SOURCE, json!(source));
    set_annotation(&mut volume, JOB_NODE, &node.key.name);
    set_label(&mut volume, JOB, "create");
    Ok(volume)
}

/// Gives a `sized` volume the size of its claim, and asks its worker to follow.
pub(super) fn grow(claim: &mut Value, volume: &mut Value, context: &Context) -> Result<(), String> {
    if volumes::moves::is_moving(Object::of(volume)) {
        return Err("the volume grows after its move".into());
    }
    let node = context.view.get(&Key::new(registry::NODE, "", volume.annotation(SELECTED_NODE).unwrap_or("")));
    let more = bytes(claim.at(REQUEST)) - bytes(&PersistentVolume::of(volume).spec().capacity().storage().tree());
    check_space(node.ok_or("the volume's node does not exist")?, more, context.view)?;
    PersistentVolume::edit(volume).spec().capacity().insert("storage", claim.at(REQUEST).clone());
    let message = "The volume grows as soon as a pod uses it.";
    api::set_condition(
        claim,
        json!({"type": RESIZE_PENDING, "status": "True", "message": message, "lastTransitionTime": context.now.rfc3339()}),
    );
    Ok(())
}
