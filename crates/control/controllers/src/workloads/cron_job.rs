//! CronJob: creates a Job for each tick of a schedule.
//!
//! A Job is created in the transaction that advances `status.lastScheduleTime` to its tick, and only later ticks are
//! considered. So no tick runs twice, even if its Job was deleted or a clock was set back by up to 6 hours.
//! After a larger correction, the schedule starts again from the present.
//!
//! Rules: kubernetes.io/docs/concepts/workloads/controllers/cron-jobs.

use crate::workloads::claim::is_controlled_by;
use crate::workloads::workload::{self, number, set_annotation};
use crate::{Action, Context, Definition, Plan, clock};
use objects::kinds::cron_job::SCHEDULE_CHANGED_AT;
use objects::kinds::job::outcome;
use objects::schedule::Schedule;
use objects::views::{ConcurrencyPolicy, CronJob, Job, Object};
use objects::{Event, Key, Record, Timestamp, Value, ValueExt, json, registry};
use state::View;
use std::sync::Arc;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "cronjob",
    primary: Some(registry::CRON_JOB),
    owns: &[registry::JOB],
    reconcile,
    ..Definition::BASE
};

pub const JOB_REPLACED: &str = "JobReplaced";
const COMPONENT: &str = "cronjob-controller";
const SCHEDULED_AT: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";
/// Timers are monotonic, so the wall clock is read at least this often.
const CHECK_EVERY_MS: i64 = 10_000;
/// The masters' clocks may differ by this much without a warning.
const SKEW_MAX_MS: i64 = 60_000;

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let Some(record) = view.get(key).filter(|record| record.header.deletion.is_none()) else { return plan };
    let mut cron = record.value();
    let owned =
        view.owned_by(&record.header.uid).filter(|job| job.key.kind == registry::JOB && is_controlled_by(job, record));
    let mut jobs: Vec<(&Arc<Record>, Value)> =
        owned.filter(|job| job.header.deletion.is_none()).map(|job| (job, job.value())).collect();
    jobs.sort_by_key(|(job, _)| job.header.created.filter(|at| !clock::is_future(*at, context.now)));
    // A Job from `kubectl create job --from` is owned too, but the concurrency policy does not apply to it.
    let is_active = |job: &Value| outcome(job).is_none() && job.annotation(SCHEDULED_AT).is_some();
    let active: Vec<&Arc<Record>> = jobs.iter().filter(|(_, job)| is_active(job)).map(|(job, _)| *job).collect();
    write_status(&mut cron, &jobs, &active, context.now);
    if counted_from(record, CronJob::of(&cron)).is_some_and(|last| clock::is_future(last, context.now)) {
        CronJob::edit(&mut cron).status().last_schedule_time().set(context.now);
        set_annotation(&mut cron, SCHEDULE_CHANGED_AT, context.now.rfc3339());
        let message =
            "The last run has a time far in the future, so a clock was wrong. The schedule continues from now";
        plan.tell(record, COMPONENT, Event::warning("ScheduleReset", message), context);
    }
    if let Some(tick) = skipped(record, CronJob::of(&cron), context.now, &mut plan) {
        set_annotation(&mut cron, SCHEDULE_CHANGED_AT, tick.rfc3339());
    }
    for (ty, limit) in [("Complete", "spec.successfulJobsHistoryLimit"), ("Failed", "spec.failedJobsHistoryLimit")] {
        let finished = jobs.iter().rev().filter(|(_, job)| outcome(job).is_some_and(|outcome| outcome.type_() == ty));
        finished.skip(number(&cron, limit) as usize).for_each(|(job, _)| plan.delete(job, None));
    }
    let mut together = Plan::default();
    if let Some((tick, job)) = due(record, CronJob::of(&cron), !active.is_empty(), context, &mut plan) {
        for job in
            active.iter().filter(|_| CronJob::of(&cron).spec().concurrency_policy() == ConcurrencyPolicy::Replace)
        {
            together.delete(job, None);
            let message = format!("Deleted job {}, which was still running at the next scheduled time", job.key.name);
            plan.tell(record, COMPONENT, Event::warning(JOB_REPLACED, &message), context);
        }
        let name = Job::of(&job).name();
        // A Job of that name can remain from an earlier CronJob, and stands for this tick.
        if view.get(&Key::new(registry::JOB, &key.namespace, name)).is_none() {
            plan.tell(record, COMPONENT, Event::normal("SuccessfulCreate", format!("Created job {name}")), context);
            together.create(registry::JOB, job);
        }
        CronJob::edit(&mut cron).status().last_schedule_time().set(tick);
    }
    together.put(registry::CRON_JOB, Some(record), cron);
    plan.together(together, Vec::new());
    plan
}

/// Whether this Job has succeeded, and its CronJob has yet to record that.
pub(super) fn awaits_success_of(job: &Record, view: &View) -> bool {
    let owner = job.header.controller().map(|owner| Key::new(registry::CRON_JOB, &job.key.namespace, &owner.name));
    let Some(cron) = owner.and_then(|key| view.get(&key)) else { return false };
    let is_recorded =
        job.view::<Job>().status().completion_time() <= cron.view::<CronJob>().status().last_successful_time();
    is_controlled_by(job, cron) && cron.header.deletion.is_none() && !is_recorded
}

