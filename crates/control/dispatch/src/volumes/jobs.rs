//! The volume jobs that objects ask for, and what their results change.

use crate::volumes::{Changes, MESSAGE_CHARACTERS_MAX, backups, destinations, repositories, transfers};
use objects::storage::{SELECTED_NODE, TASK, Volume, bytes};
use objects::views::{
    Object, PersistentVolume, PersistentVolumeClaim, ReclaimPolicy, VolumeMode, VolumePhase, VolumeSnapshotContent,
};
use objects::volumes::backup::{self, Status};
use objects::volumes::holders::{self, Hold};
use objects::volumes::protocol::Source;
use objects::volumes::{self, JOB, JOB_NODE, SIZED_DRIVER, SNAPSHOT_GROUP, SNAPSHOT_PROTECTION, SOURCE};
use objects::{Event, Key, KindId, Record, ValueExt, json, registry};
use state::{Op, View};
use std::sync::Arc;
use volume_protocol::{Error, Job, Outcome, Request, Response, Subject, Work};

pub fn snapshot_kind(view: &View) -> Option<KindId> {
    let definition =
        view.get(&Key::new(registry::DEFINITION, "", &format!("volumesnapshotcontents.{SNAPSHOT_GROUP}")))?;
    Some(crd::definition_in(definition)?.id)
}

pub(crate) fn kinds(view: &View) -> impl Iterator<Item = KindId> + use<> {
    [registry::PERSISTENT_VOLUME, registry::PERSISTENT_VOLUME_CLAIM].into_iter().chain(snapshot_kind(view))
}

/// Whether the object asks for an empty `local` volume, or for its deletion.
pub(crate) fn is_task(record: &Record) -> bool {
    record.key.kind == registry::PERSISTENT_VOLUME && record.header.labels.contains_key(TASK)
}

/// The label alone is not enough: it can be left over from before a change of the policy, or be set by hand.
fn is_reclaimed(volume: PersistentVolume) -> bool {
    volume.spec().persistent_volume_reclaim_policy() == ReclaimPolicy::Delete
        && volume.status().phase() == VolumePhase::Released
        && !volume.spec().claim_ref().uid().is_empty()
}

/// The nodes for which an object may have a job.
pub fn nodes_of(record: &Record) -> Vec<String> {
    if is_task(record) {
        return Vec::from_iter(record.value().annotation(SELECTED_NODE).map(String::from));
    }
    if record.header.labels.contains_key(JOB) {
        return Vec::from_iter(record.value().annotation(JOB_NODE).map(String::from));
    }
    if let Some(moving) = transfers::record_of(record) {
        return [&moving.from, &moving.to].into_iter().filter(|node| moving.duty_of(node).is_some()).cloned().collect();
    }
    if record.key.kind != registry::PERSISTENT_VOLUME || record.annotation(holders::ANNOTATION).is_none() {
        return Vec::new();
    }
    // A node is not asked to release a volume whose holders are unknown.
    holders::of(&record.value())
        .into_iter()
        .flatten()
        .filter(|(_, hold)| matches!(hold, Hold::Unwanted(_)))
        .map(|(node, _)| node)
        .collect()
}

fn work_of_volume(volume: PersistentVolume, node: &str) -> Option<Work> {
    if !volumes::is_built_in(volume.spec().csi().driver()) {
        let Hold::Unwanted(token) = *holders::of(&volume.tree()).ok()?.get(node)? else { return None };
        return Some(Work::Release { token });
    }
    match volume.label(JOB)? {
        "delete" if is_reclaimed(volume) => Some(Work::Delete),
        "create" => Some(Work::Create {
            bytes: bytes(&volume.spec().capacity().storage().tree()).unsigned_abs(),
            fs_type: volume.spec().csi().fs_type().into(),
            is_block: volume.spec().volume_mode() == VolumeMode::Block,
            source: serde_json::from_str(volume.annotation(SOURCE)?).ok()?,
        }),
        _ => None,
    }
}

