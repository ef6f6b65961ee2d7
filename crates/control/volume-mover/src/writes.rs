//! The changes that a move makes to volumes and claims.

use api::move_plan::Member;
use controllers::Action;
use objects::storage::SELECTED_NODE;
use objects::views::{Object, PersistentVolume, ReclaimPolicy};
use objects::volumes::moves::{self, MOVING};
use objects::volumes::protocol::Source;
use objects::volumes::{JOB, JOB_NODE, SOURCE, backup};
use objects::{Record, Timestamp, Value, json};
use state::View;
use std::sync::Arc;
use volume_moves::{Move, Origin, Request};

/// With this annotation, the volume controller reclaims a volume whose claim is bound to another.
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";

/// Nothing if the object is unchanged.
pub(crate) fn update(record: &Arc<Record>, object: Value) -> Option<Action> {
    if object == record.value() { None } else { Some(Action::Update { record: record.clone(), object }) }
}

pub(crate) fn set_node(volume: &mut Value, node: &str) {
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
    PersistentVolume::edit(volume).metadata().annotations().insert(SELECTED_NODE, node);
    PersistentVolume::edit(volume).spec().node_affinity().set(json!({"required": {"nodeSelectorTerms": [term]}}));
}

pub(crate) fn remove_annotation(object: &mut Value, key: &str) {
    if Object::of(object).annotation(key).is_some() {
        Object::edit(object).metadata().annotations().members_mut().remove(key);
    }
}

pub(crate) fn set_mark(volume: &mut Value, mark: Option<&str>) {
    match mark {
        Some(mark) => Object::edit(volume).metadata().annotations().insert(MOVING, mark),
        None => remove_annotation(volume, MOVING),
    }
}

/// For a volume whose record an administrator has removed.
pub(crate) fn unmarked(volume: &Arc<Record>) -> Action {
    let mut object = volume.value();
    set_mark(&mut object, None);
    Action::Update { record: volume.clone(), object }
}

/// A newer request stays.
pub(crate) fn remove_request(claim: &mut Value, request: &Request) {
    let (key, node) = request.annotation();
    if Object::of(claim).annotation(key) == Some(node) {
        remove_annotation(claim, key);
    }
}

/// Sets the handle of the restored data, and returns how the worker gets that data.
fn restore_source(member: Member, name: &str, moving: &mut Move, view: &View) -> Source {
    let key = &member.claim.key;
    let origins = match &moving.request {
        Request::Replace(text) => volume_moves::origins(text, &moving.requested_by),
        _ => None,
    };
    let origin = origins.into_iter().flatten().find(|(claim, _)| key.name == *claim).map(|(_, origin)| origin);
    let id = match origin {
        Some(Origin::OldCopy) => {
            moving.staged = member.old_copy(view).map_or(name, |(_, handle)| handle).into();
            return Source::Image(String::new());
        }
        Some(Origin::Backup(id)) => Some(id),
        Some(Origin::Latest) | None => None,
    };
    if moving.from == moving.to {
        moving.staged = moves::staged_handle(name);
    }
    Source::Backup { claim: format!("{}/{}", key.namespace, key.name), id }
}

/// The PersistentVolume of the new copy. Like any other, it counts against the space of its node.
pub(crate) fn new_copy(member: Member, mut moving: Move, view: &View) -> Value {
    let (name, spec) =
        (format!("pvc-{}-{}", member.claim.header.uid, moving.id), member.volume.view::<PersistentVolume>().spec());
    let metadata = json!({"name": name, "annotations": {PROVISIONED_BY: spec.csi().driver()}});
    let mut copy = json!({"metadata": metadata, "spec": spec});
    PersistentVolume::edit(&mut copy).spec().csi().volume_handle().set(name.as_str());
    PersistentVolume::edit(&mut copy).spec().persistent_volume_reclaim_policy().set(ReclaimPolicy::Retain);
    set_node(&mut copy, &moving.to);
    if moving.request.is_restore() {
        let source = json!(restore_source(member, &name, &mut moving, view)).to_string();
        Object::edit(&mut copy).metadata().annotations().insert(SOURCE, source);
        Object::edit(&mut copy).metadata().annotations().insert(JOB_NODE, moving.to.as_str());
        Object::edit(&mut copy).metadata().labels().insert(JOB, "create");
    }
    moving.store(&mut copy);
    copy
}

/// For the volume of a restore that is complete.
pub(crate) fn set_restored(volume: &mut Value, request: &Request) {
    remove_annotation(volume, moves::MISSING);
    remove_annotation(volume, moves::FOUND_ON);
    if let Request::Replace(text) = request {
        Object::edit(volume).metadata().annotations().insert(moves::REPLACED, text.as_str());
    }
}

/// For its claim, which then gets a backup of the restored data.
pub(crate) fn record_restore(claim: &mut Value, moving: &Move) {
    // The backup controller reports an unreadable status.
    if let Ok(mut status) = backup::Status::of(claim) {
        status.restored_ms = Some(moving.since_ms);
        if !moving.lineage.is_empty() {
            status.lineage = moving.lineage.clone();
        }
        status.store(claim);
    }
}

pub(crate) fn set_released(copy: &mut Value, reason: &str, message: &str, now: Timestamp) {
    let status =
        json!({"phase": "Released", "reason": reason, "message": message, "lastPhaseTransitionTime": now.rfc3339()});
    PersistentVolume::edit(copy).status().set(status);
}

/// Leaves a copy to the volume controller, which has its worker delete it.
pub(crate) fn discard(copy: &mut Value, now: Timestamp) {
    remove_annotation(copy, volume_moves::RECORD);
    if Object::of(copy).label(JOB).is_some() {
        Object::edit(copy).metadata().labels().members_mut().remove(JOB);
    }
    PersistentVolume::edit(copy).spec().persistent_volume_reclaim_policy().set(ReclaimPolicy::Delete);
    set_released(copy, "UnusedCopy", "The copy is being deleted.", now);
}
