//! What a failed pod means for its Job, and when the Job has succeeded or failed.

use super::tally::{Tally, is_indexed};
use crate::Plan;
use crate::workloads::workload::number;
use objects::indexes::Indexes;
use objects::kinds::node::condition;
use objects::{Timestamp, Value, ValueExt};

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

pub(super) fn statuses(pod: &Value) -> impl Iterator<Item = &Value> {
    pod.items("status.containerStatuses").iter().chain(pod.items("status.initContainerStatuses"))
}

/// Describes how a pod matches a rule of the failure policy.
fn matched(rule: &Value, pod: &Value) -> Option<String> {
    let (codes, name) =
        (rule.at("onExitCodes"), format!("{}/{}", pod.text("metadata.namespace"), pod.text("metadata.name")));
    let by_code = |status: &Value| {
        let code = status.at("state.terminated.exitCode");
        let applies = !codes.is_null()
            && code.as_i64().is_some_and(|code| code != 0)
            && ["", status.text("name")].contains(&codes.text("containerName"));
        (applies && codes.items("values").contains(code) == (codes.text("operator") == "In"))
            .then(|| format!("Container {} for pod {name} failed with exit code {code}", status.text("name")))
    };
    let by_condition = rule
        .items("onPodConditions")
        .iter()
        .find(|pattern| condition(pod, pattern.text("type")) == pattern.text("status"));
    statuses(pod)
        .find_map(by_code)
        .or(by_condition.map(|pattern| format!("Pod {name} has condition {}", pattern.text("type"))))
}

/// The first rule that matches decides.
pub(super) fn consequence(job: &Value, pod: &Value) -> Consequence {
    let decide = |(i, rule): (usize, &Value)| {
        matched(rule, pod).map(|how| match rule.text("action") {
            "Ignore" => Consequence::Ignore,
            "FailIndex" => Consequence::FailIndex,
            "FailJob" => Consequence::FailJob(format!("{how} matching FailJob rule at index {i}")),
            _ => Consequence::Count,
        })
    };
    job.items("spec.podFailurePolicy.rules").iter().enumerate().find_map(decide).unwrap_or(Consequence::Count)
}

/// The outcome, once it is certain. Failure takes precedence, and a recorded outcome never changes.
pub(super) fn verdict(job: &Value, tally: &Tally, now: Timestamp, plan: &mut Plan) -> Option<Verdict> {
    let make = |is_success: bool, (reason, message): (&str, &str)| Verdict {
        is_success,
        reason: reason.into(),
        message: message.into(),
    };
    let is_interim = |one: &&Value| {
        ["SuccessCriteriaMet", "FailureTarget"].contains(&one.text("type")) && one.text("status") == "True"
    };
    if let Some(recorded) = job.items("status.conditions").iter().find(is_interim) {
        return Some(make(
            recorded.text("type") == "SuccessCriteriaMet",
            (recorded.text("reason"), recorded.text("message")),
        ));
    }
    if let Some(why) = failure(job, tally, now, plan) {
        return Some(make(false, why));
    }
    let is_met = |rule: &Value| {
        let listed = rule.at("succeededIndexes").as_str().and_then(Indexes::parse);
        let n_done = listed.as_ref().map_or(tally.succeeded, |listed| tally.completed_indexes.common(listed));
        n_done >= rule.at("succeededCount").as_i64().or(listed.map(|listed| listed.count())).unwrap_or(i64::MAX)
    };
    if let Some(i) = job.items("spec.successPolicy.rules").iter().position(is_met) {
        return Some(make(true, ("SuccessPolicy", &format!("Matched rules at index {i}"))));
    }
    // Without `completions` the pods share a work queue, and the first success means that it is empty.
    let is_complete = job
        .at("spec.completions")
        .as_i64()
        .map_or(tally.succeeded > 0 && tally.active.is_empty(), |wanted| tally.succeeded >= wanted);
    is_complete.then(|| make(true, ("CompletionsReached", "Reached expected number of succeeded pods")))
}

fn failure<'a>(job: &Value, tally: &'a Tally, now: Timestamp, plan: &mut Plan) -> Option<(&'static str, &'a str)> {
    if let Some(message) = &tally.fatal {
        return Some(("PodFailurePolicy", message));
    }
    let limit = number(job, "spec.backoffLimit");
    let restarting = tally.active.iter().filter(|_| job.text("spec.template.spec.restartPolicy") == "OnFailure");
    let restarts: i64 =
        restarting.map(|pod| statuses(&pod.value()).map(|status| number(status, "restartCount")).sum::<i64>()).sum();
    if tally.n_failures() > limit || restarts >= limit.max(1) {
        return Some(("BackoffLimitExceeded", "Job has reached the specified backoff limit"));
    }
    if let (Some(seconds), Some(start)) =
        (job.at("spec.activeDeadlineSeconds").as_i64(), Timestamp::parse(job.text("status.startTime")))
    {
        match start.plus_secs(seconds).since_ms(now) {
            left_ms @ 1.. => plan.wake_after(left_ms),
            _ => return Some(("DeadlineExceeded", "Job was active longer than specified deadline")),
        }
    }
    let n_failed = tally.failed_indexes.count();
    if job.at("spec.maxFailedIndexes").as_i64().is_some_and(|most| n_failed > most) {
        return Some(("MaxFailedIndexesExceeded", "Job has exceeded the specified maximal number of failed indexes"));
    }
    (is_indexed(job) && n_failed > 0 && n_failed + tally.succeeded >= number(job, "spec.completions"))
        .then_some(("FailedIndexes", "Job has failed indexes"))
}
