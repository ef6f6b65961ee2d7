//! What a failed pod means for its Job, and when the Job has succeeded or failed.

use super::tally::{Tally, is_indexed};
use crate::Plan;
use objects::indexes::Indexes;
use objects::kinds::node::condition;
use objects::views::{
    Condition, ConditionStatus, ContainerStatus, Job, Pod, PodFailurePolicyRule, RestartPolicy, SuccessPolicyRule,
};
use objects::{Timestamp, Value};

#[derive(PartialEq)]
pub(super) enum Consequence {
    Count,
    Ignore,
    FailIndex,
    FailJob(String),
}

pub(super) struct Verdict {
    pub(super) is_success: bool,
    pub(super) reason: String,
    pub(super) message: String,
}

pub(super) fn statuses(pod: Pod<'_>) -> impl Iterator<Item = ContainerStatus<'_>> {
    pod.status().container_statuses().iter().chain(pod.status().init_container_statuses())
}

/// Describes how a pod matches a rule of the failure policy.
fn matched(rule: PodFailurePolicyRule, pod: Pod) -> Option<String> {
    let (codes, name) = (rule.on_exit_codes(), format!("{}/{}", pod.namespace(), pod.name()));
    let by_code = |status: ContainerStatus| {
        let code = status.state().terminated().exit_code()?;
        let applies = codes.is_set() && code != 0 && ["", status.name()].contains(&codes.container_name());
        (applies && codes.values().iter().any(|value| value == Some(code)) == (codes.operator() == "In"))
            .then(|| format!("Container {} for pod {name} failed with exit code {code}", status.name()))
    };
    let by_condition =
        rule.on_pod_conditions().iter().find(|pattern| condition(&pod.tree(), pattern.type_()) == pattern.status());
    statuses(pod)
        .find_map(by_code)
        .or(by_condition.map(|pattern| format!("Pod {name} has condition {}", pattern.type_())))
}

/// The first rule that matches decides.
pub(super) fn consequence(job: Job, pod: &Value) -> Consequence {
    let decide = |(i, rule): (usize, PodFailurePolicyRule)| {
        matched(rule, Pod::of(pod)).map(|how| match rule.action() {
            "Ignore" => Consequence::Ignore,
            "FailIndex" => Consequence::FailIndex,
            "FailJob" => Consequence::FailJob(format!("{how} matching FailJob rule at index {i}")),
            _ => Consequence::Count,
        })
    };
    job.spec().pod_failure_policy().rules().iter().enumerate().find_map(decide).unwrap_or(Consequence::Count)
}

/// The outcome, once it is certain. Failure takes precedence, and a recorded outcome never changes.
pub(super) fn verdict(job: Job, tally: &Tally, now: Timestamp, plan: &mut Plan) -> Option<Verdict> {
    let make = |is_success: bool, (reason, message): (&str, &str)| Verdict {
        is_success,
        reason: reason.into(),
        message: message.into(),
    };
    let is_interim = |one: &Condition| {
        ["SuccessCriteriaMet", "FailureTarget"].contains(&one.type_()) && one.status() == ConditionStatus::True
    };
    if let Some(recorded) = job.status().conditions().iter().find(is_interim) {
        return Some(make(recorded.type_() == "SuccessCriteriaMet", (recorded.reason(), recorded.message())));
    }
    if let Some(why) = failure(job, tally, now, plan) {
        return Some(make(false, why));
    }
    let is_met = |rule: SuccessPolicyRule| {
        let listed = rule.succeeded_indexes().and_then(Indexes::parse);
        let n_done = listed.as_ref().map_or(tally.succeeded, |listed| tally.completed_indexes.common(listed));
        n_done >= rule.succeeded_count().or(listed.map(|listed| listed.count())).unwrap_or(i64::MAX)
    };
    if let Some(i) = job.spec().success_policy().rules().iter().position(is_met) {
        return Some(make(true, ("SuccessPolicy", &format!("Matched rules at index {i}"))));
    }
    // Without `completions` the pods share a work queue, and the first success means that it is empty.
    let is_complete = job
        .spec()
        .completions()
        .map_or(tally.succeeded > 0 && tally.active.is_empty(), |wanted| tally.succeeded >= wanted);
    is_complete.then(|| make(true, ("CompletionsReached", "Reached expected number of succeeded pods")))
}

fn failure<'a>(job: Job, tally: &'a Tally, now: Timestamp, plan: &mut Plan) -> Option<(&'static str, &'a str)> {
    if let Some(message) = &tally.fatal {
        return Some(("PodFailurePolicy", message));
    }
    let limit = job.spec().backoff_limit().unwrap_or(0);
    let restarting =
        tally.active.iter().filter(|_| job.spec().template().spec().restart_policy() == RestartPolicy::OnFailure);
    let restarts: i64 =
        restarting.map(|pod| statuses(pod.view()).map(|status| status.restart_count().unwrap_or(0)).sum::<i64>()).sum();
    if tally.n_failures() > limit || restarts >= limit.max(1) {
        return Some(("BackoffLimitExceeded", "Job has reached the specified backoff limit"));
    }
    if let (Some(seconds), Some(start)) = (job.spec().active_deadline_seconds(), job.status().start_time()) {
        match start.plus_secs(seconds).since_ms(now) {
            left_ms @ 1.. => plan.wake_after(left_ms),
            _ => return Some(("DeadlineExceeded", "Job was active longer than specified deadline")),
        }
    }
    let n_failed = tally.failed_indexes.count();
    if job.spec().max_failed_indexes().is_some_and(|most| n_failed > most) {
        return Some(("MaxFailedIndexesExceeded", "Job has exceeded the specified maximal number of failed indexes"));
    }
    (is_indexed(job) && n_failed > 0 && n_failed + tally.succeeded >= job.spec().completions().unwrap_or(0))
        .then_some(("FailedIndexes", "Job has failed indexes"))
}
