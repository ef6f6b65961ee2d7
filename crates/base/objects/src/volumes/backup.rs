//! The annotations with which a claim sets the backups of its contents, or starts from one.

use super::protocol::{Source, Texts};
use crate::schedule::Schedule;
use crate::stored::{self, Unreadable};
use crate::views::PersistentVolumeClaim;
use crate::{FieldErrors, Timestamp, Value, ValueExt, json, validate};
use serde::{Deserialize, Serialize};

/// The Secret, in the claim's namespace, that names a repository to use in place of the cluster's bucket.
pub const SECRET: &str = "balsa.dev/backup-secret";
pub const SCHEDULE: &str = "balsa.dev/backup-schedule";
/// The value of a schedule that turns it off.
pub const NEVER: &str = "never";
pub const KEEP: &str = "balsa.dev/backup-keep";
/// The times at which the newest backup is verified.
pub const CHECK_SCHEDULE: &str = "balsa.dev/backup-check-schedule";
/// Each new value starts one backup.
pub const NOW: &str = "balsa.dev/backup-now";
/// Each new value starts one verification of the newest backup.
pub const VERIFY_NOW: &str = "balsa.dev/backup-verify-now";
/// Written by the masters: a `Status` as JSON.
pub const STATUS: &str = "balsa.dev/backup-status";
/// `NAMESPACE/CLAIM`, or `NAMESPACE/CLAIM@ID`.
pub const RESTORE_FROM: &str = "balsa.dev/restore-from";
/// A master's signed permission to restore one backup from the repository of another namespace.
pub const RESTORE_GRANT: &str = "balsa.dev/restore-grant";
/// On a pod: the commands that run around the backup of one of its claims, and the container for them.
pub const BEFORE: &str = "balsa.dev/backup-before";
pub const AFTER: &str = "balsa.dev/backup-after";
pub const CONTAINER: &str = "balsa.dev/backup-container";

/// The worker can use the cluster's bucket, verify backups, and restore in place.
pub const CAPABILITY: &str = "volume-backups";
/// The value of the label `JOB` while a backup is verified.
pub const VERIFY_JOB: &str = "verify";
/// The start of the `RESTIC_REPOSITORY` that stands for the cluster's bucket. `credentials` accepts it from no Secret.
pub const IN_CLUSTER: &str = "cluster:";

/// The error of a verification that was withdrawn, which says nothing about the backup.
pub const CANCELLED: &str = "it was cancelled";
/// The status lists the newest backups.
pub const LISTED_MAX: usize = 50;

/// In the repository of a Secret.
pub const KEEP_DEFAULT: u32 = 14;
const CHECK_SCHEDULE_DEFAULT: &str = "@weekly";
/// A backup is overdue this long after its scheduled time, or one period after it if that is shorter.
const GRACE_MAX_MS: i64 = 6 * 3_600_000;
const REQUIRED_KEYS: [&str; 4] = ["RESTIC_REPOSITORY", "RESTIC_PASSWORD", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
const OPTIONAL_KEYS: [&str; 3] = ["AWS_DEFAULT_REGION", "AWS_SESSION_TOKEN", "ca.crt"];

pub struct Policy {
    /// The claim has a repository of its own.
    pub has_secret: bool,
    pub schedule: Option<Schedule>,
    pub keep: Option<u32>,
    pub check_schedule: Option<Schedule>,
}

/// A backup in a repository.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Stored {
    pub id: String,
    /// RFC 3339.
    pub time: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    /// The start of the running backup, or of the last one, in milliseconds.
    pub started_ms: i64,
    pub percent: u8,
    /// The value of `NOW` at that start.
    pub trigger: String,
    /// The start of the last successful backup, and its ID.
    pub succeeded_ms: i64,
    pub id: String,
    /// Why the last backup failed.
    pub error: String,
    /// The `repository_id` of the last successful backup. Empty after one by an older master.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub repository: String,
    /// As of the last successful backup, the newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub backups: Vec<Stored>,
    /// The start of the last backup that checked the repository, and why that check failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checked_ms: Option<i64>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub check_error: String,
    /// The backups that have failed in a row.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub n_failures: Option<u32>,
    /// The size of the files in the last successful backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// The last backup was saved, but is not of one moment. `error` has the cause, and it is not retried.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_inconsistent: bool,
    /// The UID of the first claim that had this data. Empty if that is this claim.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub lineage: String,
    /// When the volume was restored, if that was after the last backup started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restored_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verification: Option<Verification>,
}

/// The running or the last verification of a claim's newest backup.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Verification {
    pub started_ms: i64,
    /// The value of `VERIFY_NOW` at that start.
    pub trigger: String,
    /// The backup that has passed. Empty until then.
    pub id: String,
    /// Why only a sample of the data was read.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub warning: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub error: String,
    /// The backup that has failed, if the cause is damage in its repository.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub damaged: String,
}

/// Identifies a repository without revealing its URL.
pub fn repository_id(credentials: &Texts) -> String {
    let url = credentials.get("RESTIC_REPOSITORY").map_or("", String::as_str);
    format!("{:.16}", super::digest(url.trim_end_matches('/')))
}

