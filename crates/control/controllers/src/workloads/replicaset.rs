//! ReplicaSet: keeps the number of its pods.
//!
//! Rules: kubernetes.io/docs/concepts/workloads/controllers/replicaset.

use crate::workloads::burst;
use crate::workloads::claim::{claim, is_controlled_by};
use crate::{Context, Definition, Plan};
use objects::maintenance::is_replaced_first;
use objects::selector::Selector;
use objects::views::{ConditionStatus, Pod, PodTemplateSpec, Workload};
use objects::{Event, Key, Record, Timestamp, Value, ValueExt, json, node_failure, registry};
use state::View;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "replicaset",
    primary: Some(registry::REPLICA_SET),
    watches: &[(registry::POD, owners_if_counted)],
    adopts: &[registry::POD],
    reconcile,
    ..Definition::BASE
};

/// A ReplicationController differs only in the form of its selector.
pub(crate) const REPLICATION_CONTROLLER: Definition = Definition {
    name: "replicationcontroller",
    primary: Some(registry::REPLICATION_CONTROLLER),
    owns: &[registry::POD],
    watches: &[],
    ..CONTROLLER
};

/// Pods created or deleted in one plan; the next plan follows at once.
const BURST_MAX: usize = 500;
/// A template that is refused is tried again this often: what it needs may have come.
const REFUSED_RETRY_MS: i64 = 5_000;
const COMPONENT: &str = "replicaset-controller";

/// It is kept with a ready pod whose owner has `minReadySeconds`.
struct ReadySince(Timestamp);

/// A pod that counts: neither finished nor leaving.
pub(crate) fn is_active(pod: &Record) -> bool {
    pod.header.deletion.is_none() && !matches!(pod.header.phase.as_deref(), Some("Succeeded" | "Failed"))
}

pub(crate) fn ready_since(pod: Pod) -> Option<Timestamp> {
    let ready = pod.status().conditions().find("Ready");
    (ready.status() == ConditionStatus::True).then(|| ready.last_transition_time().unwrap_or_default())
}

/// The owners of a pod, unless its change affects none of their counts. A binding is such a change.
fn owners_if_counted(event: &state::Event, view: &View) -> Vec<Key> {
    if let (Some(old), Some(new)) = (&event.old, &event.new) {
        let (a, b) = (&old.header, &new.header);
        if is_active(old) && is_active(new) && !a.ready && !b.ready && a.labels == b.labels && a.owners == b.owners {
            return Vec::new();
        }
    }
    let owners = crate::wakes::versions(event).flat_map(|pod| crate::wakes::owners(pod, view));
    owners.filter(|owner| owner.kind == registry::REPLICA_SET).collect()
}

/// The pods that a ReplicaSet controls, in key order.
pub(crate) fn pods_of<'a>(view: &'a View, set: &'a Record) -> impl Iterator<Item = &'a Arc<Record>> {
    let owned = view.owned_by(&set.header.uid).filter(|r| r.key.kind == registry::POD);
    owned.filter(|pod| is_controlled_by(pod, set))
}

pub(crate) fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let mut plan = Plan::default();
    let Some(record) = context.view.get(key).cloned() else { return plan };
    let set = record.value();
    let Some(selector) = Selector::from_object(&objects::kinds::workload::selector_of(&set)) else { return plan };
    let mut active = claim(&record, &selector, registry::POD, is_active, context.view, &mut plan);
    active.retain(|pod| is_active(pod));
    let failure = match record.header.deletion {
        None if active.iter().any(|pod| is_replaced_first(pod)) => {
            let (replaced, staying): (Vec<_>, Vec<_>) = active.iter().cloned().partition(|pod| is_replaced_first(pod));
            delete_replaced(&record, &replaced, &staying, context, &mut plan);
            scale(&record, &set, &staying, context, &mut plan)
        }
        None => scale(&record, &set, &active, context, &mut plan),
        Some(_) => None,
    };
    write_status(&record, set, &active, failure, context, &mut plan);
    plan
}

