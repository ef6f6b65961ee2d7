//! Compares the volumes on a worker's disk with those that the cluster has on its node.

use crate::volumes::Changes;
use objects::storage::{SELECTED_NODE, TASK};
use objects::views::{Object, PersistentVolume};
use objects::volumes::moves::{FOUND_ON, MISSING, is_moving};
use objects::volumes::{JOB, is_built_in};
use objects::{Record, registry};
use state::View;
use std::collections::BTreeSet;
use std::sync::Arc;

/// In one transaction. The worker reports again if there are more.
const CHANGES_MAX: usize = 100;
/// Masters of an earlier level would bind a lost claim again.
const LEVEL: u32 = 7;

fn handle(volume: &Record) -> &str {
    volume.view::<PersistentVolume>().spec().csi().volume_handle()
}

/// The built-in volumes of claims whose data no job is creating, renaming or deleting.
fn settled(view: &View) -> impl Iterator<Item = &Arc<Record>> {
    view.list(registry::PERSISTENT_VOLUME, "", None).filter(|volume| {
        volume.header.phase.as_deref() == Some("Bound")
            && is_built_in(volume.view::<PersistentVolume>().spec().csi().driver())
            && ![TASK, JOB].iter().any(|label| volume.header.labels.contains_key(*label))
            && volume.annotation(volume_moves::RECORD).is_none()
            && !is_moving(volume.view())
    })
}

pub(super) fn expected<'a>(view: &'a View, node: &str) -> Vec<&'a str> {
    settled(view).filter(|volume| volume.annotation(SELECTED_NODE) == Some(node)).map(|volume| handle(volume)).collect()
}

/// Returns whether the report is recorded completely.
pub(super) fn record(changes: &mut Changes, node: &str, missing: &[String], present: &[String]) -> bool {
    let view = changes.view;
    if view.state().feature_level() < LEVEL {
        return true;
    }
    let missing = BTreeSet::from_iter(missing.iter().map(String::as_str));
    let present = BTreeSet::from_iter(present.iter().map(String::as_str));
    // The disk of a host that was retired as lost has outdated data.
    let is_trusted = trust::Trust::of(view).is_some_and(|trust| !trust.has_retired(node));
    for volume in settled(view) {
        let was_missing = volume.annotation(MISSING).is_some();
        let was_found_on = volume.annotation(FOUND_ON).unwrap_or_default();
        let mut is_missing = was_missing;
        let mut found_on = BTreeSet::from_iter(was_found_on.split_terminator(','));
        found_on.remove(node);
        if volume.annotation(SELECTED_NODE) == Some(node) {
            is_missing = !present.contains(handle(volume)) && (was_missing || missing.contains(handle(volume)));
        } else if is_trusted && present.contains(handle(volume)) {
            found_on.insert(node);
        }
        let found_on = Vec::from_iter(found_on).join(",");
        if is_missing == was_missing && found_on == was_found_on {
            continue;
        }
        if changes.txn.ops.len() == CHANGES_MAX {
            return false;
        }
        let mut object = volume.value();
        for (key, value) in [(MISSING, if is_missing { "true" } else { "" }), (FOUND_ON, &found_on)] {
            if value.is_empty() {
                Object::edit(&mut object).metadata().annotations().members_mut().remove(key);
            } else {
                Object::edit(&mut object).metadata().annotations().insert(key, value);
            }
        }
        changes.update(volume, object);
    }
    true
}
