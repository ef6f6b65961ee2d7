//! Jobs and CronJobs. A retry is no problem, but the last failure is.

use super::pods::{self, START_MS, Trouble};
use super::{Context, describe, workloads};
use crate::finding::{self, Finding, Found, HOUR_MS, MINUTE_MS};
use crate::pod::Reason;
use crate::{events, subjects};
use objects::kinds::cron_job::SCHEDULE_CHANGED_AT;
use objects::schedule::Schedule;
use objects::views::{ConcurrencyPolicy, CronJob, Job};
use objects::{Key, Record, Timestamp, registry};

/// The default `backoffLimit`. A Job that allows more retries does not fail, but it still does not work.
const RETRIES_MAX: i64 = 6;
/// A scheduled run that has not started by then is missed.
const LATE_MS: i64 = MINUTE_MS;
/// The same while the previous run is still active.
const OVERLAP_MAX_MS: i64 = HOUR_MS;

fn about(task: &Key, reason: &'static str, predicate: &str) -> Finding {
    Finding::about(registry::must(task.kind).singular, task, reason, predicate)
}

fn has_finished(job: &Record) -> bool {
    let conditions = job.view::<Job>().status().conditions();
    conditions.is_true("Complete") || conditions.is_true("Failed")
}

fn pods_of<'a>(job: &'a Record, context: &Context<'a>) -> impl Iterator<Item = &'a Record> {
    subjects::children(job, registry::POD, context.view).map(AsRef::as_ref)
}

/// Adds the last failure of the Job's pods to the cause.
fn with_last_failure(finding: Finding, job: &Record, context: &Context) -> Finding {
    let unsuccessful = pods_of(job, context).filter(|pod| pod.header.phase.as_deref() != Some("Succeeded"));
    let last = unsuccessful.max_by_key(|pod| (pods::has_finished(pod), pod.header.created));
    let mut finding = finding.remedy(format!("Read its output with {}.", pods::logs(&job.key)));
    if let Some(trouble) = last.and_then(|pod| Trouble::of_failed(pod, context)) {
        finding.cause = format!("{}; {}", trouble.fault.text, finding.cause);
        finding.evidence.push(trouble.pod);
    }
    finding
}

/// `task` is the Job, or its CronJob.
fn failure(job: &Record, task: &Key, context: &Context) -> Option<Finding> {
    let failed = job.view::<Job>().status().conditions().find("Failed");
    if failed.status().as_str() != "True" {
        return None;
    }
    let predicate = if *task == job.key { "has failed" } else { "has failed in its last run" };
    let mut finding = with_last_failure(about(task, "TaskFailed", predicate).cause(failed.message()), job, context);
    finding.remedy += if *task == job.key { " Then delete the Job." } else { " The next success ends the problem." };
    Some(finding.after_ms(5_000))
}

fn obstacle(job: &Record, task: &Key, context: &Context) -> Option<Finding> {
    if job.view::<Job>().spec().suspend() == Some(true) {
        return None;
    }
    let is_retried = |reason| matches!(reason, Reason::CrashLoop | Reason::OutOfMemory | Reason::NotReady);
    // The other pods of a batch are expected to wait for room.
    let is_working = pods_of(job, context).any(|pod| pod.header.ready);
    let waiting = pods_of(job, context).filter(|pod| pods::is_active(pod) && !pod.header.ready);
    if let Some(trouble) = pods::worst(waiting, START_MS, |reason| !is_retried(reason), context) {
        let is_queued = trouble.fault.reason == Reason::Unschedulable && is_working;
        return (!is_queued).then(|| trouble.finding(task, "cannot run"));
    }
    if !is_working && let Some(rejected) = workloads::rejection(job, context) {
        return Some(
            about(task, rejected.reason, "cannot create its pods").cause(rejected.cause).remedy(rejected.remedy),
        );
    }
    let status = job.view::<Job>().status();
    let restarts =
        |pod: &Record| crate::pod::statuses(pod.view()).filter_map(|one| one.restart_count()).max().unwrap_or(0);
    let active = Vec::from_iter(pods_of(job, context).filter(|pod| pods::is_active(pod)));
    let n_retries = status.failed().max(active.iter().map(|pod| restarts(pod)).max()).unwrap_or(0);
    let is_stable = |pod: &&Record| {
        let has_lasted = restarts(pod) > 0 || context.age_ms(pod) > MINUTE_MS / 2;
        pod.header.ready && has_lasted && crate::pod::relapse(pod.view(), Vec::new, context.now).is_none()
    };
    if n_retries <= RETRIES_MAX || status.succeeded().unwrap_or(0) > 0 || active.iter().any(is_stable) {
        return None;
    }
    let finding =
        about(task, "TaskKeepsFailing", "keeps failing").cause(format!("it has had over {RETRIES_MAX} retries"));
    Some(with_last_failure(finding, job, context))
}

