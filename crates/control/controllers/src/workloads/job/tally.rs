//! Sorts the pods of a Job, and adds those that have finished to its counts.

use super::policy::{self, Consequence};
use super::{TRACKING, is_tracked};
use crate::Plan;
use crate::workloads::workload::{is_finished, number, set_counts, without_finalizer};
use objects::indexes::Indexes;
use objects::views::{CompletionMode, ConditionStatus, Job, Pod};
use objects::{Record, Value, ValueExt, json};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) const INDEX: &str = "batch.kubernetes.io/job-completion-index";
pub(super) const INDEX_FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
/// Pods that one transaction counts.
const COUNTED_MAX: usize = 100;

/// A failed pod of an index that has its own back-off limit. It is the only record of how often the index has failed, so
/// it is counted when its replacement is created.
pub(super) struct Held {
    pub(super) pod: Arc<Record>,
    /// Failures of the index, this one included unless it is ignored.
    pub(super) failures: i64,
    is_ignored: bool,
}

#[derive(Default)]
pub(super) struct Tally {
    pub(super) active: Vec<Arc<Record>>,
    pub(super) terminating: Vec<Arc<Record>>,
    /// All finished pods that still exist, counted or not.
    pub(super) finished: Vec<Arc<Record>>,
    pub(super) held: BTreeMap<i64, Held>,
    pub(super) succeeded: i64,
    pub(super) failed: i64,
    pub(super) completed_indexes: Indexes,
    pub(super) failed_indexes: Indexes,
    /// The message of a failure policy rule that fails the Job.
    pub(super) fatal: Option<String>,
    /// Finished pods that are left for the next transaction.
    pub(super) has_backlog: bool,
    counted: Vec<Arc<Record>>,
}

pub(super) fn index_of(pod: &Record) -> Option<i64> {
    pod.header.labels.get(INDEX)?.parse().ok()
}

pub(super) fn is_indexed(job: Job) -> bool {
    job.spec().completion_mode() == CompletionMode::Indexed
}

/// Whether a Job was scaled down below the index of a pod. The outcome of such a pod does not count.
fn is_surplus(job: Job, pod: &Record) -> bool {
    is_indexed(job) && index_of(pod) >= job.spec().completions()
}

/// Whether the containers of a deleted pod have stopped, or its deletion was forced.
fn is_gone(pod: &Record) -> bool {
    pod.header.deletion.is_some() && pod.view::<Pod>().metadata().deletion_grace_period_seconds() == Some(0)
}

impl Tally {
    pub(super) fn of(job: Job, pods: &[Arc<Record>]) -> Tally {
        let indexes =
            |text: &str| Indexes::parse(text).unwrap_or_default().below(job.spec().completions().unwrap_or(0));
        let mut tally = Tally {
            succeeded: job.status().succeeded().unwrap_or(0),
            failed: job.status().failed().unwrap_or(0),
            completed_indexes: indexes(job.status().completed_indexes()),
            failed_indexes: indexes(job.status().failed_indexes()),
            ..Tally::default()
        };
        let fails_when_deleted = job.spec().pod_replacement_policy() == "TerminatingOrFailed";
        for pod in pods {
            let has_ended = is_finished(pod) || is_gone(pod);
            match (has_ended, pod.header.deletion) {
                (true, _) => tally.finished.push(pod.clone()),
                (false, Some(_)) => tally.terminating.push(pod.clone()),
                (false, None) => tally.active.push(pod.clone()),
            }
            if is_tracked(pod) && (has_ended || (fails_when_deleted && pod.header.deletion.is_some())) {
                match tally.counted.len() < COUNTED_MAX {
                    true => tally.count(job, pod),
                    false => tally.has_backlog = true,
                }
            }
        }
        let decided: Vec<i64> =
            tally.held.keys().copied().filter(|index| !tally.is_open(&job.tree(), *index)).collect();
        decided.into_iter().for_each(|index| tally.count_held(index));
        if is_indexed(job) {
            tally.succeeded = tally.completed_indexes.count();
        }
        tally
    }

