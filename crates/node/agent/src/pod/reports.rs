//! What a pod's task reports: its status to the masters and to the disk, and its Events.

use super::Task;
use super::retries::Retries;
use crate::Assignment;
use objects::Value;
use objects::kinds::pod::OBSERVATION;
use objects::views::{Condition, Pod, PodStatus};
use podlife::{Note, Step};
use protos::dispatch as pb;

pub(super) struct Reports {
    /// The number of the last report.
    sequence: u64,
    last: Option<Report>,
    retries: Retries,
    /// The last message about an earlier pod with the same name.
    pub(super) predecessor: Option<String>,
}

#[derive(PartialEq)]
struct Report {
    /// The masters of another epoch may have lost it.
    epoch: u64,
    status: Value,
    is_stopped: bool,
}

impl Reports {
    /// Masters drop a report that is older than the last one of this process. A finished pod can return, from a backup.
    pub(super) fn after(pod: Pod, boot_id: &str) -> Reports {
        let stored = pod.annotation(OBSERVATION).and_then(|text| text.split_once('/'));
        let sequence = stored.filter(|(boot, _)| *boot == boot_id).and_then(|(_, n)| n.parse().ok()).unwrap_or(0);
        Reports { sequence, last: None, retries: Retries::default(), predecessor: None }
    }
}

/// A status that names the generation of the pod that it describes.
fn observed_at(status: &Value, generation: Option<i64>) -> Value {
    let mut status = status.clone();
    if let Some(generation) = generation {
        PodStatus::edit(&mut status).observed_generation().set(generation);
        for condition in status.get_mut("conditions").and_then(Value::as_array_mut).into_iter().flatten() {
            Condition::edit(condition).observed_generation().set(generation);
        }
    }
    status
}

impl Task<'_> {
    pub(super) fn report(&mut self, step: &Step) {
        if self.assignment.removed {
            return;
        }
        let pod = Pod::of(&self.assignment.pod);
        let report = Report {
            epoch: self.shared.connection.newest.lock().0,
            status: observed_at(&step.status, pod.metadata().generation()),
            is_stopped: step.stopped,
        };
        if self.reports.last.as_ref() == Some(&report) {
            return;
        }
        self.reports.sequence += 1;
        // This comes first, because the masters can act on the report, for example by using the pod's place.
        self.remember(|assignment| {
            // The cluster can have ended the pod during this step.
            let is_ended = Pod::of(&assignment.pod).status().phase().is_finished();
            if !is_ended || PodStatus::of(&report.status).phase().is_finished() {
                Pod::edit(&mut assignment.pod).status().set(report.status.clone());
            }
            assignment.stopped = step.stopped;
        });
        self.shared.report(pb::PodStatus {
            namespace: pod.namespace().into(),
            name: pod.name().into(),
            uid: self.uid.clone(),
            sequence: self.reports.sequence,
            status: report.status.to_string().into(),
            stopped: step.stopped,
        });
        self.reports.last = Some(report);
    }

    /// Otherwise the next worker process would take an exit code of 0 for a success.
    pub(super) fn remember_interruptions(&mut self) {
        if self.assignment.interrupted != self.memory.interrupted {
            self.assignment.interrupted = self.memory.interrupted.clone();
            self.remember(|assignment| assignment.interrupted = self.memory.interrupted.clone());
        }
    }

    /// Changes the stored assignment, from which the next worker process continues. It does not wake this task.
    fn remember(&self, change: impl FnOnce(&mut Assignment)) {
        if let Some(sender) = self.shared.pods.lock().get(&self.uid) {
            sender.send_if_modified(|assignment| {
                change(assignment);
                false
            });
        }
        self.shared.pods.save(&self.uid);
    }

    pub(super) fn tell(&self, note: &Note) {
        self.shared.events.tell(&self.assignment.pod, note);
    }

    pub(crate) fn note(&self, ty: &'static str, reason: &'static str, message: String, container: &str) {
        self.tell(&Note { ty, reason, message, container: container.into() });
    }

    pub(super) fn pause_before(&self, what: &str) -> Option<std::time::Duration> {
        self.reports.retries.pause(what, self.shared.now())
    }

    /// Emits an Event if a clean-up has been failing for some time.
    pub(super) fn report_lasting(&mut self, what: &'static str, result: Result<(), String>) {
        if let Some(message) = self.reports.retries.record(what, result, self.shared.now()) {
            self.note("Warning", "FailedKillPod", message, "");
        }
    }
}
