//! Creates and deletes the pods of a Job.

use super::policy::{Verdict, statuses};
use super::tally::{INDEX, INDEX_FAILURES, Tally, index_of, is_indexed};
use super::{COMPONENT, TRACKING};
use crate::workloads::burst;
use crate::workloads::workload::{self, BURST_MAX, amended, number, set_annotation, set_label, without_finalizer};
use crate::{Context, Plan};
use objects::views::{Container, EnvVar, Job, Object, Pod};
use objects::{Record, Timestamp, Value, json, registry};
use std::collections::BTreeSet;
use std::sync::Arc;
use stdx::Backoff;

/// The wait before a failed pod is replaced: 10 s, doubling to 10 min.
const BACKOFF: Backoff = Backoff::new(10_000, 600_000);
/// The new pods of one transaction, in bytes.
const CREATED_BYTES_MAX: usize = 512 << 10;

/// Deletes a pod that the Job no longer needs, without counting it.
fn discard(pod: &Arc<Record>, record: &Record, context: &Context, plan: &mut Plan) {
    workload::delete_pod(&amended(pod, &without_finalizer(pod.value(), TRACKING)), (record, COMPONENT), context, plan);
}

/// Stops the pods of a Job whose outcome is certain. Those of a failed Job count as failures.
pub(super) fn stop_all(record: &Record, verdict: &Verdict, tally: &mut Tally, context: &Context, plan: &mut Plan) {
    tally.held.keys().copied().collect::<Vec<_>>().into_iter().for_each(|index| tally.count_held(index));
    tally.count_terminating(record.view(), verdict.is_success);
    for pod in tally.active.iter().take(BURST_MAX) {
        match verdict.is_success {
            true => discard(pod, record, context, plan),
            false => workload::delete_pod(pod, (record, COMPONENT), context, plan),
        }
    }
}

pub(super) fn scale(
    record: &Record,
    job: Job,
    tally: &mut Tally,
    context: &mut Context,
    (together, plan): (&mut Plan, &mut Plan),
) {
    let parallelism = job.spec().parallelism().unwrap_or(0);
    let wanted = match job.spec().completions() {
        _ if job.spec().suspend() == Some(true) => 0,
        Some(completions) => parallelism.min(completions - tally.succeeded - tally.failed_indexes.count()),
        None if tally.succeeded > 0 => tally.active.len() as i64,
        None => parallelism,
    };
    // Pods that have made the most progress are kept.
    let mut ranked = tally.active.clone();
    ranked.sort_by_key(|pod| (pod.header.node_name.is_none(), !pod.header.ready, pod.header.created));
    let (mut taken, mut n_kept) = (BTreeSet::new(), 0);
    for pod in &ranked {
        let is_needed = !is_indexed(job)
            || index_of(pod).is_some_and(|index| tally.is_open(&job.tree(), index) && taken.insert(index));
        if is_needed && n_kept < wanted {
            n_kept += 1;
        } else if plan.actions.len() < BURST_MAX {
            discard(pod, record, context, plan);
        }
    }
    if job.spec().pod_replacement_policy() == "Failed" {
        n_kept += tally.terminating.len() as i64;
        taken.extend(tally.terminating.iter().filter_map(|pod| index_of(pod)));
    }
    let per_index = job.spec().backoff_limit_per_index().is_some();
    if n_kept >= wanted || tally.has_backlog || (!per_index && is_backed_off(last_failures(tally), context.now, plan)) {
        return;
    }
    let n_new = ((wanted - n_kept) as usize).min(BURST_MAX).min((CREATED_BYTES_MAX / record.json.len()).max(1));
    let mut sampling = Context { rng: &mut stdx::Rng::new(0), ..*context };
    let n_new = burst::size(&new_pod(record, job, None, None, &mut sampling), n_new, context);
    let indexes = if is_indexed(job) {
        next_indexes(&job.tree(), tally, &taken, n_new, context.now, plan)
    } else {
        vec![None; n_new]
    };
    for (i, index) in indexes.into_iter().enumerate() {
        let failures = index.filter(|_| per_index).map(|index| tally.held.get(&index).map_or(0, |held| held.failures));
        let pod = new_pod(record, job, index, failures, context);
        if i == 0 && !workload::is_admitted(registry::POD, Object::of(&pod), (record, COMPONENT), context, plan) {
            return;
        }
        workload::create_pod(pod, (record, COMPONENT), context, together);
        index.into_iter().for_each(|index| tally.count_held(index));
    }
}

