//! Claims: their volumes, space, moves and backups.

use super::{Context, describe, nodes};
use crate::events;
use crate::finding::{self, Finding, Found, HOLD_MS, MINUTE_MS, topic};
use api::backup_policy;
use objects::problem::{Affected, Severity};
use objects::storage::Claim;
use objects::views::{PersistentVolume, PersistentVolumeClaim};
use objects::volumes::backup::Status;
use objects::{Key, Record, registry};
use std::sync::Arc;
use volume_moves::Stage;

/// A provisioner that reports no failure has this long.
const PROVISIONING_MAX_MS: i64 = 10 * MINUTE_MS;
/// A move can wait for a Job or a disruption budget.
const MOVE_WAIT_MAX_MS: i64 = 5 * MINUTE_MS;
/// A first failure is retried after a minute.
const BACKUP_RETRY_HOLD_MS: i64 = 150_000;

fn binding(record: &Record, claim: &Claim, context: &Context) -> Option<Finding> {
    let key = &record.key;
    if record.header.phase.as_deref() == Some("Lost") {
        let condition = record.view::<PersistentVolumeClaim>().status().conditions().first();
        let finding = Finding::about(topic::CLAIM, key, "VolumeLost", "has lost its data")
            .cause(condition.map_or("its volume no longer exists", |condition| condition.message()))
            .remedy(format!("Put the data back, or run `balsa volume restore {}/{}`.", key.namespace, key.name));
        return Some(finding.severity(Severity::Critical));
    }
    if claim.is_bound {
        return None;
    }
    let finding = Finding::about(topic::CLAIM, key, "ClaimUnbound", "has no volume")
        .remedy(format!("Run {}.", describe(key)))
        .explained_by(claim.selected_node.as_ref().and_then(|node| nodes::if_down(node, context)));
    let class = Key::new(registry::STORAGE_CLASS, "", &claim.class);
    if !claim.class.is_empty() && context.view.get(&class).is_none() {
        return Some(finding.cause(format!("the StorageClass {:?} does not exist", claim.class)));
    }
    match events::last_with(&["ProvisioningFailed", "VolumeMismatch", "NodeRejected"], record, context.view) {
        Some(warning) => Some(finding.cause(warning.message())),
        None if claim.selected_node.is_some() && !claim.is_restore => {
            Some(finding.cause("its provisioner has not created one").after_ms(PROVISIONING_MAX_MS))
        }
        None => None,
    }
}

fn space(record: &Record, home: Option<&str>, context: &Context, found: &mut Found) {
    let key = &record.key;
    if let Some(shortage) = context.short_claims.get(key) {
        let finding =
            shortage.clone().finding(|reason, predicate| Finding::about(topic::VOLUME_SPACE, key, reason, predicate));
        let remedy =
            format!("Delete data, or raise its request with `kubectl edit pvc {} -n {}`.", key.name, key.namespace);
        found.add([finding.remedy(remedy)]);
    } else if home.is_some_and(|node| nodes::if_down(node, context).is_some()) {
        found.unknown.push(finding::id_of(topic::VOLUME_SPACE, key));
    }
}

fn moving(record: &Record, context: &Context) -> Option<Finding> {
    let key = &record.key;
    let status = volume_moves::Status::of(record.view())?;
    let lost = [&status.from, &status.to].into_iter().filter_map(|node| nodes::if_down(node, context));
    let stalled = Finding::about(topic::MOVE, key, "MoveStalled", "cannot complete its move")
        .remedy(format!("Run {}. `balsa volume move --help` shows how to cancel.", describe(key)));
    match status.phase {
        Stage::Completed | Stage::Cancelled => None,
        // The status stays, and the Event expires after an hour.
        Stage::Failed => {
            events::last_with(&["MoveFailed"], record, context.view)?;
            let finding = Finding::about(topic::MOVE, key, "MoveFailed", "was not moved").cause(&status.message);
            let remedy = format!("Its data is unchanged on {}. Fix the cause, and repeat the command.", status.from);
            Some(finding.remedy(remedy).after_ms(0))
        }
        _ if !status.message.is_empty() => {
            Some(stalled.cause(&status.message).after_ms(MOVE_WAIT_MAX_MS).explained_by(lost))
        }
        Stage::Stopping | Stage::Switching => {
            let stalled = stalled.cause("its pods are stopped, and the last step has not finished");
            Some(stalled.after_ms(3 * MOVE_WAIT_MAX_MS).explained_by(lost))
        }
        Stage::Copying | Stage::Restoring => None,
    }
}