fn work_of_claim(record: &Arc<Record>, view: &View) -> Option<Work> {
    let claim = record.value();
    // The controller reports an unreadable status.
    let status = Status::of(&claim).ok()?;
    let keep = api::backup_policy::of(record, view).ok()?.keep.unwrap_or(backup::KEEP_DEFAULT);
    Some(match claim.label(JOB) {
        Some(backup::VERIFY_JOB) => Work::Verify { started_ms: status.verification?.started_ms },
        _ => Work::Backup { started_ms: status.started_ms, keep },
    })
}

pub(crate) fn job_of(view: &View, record: &Arc<Record>, node: &str) -> Option<Job> {
    if !nodes_of(record).iter().any(|own| own == node) {
        return None;
    }
    let (object, key) = (record.value(), &record.key);
    let (name, uid) = (key.name.to_string(), record.header.uid.to_string());
    let job = |driver: &str, handle: &str, work| Job {
        subject: Subject {
            kind: key.kind.0,
            namespace: key.namespace.to_string(),
            name: name.clone(),
            uid: uid.clone(),
        },
        driver: driver.into(),
        handle: handle.into(),
        work,
    };
    let on_volume =
        |volume: PersistentVolume, work| job(volume.spec().csi().driver(), volume.spec().csi().volume_handle(), work);
    match key.kind {
        registry::PERSISTENT_VOLUME if is_task(record) => {
            let volume = PersistentVolume::of(&object);
            let work = match object.label(TASK) {
                Some("delete") if is_reclaimed(volume) => Work::Delete,
                Some("delete") => return None,
                _ => Work::Create { bytes: 0, fs_type: String::new(), is_block: false, source: Source::Empty },
            };
            Some(job(objects::storage::LOCAL_DRIVER, volume.spec().csi().volume_handle(), work))
        }
        registry::PERSISTENT_VOLUME
            if object.label(JOB).is_none() && object.annotation(volume_moves::RECORD).is_some() =>
        {
            let (handle, work) = transfers::work_of(record, node)?;
            Some(job(PersistentVolume::of(&object).spec().csi().driver(), &handle, work))
        }
        registry::PERSISTENT_VOLUME => {
            let mut job =
                on_volume(PersistentVolume::of(&object), work_of_volume(PersistentVolume::of(&object), node)?);
            if let Some(moving) = transfers::record_of(record).filter(|moving| !moving.staged.is_empty()) {
                job.handle = moving.staged;
            }
            Some(job)
        }
        registry::PERSISTENT_VOLUME_CLAIM => {
            let volume = view
                .get(&Key::new(
                    registry::PERSISTENT_VOLUME,
                    "",
                    PersistentVolumeClaim::of(&object).spec().volume_name(),
                ))?
                .value();
            let work = work_of_claim(record, view)?;
            if PersistentVolume::of(&volume).spec().claim_ref().uid() == record.header.uid {
                Some(on_volume(PersistentVolume::of(&volume), work))
            } else {
                None
            }
        }
        kind if Some(kind) == snapshot_kind(view)
            && VolumeSnapshotContent::of(&object).spec().driver() == SIZED_DRIVER =>
        {
            let work = match object.label(JOB)? {
                "create" => {
                    Work::Snapshot { of: VolumeSnapshotContent::of(&object).spec().source().volume_handle().into() }
                }
                "delete"
                    if record.header.deletion.is_some()
                        && VolumeSnapshotContent::of(&object).spec().deletion_policy() == ReclaimPolicy::Delete =>
                {
                    Work::Delete
                }
                _ => return None,
            };
            // An imported snapshot has no source, so its job only finds it.
            let own = format!("snapshot-{}", record.header.uid);
            Some(job(SIZED_DRIVER, volumes::imported_snapshot(&object).map_or(&own, |(_, handle)| handle), work))
        }
        _ => None,
    }
}