/// The lowest `n` indexes that need a pod and are not backed off.
fn next_indexes(
    job: &Value,
    tally: &Tally,
    taken: &BTreeSet<i64>,
    n: usize,
    now: Timestamp,
    plan: &mut Plan,
) -> Vec<Option<i64>> {
    let (mut indexes, mut index) = (Vec::new(), 0);
    while indexes.len() < n && index < number(job, "spec.completions") {
        if let Some(end) = tally.completed_indexes.end_of_run(index).or(tally.failed_indexes.end_of_run(index)) {
            index = end;
        } else if !taken.contains(&index)
            && !is_backed_off(tally.held.get(&index).map(|held| (&held.pod, held.failures)), now, plan)
        {
            indexes.push(Some(index));
        }
        index += 1;
    }
    indexes
}

fn finished_at(pod: &Record) -> Timestamp {
    let object = pod.value();
    let finished = statuses(Pod::of(&object)).filter_map(|status| status.state().terminated().finished_at()).max();
    let deleted =
        pod.header.deletion.map(|deadline| deadline.plus_secs(-number(&object, "metadata.deletionGracePeriodSeconds")));
    finished.or(deleted).or(pod.header.created).unwrap_or_default()
}

/// The last failed pod, and the number of failures since the last success.
fn last_failures(tally: &Tally) -> Option<(&Arc<Record>, i64)> {
    let in_phase =
        |phase: &'static str| tally.finished.iter().filter(move |pod| pod.header.phase.as_deref() == Some(phase));
    let last_success = in_phase("Succeeded").map(|pod| pod.header.revision).max().unwrap_or_default();
    let failures: Vec<&Arc<Record>> = in_phase("Failed").filter(|pod| pod.header.revision > last_success).collect();
    Some((failures.iter().max_by_key(|pod| pod.header.revision)?, failures.len() as i64))
}

fn is_backed_off(last: Option<(&Arc<Record>, i64)>, now: Timestamp, plan: &mut Plan) -> bool {
    let Some((pod, n_failures)) = last else { return false };
    let delay_ms = BACKOFF.delay_ms(n_failures.clamp(1, 64) as u32) as i64;
    // The worker's clock may be ahead. A failure that lies further in the future than the delay is not waited for.
    let left_ms =
        Some(delay_ms - now.since_ms(finished_at(pod))).filter(|left_ms| (1..=2 * delay_ms).contains(left_ms));
    left_ms.inspect(|left_ms| plan.wake_after(*left_ms)).is_some()
}

fn new_pod(record: &Record, job: Job, index: Option<i64>, failures: Option<i64>, context: &mut Context) -> Value {
    let mut pod = workload::from_template(job.spec().template(), record);
    objects::storage::add_finalizer(&mut pod, TRACKING);
    if let Some(owner) = record.header.controller()
        && owner.kind == "CronJob"
        && objects::validate::is_label_value(&owner.name)
    {
        set_label(&mut pod, objects::kinds::cron_job::POD_LABEL, &owner.name);
    }
    let Some(index) = index else {
        workload::generate_name(&mut pod, &record.key.name, context);
        return pod;
    };
    let suffix = format!("-{index}");
    let base: String = record.key.name.chars().take(57 - suffix.len()).collect();
    workload::generate_name(&mut pod, &format!("{base}{suffix}"), context);
    Pod::edit(&mut pod).spec().hostname().set(format!("{}{suffix}", record.key.name));
    set_label(&mut pod, INDEX, index);
    set_annotation(&mut pod, INDEX, index);
    failures.into_iter().for_each(|failures| set_annotation(&mut pod, INDEX_FAILURES, failures));
    let source = json!({"fieldRef": {"apiVersion": "v1", "fieldPath": format!("metadata.labels['{INDEX}']")}});
    for list in ["initContainers", "containers"] {
        for container in pod["spec"].get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            let mut env = Container::of(container).env().to_vec();
            if !env.iter().any(|variable| EnvVar::of(variable).name() == "JOB_COMPLETION_INDEX") {
                env.push(json!({"name": "JOB_COMPLETION_INDEX", "valueFrom": source}));
                container["env"] = env.into();
            }
        }
    }
    pod
}