/// Creates what is missing or deletes what is too much; answers why it could not.
fn scale(
    record: &Arc<Record>,
    set: &Value,
    active: &[Arc<Record>],
    context: &mut Context,
    plan: &mut Plan,
) -> Option<String> {
    let missing = set.at("spec.replicas").as_i64().unwrap_or(1).max(0) - active.len() as i64;
    let missing = if missing > 0 { (missing - n_stopping_writers(record, context.view)).max(0) } else { missing };
    let wait_ms = crate::rejections::back_off(pods_of(context.view, record), context.now, plan);
    if missing > 0 && wait_ms > 0 {
        plan.wake_after(wait_ms);
        return None;
    }
    let mut n_new = 0;
    if missing > 0 {
        // One pod is admitted on trial, so that a template that is refused costs one try, not hundreds.
        let trial = new_pod(record, set, context);
        let (kind, mut admission) =
            (registry::must(registry::POD), api::Context { now: context.now, rng: context.rng });
        let admitted = api::predict::creation_after_policies(trial.clone(), kind, context.view, &mut admission).ok();
        if admitted.is_none()
            && let Some(status) = api::predict::rejection(trial.clone(), kind, context.view, &mut admission)
        {
            // The name was drawn for this try: with it, every try would be news.
            let why = status.to_string().replace(trial.text("metadata.name"), trial.text("metadata.generateName"));
            let message = format!("Error creating: {why}");
            plan.tell(record, COMPONENT, Event::warning("FailedCreate", &message), context);
            plan.wake_after(REFUSED_RETRY_MS);
            return Some(why);
        }
        n_new = burst::size_after_trial(&trial, admitted, (missing as usize).min(BURST_MAX), context);
    }
    for _ in 0..n_new {
        let pod = new_pod(record, set, context);
        let message = format!("Created pod: {}", pod.text("metadata.name"));
        plan.create(registry::POD, pod);
        plan.tell(record, COMPONENT, Event::normal("SuccessfulCreate", message), context);
    }
    if missing < 0 {
        let n_spare = (-missing) as usize;
        for pod in to_delete(record, active, context).into_iter().take(n_spare.min(BURST_MAX)) {
            plan.delete(&pod, None);
            let message = format!("Deleted pod: {}", pod.key.name);
            plan.tell(record, COMPONENT, Event::normal("SuccessfulDelete", message), context);
        }
    }
    None
}

/// A pod that a drain replaces stays for as long as the set has too few available pods without it.
fn delete_replaced(
    set: &Arc<Record>,
    replaced: &[Arc<Record>],
    staying: &[Arc<Record>],
    context: &Context,
    plan: &mut Plan,
) {
    let spec = set.view::<Workload>().spec();
    let min_ready_ms = spec.min_ready_seconds().unwrap_or(0).saturating_mul(1000);
    let is_available = |pod: &&Arc<Record>| {
        ready_since(pod.view()).is_some_and(|since| min_ready_ms == 0 || context.now.since_ms(since) >= min_ready_ms)
    };
    let n_wanted = usize::try_from(spec.replicas().unwrap_or(1)).unwrap_or(0);
    let n_needed = n_wanted.saturating_sub(staying.iter().filter(is_available).count());
    for pod in to_delete(set, replaced, context).into_iter().take(replaced.len().saturating_sub(n_needed)) {
        plan.delete(&pod, None);
        plan.tell(set, COMPONENT, Event::normal("SuccessfulDelete", format!("Deleted pod: {}", pod.key.name)), context);
    }
}

/// The terminating pods of a `Recreate` Deployment that can still write to a volume. Their replacements wait for them.
fn n_stopping_writers(set: &Record, view: &View) -> i64 {
    let is_stopping_writer = |pod: &&Arc<Record>| {
        pod.header.deletion.is_some()
            && pod.header.node_name.is_some()
            && !matches!(pod.header.phase.as_deref(), Some("Succeeded" | "Failed"))
            && pod.view::<Pod>().metadata().deletion_grace_period_seconds() != Some(0)
            && node_failure::writes_lasting_volume(pod.view())
            && !crate::cluster::eviction::has_used_own_toleration(pod, view)
    };
    if !node_failure::is_recreated_set(set, view) {
        return 0;
    }
    pods_of(view, set).filter(is_stopping_writer).count() as i64
}

fn new_pod(record: &Record, set: &Value, context: &mut Context) -> Value {
    let mut pod = crate::workloads::workload::from_template(PodTemplateSpec::of(set.at("spec.template")), record);
    crate::workloads::workload::generate_name(&mut pod, &record.key.name, context);
    pod
}

/// Active pods of all sets of the same Deployment on each node: pods on crowded nodes go sooner.
fn n_related_by_node(record: &Record, active: &[Arc<Record>], view: &View) -> BTreeMap<String, i64> {
    let mut counts = BTreeMap::new();
    let mut count = |pod: &Arc<Record>| {
        if let Some(node) = pod.header.node_name.as_ref().filter(|_| is_active(pod)) {
            *counts.entry(node.to_string()).or_insert(0) += 1;
        }
    };
    match record.header.controller() {
        None => active.iter().for_each(count),
        Some(owner) => {
            let sets = view.owned_by(&owner.uid).filter(|set| set.key.kind == registry::REPLICA_SET);
            sets.for_each(|set| pods_of(view, set).for_each(&mut count));
        }
    }
    counts
}