/// The object that asks this node for this job.
pub fn subject<'a>(view: &'a View, node: &str, job: &Job) -> Result<&'a Arc<Record>, Error> {
    let Subject { kind, namespace, name, .. } = &job.subject;
    let record = view.get(&Key::new(KindId(*kind), namespace, name));
    record.filter(|record| job_of(view, record, node).as_ref() == Some(job)).ok_or(Error::Withdrawn)
}

/// The claim on which users see a job: its subject, or the claim of that volume.
pub fn claim_of<'a>(view: &'a View, subject: &'a Arc<Record>) -> Option<&'a Arc<Record>> {
    if subject.key.kind == registry::PERSISTENT_VOLUME_CLAIM {
        return Some(subject);
    }
    let (key, uid) = Volume::of(subject).claim?;
    view.get(&key).filter(|claim| claim.header.uid == uid)
}

pub(crate) fn decide(
    changes: &mut Changes,
    epoch: u64,
    node: &str,
    job: &Job,
    request: &Request,
) -> Result<Response, Error> {
    let view = changes.view;
    match request {
        Request::Progress(percent) => progress(changes, node, job, *percent).map(|()| Response::Done),
        Request::Repository => {
            let subject = subject(view, node, job)?;
            let claim = claim_of(view, subject).ok_or("the claim was deleted")?;
            let policy = api::backup_policy::of(claim, view);
            Ok(Response::Repository {
                credentials: repositories::credentials(view, node, job)?,
                is_check_due: policy.is_ok_and(|policy| policy.has_secret && policy.is_check_due(&claim.value())),
                namespace: claim.key.namespace.to_string(),
                owner: backups::owner(subject, claim, epoch),
            })
        }
        Request::CreateRepository => repositories::take_turn(changes, node, job).map(Response::Turn),
        Request::Connect(destination) => {
            let claim = claim_of(view, subject(view, node, job)?).ok_or("the claim was deleted")?;
            destinations::resolve(view, node, &claim.key.namespace, destination).map(Response::Address)
        }
        Request::Copied(first_pass) => transfers::copied(changes, node, job, *first_pass).map(Response::Use),
        Request::Finished(result) => finish(changes, node, job, result).map(|()| Response::Done),
    }
}

fn progress(changes: &mut Changes, node: &str, job: &Job, percent: u8) -> Result<(), Error> {
    let subject = subject(changes.view, node, job)?;
    if percent == 0 || matches!(job.work, Work::Verify { .. }) {
        return Ok(());
    }
    if transfers::record_of(subject).is_some() {
        transfers::edit(changes, subject, |moving| moving.record_progress(percent));
        return Ok(());
    }
    let claim = claim_of(changes.view, subject).ok_or("the claim was deleted")?;
    if let Work::Backup { .. } = job.work {
        let mut object = claim.value();
        Status { percent, ..status_of(&object)? }.store(&mut object);
        changes.update(claim, object);
    } else {
        changes.tell(claim, Event::normal("Restoring", format!("Restored {}%", percent / 10 * 10)));
    }
    Ok(())
}

pub(crate) fn status_of(claim: &objects::Value) -> Result<Status, Error> {
    Status::of(claim).map_err(|why| Error::Rejected(why.to_string()))
}

pub(crate) fn shortened(message: &str) -> String {
    message.chars().take(MESSAGE_CHARACTERS_MAX).collect()
}

