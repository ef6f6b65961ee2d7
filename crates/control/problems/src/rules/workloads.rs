//! Workloads that run all the time, their rollouts, and pods without one.

use super::pods::{self, START_MS, Trouble, UNAVAILABLE_START_MS};
use super::{Context, describe, losses};
use crate::finding::{Finding, Found, HOUR_MS, Standing};
use crate::pod::Reason;
use crate::{events, subjects};
use objects::problem::Severity;
use objects::views::Workload;
use objects::{Record, registry};

/// A rejected creation is tried again every few seconds.
const REJECTION_MAX_MS: i64 = 30_000;

fn about(record: &Record, reason: &'static str, predicate: &str) -> Finding {
    Finding::about(registry::must(record.key.kind).singular, &record.key, reason, predicate)
}

fn pods_of<'a>(record: &'a Record, context: &Context<'a>) -> Vec<&'a Record> {
    let view = context.view;
    let sets = subjects::children(record, registry::REPLICA_SET, view).map(AsRef::as_ref);
    sets.chain([record]).flat_map(|owner| subjects::children(owner, registry::POD, view)).map(AsRef::as_ref).collect()
}

/// A quota, a policy or a webhook rejects what the workload creates.
pub(super) fn rejection(record: &Record, context: &Context) -> Option<Finding> {
    let condition = record.view::<Workload>().status().conditions().find("ReplicaFailure");
    let message = if condition.status().as_str() == "True" {
        condition.message()
    } else {
        let event = events::standing_warning(record, context.view).filter(|one| one.reason() == "FailedCreate")?;
        (context.now.since_ms(events::time(event)?) < REJECTION_MAX_MS).then_some(event.message())?
    };
    let finding = about(record, "PodsRejected", "cannot create its pods").cause(message);
    Some(finding.remedy("Change the pod's template, or the quota or policy that the cause names."))
}

fn rollout(record: &Record, context: &Context) -> Option<Finding> {
    let conditions = record.view::<Workload>().status().conditions();
    let report = conditions.find(objects::rollout::CONDITION);
    let is_recent = report.last_transition_time().is_some_and(|at| context.now.since_ms(at) < HOUR_MS);
    if report.reason() == "RolledBack" && is_recent {
        let remedy = format!("Read the new version's output with {}.", pods::logs(&record.key));
        return Some(about(record, "RolledBack", "was rolled back").cause(report.message()).remedy(remedy).after_ms(0));
    }
    let undo = format!("`kubectl rollout undo deployment/{} -n {}`", record.key.name, record.key.namespace);
    let stuck = about(record, "RolloutStuck", "cannot complete its rollout")
        .cause(conditions.find("Progressing").message())
        .remedy(format!("Run {}, or go back with {undo}.", describe(&record.key)));
    conditions.is_false("Progressing").then_some(stuck)
}

fn shortfall(record: &Record, all: &[&Record], n_wanted: usize, n_ready: usize, context: &Context) -> Option<Finding> {
    let deadline_s = record.view::<Workload>().spec().progress_deadline_seconds();
    let rollout_ms = deadline_s.map_or(START_MS, |seconds| seconds.saturating_mul(1_000));
    let start_ms = if n_ready == 0 { UNAVAILABLE_START_MS.min(rollout_ms) } else { rollout_ms };
    let n_active = all.iter().filter(|pod| pods::is_active(pod)).count();
    // A terminating pod matters only while it has no replacement.
    let matters = |pod: &&Record| {
        if pods::is_active(pod) { !pod.header.ready } else { n_active < n_wanted && !pods::has_finished(pod) }
    };
    let predicate = match n_ready {
        0 => "has no ready pod",
        _ if n_ready < n_wanted => "lacks ready pods",
        _ => "has new pods that do not work",
    };
    let mut trouble = pods::worst(all.iter().copied().filter(matters), start_ms, |_| true, context);
    if trouble.is_none() && n_ready == 0 {
        trouble = pods::recovering(all.iter().copied().filter(|pod| pods::is_active(pod)), context);
    }
    trouble.map(|trouble| trouble.finding(&record.key, predicate))
}

pub(super) fn examine(record: &Record, context: &Context, found: &mut Found) {
    let all = pods_of(record, context);
    match fault(record, &all, context) {
        Some(finding) => found.add([finding]),
        None => found.unknown.extend(losses::counted_earlier(&record.key, &all, context)),
    }
}

fn fault(record: &Record, all: &[&Record], context: &Context) -> Option<Finding> {
    let workload = record.view::<Workload>();
    let n_wanted = workload.spec().replicas().or(workload.status().desired_number_scheduled()).unwrap_or(0);
    let n_wanted = usize::try_from(n_wanted).unwrap_or(0);
    if n_wanted == 0 {
        return None;
    }
    let ready = || all.iter().copied().filter(|pod| pod.header.ready && pods::is_active(pod));
    let n_ready = ready().count();
    let may_be_rejected = n_ready < n_wanted || workload.status().conditions().is_true("ReplicaFailure");
    let mut outage = shortfall(record, all, n_wanted, n_ready, context);
    if outage.is_none() && may_be_rejected {
        outage = rejection(record, context);
    }
    if let Some(mut outage) = outage {
        if outage.standing == Standing::OnlySymptom
            && let Some(stuck) = rollout(record, context)
        {
            outage = stuck.explained_by(outage.roots);
        }
        return Some(outage.severity(if n_ready == 0 { Severity::Critical } else { Severity::Warning }));
    }
    let relapse = pods::relapsing(ready(), context).map(|trouble| trouble.finding(&record.key, "keeps crashing"));
    relapse
        .or_else(|| rollout(record, context))
        .or_else(|| losses::examine(&record.key, all, n_ready < n_wanted, context))
}

/// A pod whose controller is not built in, or that has none.
pub(super) fn of_bare_pod(record: &Record, context: &Context) -> Option<Finding> {
    let key = &record.key;
    if pods::has_finished(record) {
        // An operator judges the results of its own pods.
        if record.header.controller().is_some() || record.header.deletion.is_some() {
            return None;
        }
        let trouble = Trouble::of_failed(record, context)?;
        let is_own_exit = trouble.fault.reason == Reason::CrashLoop;
        let finding = trouble.finding(key, "has failed");
        let remedy = format!("{} Then delete the pod.", finding.remedy);
        let severity = if is_own_exit { Severity::Notice } else { Severity::Warning };
        return Some(Finding { reason: "PodFailed", roots: Vec::new(), ..finding.remedy(remedy).severity(severity) });
    }
    if record.header.ready {
        return Some(pods::relapsing([record].into_iter(), context)?.finding(key, "keeps crashing"));
    }
    Some(pods::worst([record].into_iter(), START_MS, |_| true, context)?.finding(key, "is not ready"))
}