/// Times are compared by their order of magnitude, so that pods of about the same age are equals.
fn magnitude(ms: i64) -> i64 {
    if ms > 0 { i64::from(ms.ilog2()) } else { -1 }
}

/// Active pods in the order in which they may go: unassigned, pending, not ready, cheap, on crowded
/// nodes, ready for a short time, often restarted, young.
fn to_delete(record: &Record, active: &[Arc<Record>], context: &Context) -> Vec<Arc<Record>> {
    let n_related = n_related_by_node(record, active, context.view);
    let mut ranked: Vec<_> = active
        .iter()
        .map(|record| {
            let pod = record.view::<Pod>();
            let node = record.header.node_name.as_deref();
            let phase = match record.header.phase.as_deref() {
                Some("Pending") => 0,
                Some("Running") => 2,
                _ => 1,
            };
            let cost = pod.annotation("controller.kubernetes.io/pod-deletion-cost").and_then(|c| c.parse().ok());
            let ready = ready_since(pod);
            let restarts = pod.status().container_statuses().iter().filter_map(|c| c.restart_count());
            let age_ms = context.now.since_ms(record.header.created.unwrap_or_default());
            let rank = (
                node.is_some(),
                phase,
                ready.is_some(),
                cost.unwrap_or(0_i64),
                Reverse(node.and_then(|node| n_related.get(node)).copied().unwrap_or(0)),
                ready.map(|since| magnitude(context.now.since_ms(since))),
                Reverse(restarts.max().unwrap_or(0)),
                magnitude(age_ms),
                record.header.uid.clone(),
            );
            (rank, record.clone())
        })
        .collect();
    ranked.sort_by(|(a, _), (b, _)| a.cmp(b));
    ranked.into_iter().map(|(_, record)| record).collect()
}

fn write_status(
    record: &Arc<Record>,
    set: Value,
    active: &[Arc<Record>],
    failure: Option<String>,
    context: &Context,
    plan: &mut Plan,
) {
    let min_ready_ms = set.at("spec.minReadySeconds").as_i64().unwrap_or(0) * 1000;
    let template = Selector::from_object(&json!({"matchLabels": set.at("spec.template.metadata.labels")}));
    let labeled = |pod: &&Arc<Record>| template.as_ref().is_none_or(|t| t.matches(&pod.header.labels));
    let (mut ready, mut available) = (0, 0);
    for pod in active.iter().filter(|pod| pod.header.ready) {
        let since = if min_ready_ms == 0 {
            context.now
        } else {
            pod.derived(|| ReadySince(ready_since(pod.view()).unwrap_or_default())).0
        };
        ready += 1;
        let age = context.now.since_ms(since);
        if min_ready_ms == 0 || age >= min_ready_ms || crate::clock::is_future(since, context.now) {
            available += 1;
        } else {
            plan.wake_after(min_ready_ms - age);
        }
    }
    let mut next = set.clone();
    let counts = [
        ("replicas", active.len()),
        ("fullyLabeledReplicas", active.iter().filter(labeled).count()),
        ("readyReplicas", ready),
        ("availableReplicas", available),
    ];
    for (field, count) in counts {
        match count {
            0 if field != "replicas" => drop(next.remove_at(&format!("status.{field}"))),
            count => next.set(&format!("status.{field}"), count),
        }
    }
    if record.key.kind == registry::REPLICA_SET {
        let selector = std::cell::LazyCell::new(|| objects::selector::Selector::from_object(set.at("spec.selector")));
        let selects = |pod: &Record| selector.as_ref().is_some_and(|one| one.matches(&pod.header.labels));
        let is_terminating = |pod: &&Arc<Record>| {
            pod.header.deletion.is_some() && !crate::workloads::workload::is_finished(pod) && selects(pod)
        };
        next.set("status.terminatingReplicas", pods_of(context.view, record).filter(is_terminating).count());
    }
    next.set("status.observedGeneration", record.header.generation);
    write_failure(&mut next, failure, context.now);
    if next.at("status") != set.at("status") {
        plan.update(record, next);
    }
}

/// ReplicaFailure stands while pods cannot be created.
fn write_failure(set: &mut Value, failure: Option<String>, now: Timestamp) {
    let is_failure = |c: &Value| c.text("type") == "ReplicaFailure";
    let mut conditions = set.items("status.conditions").to_vec();
    match failure {
        Some(message) if conditions.iter().any(|c| is_failure(c) && c.text("message") == message) => return,
        Some(message) => {
            conditions.retain(|c| !is_failure(c));
            conditions.push(json!({"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate",
                "message": message, "lastTransitionTime": now.rfc3339()}));
        }
        None => conditions.retain(|c| !is_failure(c)),
    }
    match conditions.is_empty() {
        true => drop(set.remove_at("status.conditions")),
        false => set.set("status.conditions", conditions),
    }
}
