//! The jobs of a move, and what the workers' reports change in its record. The leader decides everything else.

use crate::volumes::Changes;
use crate::volumes::jobs::{claim_of, subject};
use api::WorkerCall;
use objects::storage::{SELECTED_NODE, bytes};
use objects::views::{PersistentVolume, VolumeMode};
use objects::{Event, Key, Record, registry};
use state::View;
use std::collections::BTreeSet;
use std::sync::Arc;
use volume_moves::{Duty, Move, Phase};
use volume_protocol::{Error, FirstPass, Job, TRANSFER_STREAM, Transfer, VolumeUse, Work};

/// An unreadable record gives no worker a job, and is never rewritten. The mover reports it.
pub(crate) fn record_of(record: &Record) -> Option<Move> {
    if record.key.kind == registry::PERSISTENT_VOLUME { Move::of(record.view()).ok()? } else { None }
}

/// The handle of the data that the job starts from, and its work.
pub(crate) fn work_of(copy: &Record, node: &str) -> Option<(String, Work)> {
    let (moving, spec) = (record_of(copy)?, copy.view::<PersistentVolume>().spec());
    let transfer = Transfer {
        attempt: moving.attempt,
        volume: moving.handle.clone(),
        bytes: bytes(&spec.capacity().storage().tree()).unsigned_abs(),
        is_block: spec.volume_mode() == VolumeMode::Block,
        bytes_per_second: moving.bytes_per_second,
    };
    let own = spec.csi().volume_handle().to_string();
    Some(match moving.duty_of(node)? {
        Duty::Send => (moving.handle, Work::Send(transfer)),
        Duty::Receive => (own, Work::Receive(transfer)),
        Duty::Adopt if !moving.staged.is_empty() => (moving.staged, Work::Adopt { handle: moving.handle }),
        Duty::Adopt => (own, Work::Adopt { handle: moving.handle }),
        Duty::SetAside => (moving.handle, Work::SetAside { handle: own }),
    })
}

pub(crate) fn edit(changes: &mut Changes, copy: &Record, change: impl FnOnce(&mut Move)) {
    let Some(mut moving) = record_of(copy) else { return };
    let mut object = copy.value();
    change(&mut moving);
    moving.store(&mut object);
    changes.update(copy, object);
}

pub(crate) fn finish(changes: &mut Changes, copy: &Arc<Record>, node: &str, result: Result<(), String>) {
    let Some(duty) = record_of(copy).and_then(|moving| moving.duty_of(node)) else { return };
    // The leader reports a failed transfer, which ends the attempt.
    if let (Duty::Adopt | Duty::SetAside, Err(why)) = (duty, &result) {
        let shown_on = claim_of(changes.view, copy).unwrap_or(copy);
        changes.tell(shown_on, Event::warning("VolumeRenameFailed", format!("On node {node}: {why}")));
    }
    edit(changes, copy, |moving| moving.record_result(duty, result));
}

pub(crate) fn copied(changes: &mut Changes, node: &str, job: &Job, first_pass: FirstPass) -> Result<VolumeUse, Error> {
    let (view, copy) = (changes.view, subject(changes.view, node, job)?);
    let (Work::Send(_), Some(moving)) = (&job.work, record_of(copy)) else {
        return Err("this job sends no volume".into());
    };
    if !moving.is_copied {
        edit(changes, copy, |moving| {
            (moving.is_copied, moving.percent) = (true, 100);
            (moving.bytes, moving.copy_ms) = (first_pass.bytes, first_pass.milliseconds);
        });
    }
    if moving.phase != Phase::Stopping {
        return Ok(VolumeUse::Running);
    }
    let reference = copy.view::<PersistentVolume>().spec().claim_ref();
    let claim = Key::new(registry::PERSISTENT_VOLUME_CLAIM, reference.namespace(), reference.name());
    let pods = api::move_plan::pods_of(reference.namespace(), &[claim], view);
    let is_in_use = pods.iter().any(|pod| pod.header.node_name.as_deref() == Some(node));
    Ok(if is_in_use { VolumeUse::Stopping } else { VolumeUse::Stopped })
}

/// The stream that a worker may have for a job that receives a volume. It leads to that job's sender alone.
pub fn call_to_sender(view: &View, node: &str, job: protos::dispatch::VolumeJob) -> Result<WorkerCall, Error> {
    let job = Job::try_from(job)?;
    let (Work::Receive(transfer), Some(moving)) = (&job.work, record_of(subject(view, node, &job)?)) else {
        return Err("this job receives no volume".into());
    };
    Ok(WorkerCall {
        node: moving.from,
        namespace: String::new(),
        pod: String::new(),
        uid: String::new(),
        container: String::new(),
        what: TRANSFER_STREAM.into(),
        params: vec![("uid".into(), job.subject.uid.clone()), ("attempt".into(), transfer.attempt.to_string())],
        request: None,
    })
}

/// The handles that neither a PersistentVolume of the node nor a move from it or to it has.
pub(crate) fn unlisted<'a>(view: &View, node: &str, handles: &'a [String]) -> Result<Vec<&'a String>, String> {
    let mut listed = BTreeSet::new();
    for volume in view.list(registry::PERSISTENT_VOLUME, "", None) {
        let own = volume.view::<PersistentVolume>().spec().csi().volume_handle();
        if volume.annotation(SELECTED_NODE) == Some(node) {
            listed.insert(own.to_string());
        }
        let moving = Move::of(volume.view()).map_err(|why| format!("volume {}: {why}", volume.key.name))?;
        if let Some(moving) =
            moving.filter(|moving| moving.leaves_old_copy() && !(moving.is_set_aside && moving.is_adopted))
            && (moving.from == node || moving.to == node)
        {
            listed.extend([own.to_string(), moving.handle, moving.staged]);
        }
    }
    Ok(handles.iter().filter(|handle| !listed.contains(*handle)).collect())
}