    /// Whether an index still needs a pod to succeed.
    pub(super) fn is_open(&self, job: &Value, index: i64) -> bool {
        (0..number(job, "spec.completions")).contains(&index)
            && !self.completed_indexes.contains(index)
            && !self.failed_indexes.contains(index)
    }

    fn count(&mut self, job: Job, record: &Arc<Record>) {
        // A server exits with 0 when it is asked to stop.
        if record.header.deletion.is_some() && job.annotation(objects::compose::REPLACE_DELETED_PODS) == Some("true") {
            return self.counted.push(record.clone());
        }
        if is_surplus(job, record) {
            return self.counted.push(record.clone());
        }
        let index = index_of(record).filter(|index| is_indexed(job) && self.is_open(&job.tree(), *index));
        if record.header.phase.as_deref() == Some("Succeeded") {
            self.succeeded += 1;
            index.into_iter().for_each(|index| self.completed_indexes.insert(index));
            return self.counted.push(record.clone());
        }
        let pod = record.value();
        let consequence = policy::consequence(job, &pod);
        let is_ignored = consequence == Consequence::Ignore;
        // A failed Job stops its other pods, which is no failure of their indexes.
        let has_failed = job.status().conditions().find("FailureTarget").status() == ConditionStatus::True;
        let is_stopped = has_failed && record.header.deletion.is_some();
        if !is_stopped && let (Some(index), Some(limit)) = (index, job.spec().backoff_limit_per_index()) {
            let failures =
                pod.annotation(INDEX_FAILURES).and_then(|text| text.parse().ok()).unwrap_or(0) + i64::from(!is_ignored);
            if consequence == Consequence::FailIndex || failures > limit {
                self.failed_indexes.insert(index);
            } else if !matches!(consequence, Consequence::FailJob(_)) && !self.held.contains_key(&index) {
                self.held.insert(index, Held { pod: record.clone(), failures, is_ignored });
                return;
            }
        }
        if let Consequence::FailJob(message) = consequence {
            self.fatal.get_or_insert(message);
        }
        self.failed += i64::from(!is_ignored);
        self.counted.push(record.clone());
    }

    /// Releases the terminating pods of a decided Job. Those of a failed Job are failures, whatever code they will exit with.
    pub(super) fn count_terminating(&mut self, job: Job, is_success: bool) {
        for pod in self.terminating.iter().filter(|pod| is_tracked(pod)) {
            if self.counted.len() < COUNTED_MAX && self.counted.iter().all(|counted| counted.key != pod.key) {
                self.failed += i64::from(
                    !is_success
                        && !is_surplus(job, pod)
                        && policy::consequence(job, &pod.value()) != Consequence::Ignore,
                );
                self.counted.push(pod.clone());
            }
        }
    }

    pub(super) fn count_held(&mut self, index: i64) {
        if let Some(held) = self.held.remove(&index) {
            self.failed += i64::from(!held.is_ignored);
            self.counted.push(held.pod);
        }
    }

    /// Failures that count towards `backoffLimit`.
    pub(super) fn n_failures(&self) -> i64 {
        self.failed + self.held.values().filter(|held| !held.is_ignored).count() as i64
    }

    /// Whether every pod has stopped and is counted.
    pub(super) fn is_settled(&self) -> bool {
        self.active.is_empty() && self.terminating.is_empty() && self.held.is_empty() && !self.has_backlog
    }

    /// Writes the counts to the Job, and removes the finalizers of the pods that they now include.
    pub(super) fn write(&self, job: &mut Value, together: &mut Plan) {
        set_counts(job, &[("succeeded", self.succeeded), ("failed", self.failed)], &[]);
        Job::edit(job).status().uncounted_terminated_pods().set(json!({}));
        match self.completed_indexes.count() {
            0 => Job::edit(job).status().completed_indexes().remove(),
            _ => Job::edit(job).status().completed_indexes().set(self.completed_indexes.to_string()),
        }
        if Job::of(job).spec().backoff_limit_per_index().is_some() {
            Job::edit(job).status().failed_indexes().set(self.failed_indexes.to_string());
        }
        self.counted.iter().for_each(|pod| together.update(pod, without_finalizer(pod.value(), TRACKING)));
    }
}
