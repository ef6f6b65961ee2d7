//! Decides when the old copy of a moved volume is deleted.

use crate::{Context, writes};
use api::move_plan::{is_lost, is_ready};
use objects::storage::SELECTED_NODE;
use objects::views::{Node, PersistentVolume};
use objects::volumes::backup;
use objects::volumes::moves::is_moving;
use objects::{Key, Record, registry};
use state::View;
use std::collections::BTreeMap;
use std::sync::Arc;
use volume_moves::{KEPT_MS, Move};

/// A volume has at most one old copy from a move and one from a restore, and both end with it. Otherwise a namespace could
/// fill the nodes beyond its quota.
pub(crate) fn expire(old: &[(&Arc<Record>, Move)], context: &mut Context) {
    let (view, now) = (context.view, context.now);
    let mut newest: BTreeMap<(&str, bool), i64> = BTreeMap::new();
    for (_, moving) in old {
        let started_ms = newest.entry(series(moving)).or_insert(moving.started_ms);
        *started_ms = moving.started_ms.max(*started_ms);
    }
    for (copy, moving) in old {
        let is_due = match view.get(&Key::new(registry::PERSISTENT_VOLUME, "", &moving.volume)) {
            None => true,
            // A restore may be about to use it.
            Some(volume) if is_moving(volume.view()) => false,
            // A restore has used it.
            Some(volume) if moving.from != moving.to && volume.annotation(SELECTED_NODE) == Some(&moving.from) => true,
            Some(_) if copy.header.deletion.is_some() || moving.started_ms < newest[&series(moving)] => true,
            // While the volume's node is down, this may be the last copy.
            Some(volume) => {
                (now.0.saturating_sub(moving.since_ms) >= KEPT_MS || yields_room(copy, moving, view))
                    && is_ready(volume.annotation(SELECTED_NODE).unwrap_or_default(), view)
            }
        };
        // Until it is set aside, the data does not have the handle that would be deleted.
        if (is_due && moving.is_set_aside) || is_lost(&moving.from, view) {
            let mut object = copy.value();
            writes::discard(&mut object, now);
            context.round.actions.extend(writes::update(copy, object));
        }
    }
}

/// A volume often moves because its disk is full. With a backup, the old copy is not the only other one.
fn yields_room(copy: &Record, moving: &Move, view: &View) -> bool {
    let node = view.get(&Key::new(registry::NODE, "", &moving.from));
    if moving.request.is_restore()
        || !node.is_some_and(|node| node.view::<Node>().status().conditions().is_true("DiskPressure"))
    {
        return false;
    }
    let reference = copy.view::<PersistentVolume>().spec().claim_ref();
    let claim = view.get(&Key::new(registry::PERSISTENT_VOLUME_CLAIM, reference.namespace(), reference.name()));
    let Some(Ok(status)) = claim.map(|claim| backup::Status::of(&claim.value())) else { return false };
    backup::is_id(&status.id) && status.error.is_empty() && status.damaged().is_empty()
}

/// The data that a restore has replaced exists nowhere else, so a move does not displace it.
fn series(moving: &Move) -> (&str, bool) {
    (&moving.volume, moving.request.is_restore())
}