fn backups(record: &Arc<Record>, context: &Context) -> Option<Finding> {
    let key = &record.key;
    let policy = backup_policy::of(record, context.view).ok()?;
    let object = record.contents();
    let again = format!("Fix the cause, and run `balsa volume backup {}/{}`.", key.namespace, key.name);
    let about = |reason, predicate| Finding::about(topic::BACKUP, key, reason, predicate).remedy(again.as_str());
    let status = match Status::of(&object) {
        Ok(status) => status,
        Err(why) => return Some(about("BackupFailed", "has no current backup").cause(why.to_string())),
    };
    let verification = status.verification.as_ref().map_or("", |last| last.error.as_str());
    let mut damage = [status.check_error.as_str(), verification].into_iter();
    if let Some(why) = damage.find(|why| !["", objects::volumes::backup::CANCELLED].contains(why)) {
        let remedy = format!("Make a new backup, and run `balsa backup verify {}/{}`.", key.namespace, key.name);
        return Some(about("BackupUnrestorable", "has a backup that failed its check").cause(why).remedy(remedy));
    }
    if status.is_inconsistent && !status.error.is_empty() {
        return Some(about("BackupInconsistent", "has a last backup that is not of one moment").cause(status.error));
    }
    let overdue_at = backup_policy::overdue_at(&policy, &object, context.view).filter(|at| *at <= context.now);
    if !status.error.is_empty() {
        let is_retried = overdue_at.is_none() && status.n_failures < Some(2);
        let finding = about("BackupFailed", "has no current backup").cause(status.error);
        return Some(finding.after_ms(if is_retried { BACKUP_RETRY_HOLD_MS } else { HOLD_MS }));
    }
    let waiting =
        events::last_with(&["BackupWaiting", "BackupStarted"], record, context.view).filter(events::is_warning);
    let why = waiting.map(|event| format!(": {}", event.message())).unwrap_or_default();
    let cause = format!("no scheduled backup has succeeded by {}{why}", overdue_at?.rfc3339());
    Some(about("BackupOverdue", "has no current backup").cause(cause))
}

pub(super) fn examine(record: &Arc<Record>, context: &Context, found: &mut Found) {
    let claim = Claim::of(record);
    found.add(binding(record, &claim, context));
    found.add(moving(record, context));
    if record.header.phase.as_deref() != Some("Bound") {
        return;
    }
    let home = super::pods::home(record, context);
    space(record, home.as_deref(), context, found);
    let root = home.and_then(|node| nodes::if_down(&node, context));
    found.add(backups(record, context).map(|finding| finding.explained_by(root)));
}

pub(super) fn of_volume(record: &Record) -> Option<Finding> {
    if record.header.phase.as_deref() != Some("Failed") {
        return None;
    }
    let finding = Finding::about("volume", &record.key, "VolumeNotDeleted", "cannot be reclaimed");
    let remedy = format!("Run {}.", describe(&record.key));
    Some(finding.cause(record.view::<PersistentVolume>().status().message()).remedy(remedy))
}

/// The standing notice of a cluster that has volumes and no bucket.
pub(super) fn without_destination(context: &Context) -> Option<Finding> {
    let view = context.view;
    if trust::Trust::of(view).is_some_and(|trust| trust.backups.destination.is_some()) {
        return None;
    }
    let is_exposed = |claim: &&Arc<Record>| {
        claim.header.phase.as_deref() == Some("Bound")
            && claim.annotation(objects::volumes::backup::SECRET).is_none()
            && claim.annotation(objects::volumes::backup::SCHEDULE) != Some(objects::volumes::backup::NEVER)
            && !api::move_plan::is_ephemeral(claim)
    };
    let exposed = view.list(registry::PERSISTENT_VOLUME_CLAIM, "", None).filter(is_exposed);
    let affects =
        Vec::from_iter(exposed.map(|claim| Affected { object: (&claim.key).into(), reason: "NoBackups".into() }));
    let finding = Finding::of_cluster("volumes", "NoBackupDestination", "Volumes have no backup destination")
        .cause("the cluster has no bucket, so the loss of a disk loses its volumes")
        .remedy("Run `balsa backup setup URL`.");
    (!affects.is_empty()).then(|| Finding { affects, ..finding.severity(Severity::Notice).after_ms(0) })
}
