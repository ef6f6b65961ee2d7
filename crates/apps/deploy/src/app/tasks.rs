//! The runs of scheduled services.

use crate::apply::pause;
use crate::kind::Kind;
use crate::object::{self, LiveState, has_condition, name};
use crate::project::Project;
use anyhow::{Result, bail, ensure};
use objects::schedule::Schedule;
use objects::views::{CronJob, Object};
use objects::{Timestamp, Value, json};
use serde::Serialize;
use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Outcome {
    Running,
    Succeeded,
    Failed,
}

#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Run {
    pub(super) time: String,
    pub(super) result: Outcome,
}

#[derive(Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Runs {
    pub(super) schedule: String,
    pub(super) last_run: Option<Run>,
    /// `None` while it is suspended.
    pub(super) next_run: Option<String>,
}

impl Outcome {
    fn of(job: &Value) -> Outcome {
        match (has_condition(job, "Complete"), has_condition(job, "Failed")) {
            (true, _) => Outcome::Succeeded,
            (_, true) => Outcome::Failed,
            _ => Outcome::Running,
        }
    }

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Outcome::Running => "running",
            Outcome::Succeeded => "succeeded",
            Outcome::Failed => "failed",
        }
    }
}

fn is_owned(object: &Value, owner: &Value) -> bool {
    Object::of(object).metadata().owner_references().iter().any(|reference| reference.uid() == Object::of(owner).uid())
}

fn jobs<'a>(task: &'a Value, live: LiveState<'a>) -> impl Iterator<Item = &'a Value> {
    live.all(&[Kind::Job]).filter(move |job| is_owned(job, task))
}

/// Pure.
pub(super) fn runs(task: &Value, live: LiveState, now: Timestamp) -> Runs {
    let spec = CronJob::of(task).spec();
    let created = |job: &Value| Object::of(job).metadata().creation_timestamp().unwrap_or_default();
    let last = jobs(task, live).max_by_key(|job| created(job));
    let next = match Schedule::parse(spec.schedule(), spec.time_zone()) {
        Ok(schedule) if spec.suspend() != Some(true) => schedule.next(now),
        _ => None,
    };
    Runs {
        schedule: spec.schedule().into(),
        last_run: last.map(|job| Run { time: created(job).rfc3339(), result: Outcome::of(job) }),
        next_run: next.map(Timestamp::rfc3339),
    }
}

/// Starts a run that counts as one of the schedule's. Returns its pod.
pub(super) async fn start(project: &Project, task: &Value, live: LiveState<'_>, timeout: Duration) -> Result<Value> {
    if let Some(job) = jobs(task, live).find(|job| Outcome::of(job) == Outcome::Running) {
        bail!("{} is already running as {}; follow it with `balsa app logs -f {0}`", name(task), name(job));
    }
    let view = CronJob::of(task);
    let owner = json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": view.name(), "uid": view.uid(), "controller": true});
    let metadata = json!({
        "generateName": format!("{}-", view.name()), "ownerReferences": [owner],
        // With the second, the CronJob's next run waits for this one.
        "annotations": {"cronjob.kubernetes.io/instantiate": "manual", "batch.kubernetes.io/cronjob-scheduled-timestamp": cli_support::now().rfc3339()},
    });
    let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": view.spec().job_template().spec()});
    let job = project.cluster.create(&Kind::Job.resource().path(&project.namespace, ""), &job).await?;
    let started = Instant::now();
    loop {
        let cluster = project.read(&[Kind::Pod]).await?;
        if let Some(pod) = project.live(&cluster).pods(name(task)).find(|pod| is_owned(pod, &job)) {
            return Ok(pod.clone());
        }
        ensure!(started.elapsed() < timeout, "the {} has no pod; see `kubectl describe`", object::subject(&job));
        pause(started).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_run_is_the_newest_job_and_the_next_follows_the_time_zone() {
        let task = json!({"metadata": {"uid": "t"}, "spec": {"schedule": "0 3 * * *", "timeZone": "Europe/Paris"}});
        let job = |name: &str, day: u8, condition: &str| {
            let metadata = json!({"namespace": "n", "name": name, "creationTimestamp": format!("2027-01-0{day}T02:00:00Z"), "ownerReferences": [{"uid": "t"}]});
            json!({"kind": "Job", "metadata": metadata, "status": {"conditions": [{"type": condition, "status": "True"}]}})
        };
        let cluster = inventory::Inventory::from_iter([job("a", 2, "Failed"), job("b", 1, "Complete")]);
        let now = Timestamp::parse("2027-01-02T12:00:00Z").unwrap();
        let found = runs(&task, LiveState { project: "p", namespace: "n", cluster: &cluster }, now);
        assert_eq!(found.last_run, Some(Run { time: "2027-01-02T02:00:00Z".into(), result: Outcome::Failed }));
        assert_eq!(found.next_run.as_deref(), Some("2027-01-03T02:00:00Z"));
    }
}
