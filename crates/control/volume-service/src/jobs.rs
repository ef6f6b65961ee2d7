//! The volume jobs that objects ask for, and what their results change.

use super::{Changes, secret};
use objects::storage::{Volume, bytes};
use objects::volumes::backup::{self, Policy, Status};
use objects::volumes::holders::{self, Hold};
use objects::volumes::protocol::{Job, Outcome, Source, Texts, WITHDRAWN, Work};
use objects::volumes::{self, JOB, JOB_NODE, SIZED_DRIVER, SNAPSHOT_GROUP, SNAPSHOT_PROTECTION, SOURCE};
use objects::{Key, KindId, Record, Value, ValueExt, json, registry};
use state::{Op, View};
use std::sync::Arc;

pub fn snapshot_kind(view: &View) -> Option<KindId> {
    let definition =
        view.get(&Key::new(registry::DEFINITION, "", &format!("volumesnapshotcontents.{SNAPSHOT_GROUP}")))?;
    Some(custom::definition_in(definition)?.id)
}

pub fn kinds(view: &View) -> impl Iterator<Item = KindId> + use<> {
    [registry::PERSISTENT_VOLUME, registry::PERSISTENT_VOLUME_CLAIM].into_iter().chain(snapshot_kind(view))
}

/// The nodes for which an object may have a job.
pub fn nodes_of(record: &Record) -> Vec<String> {
    if record.header.labels.contains_key(JOB) {
        return Vec::from_iter(record.value().annotation(JOB_NODE).map(String::from));
    }
    if record.key.kind != registry::PERSISTENT_VOLUME
        || !str::from_utf8(&record.json).is_ok_and(|json| json.contains("unwanted"))
    {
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

fn work_of_volume(volume: &Value, node: &str) -> Option<Work> {
    if !volumes::is_built_in(volume.text("spec.csi.driver")) {
        let Hold::Unwanted(token) = *holders::of(volume).ok()?.get(node)? else { return None };
        return Some(Work::Release { token });
    }
    // The label alone is not enough: it can be left over from before a change of the policy, or be set by hand.
    let is_reclaimed = volume.text("spec.persistentVolumeReclaimPolicy") == "Delete"
        && volume.text("status.phase") == "Released"
        && !volume.text("spec.claimRef.uid").is_empty();
    match volume.label(JOB)? {
        "delete" if is_reclaimed => Some(Work::Delete),
        "create" => Some(Work::Create {
            bytes: bytes(volume.at("spec.capacity.storage")).unsigned_abs(),
            fs_type: volume.text("spec.csi.fsType").into(),
            is_block: volume.text("spec.volumeMode") == "Block",
            source: serde_json::from_str(volume.annotation(SOURCE)?).ok()?,
        }),
        _ => None,
    }
}

fn job_of(view: &View, record: &Record, node: &str) -> Option<Job> {
    if !nodes_of(record).iter().any(|own| own == node) {
        return None;
    }
    let (object, key) = (record.value(), &record.key);
    let job = |driver: &str, handle: &str, work| Job {
        subject: (key.kind.0, key.namespace.to_string(), key.name.to_string(), record.header.uid.to_string()),
        driver: driver.into(),
        handle: handle.into(),
        work,
    };
    let on_volume =
        |volume: &Value, work| job(volume.text("spec.csi.driver"), volume.text("spec.csi.volumeHandle"), work);
    match key.kind {
        registry::PERSISTENT_VOLUME => Some(on_volume(&object, work_of_volume(&object, node)?)),
        registry::PERSISTENT_VOLUME_CLAIM => {
            let volume = view.get(&Key::new(registry::PERSISTENT_VOLUME, "", object.text("spec.volumeName")))?.value();
            let work = Work::Backup { started_ms: Status::of(&object).started_ms, keep: Policy::of(&object)?.keep };
            if volume.text("spec.claimRef.uid") == record.header.uid { Some(on_volume(&volume, work)) } else { None }
        }
        kind if Some(kind) == snapshot_kind(view) && object.text("spec.driver") == SIZED_DRIVER => {
            let work = match object.label(JOB)? {
                "create" => Work::Snapshot { of: object.text("spec.source.volumeHandle").into() },
                "delete" if record.header.deletion.is_some() && object.text("spec.deletionPolicy") == "Delete" => {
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

pub fn of_node<'a>(view: &'a View, node: &'a str) -> impl Iterator<Item = Job> + 'a {
    kinds(view).flat_map(|kind| view.list(kind, "", None)).filter_map(move |record| job_of(view, record, node))
}

/// The object that asks this node for this job.
fn subject<'a>(view: &'a View, node: &str, job: &Job) -> Result<&'a Arc<Record>, String> {
    let (kind, namespace, name, _) = &job.subject;
    let record = view.get(&Key::new(KindId(*kind), namespace, name));
    record.filter(|record| job_of(view, record, node).as_ref() == Some(job)).ok_or_else(|| WITHDRAWN.into())
}

/// The claim on which users see a job: its subject, or the claim of that volume.
fn claim_of<'a>(view: &'a View, subject: &'a Arc<Record>) -> Option<&'a Arc<Record>> {
    if subject.key.kind == registry::PERSISTENT_VOLUME_CLAIM {
        return Some(subject);
    }
    let (key, uid) = Volume::of(subject).claim?;
    view.get(&key).filter(|claim| claim.header.uid == uid)
}

pub(super) fn credentials(view: &View, node: &str, job: &Job) -> Result<Texts, String> {
    let claim = claim_of(view, subject(view, node, job)?).ok_or("the claim was deleted")?;
    let name = claim.value().annotation(backup::SECRET).unwrap_or("").to_string();
    backup::credentials(secret(view, &claim.key.namespace, &name)?).map_err(|why| format!("secret {name:?} {why}"))
}

/// Grants one claim at a time the right to create a repository, through one of 256 Leases.
pub(super) fn take_turn(changes: &mut Changes, node: &str, job: &Job) -> Result<bool, String> {
    /// The worker looks for the repository again and creates it, within 60 s each.
    const TURN_MS: i64 = 150_000;
    let repository = backup::repository_id(&credentials(changes.view, node, job)?);
    if Status::of(&subject(changes.view, node, job)?.value()).has_backup_in(&repository) {
        return Err(format!(
            "the repository is missing, but this claim has had a backup; correct the Secret or restore the repository, \
             or remove the annotation {} to start a new one",
            backup::STATUS
        ));
    }
    let name = format!("balsa-backup-{repository:.2}");
    let (holder, now) = (job.subject.3.as_str(), changes.front.now());
    let spec =
        json!({"holderIdentity": holder, "leaseDurationSeconds": TURN_MS / 1_000, "renewTime": now.rfc3339_micro()});
    let Some(record) = changes.view.get(&Key::new(registry::LEASE, "kube-system", &name)) else {
        let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"namespace": "kube-system", "name": name}, "spec": spec});
        return changes.create(registry::LEASE, lease).map(|()| true);
    };
    let mut lease = record.value();
    let has_expired = objects::Timestamp::parse(lease.text("spec.renewTime"))
        .is_none_or(|at| at.plus_ms(TURN_MS) < now || controllers::clock::is_future(at, now));
    let is_granted = has_expired || lease.text("spec.holderIdentity") == holder;
    if is_granted {
        lease["spec"] = spec;
        changes.update(record, lease);
    }
    Ok(is_granted)
}

pub(super) fn progress(changes: &mut Changes, node: &str, job: &Job, percent: u8) -> Result<(), String> {
    let subject = subject(changes.view, node, job)?;
    if percent == 0 {
        return Ok(());
    }
    let claim = claim_of(changes.view, subject).ok_or("the claim was deleted")?;
    if let Work::Backup { .. } = job.work {
        let mut object = claim.value();
        Status { percent, ..Status::of(&object) }.store(&mut object);
        changes.update(claim, object);
    } else {
        changes.tell(claim, ("Normal", "Restoring", &format!("Restored {}%", percent / 10 * 10)));
    }
    Ok(())
}

fn finish_backup(changes: &mut Changes, claim: &Record, repository: String, result: &Result<Outcome, String>) {
    let mut object = claim.value();
    let status = Status::of(&object);
    let status = match result {
        Ok(Outcome { id, bytes, warning }) => {
            let message = format!("Backup {id} of {} MiB is complete. {warning}", bytes >> 20);
            changes.tell(
                claim,
                (if warning.is_empty() { "Normal" } else { "Warning" }, "BackupCompleted", message.trim_end()),
            );
            Status {
                percent: 100,
                succeeded_ms: status.started_ms,
                id: id.clone(),
                error: String::new(),
                repository,
                ..status
            }
        }
        Err(why) => {
            changes.tell(claim, ("Warning", "BackupFailed", why));
            // The pause before the next attempt counts from now.
            let error = why.chars().take(super::MESSAGE_CHARACTERS_MAX).collect();
            Status { error, started_ms: changes.front.now().0, ..status }
        }
    };
    status.store(&mut object);
    object.object("metadata.labels").remove(JOB);
    changes.update(claim, object);
}

/// A job that has failed stays due, except for a backup.
pub(super) fn finish(
    changes: &mut Changes,
    node: &str,
    job: &Job,
    result: &Result<Outcome, String>,
) -> Result<(), String> {
    let (view, now) = (changes.view, changes.front.now());
    let Ok(record) = subject(view, node, job) else { return Ok(()) };
    let (mut object, shown_on) = (record.value(), claim_of(view, record).unwrap_or(record));
    match (&job.work, result) {
        (Work::Backup { .. }, _) => {
            let repository = credentials(view, node, job).map(|found| backup::repository_id(&found));
            finish_backup(changes, record, repository.unwrap_or_default(), result);
        }
        (Work::Release { .. }, Ok(_)) => {
            let mut holders = holders::of(&object).map_err(|error| error.to_string())?;
            holders.insert(node.into(), Hold::Reserved);
            holders::store(&mut object, &holders);
            changes.update(record, object);
        }
        (Work::Create { source, .. }, Ok(outcome)) => {
            if let Source::Backup { claim, .. } = source {
                changes.tell(
                    shown_on,
                    ("Normal", "Restored", format!("Restored a backup of {claim} {}", outcome.id).trim_end()),
                );
            }
            object.object("metadata.labels").remove(JOB);
            changes.update(record, object);
        }
        (Work::Snapshot { .. }, Ok(outcome)) => {
            let (handle, created_ns) = (format!("{node}/{}", job.handle), now.0.saturating_mul(1_000_000));
            object["status"] = json!({"snapshotHandle": handle, "readyToUse": true, "restoreSize": outcome.bytes, "creationTime": created_ns});
            object.object("metadata.labels").remove(JOB);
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
            object.set("metadata.finalizers", json!(kept));
            object.object("metadata.labels").remove(JOB);
            changes.update(record, object);
        }
        (Work::Create { .. }, Err(why)) => changes.tell(shown_on, ("Warning", "ProvisioningFailed", why)),
        (Work::Delete, Err(why)) => changes.tell(shown_on, ("Warning", "VolumeFailedDelete", why)),
        (Work::Release { .. }, Err(why)) => changes.tell(shown_on, ("Warning", "FailedUnmount", why)),
    }
    Ok(())
}
