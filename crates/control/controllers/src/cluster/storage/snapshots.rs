//! Does for `sized` volumes what the csi-snapshotter sidecar does for a CSI driver: it has the data of a
//! VolumeSnapshotContent created and deleted. The snapshot controller of Kubernetes does the rest.

use crate::workloads::workload::{set_annotation, set_label, without_finalizer};
use crate::{ANY_KIND, Context, Definition, Plan};
use objects::storage::SELECTED_NODE;
use objects::views::{ReclaimPolicy, VolumeSnapshotContent};
use objects::volumes::{JOB, JOB_NODE, SIZED_DRIVER, SNAPSHOT_GROUP, SNAPSHOT_PROTECTION, imported_snapshot};
use objects::{Key, KindId, ValueExt, json, registry};
use state::View;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "sized-snapshots",
    watches: &[
        (ANY_KIND, |event, view| {
            let is_content = event.key.kind.is_custom() && kind(view, CONTENTS) == Some(event.key.kind);
            if is_content { vec![event.key.clone()] } else { Vec::new() }
        }),
        (registry::NODE, |event, view| if event.new.is_none() || event.old.is_none() { all(view) } else { Vec::new() }),
    ],
    other_keys: all,
    reconcile,
    ..Definition::BASE
};

/// For a snapshot whose source is not available.
const RETRY_MS: i64 = 10_000;
const CONTENTS: &str = "volumesnapshotcontents";
/// The snapshot controller sets this when the VolumeSnapshot is gone.
const BEING_DELETED: &str = "snapshot.storage.kubernetes.io/volumesnapshot-being-deleted";

pub(super) fn kind(view: &View, plural: &str) -> Option<KindId> {
    let definition = view.get(&Key::new(registry::DEFINITION, "", &format!("{plural}.{SNAPSHOT_GROUP}")))?;
    Some(crd::definition_in(definition)?.id)
}

fn all(view: &View) -> Vec<Key> {
    kind(view, CONTENTS).into_iter().flat_map(|kind| view.list(kind, "", None)).map(|one| one.key.clone()).collect()
}

/// The node that has the data to copy, or the retained snapshot to import.
fn node_of_source(content: VolumeSnapshotContent, view: &View) -> Result<String, String> {
    if !content.spec().source().snapshot_handle().is_empty() {
        let malformed = "spec.source.snapshotHandle must be the status.snapshotHandle of a snapshot: NODE/snapshot-UID";
        let content_tree = content.tree();
        let (node, _) = imported_snapshot(&content_tree).ok_or(malformed)?;
        view.get(&Key::new(registry::NODE, "", node))
            .ok_or_else(|| format!("spec.source.snapshotHandle names node {node}, which does not exist"))?;
        return Ok(node.into());
    }
    // A built-in volume has its handle as its name.
    let volume = view.get(&Key::new(registry::PERSISTENT_VOLUME, "", content.spec().source().volume_handle()));
    if volume.is_some_and(|volume| objects::volumes::moves::is_held(volume.view())) {
        return Err("the volume is being moved or restored".into());
    }
    let node = volume.and_then(|volume| volume.value().annotation(SELECTED_NODE).map(String::from));
    node.ok_or_else(|| format!("spec.source.volumeHandle must name a volume of {SIZED_DRIVER}"))
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let Some(record) = view.get(key) else { return plan };
    let mut content = record.value();
    if VolumeSnapshotContent::of(&content).spec().driver() != SIZED_DRIVER {
        return plan;
    }
    let has_worker =
        content.annotation(JOB_NODE).is_some_and(|node| view.get(&Key::new(registry::NODE, "", node)).is_some());
    let is_released = content.annotation(BEING_DELETED).is_some()
        || VolumeSnapshotContent::of(&content).spec().volume_snapshot_ref().uid().is_empty();
    if record.header.deletion.is_some() && is_released {
        let is_protected = record.header.finalizers.iter().any(|name| name == SNAPSHOT_PROTECTION);
        if is_protected
            && has_worker
            && VolumeSnapshotContent::of(&content).spec().deletion_policy() == ReclaimPolicy::Delete
        {
            set_label(&mut content, JOB, "delete");
        } else {
            content = without_finalizer(content, SNAPSHOT_PROTECTION);
        }
    } else if !VolumeSnapshotContent::of(&content).status().ready_to_use() && content.label(JOB).is_none() {
        match node_of_source(VolumeSnapshotContent::of(&content), view) {
            Ok(node) => {
                set_annotation(&mut content, JOB_NODE, node);
                set_label(&mut content, JOB, "create");
            }
            Err(message) => {
                plan.wake_after(RETRY_MS);
                VolumeSnapshotContent::edit(&mut content)
                    .status()
                    .set(json!({"readyToUse": false, "error": {"message": message}}));
            }
        }
    }
    plan.put(key.kind, Some(record), content);
    plan
}
