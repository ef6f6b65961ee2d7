//! The phases of a PersistentVolume, and what happens to it when its claim is gone.
//!
//! This is the only place that has a worker delete data, and it does so only under the reclaim policy `Delete`.

use super::{BOUND_BY_CONTROLLER, COMPONENT, PROVISIONED_BY};
use crate::wakes::versions;
use crate::workloads::workload::{remove_annotation, set_annotation, set_label, without_finalizer};
use crate::{Context, Definition, Plan};
use objects::kinds::persistent_volume::unmountable;
use objects::storage::{Claim, LOCAL_DRIVER, SELECTED_NODE, TASK, VOLUME_PROTECTION, Volume};
use objects::views::{PersistentVolume, ReclaimPolicy, VolumePhase};
use objects::volumes::{self, JOB, JOB_NODE, holders};
use objects::{Key, Record, Timestamp, Value, ValueExt, json, registry};
use state::{Event, View};
use std::sync::Arc;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "volumes",
    primary: Some(registry::PERSISTENT_VOLUME),
    watches: &[(registry::PERSISTENT_VOLUME_CLAIM, volumes_of_claim), (registry::NODE, waiting_if_deleted)],
    reconcile,
    ..Definition::BASE
};

/// The volume that a claim is bound to, and those that are reserved for it.
fn volumes_of_claim(event: &Event, view: &View) -> Vec<Key> {
    let names: Vec<String> = versions(event).map(|claim| Claim::of(claim).volume).collect();
    let mut keys: Vec<Key> = names.iter().map(|name| Key::new(registry::PERSISTENT_VOLUME, "", name)).collect();
    if let Some(old) = event.old.as_ref().filter(|_| event.new.is_none() || names.first() != names.last()) {
        let mentions =
            |volume: &&Arc<Record>| volume.view::<PersistentVolume>().spec().claim_ref().uid() == old.header.uid;
        keys.extend(view.list(registry::PERSISTENT_VOLUME, "", None).filter(mentions).map(|volume| volume.key.clone()));
    }
    keys
}

fn waiting_if_deleted(event: &Event, view: &View) -> Vec<Key> {
    let volumes =
        view.list(registry::PERSISTENT_VOLUME, "", None).take_while(|_| event.new.is_none() || event.old.is_none());
    volumes.filter(|volume| volume.header.phase.as_deref() != Some("Bound")).map(|volume| volume.key.clone()).collect()
}

pub(super) fn set_phase(volume: &mut Value, phase: &str, now: Timestamp) {
    if PersistentVolume::of(volume).status().phase().as_str() != phase {
        volume["status"] = json!({"phase": phase, "lastPhaseTransitionTime": now.rfc3339()});
    }
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let Some(record) = view.get(key) else { return plan };
    if let Some(plan) = super::protect(record, VOLUME_PROTECTION) {
        return plan;
    }
    // The move owns both of its volumes until it ends.
    if record.annotation(volume_moves::RECORD).is_some() || volumes::moves::is_moving(record.view()) {
        return plan;
    }
    let mut volume = record.value();
    if let Some(why) = unmountable(&volume) {
        plan.tell(record, COMPONENT, objects::Event::warning("VolumeNotSupported", &why), context);
    }
    // `reclaim` sets the task again if it is still due. The worker may not have received it yet.
    for label in [TASK, JOB] {
        if volume.label(label) == Some("delete") {
            PersistentVolume::edit(&mut volume).metadata().labels().members_mut().remove(label);
        }
    }
    let has_worker =
        volume.annotation(SELECTED_NODE).is_some_and(|node| view.get(&Key::new(registry::NODE, "", node)).is_some());
    let is_held = !holders::of(&volume).is_ok_and(|holders| holders.is_empty());
    match Volume::of(record).claim.filter(|(_, uid)| !uid.is_empty()) {
        None => set_phase(&mut volume, "Available", context.now),
        Some((claim, uid)) => match view.get(&claim).map(|claim| Claim::of(claim)).filter(|claim| claim.uid == uid) {
            // The claim controller completes and maintains the binding.
            Some(claim) if ["", key.name.as_str()].contains(&claim.volume.as_str()) => {
                plan.put(key.kind, Some(record), volume);
                return plan;
            }
            Some(_) if volume.annotation(PROVISIONED_BY).is_none() => {
                match volume.annotation(BOUND_BY_CONTROLLER) {
                    Some(_) => PersistentVolume::edit(&mut volume).spec().claim_ref().take(),
                    None => PersistentVolume::edit(&mut volume).spec().claim_ref().uid().take(),
                };
                remove_annotation(&mut volume, BOUND_BY_CONTROLLER);
            }
            // A provisioner would delete a volume that is still mounted.
            _ if is_held => {}
            _ => reclaim(record, &mut volume, context, &mut plan),
        },
    }
    let is_deleting_data = [TASK, JOB].iter().any(|label| volume.label(label) == Some("delete"));
    if is_deleting_data && !has_worker && record.header.deletion.is_none() {
        let message = "the volume's node was deleted; any data on its disk is left there";
        plan.tell(record, COMPONENT, objects::Event::warning("NodeDeleted", message), context);
        plan.delete(record, None);
        return plan;
    }
    if record.header.deletion.is_some() && !is_held && !(is_deleting_data && has_worker) {
        volume = without_finalizer(volume, VOLUME_PROTECTION);
    }
    plan.put(key.kind, Some(record), volume);
    plan
}

fn reclaim(record: &Record, volume: &mut Value, context: &Context, plan: &mut Plan) {
    let is_built_in = volumes::is_built_in(PersistentVolume::of(volume).spec().csi().driver())
        && volume.annotation(SELECTED_NODE).is_some();
    let deletes = PersistentVolume::of(volume).spec().persistent_volume_reclaim_policy() == ReclaimPolicy::Delete;
    let csi = PersistentVolume::of(volume).spec().csi();
    // An upgrade must not start the deletion of a volume that an earlier release left to its operator.
    let has_failed = PersistentVolume::of(volume).status().phase() == VolumePhase::Failed;
    let has_driver = !has_failed && csi.is_set() && !volumes::is_built_in(csi.driver());
    if deletes
        && is_built_in
        && PersistentVolume::of(volume).spec().csi().driver() == LOCAL_DRIVER
        && volume.annotation(JOB_NODE).is_none()
    {
        set_label(volume, TASK, "delete");
    } else if deletes && is_built_in {
        let node = volume.annotation(SELECTED_NODE).unwrap_or("").to_string();
        set_annotation(volume, JOB_NODE, node);
        set_label(volume, JOB, "delete");
    } else if deletes && volume.annotation(PROVISIONED_BY).is_none() && !has_driver {
        let message = "no provisioner can delete this volume; remove its data and the PersistentVolume by hand";
        set_phase(volume, "Failed", context.now);
        PersistentVolume::edit(volume).status().message().set(message);
        return plan.tell(record, COMPONENT, objects::Event::warning("VolumeFailedDelete", message), context);
    }
    set_phase(volume, "Released", context.now);
}
