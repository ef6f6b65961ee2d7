//! Job: runs pods until enough of them have succeeded.
//!
//! Every pod has a finalizer. It is removed in the transaction that adds the pod to the Job's counts, so a pod is counted
//! exactly once, whatever happens to the leader.
//!
//! Rules: kubernetes.io/docs/concepts/workloads/controllers/job.

mod pods;
mod policy;
pub(crate) mod release;
mod tally;

use crate::workloads::claim::claim;
use crate::workloads::cron_job;
use crate::workloads::workload::set_counts;
use crate::{Action, Context, Definition, Plan};
use objects::kinds::job::{BUILT_IN, outcome};
use objects::kinds::node::condition;
use objects::selector::Selector;
use objects::views::{Condition, Job};
use objects::{Event, Key, Record, Timestamp, Value, json, registry};
use policy::Verdict;
use std::sync::Arc;
use tally::Tally;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "job",
    primary: Some(registry::JOB),
    owns: &[registry::POD],
    adopts: &[registry::POD],
    watches: &[(registry::CRON_JOB, jobs_of)],
    reconcile,
    ..Definition::BASE
};

const COMPONENT: &str = "job-controller";
const TRACKING: &str = "batch.kubernetes.io/job-tracking";

fn is_tracked(pod: &Record) -> bool {
    pod.header.finalizers.iter().any(|finalizer| finalizer == TRACKING)
}

fn is_ours(job: Job) -> bool {
    ["", BUILT_IN].contains(&job.spec().managed_by())
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let Some(record) = view.get(key) else { return plan };
    let mut job = record.value();
    if let Some(outcome) = outcome(&job) {
        if record.header.deletion.is_none() {
            expire(record, Job::of(&job), outcome, context, &mut plan);
        }
        return plan;
    }
    let Some(selector) =
        Selector::from_object(&Job::of(&job).spec().selector().tree()).filter(|_| is_ours(Job::of(&job)))
    else {
        return plan;
    };
    let pods = claim(record, &selector, registry::POD, crate::workloads::replicaset::is_active, view, &mut plan);
    if !plan.actions.is_empty() {
        return plan;
    }
    if record.header.deletion.is_some() {
        count_running(&mut job, &Tally::of(record.view(), &pods));
        plan.put(registry::JOB, Some(record), job);
        return plan;
    }
    let mut tally = Tally::of(Job::of(&job), &pods);
    if ["SuccessCriteriaMet", "FailureTarget"].iter().all(|ty| condition(&job, ty) != "True") {
        suspend_or_start(record, &mut job, &tally, context, &mut plan);
    }
    let verdict = policy::verdict(Job::of(&job), &tally, context.now, &mut plan);
    // The counts, the removed finalizers and the new pods are one transaction.
    let mut together = Plan::default();
    match &verdict {
        Some(verdict) => pods::stop_all(record, verdict, &mut tally, context, &mut plan),
        None => pods::scale(record, Job::of(&job), &mut tally, context, (&mut together, &mut plan)),
    }
    tally.write(&mut job, &mut together);
    count_running(&mut job, &tally);
    if let Some(verdict) = verdict {
        conclude(record, &mut job, &verdict, tally.is_settled(), context, &mut plan);
    }
    let reads = if job == record.value() { vec![record.clone()] } else { Vec::new() };
    together.put(registry::JOB, Some(record), job);
    plan.together(together, reads);
    plan
}

fn count_running(job: &mut Value, tally: &Tally) {
    let n_ready = tally.active.iter().filter(|pod| pod.header.ready).count();
    let counts = [
        ("active", tally.active.len() as i64),
        ("ready", n_ready as i64),
        ("terminating", tally.terminating.len() as i64),
    ];
    set_counts(job, &counts, &["ready", "terminating"]);
}