impl Status {
    /// Whether the claim has, or may have, a backup in this repository.
    pub fn has_backup_in(&self, repository_id: &str) -> bool {
        !self.id.is_empty() && (self.repository.is_empty() || self.repository == repository_id)
    }

    /// The ID of the backup in which the last verification has found damage, or an empty string.
    pub fn damaged(&self) -> &str {
        self.verification.as_ref().map_or("", |last| &last.damaged)
    }

    /// A claim that has had no backup has the default status.
    pub fn of(claim: &Value) -> Result<Status, Unreadable> {
        Ok(stored::parse(STATUS, claim.annotation(STATUS))?.unwrap_or_default())
    }

    pub fn store(&self, claim: &mut Value) {
        PersistentVolumeClaim::edit(claim).metadata().annotations().insert(STATUS, json!(self).to_string());
    }
}

impl Policy {
    /// What the annotations say. `None` if the claim can have no backups. A malformed value is reported and ignored.
    pub fn read(claim: &Value, errors: &mut FieldErrors) -> Option<Policy> {
        let mut invalid = |key: &str, why: &str| {
            errors.invalid(format!("metadata.annotations[{key}]"), &json!(claim.annotation(key)), why);
        };
        if claim.annotation(RESTORE_FROM).is_some() && restore_source(claim).is_none() {
            invalid(RESTORE_FROM, "must be NAMESPACE/CLAIM, or NAMESPACE/CLAIM@ID with the ID of a backup");
        }
        if claim.annotation(SECRET).is_some_and(|name| !validate::is_dns_subdomain(name)) {
            if request_of(claim).is_some() {
                invalid(SECRET, "must be the name of a Secret");
            }
            return None;
        }
        if claim.text("spec.volumeMode") == "Block" {
            if let Some(key) = request_of(claim) {
                invalid(key, "requires volumeMode Filesystem");
            }
            return None;
        }
        let mut schedule = |key: &str, default: &str| match claim.annotation(key).unwrap_or(default) {
            NEVER => None,
            text => parse_schedule(text).map_err(|why| invalid(key, &why)).ok(),
        };
        let check_schedule = schedule(CHECK_SCHEDULE, CHECK_SCHEDULE_DEFAULT);
        let schedule = schedule(SCHEDULE, NEVER);
        let keep = claim.annotation(KEEP).and_then(|text| text.parse().ok()).filter(|keep| *keep > 0);
        if keep.is_none() && claim.annotation(KEEP).is_some() {
            invalid(KEEP, "must be a number of backups, at least 1");
        }
        Some(Policy { has_secret: claim.annotation(SECRET).is_some(), schedule, keep, check_schedule })
    }

    pub fn of(claim: &Value) -> Option<Policy> {
        Policy::read(claim, &mut FieldErrors::default())
    }

    /// The first scheduled time after the last successful backup. An unreadable status proves no backup.
    pub fn due_at(&self, claim: &Value) -> Option<Timestamp> {
        let created = PersistentVolumeClaim::of(claim).metadata().creation_timestamp().unwrap_or_default();
        let succeeded = Status::of(claim).map_or(created, |status| Timestamp(status.succeeded_ms));
        self.schedule.as_ref()?.next(succeeded.max(created))
    }

    /// Whether the running backup must check its repository. After a failed check, every backup does.
    pub fn is_check_due(&self, claim: &Value) -> bool {
        let Some(schedule) = &self.check_schedule else { return false };
        let Ok(status) = Status::of(claim) else { return true };
        let created = PersistentVolumeClaim::of(claim).metadata().creation_timestamp().unwrap_or_default();
        let (last, started) = (status.checked_ms.map_or(created, Timestamp), Timestamp(status.started_ms));
        // A check in the future was made while a clock was ahead.
        !status.check_error.is_empty() || last > started || schedule.next(last).is_some_and(|due| due <= started)
    }

    pub fn overdue_at(&self, claim: &Value) -> Option<Timestamp> {
        let due = self.due_at(claim)?;
        Some(self.schedule.as_ref()?.next(due)?.min(due.plus_ms(GRACE_MAX_MS)))
    }
}

/// The first annotation with which a claim asks for a backup or a restore.
pub fn request_of(claim: &Value) -> Option<&'static str> {
    let has_schedule = claim.annotation(SCHEDULE).is_some_and(|text| text != NEVER);
    if has_schedule {
        return Some(SCHEDULE);
    }
    [NOW, VERIFY_NOW, RESTORE_FROM].into_iter().find(|key| claim.annotation(key).is_some())
}

