//! Combines the annotations of a claim with the cluster's bucket: whether the claim has backups, when, and where.

use crate::move_plan::{Member, is_ephemeral};
use objects::volumes::backup::{self, IN_CLUSTER, Policy, SCHEDULE};
use objects::volumes::digest;
use objects::volumes::protocol::Texts;
use objects::{Record, Timestamp, Value};
use state::View;
use std::sync::Arc;
use trust::Trust;

pub const NO_BUCKET: &str = "the cluster has no bucket; run `balsa backup setup URL`";

/// Between 01:00 and 04:00 UTC. All claims of a namespace have the same time, so those of a pod are paused together.
fn nightly(namespace: &str) -> String {
    let minutes = digest(namespace).bytes().fold(0, |sum, byte| (sum * 31 + u32::from(byte)) % 180);
    format!("{} {} * * *", minutes % 60, 1 + minutes / 60)
}

/// Why a claim does not get the default schedule.
fn exemption(claim: &Arc<Record>, view: &View) -> Option<&'static str> {
    if claim.annotation(SCHEDULE).is_some() {
        Some("its backup schedule is `never`")
    } else if claim.annotation(backup::SECRET).is_some() {
        Some("it names a Secret, but has no backup schedule")
    } else if is_ephemeral(claim) {
        Some("it is deleted with its pod")
    } else if Member::of(claim, view).is_none() {
        Some("it has no volume of a built-in class, and no backup schedule")
    } else {
        None
    }
}

/// The policy of a claim, or the reason why it has none.
pub fn of(claim: &Arc<Record>, view: &View) -> Result<Policy, &'static str> {
    let object = claim.value();
    let mut policy = Policy::of(&object).ok_or("it is a raw block volume, or the name of its Secret is invalid")?;
    if !policy.has_secret && Trust::of(view).is_none_or(|trust| trust.backups.destination.is_none()) {
        return Err(NO_BUCKET);
    }
    match exemption(claim, view) {
        None => policy.schedule = backup::parse_schedule(&nightly(&claim.key.namespace)).ok(),
        Some(why) if backup::request_of(&object).is_none() => return Err(why),
        Some(_) => {}
    }
    Ok(policy)
}

/// Why a claim gets no scheduled backups.
pub fn unprotected(claim: &Arc<Record>, view: &View) -> Option<&'static str> {
    match of(claim, view) {
        Ok(Policy { schedule: Some(_), .. }) => None,
        Ok(_) => exemption(claim, view),
        Err(why) => Some(why),
    }
}

/// What a worker gets in place of a Secret's keys. They only identify the namespace's repository.
pub fn cluster_repository(namespace: &str, view: &View) -> Option<Texts> {
    let trust = Trust::of(view)?;
    let id = &trust.backups.destination.as_ref()?.id;
    Some([("RESTIC_REPOSITORY".into(), format!("{IN_CLUSTER}{id}/{namespace}"))].into())
}

/// When the next scheduled backup is overdue. A claim that is older than the bucket is not overdue for that reason.
pub fn overdue_at(policy: &Policy, claim: &Value, view: &View) -> Option<Timestamp> {
    const FIRST_BACKUP_MAX_MS: i64 = 6 * 3_600_000;
    let at = policy.overdue_at(claim)?;
    match &Trust::of(view).unwrap_or_default().backups.destination {
        Some(destination) if !policy.has_secret => {
            Some(at.max(Timestamp(destination.since_ms).plus_ms(FIRST_BACKUP_MAX_MS)))
        }
        _ => Some(at),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_namespace_has_one_backup_a_night() {
        for n in 0..200 {
            let schedule = backup::parse_schedule(&nightly(&format!("namespace-{n}"))).unwrap();
            let first = schedule.next(Timestamp(0)).unwrap();
            assert!((3_600_000..4 * 3_600_000).contains(&first.0));
            assert_eq!(schedule.next(first), Some(first.plus_ms(24 * 3_600_000)));
        }
    }
}