fn write_status(cron: &mut Value, jobs: &[(&Arc<Record>, Value)], active: &[&Arc<Record>], now: Timestamp) {
    let reference = |job: &&Arc<Record>| json!({"apiVersion": "batch/v1", "kind": "Job", "namespace": job.key.namespace, "name": job.key.name, "uid": job.header.uid});
    match active.is_empty() {
        true => CronJob::edit(cron).status().active().remove(),
        false => CronJob::edit(cron).status().active().set(active.iter().map(reference).collect::<Vec<_>>()),
    }
    if CronJob::of(cron).status().last_successful_time().is_some_and(|at| clock::is_future(at, now)) {
        CronJob::edit(cron).status().last_successful_time().remove();
    }
    let times = jobs.iter().filter_map(|(_, job)| Job::of(job).status().completion_time());
    if let Some(completed) = times.filter(|at| !clock::is_future(*at, now)).max()
        && Some(completed) > CronJob::of(cron).status().last_successful_time()
    {
        CronJob::edit(cron).status().last_successful_time().set(completed);
    }
}

/// Only ticks after this time are started.
fn counted_from(record: &Record, cron: CronJob) -> Option<Timestamp> {
    let last_tick = cron.status().last_schedule_time().or(record.header.created);
    last_tick.max(cron.annotation(SCHEDULE_CHANGED_AT).and_then(Timestamp::parse))
}

/// The latest tick that has passed its deadline during a suspension. It can never start, and does not count as missed.
fn skipped(record: &Record, cron: CronJob, now: Timestamp, plan: &mut Plan) -> Option<Timestamp> {
    if cron.spec().suspend() != Some(true) {
        return None;
    }
    let deadline_s = cron.spec().starting_deadline_seconds()?.max(1);
    let schedule = Schedule::parse(cron.spec().schedule(), cron.spec().time_zone()).ok()?;
    let last = counted_from(record, cron)?;
    plan.wake_after(CHECK_EVERY_MS);
    if now <= last.plus_secs(deadline_s) {
        return None;
    }
    schedule.latest(last, now.plus_secs(-deadline_s).plus_ms(-1))
}

fn report_future(record: &Record, last: Timestamp, context: &Context, plan: &mut Plan) {
    let message = format!(
        "No job starts until {}, because the last run or the last change to the schedule has that time. Check the \
         masters' clocks, or create the CronJob again",
        last.rfc3339()
    );
    let event =
        crate::event(context.view, record, COMPONENT, Event::warning("LastScheduleInFuture", &message), context.now);
    // The check repeats every few seconds, and one event is enough.
    if matches!(event, Action::Create { .. }) {
        plan.actions.push(event);
    }
}

/// The tick to start now, with its Job. Of several missed ticks only the latest is started.
fn due(
    record: &Record,
    cron: CronJob,
    has_active: bool,
    context: &mut Context,
    plan: &mut Plan,
) -> Option<(Timestamp, Value)> {
    let schedule = Schedule::parse(cron.spec().schedule(), cron.spec().time_zone())
        .ok()
        .filter(|_| cron.spec().suspend() != Some(true))?;
    let (last, now) = (counted_from(record, cron)?, context.now);
    if last.since_ms(now) > SKEW_MAX_MS {
        report_future(record, last, context, plan);
    }
    let tick = schedule.latest(last, now);
    plan.wake_after(
        schedule.next(tick.unwrap_or(last)).map_or(CHECK_EVERY_MS, |next| next.since_ms(now).min(CHECK_EVERY_MS)),
    );
    let tick = tick?;
    // A deadline of 0 would be missed by the milliseconds that waking up takes.
    if cron.spec().starting_deadline_seconds().is_some_and(|seconds| now > tick.plus_secs(seconds.max(1))) {
        plan.tell(
            record,
            COMPONENT,
            Event::warning("MissSchedule", format!("Missed scheduled time to start a job: {}", tick.rfc3339())),
            context,
        );
        return None;
    }
    if has_active && cron.spec().concurrency_policy() == ConcurrencyPolicy::Forbid {
        plan.tell(
            record,
            COMPONENT,
            Event::normal(
                "JobAlreadyActive",
                "Not starting job because prior execution is running and concurrency policy is Forbid",
            ),
            context,
        );
        return None;
    }
    let unit_ms = if matches!(schedule, Schedule::Every(..60_000)) { 1_000 } else { 60_000 };
    let mut job = workload::from_template(cron.spec().job_template().cast(), record);
    Job::edit(&mut job).metadata().name().set(format!("{}-{}", record.key.name, tick.0 / unit_ms));
    set_annotation(&mut job, SCHEDULED_AT, tick.rfc3339());
    workload::is_admitted(registry::JOB, Object::of(&job), (record, COMPONENT), context, plan).then_some((tick, job))
}
