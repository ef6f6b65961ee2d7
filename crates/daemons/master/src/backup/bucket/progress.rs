//! The results of the leader's tasks in the bucket, and when each is due. A ConfigMap holds them for the next leader.

use crate::backup::Keeper;
use anyhow::{Result, anyhow};
use backup_store::Store;
use objects::views::ConfigMap;
use objects::{Key, Revision, Timestamp, json, registry};
use protos::cluster as pb;
use serde::{Deserialize, Serialize};
use state::{Txn, View};
use std::ops::Range;
use trust::Trust;

const NAME: &str = "balsa-bucket-backups";
const ENTRY: &str = "progress.json";
const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;
/// After a change of volumes or images, backups take at most a twentieth of the time.
const IDLE_RATIO: i64 = 20;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Task {
    Save,
    Verify,
    Prune,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Run {
    ended_ms: i64,
    took_ms: i64,
    pub(super) succeeded_ms: i64,
    /// Of the last success.
    pub(super) result: String,
    /// Why the last attempt failed.
    pub(super) error: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(in crate::backup) struct Progress {
    /// The ID of the bucket's contents, and when the cluster first used them.
    bucket: String,
    since_ms: i64,
    by: String,
    /// Of the last backup.
    pub(super) revision: u64,
    pub(super) saved: Run,
    pub(super) verified: Run,
    pub(super) pruned: Run,
}

fn key() -> Key {
    Key::new(registry::CONFIG_MAP, trust::NAMESPACE, NAME)
}

/// Whether a restore of that revision would lack a volume, an image or a credential.
pub(super) fn has_changed(view: &View, since: u64) -> bool {
    let has_events = |kind| view.events_after(kind, Revision(since)).map_or(true, |events| !events.is_empty());
    view.get(&trust::key()).is_some_and(|secret| secret.header.revision.0 > since)
        || [registry::PERSISTENT_VOLUME, registry::IMAGE_RECORD].into_iter().any(has_events)
}

impl Progress {
    /// `None` if the cluster has no bucket. A record that cannot be read only makes every task due.
    pub(super) fn of(view: &View) -> Option<Progress> {
        let trust = Trust::of(view)?;
        let destination = trust.backups.destination.as_ref()?;
        let stored = view.get(&key()).and_then(|record| record.view::<ConfigMap>().data().get(ENTRY));
        let stored = stored.and_then(|text| serde_json::from_str::<Progress>(text).ok());
        let new = Progress { bucket: destination.id.clone(), since_ms: destination.since_ms, ..Progress::default() };
        Some(stored.filter(|stored| stored.bucket == destination.id).unwrap_or(new))
    }

    /// For `balsa status`.
    pub(in crate::backup) fn status(view: &View) -> Option<pb::BackupStatus> {
        let Progress { by, saved, verified, pruned, .. } = Progress::of(view)?;
        let failure = match (saved.error, verified.error) {
            (error, _) if !error.is_empty() => error,
            (_, error) if !error.is_empty() => format!("it cannot be restored: {error}"),
            _ => String::new(),
        };
        Some(pb::BackupStatus {
            by,
            last_at_ms: saved.succeeded_ms,
            last_file: saved.result,
            failure,
            untidied: pruned.error,
            interval_ms: HOUR_MS,
        })
    }

    pub(super) fn due(&self, now: Timestamp, has_changed: impl Fn() -> bool) -> Option<Task> {
        // A time in the future was recorded while a clock was ahead.
        let age_ms = |run: &Run| now.0.saturating_sub(run.ended_ms.max(self.since_ms)).saturating_abs();
        let is_due = |run: &Run, interval_ms: i64, retry_ms: i64| {
            age_ms(run) >= if run.error.is_empty() { interval_ms } else { retry_ms }
        };
        let is_rested = age_ms(&self.saved) >= MINUTE_MS.max(self.saved.took_ms.saturating_mul(IDLE_RATIO));
        if self.saved.ended_ms == 0 || is_due(&self.saved, HOUR_MS, MINUTE_MS) || (is_rested && has_changed()) {
            Some(Task::Save)
        } else if self.saved.succeeded_ms > 0 && is_due(&self.verified, 7 * DAY_MS, HOUR_MS) {
            Some(Task::Verify)
        } else if is_due(&self.pruned, DAY_MS, HOUR_MS) {
            Some(Task::Prune)
        } else {
            None
        }
    }

    pub(super) fn note(&mut self, task: Task, result: &Result<String>, revision: Revision, time: Range<Timestamp>) {
        let run = match task {
            Task::Save => &mut self.saved,
            Task::Verify => &mut self.verified,
            Task::Prune => &mut self.pruned,
        };
        run.ended_ms = time.end.0;
        run.took_ms = time.end.since_ms(time.start);
        match result {
            Ok(message) => {
                run.succeeded_ms = time.start.0;
                run.result = message.clone();
                run.error.clear();
            }
            Err(error) => run.error = format!("{}: {:.1000}", time.end.rfc3339(), format!("{error:#}")),
        }
        if task == Task::Save && result.is_ok() {
            self.revision = revision.0;
        }
    }
}

impl Keeper {
    pub(super) async fn record(&self, store: &Store, edit: impl Fn(&mut Progress)) -> Result<()> {
        self.write(|view| {
            let Some(mut progress) = Progress::of(view).filter(|stored| stored.bucket == store.destination.id) else {
                return Ok(Txn::default());
            };
            edit(&mut progress);
            progress.by = self.identity.name.clone();
            let new = || json!({"metadata": {"name": NAME, "namespace": trust::NAMESPACE}});
            let stored = view.get(&key());
            let mut object = stored.map_or_else(new, |record| record.value());
            ConfigMap::edit(&mut object).data().insert(ENTRY, serde_json::to_string(&progress)?);
            if let Some(record) = stored {
                return Ok(Txn { ops: Vec::from_iter(api::change(record, object)), ..Txn::default() });
            }
            let mut context = api::Context { now: self.front.now(), rng: &mut self.front.rng() };
            let created = api::creation(object, registry::must(registry::CONFIG_MAP), view, &mut context);
            let (op, checks) = created.map_err(|status| anyhow!("{status}"))?;
            Ok(Txn { ops: vec![op], checks, ..Txn::default() })
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tasks of ten days, by their minute. `outcome` decides each.
    fn tasks(has_changed: bool, outcome: impl Fn(Task) -> Result<String>) -> Vec<(Task, i64)> {
        let mut progress = Progress { since_ms: DAY_MS, ..Progress::default() };
        let mut done = Vec::new();
        for minute in 0..10 * 24 * 60 {
            let now = Timestamp(DAY_MS + minute * MINUTE_MS);
            while let Some(task) = progress.due(now, || has_changed) {
                progress.note(task, &outcome(task), Revision(1), now..now);
                done.push((task, minute));
            }
        }
        done
    }

    fn count(tasks: &[(Task, i64)]) -> [usize; 3] {
        [Task::Save, Task::Verify, Task::Prune].map(|kind| tasks.iter().filter(|(task, _)| *task == kind).count())
    }

    #[test]
    fn the_state_is_saved_hourly_verified_weekly_and_pruned_daily() {
        let quiet = tasks(false, |_| Ok(String::new()));
        assert_eq!(quiet[0], (Task::Save, 0));
        assert_eq!(count(&quiet), [240, 1, 9]);
        assert_eq!(count(&tasks(true, |_| Ok(String::new()))), [14_400, 1, 9]);
    }

    #[test]
    fn a_failed_task_is_retried_and_does_not_stop_the_others() {
        let failing = |kind| move |task| if task == kind { Err(anyhow!("full")) } else { Ok(String::new()) };
        assert_eq!(count(&tasks(false, failing(Task::Save))), [14_400, 0, 9]);
        assert_eq!(count(&tasks(false, failing(Task::Verify))), [240, 72, 9]);
    }

    #[test]
    fn a_clock_that_was_ahead_does_not_postpone_the_next_backup() {
        let mut progress = Progress::default();
        progress.note(Task::Save, &Ok(String::new()), Revision(1), Timestamp(900 * DAY_MS)..Timestamp(900 * DAY_MS));
        assert_eq!(progress.due(Timestamp(DAY_MS), || false), Some(Task::Save));
    }
}