/// Whether the text is the ID of a backup, or its start.
pub fn is_id(text: &str) -> bool {
    (8..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Without a next time, a claim would get neither a backup nor an alert that one is overdue.
pub fn parse_schedule(text: &str) -> Result<Schedule, String> {
    let schedule = Schedule::parse(text, Some("UTC"))?;
    if schedule.next(Timestamp(0)).is_none() {
        return Err("matches no date; correct the day or the month".into());
    }
    Ok(schedule)
}

pub fn restore_source(claim: &Value) -> Option<Source> {
    let text = claim.annotation(RESTORE_FROM)?;
    let (name, id) = text.split_once('@').map_or((text, None), |(name, id)| (name, Some(id)));
    let (namespace, short) = name.split_once('/')?;
    if !validate::is_dns_label(namespace) || !validate::is_dns_subdomain(short) || !id.is_none_or(is_id) {
        return None;
    }
    Some(Source::Backup { claim: name.into(), id: id.map(String::from) })
}

/// Selects restic's settings from the decoded keys of a Secret. Other keys could make it run a program.
pub fn credentials(mut data: Texts) -> Result<Texts, String> {
    data.retain(|key, _| REQUIRED_KEYS.contains(&key.as_str()) || OPTIONAL_KEYS.contains(&key.as_str()));
    data.values_mut().for_each(|value| value.truncate(value.trim_end_matches(['\r', '\n']).len()));
    if let Some(key) = REQUIRED_KEYS.iter().find(|key| data.get(**key).is_none_or(String::is_empty)) {
        return Err(format!("lacks the key {key}"));
    }
    if !["s3:https://", "s3:http://"].iter().any(|prefix| data["RESTIC_REPOSITORY"].starts_with(prefix)) {
        return Err("must have a RESTIC_REPOSITORY of the form s3:https://HOST/BUCKET/PATH".into());
    }
    Ok(data)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(annotations: Value) -> Value {
        json!({"metadata": {"creationTimestamp": "2030-01-01T00:30:00Z", "annotations": annotations}})
    }

    #[test]
    fn a_backup_is_overdue_one_period_or_six_hours_after_its_time() {
        let times = |schedule: &str| {
            let claim = claim(json!({SECRET: "s", SCHEDULE: schedule}));
            let policy = Policy::of(&claim).unwrap();
            [policy.due_at(&claim), policy.overdue_at(&claim)].map(|at| at.unwrap().rfc3339())
        };
        assert_eq!(times("@hourly"), ["2030-01-01T01:00:00Z", "2030-01-01T02:00:00Z"]);
        assert_eq!(times("0 3 * * *"), ["2030-01-01T03:00:00Z", "2030-01-01T09:00:00Z"]);
    }

    #[test]
    fn a_malformed_setting_names_its_annotation() {
        for (annotations, named) in [
            (json!({SCHEDULE: "@daily", SECRET: "a b"}), SECRET),
            (json!({SECRET: "s", SCHEDULE: "often"}), SCHEDULE),
            (json!({SECRET: "s", SCHEDULE: "0 0 30 2 *"}), SCHEDULE),
            (json!({SECRET: "s", NOW: "1", KEEP: "0"}), KEEP),
            (json!({SECRET: "s", NOW: "1", CHECK_SCHEDULE: "off"}), CHECK_SCHEDULE),
            (json!({SECRET: "s", RESTORE_FROM: "a/b@--help"}), RESTORE_FROM),
        ] {
            let mut errors = FieldErrors::default();
            Policy::read(&claim(annotations), &mut errors);
            assert!(format!("{errors:?}").contains(named), "{errors:?}");
        }
    }

    #[test]
    fn only_an_s3_repository_and_known_keys_reach_restic() {
        let secret = |repository: &str| {
            let mut data: Texts = REQUIRED_KEYS.map(|key| (key.into(), "x\n".into())).into();
            data.extend([
                ("RESTIC_REPOSITORY".into(), repository.into()),
                ("RESTIC_PASSWORD_COMMAND".into(), "id".into()),
            ]);
            credentials(data)
        };
        let accepted = secret("s3:https://s3.test/b").unwrap();
        assert_eq!((accepted.len(), accepted["RESTIC_PASSWORD"].as_str()), (4, "x"));
        assert!(["/etc", "rclone:x", "sftp:host:/x"].iter().all(|repository| secret(repository).is_err()));
    }

    #[test]
    fn a_backup_in_an_unknown_repository_may_be_in_any() {
        let has = |id: &str, repository: &str| {
            Status { id: id.into(), repository: repository.into(), ..Status::default() }.has_backup_in("this")
        };
        assert_eq!([has("", ""), has("1", "other"), has("1", "this"), has("1", "")], [false, false, true, true]);
    }

    #[test]
    fn a_check_is_due_by_its_schedule_and_after_a_failure() {
        let is_due = |schedule: &str, started: &str, check_error: &str| {
            let mut claim = claim(json!({SECRET: "s", NOW: "1", CHECK_SCHEDULE: schedule}));
            let started_ms = Timestamp::parse(started).unwrap().0;
            Status { started_ms, check_error: check_error.into(), ..Status::default() }.store(&mut claim);
            Policy::of(&claim).unwrap().is_check_due(&claim)
        };
        let (soon, later) = ("2030-01-01T23:00:00Z", "2030-01-02T00:00:00Z");
        assert!(!is_due("@daily", soon, "") && is_due("@daily", later, "") && is_due("@daily", soon, "damaged"));
        assert!(!is_due("never", later, "damaged"));
    }
}