pub(super) fn of_job(job: &Record, context: &Context) -> Option<Finding> {
    if has_finished(job) { failure(job, &job.key, context) } else { obstacle(job, &job.key, context) }
}

/// The first scheduled time for which no Job was started.
fn next_run(record: &Record) -> Option<Timestamp> {
    let cron = record.view::<CronJob>();
    let last = cron.status().last_schedule_time().or(record.header.created);
    let last = last.max(cron.annotation(SCHEDULE_CHANGED_AT).and_then(Timestamp::parse))?;
    Schedule::parse(cron.spec().schedule(), cron.spec().time_zone()).ok()?.next(last)
}

fn missed(record: &Record, has_active: bool, context: &Context) -> Option<Finding> {
    let due = next_run(record)?;
    if context.now.since_ms(due) < if has_active { OVERLAP_MAX_MS } else { LATE_MS } {
        return None;
    }
    if let Some(rejected) = workloads::rejection(record, context) {
        return Some(rejected);
    }
    let why = if has_active { "the previous run is still active" } else { "its starting deadline has passed" };
    let finding = about(&record.key, "TaskMissed", "has missed a run")
        .cause(format!("no Job started at {}, because {why}", due.rfc3339()))
        .remedy(format!("Run {}. The next run that starts ends the problem.", describe(&record.key)));
    Some(finding.after_ms(5_000))
}

/// If failed Jobs are deleted, only the times show that the last run has not succeeded.
fn unrecorded_failure(record: &Record) -> Option<Finding> {
    let cron = record.view::<CronJob>();
    let started = cron.status().last_schedule_time()?;
    let leaves_no_job = cron.spec().failed_jobs_history_limit() == Some(0)
        || cron.spec().job_template().spec().ttl_seconds_after_finished().is_some()
        || cron.spec().concurrency_policy() == ConcurrencyPolicy::Replace;
    let has_failed = leaves_no_job && cron.status().last_successful_time() < Some(started);
    let finding = about(&record.key, "TaskFailed", "has failed in its last run")
        .cause(format!("the run of {} has not succeeded", started.rfc3339()))
        .remedy(format!("Read its output with {}.", pods::logs(&record.key)));
    has_failed.then_some(finding)
}

fn replaced(record: &Record, context: &Context) -> Option<Finding> {
    let event = events::last_with(&[controllers::JOB_REPLACED], record, context.view)?;
    let finding = about(&record.key, "TaskFailed", "has not finished its last run")
        .cause(event.message())
        .remedy("Make the task faster, or change its `schedule` or `concurrencyPolicy`.");
    (record.view::<CronJob>().status().last_successful_time() < events::time(event)).then(|| finding.after_ms(5_000))
}

pub(super) fn examine_cron_job(record: &Record, context: &Context, found: &mut Found) {
    let cron = record.view::<CronJob>();
    if cron.spec().suspend() == Some(true) {
        return;
    }
    let jobs = subjects::children(record, registry::JOB, context.view).filter(|job| job.header.deletion.is_none());
    let (finished, active): (Vec<_>, Vec<_>) = jobs.partition(|job| has_finished(job));
    let last = finished.into_iter().max_by_key(|job| (job.header.created, job.header.revision));
    // A later success may have left no Job.
    let failed_at = |job: &Record| job.view::<Job>().status().conditions().find("Failed").last_transition_time();
    let last = last.filter(|job| cron.status().last_successful_time() <= failed_at(job).or(job.header.created));
    let finding = active
        .iter()
        .find_map(|job| obstacle(job, &record.key, context))
        .or_else(|| failure(last?, &record.key, context))
        .or_else(|| replaced(record, context))
        .or_else(|| missed(record, !active.is_empty(), context));
    match finding {
        Some(finding) => found.add([finding]),
        None if active.is_empty() => found.add(unrecorded_failure(record)),
        None if unrecorded_failure(record).is_some() => found.unknown.push(finding::id_by_kind(&record.key)),
        None => {}
    }
}
