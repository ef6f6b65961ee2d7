//! Records the results of backups, verifications and restores on their claims.

use crate::volumes::Changes;
use crate::volumes::jobs::{shortened, status_of};
use objects::views::Object;
use objects::volumes::JOB;
use objects::volumes::backup::{self, Status};
use objects::{Event, Record, Value, registry};
use volume_moves::Move;
use volume_protocol::{Error, Outcome, Owner};

/// Whose data the job of `subject` backs up or restores.
pub fn owner(subject: &Record, claim: &Record, epoch: u64) -> Owner {
    if subject.key.kind == registry::PERSISTENT_VOLUME && subject.annotation(volume_moves::RECORD).is_none() {
        return Owner { epoch, ..Owner::default() };
    }
    let claim_uid = claim.header.uid.to_string();
    let inherited = Status::of(&claim.value()).map(|status| status.lineage).unwrap_or_default();
    // A tenant can write the status, and the lineage becomes a tag.
    let lineage = if objects::validate::is_dns_label(&inherited) { inherited } else { claim_uid.clone() };
    let replaces_data = crate::volumes::transfers::record_of(subject).is_some_and(|moving| moving.replaces_data);
    Owner { claim_uid, lineage, epoch, replaces_data }
}

/// The status after a backup that was saved.
fn completed(mut status: Status, outcome: &Outcome) -> Status {
    if status.repository != outcome.repository {
        status.backups.clear();
        status.check_error.clear();
    }
    if !outcome.backups.is_empty() {
        status.backups = outcome.backups.iter().take(backup::LISTED_MAX).cloned().collect();
    }
    if let Some(check) = &outcome.check {
        status.checked_ms = Some(status.started_ms);
        status.check_error = check.as_ref().err().map(|why| shortened(why)).unwrap_or_default();
    }
    let is_inconsistent = !outcome.inconsistency.is_empty();
    Status {
        percent: 100,
        succeeded_ms: if is_inconsistent { status.succeeded_ms } else { status.started_ms },
        id: outcome.id.clone(),
        bytes: Some(outcome.bytes),
        error: shortened(&outcome.inconsistency),
        is_inconsistent,
        n_failures: None,
        repository: outcome.repository.clone(),
        ..status
    }
}

fn end_job(changes: &mut Changes, claim: &Record, status: &Status) {
    let mut object = claim.value();
    status.store(&mut object);
    Object::edit(&mut object).metadata().labels().members_mut().remove(JOB);
    changes.update(claim, object);
}

pub(super) fn finish(changes: &mut Changes, claim: &Record, result: &Result<Outcome, String>) -> Result<(), Error> {
    let status = status_of(&claim.value())?;
    let status = match result {
        Ok(outcome @ Outcome { id, bytes, warning, check, inconsistency, .. }) => {
            let message = format!("Backup {id} of {} MiB is complete. {warning}", bytes >> 20);
            let event = if warning.is_empty() { Event::normal } else { Event::warning };
            if inconsistency.is_empty() {
                changes.tell(claim, event("BackupCompleted", message.trim_end()));
            } else {
                changes.tell(claim, Event::warning("BackupInconsistent", inconsistency));
            }
            match check {
                Some(Ok(())) => {
                    changes.tell(claim, Event::normal("BackupChecked", "A sample of the repository is intact"))
                }
                Some(Err(why)) => changes.tell(claim, Event::warning("BackupCheckFailed", why)),
                None => {}
            }
            completed(status, outcome)
        }
        Err(why) => {
            changes.tell(claim, Event::warning("BackupFailed", why));
            let n_failures = Some(status.n_failures.unwrap_or(0).saturating_add(1));
            // The pause before the next attempt counts from now.
            let started_ms = changes.front.now().0;
            Status { error: shortened(why), started_ms, n_failures, is_inconsistent: false, ..status }
        }
    };
    end_job(changes, claim, &status);
    Ok(())
}

pub(super) fn finish_verification(
    changes: &mut Changes,
    claim: &Record,
    result: &Result<Outcome, String>,
) -> Result<(), Error> {
    let mut status = status_of(&claim.value())?;
    let verification = status.verification.get_or_insert_default();
    match result {
        Ok(Outcome { id, check: Some(Err(why)), .. }) => {
            let why = format!("the backup {id} is damaged: {why}");
            verification.damaged = shortened(id);
            verification.error = shortened(&why);
            changes.tell(claim, Event::warning("BackupVerificationFailed", why));
        }
        Ok(Outcome { id, warning, .. }) => {
            verification.id = shortened(id);
            verification.warning = shortened(warning);
            let message = match warning.as_str() {
                "" => format!("Backup {id} was restored, and matches its digests"),
                _ => format!("Backup {id}: {warning}"),
            };
            changes.tell(claim, Event::normal("BackupVerified", message));
        }
        Err(why) => {
            verification.error = shortened(why);
            changes.tell(claim, Event::warning("BackupVerificationFailed", why));
        }
    }
    end_job(changes, claim, &status);
    Ok(())
}

/// The claim inherits the lineage of the backup: at once if it is new, and otherwise with the switch.
pub(super) fn finish_restore(
    changes: &mut Changes,
    claim: &Record,
    volume: &mut Value,
    source: &str,
    outcome: &Outcome,
) {
    changes.tell(claim, Event::normal("Restored", format!("Restored a backup of {source} {}", outcome.id).trim_end()));
    let lineage = shortened(&outcome.lineage);
    if let Ok(Some(moving)) = Move::of(Object::of(volume)) {
        return Move { lineage, ..moving }.store(volume);
    }
    let mut object = claim.value();
    if claim.key.kind == registry::PERSISTENT_VOLUME_CLAIM
        && let Ok(status) = Status::of(&object)
    {
        Status { lineage, restored_ms: Some(changes.front.now().0), ..status }.store(&mut object);
        changes.update(claim, object);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::volumes::backup::Stored;

    #[test]
    fn a_backup_keeps_the_list_and_the_check_that_it_could_not_renew() {
        let backups = vec![Stored { id: "1".into(), time: "t".into() }];
        let before = Status { backups, check_error: "damaged".into(), started_ms: 7, ..Status::default() };
        let after = completed(before.clone(), &Outcome::default());
        assert_eq!((&after.backups, after.check_error.as_str()), (&before.backups, "damaged"));
        assert_eq!(
            completed(before.clone(), &Outcome { repository: "new".into(), ..Outcome::default() }).check_error,
            ""
        );
        let after = completed(before, &Outcome { check: Some(Ok(())), repository: "new".into(), ..Outcome::default() });
        assert_eq!((after.backups.len(), after.check_error.as_str(), after.checked_ms), (0, "", Some(7)));
    }

    #[test]
    fn an_inconsistent_backup_is_no_success() {
        let before = Status { started_ms: 7, succeeded_ms: 3, ..Status::default() };
        let after = completed(before, &Outcome { inconsistency: "no room".into(), ..Outcome::default() });
        assert_eq!((after.succeeded_ms, after.error.as_str(), after.is_inconsistent), (3, "no room", true));
    }
}