fn set_condition(job: &mut Value, (ty, status): (&str, &str), (reason, message): (&str, &str), now: Timestamp) -> bool {
    let is_new = condition(job, ty) != status;
    if is_new {
        let now = now.rfc3339();
        api::set_condition(
            job,
            json!({"type": ty, "status": status, "reason": reason, "message": message, "lastProbeTime": now, "lastTransitionTime": now}),
        );
    }
    is_new
}

/// `activeDeadlineSeconds` counts from the last time that the Job was resumed.
fn suspend_or_start(record: &Record, job: &mut Value, tally: &Tally, context: &Context, plan: &mut Plan) {
    if Job::of(job).spec().suspend() == Some(true) {
        // Without `completions`, one success completes the Job as soon as its other pods are stopped.
        let has_work = tally.succeeded < Job::of(job).spec().completions().unwrap_or(1);
        if has_work && set_condition(job, ("Suspended", "True"), ("JobSuspended", "Job suspended"), context.now) {
            Job::edit(job).status().start_time().remove();
            plan.tell(record, COMPONENT, Event::normal("Suspended", "Job suspended"), context);
        }
        return;
    }
    if Job::of(job).status().start_time().is_some_and(|at| crate::clock::is_future(at, context.now)) {
        Job::edit(job).status().start_time().remove();
    }
    Job::edit(job).status().start_time().set_default(context.now);
    if condition(job, "Suspended") == "True" {
        set_condition(job, ("Suspended", "False"), ("JobResumed", "Job resumed"), context.now);
        plan.tell(record, COMPONENT, Event::normal("Resumed", "Job resumed"), context);
    }
}

/// The interim condition fixes the outcome. The final one follows when no pod is left to wait for or to count.
fn conclude(record: &Record, job: &mut Value, verdict: &Verdict, is_settled: bool, context: &Context, plan: &mut Plan) {
    let (interim, last) =
        if verdict.is_success { ("SuccessCriteriaMet", "Complete") } else { ("FailureTarget", "Failed") };
    let why = (verdict.reason.as_str(), verdict.message.as_str());
    set_condition(job, (interim, "True"), why, context.now);
    if !is_settled {
        return;
    }
    set_condition(job, (last, "True"), why, context.now);
    if verdict.is_success {
        Job::edit(job).status().completion_time().set(context.now);
    }
    let event =
        if verdict.is_success { Event::normal("Completed", "Job completed") } else { Event::warning(why.0, why.1) };
    plan.tell(record, COMPONENT, event, context);
}

fn jobs_of(event: &state::Event, view: &state::View) -> Vec<Key> {
    let owned = event.old.iter().flat_map(|cron| view.owned_by(&cron.header.uid));
    owned.filter(|job| job.key.kind == registry::JOB).map(|job| job.key.clone()).collect()
}

/// An expired Job waits this long for its CronJob to record its success.
const RECORDING_MAX_MS: i64 = 60_000;

/// Deletes a finished Job after `ttlSecondsAfterFinished`.
fn expire(record: &Arc<Record>, job: Job, outcome: Condition, context: &Context, plan: &mut Plan) {
    let now = context.now;
    if job.spec().ttl_seconds_after_finished().is_none() {
        return;
    }
    let finished = outcome.last_transition_time().unwrap_or(now);
    if crate::clock::is_future(finished, now) {
        let mut job = job.to_value();
        for condition in job["status"]["conditions"].as_array_mut().into_iter().flatten() {
            Condition::edit(condition).last_transition_time().set(now);
        }
        return plan.update(record, job);
    }
    match finished.plus_secs(job.spec().ttl_seconds_after_finished().unwrap_or(0)).since_ms(now) {
        left_ms @ 1.. => plan.wake_after(left_ms),
        // Without the record, the run would count as failed.
        left_ms if -left_ms < RECORDING_MAX_MS && cron_job::awaits_success_of(record, context.view) => {
            plan.wake_after(RECORDING_MAX_MS + left_ms)
        }
        _ => plan.actions.push(Action::Delete {
            record: record.clone(),
            grace: None,
            propagation: "Foreground",
            account: None,
        }),
    }
}