/// A job that has failed stays due, except for a backup.
fn finish(changes: &mut Changes, node: &str, job: &Job, result: &Result<Outcome, String>) -> Result<(), Error> {
    let (view, now) = (changes.view, changes.front.now());
    let Ok(record) = subject(view, node, job) else { return Ok(()) };
    let (mut object, shown_on) = (record.value(), claim_of(view, record).unwrap_or(record));
    match (&job.work, result) {
        (Work::Send(_) | Work::Receive(_) | Work::Adopt { .. } | Work::SetAside { .. }, _) => {
            transfers::finish(changes, record, node, result.as_ref().map(drop).map_err(|why| shortened(why)));
        }
        (Work::Create { .. }, Err(why)) if transfers::record_of(record).is_some() => {
            transfers::edit(changes, record, |moving| {
                moving.last_error = shortened(why);
                // The restore of a lost host's volume is repeated instead.
                if let volume_moves::Request::Replace(_) = moving.request {
                    moving.error = shortened(why);
                }
            });
        }
        (Work::Backup { .. }, _) => {
            repositories::end_turn(changes, job);
            backups::finish(changes, record, result)?;
        }
        (Work::Verify { .. }, _) => backups::finish_verification(changes, record, result)?,
        (Work::Release { .. }, Ok(_)) => {
            let mut holders = holders::of(&object).map_err(|error| error.to_string())?;
            holders.insert(node.into(), Hold::Reserved);
            holders::store(&mut object, &holders);
            changes.update(record, object);
        }
        (Work::Create { source, .. }, Ok(outcome)) => {
            if let Source::Backup { claim, .. } = source {
                backups::finish_restore(changes, shown_on, &mut object, claim, outcome);
            }
            Object::edit(&mut object).metadata().labels().members_mut().remove(if is_task(record) {
                TASK
            } else {
                JOB
            });
            changes.update(record, object);
        }
        (Work::Snapshot { .. }, Ok(outcome)) => {
            let (handle, created_ns) = (format!("{node}/{}", job.handle), now.0.saturating_mul(1_000_000));
            object["status"] = json!({"snapshotHandle": handle, "readyToUse": true, "restoreSize": outcome.bytes, "creationTime": created_ns});
            Object::edit(&mut object).metadata().labels().members_mut().remove(JOB);
            changes.update(record, object);
        }
        (Work::Snapshot { .. }, Err(why)) => {
            object["status"] = json!({"readyToUse": false, "error": {"message": why}});
            changes.update(record, object);
        }
        (Work::Delete, Ok(_)) if record.key.kind == registry::PERSISTENT_VOLUME => {
            changes.txn.ops.push(Op::Delete { key: record.key.clone(), assumed: record.header.revision });
        }
        (Work::Delete, Ok(_)) => {
            let kept = Vec::from_iter(record.header.finalizers.iter().filter(|name| *name != SNAPSHOT_PROTECTION));
            Object::edit(&mut object).metadata().finalizers().set(json!(kept));
            Object::edit(&mut object).metadata().labels().members_mut().remove(JOB);
            changes.update(record, object);
        }
        (Work::Create { .. }, Err(why)) => changes.tell(shown_on, Event::warning("ProvisioningFailed", why)),
        (Work::Delete, Err(why)) => changes.tell(shown_on, Event::warning("VolumeFailedDelete", why)),
        (Work::Release { .. }, Err(why)) => changes.tell(shown_on, Event::warning("FailedUnmount", why)),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::Revision;

    #[test]
    fn only_a_released_volume_with_the_delete_policy_is_deleted() {
        for (policy, phase, claim, is_due) in [
            ("Delete", "Released", "u", true),
            ("Retain", "Released", "u", false),
            ("Delete", "Bound", "u", false),
            ("Delete", "Released", "", false),
        ] {
            for label in [TASK, JOB] {
                let volume = json!({
                    "metadata": {"name": "v", "labels": {label: "delete"}, "annotations": {SELECTED_NODE: "a", JOB_NODE: "a"}},
                    "spec": {"persistentVolumeReclaimPolicy": policy, "claimRef": {"uid": claim}, "csi": {"driver": SIZED_DRIVER}},
                    "status": {"phase": phase},
                });
                let key = Key::new(registry::PERSISTENT_VOLUME, "", "v");
                let record = Arc::new(Record::restore(key, Revision(1), volume.to_string().into()).unwrap());
                let view = View::new(state::State::new());
                assert_eq!(job_of(&view, &record, "a").is_some(), is_due, "{volume}");
                assert_eq!(job_of(&view, &record, "b"), None);
            }
        }
    }
}
