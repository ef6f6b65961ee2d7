//! Evicts the pods of a node with a `NoExecute` taint.
//!
//! Rules: kubernetes.io/docs/concepts/scheduling-eviction/taint-and-toleration. Unlike in Kubernetes, the default
//! toleration of a stateless replica lasts only seconds, and a pod on a local volume waits for its node.

use super::node::NOT_READY_AFTER_MS;
use crate::workloads::replicaset::is_active;
use crate::{Context, Plan};
use objects::kinds::lifecycle::is_evicted_by_taint;
use objects::maintenance::DRAINED;
use objects::node_failure::{
    self, DEFAULT_TOLERATION_S, NOT_READY, OWN_TOLERATIONS, STATELESS_TOLERATION_S, UNREACHABLE, has_default_form,
};
use objects::views::{Pod, ReplicaSet, Taint, Toleration};
use objects::{Record, Timestamp, Value, fence, json, record, registry};
use state::View;
use std::sync::Arc;

/// On a Node: until this time its worker is being restarted, and its containers keep running. `balsa upgrade` sets it.
const RESTARTING_UNTIL: &str = "balsa.dev/restarting-until";
/// A longer toleration is checked again after a day.
const WAIT_MAX_MS: i64 = 86_400_000;
/// The shortest stay of a pod that arrives after the taint. Its controller would otherwise create pods without a pause.
const LATE_ARRIVAL_MS: i64 = 2_000;

/// How long a pod may stay under one taint.
#[derive(Clone, Copy)]
enum Stay {
    Forever,
    Seconds(i64),
    /// `DEFAULT_TOLERATION_S`, which count only while the masters can tell that the node is at fault.
    Default,
}

/// `ready` is the status of the node's `Ready` condition, and `taints` are its `NoExecute` taints.
pub(super) fn evict(
    node: &Record,
    ready: &str,
    taints: &[Value],
    pods: &[&Arc<Record>],
    context: &Context,
    plan: &mut Plan,
) {
    // A pod that was already terminating when its node was lost gets the condition too. Workers then reset its connections.
    let is_draining = |pod: &Record| {
        let is_finished = matches!(pod.header.phase.as_deref(), Some("Succeeded" | "Failed"));
        ready == "Unknown" && pod.header.deletion.is_some() && !is_finished && !is_evicted_by_taint(pod.view::<Pod>())
    };
    let active = Vec::from_iter(pods.iter().filter(|pod| is_active(pod) || is_draining(pod)));
    let mut taints = Vec::from_iter(taints.iter().map(Taint::of));
    let mut at_fault_since = None;
    if !active.is_empty() && taints.iter().any(|taint| is_health(*taint)) {
        at_fault_since = fault_start(node, ready, context);
    }
    if at_fault_since.is_none() {
        // A user's taints still apply.
        taints.retain(|taint| !is_health(*taint));
    }
    if taints.is_empty() {
        return;
    }
    for pod_record in active {
        let pod = pod_record.value();
        // A pod on a local volume could not start anywhere else, so it waits for its node. An operator has replicas
        // elsewhere, and may fail over only once the pod is deleted.
        // A drain has left a pod with data here on purpose, however long the reboot takes.
        let was_left = || node.annotation(DRAINED).is_some() && !node_failure::is_stateless(pod_record, context.view);
        let is_pinned = is_active(pod_record)
            && !has_operator(pod_record, context)
            && (was_left()
                || objects::storage::is_pinned(&pod, |key| context.view.get(key).map(|found| found.value())));
        let applying = taints.iter().filter(|taint| !(is_pinned && is_health(**taint)));
        match applying.filter_map(|taint| leaves_at(pod_record, *taint, at_fault_since, context)).min() {
            None => {}
            Some(at) if at > context.now => plan.wake_after(at.since_ms(context.now).min(WAIT_MAX_MS)),
            Some(_) if pod_record.header.deletion.is_some() => {
                plan.update(pod_record, disrupted(pod_record, pod, context.now).value());
            }
            Some(_) => {
                plan.delete(&disrupted(pod_record, pod, context.now), None);
                let message = format!("Marking for deletion Pod {}/{}", pod_record.key.namespace, pod_record.key.name);
                let event = objects::Event::normal("TaintManagerEviction", message.as_str());
                plan.tell(pod_record, "taint-eviction-controller", event, context);
            }
        }
    }
}

/// Whether a pod was evicted because a toleration of its own has run out.
pub(crate) fn has_used_own_toleration(pod: &Record, view: &View) -> bool {
    let is_own = |one: Toleration| {
        [UNREACHABLE, ""].contains(&one.key()) && one.toleration_seconds().is_some() && !is_default(one, pod, view)
    };
    is_evicted_by_taint(pod.view::<Pod>()) && pod.view::<Pod>().spec().tolerations().iter().any(is_own)
}

fn is_health(taint: Taint) -> bool {
    [UNREACHABLE, NOT_READY].contains(&taint.key())
}

/// The earliest time from which this leader can blame the node for its state. `None` while evictions are suspended.
fn fault_start(node: &Record, ready: &str, context: &Context) -> Option<Timestamp> {
    let census = context.facts.silence.census(node, context.view, context.now);
    let silent_ms = context.facts.silence.of(node, context.now);
    // A node's health is unknown if a previous leader marked it, or if it has reconnected but not yet sent a status.
    let is_unsure = ready == "Unknown" && silent_ms < NOT_READY_AFTER_MS;
    let restart_end = node.annotation(RESTARTING_UNTIL).and_then(Timestamp::parse);
    let is_restarting = restart_end.is_some_and(|end| end > context.now && !crate::clock::is_future(end, context.now));
    if is_unsure || is_restarting || census.are_most_silent() || census.is_outage() {
        return None;
    }
    let suspended_at = census.suspended_at.filter(|at| *at <= context.now).unwrap_or_default();
    if ready == "Unknown" { Some(suspended_at.max(context.now.plus_ms(-silent_ms))) } else { Some(suspended_at) }
}

/// Whether admission has added the toleration, as opposed to the pod's author.
fn is_default(toleration: Toleration, pod: &Record, view: &View) -> bool {
    let is_current_form = has_default_form(toleration, DEFAULT_TOLERATION_S);
    let is_stored_form =
        has_default_form(toleration, STATELESS_TOLERATION_S) && pod.annotation(OWN_TOLERATIONS).is_none();
    if !is_current_form && !is_stored_form {
        return false;
    }
    // Each of these kinds has its pod template at the same path.
    let kinds = [registry::REPLICA_SET, registry::REPLICATION_CONTROLLER, registry::STATEFUL_SET, registry::JOB];
    let Some(owner) = kinds.into_iter().find_map(|kind| node_failure::controller(pod, kind, view)) else { return true };
    let in_template = owner.view::<ReplicaSet>().spec().template().spec().tolerations();
    !in_template
        .iter()
        .any(|own| own.key() == toleration.key() && own.toleration_seconds() == toleration.toleration_seconds())
}

fn stay(record: &Record, taint: Taint, view: &View) -> Stay {
    let pod = record.view::<Pod>();
    let tolerates = |toleration: &Toleration| {
        let exists = toleration.operator() == "Exists";
        ["", "NoExecute"].contains(&toleration.effect())
            && ((toleration.key().is_empty() && exists) || toleration.key() == taint.key())
            && (exists || toleration.value() == taint.value())
    };
    let matching = Vec::from_iter(pod.spec().tolerations().iter().filter(tolerates));
    if let [only] = matching[..]
        && is_default(only, record, view)
    {
        let is_quick = fence::period_ms(pod).is_some() || node_failure::is_stateless(record, view);
        return if is_quick { Stay::Seconds(STATELESS_TOLERATION_S) } else { Stay::Default };
    }
    if matching.is_empty() {
        return Stay::Seconds(0);
    }
    // The shortest of the bounded ones counts.
    let shortest = matching.iter().filter_map(|toleration| toleration.toleration_seconds()).min();
    shortest.map_or(Stay::Forever, |seconds| Stay::Seconds(seconds.max(0)))
}

/// When a pod came to its node. A time in the future is that of a wrong clock.
fn arrived_at(pod: Pod, now: Timestamp) -> Option<Timestamp> {
    let scheduled = pod.status().conditions().find("PodScheduled").last_transition_time();
    let created = pod.metadata().creation_timestamp();
    [scheduled, created].into_iter().flatten().filter(|at| *at <= now).max()
}

/// When a pod must leave because of a taint. Its toleration counts from when both were on the node.
fn leaves_at(pod: &Record, taint: Taint, at_fault_since: Option<Timestamp>, context: &Context) -> Option<Timestamp> {
    let added = taint.time_added().unwrap_or(context.now);
    let start = arrived_at(pod.view(), context.now).map_or(added, |arrived| arrived.max(added));
    // The times have whole seconds, so up to one of them may not have passed yet.
    let after = |start: Timestamp, seconds: i64| start.plus_ms(seconds.saturating_mul(1_000).saturating_add(999));
    match stay(pod, taint, context.view) {
        Stay::Forever => None,
        Stay::Seconds(0) if start > added && !is_out_of_service(taint) => Some(start.plus_ms(LATE_ARRIVAL_MS)),
        Stay::Seconds(0) => Some(added),
        Stay::Seconds(seconds) => Some(after(start, seconds)),
        Stay::Default => Some(after(start.max(at_fault_since?), DEFAULT_TOLERATION_S)),
    }
}

fn is_out_of_service(taint: Taint) -> bool {
    taint.key() == super::node::OUT_OF_SERVICE
}

/// Whether a custom resource controls the pod.
fn has_operator(pod: &Record, context: &Context) -> bool {
    let kind = pod.header.controller().and_then(|owner| crd::kind_named(context.view, &owner.api_version, &owner.kind));
    kind.is_some_and(|kind| kind.id.is_custom())
}

/// The pod with the condition that explains its disruption, at the same revision.
fn disrupted(record: &Arc<Record>, mut pod: Value, now: Timestamp) -> Arc<Record> {
    api::set_condition(
        &mut pod,
        json!({"type": "DisruptionTarget", "status": "True", "reason": "DeletionByTaintManager",
            "message": "Taint manager: deleting due to NoExecute taint", "lastTransitionTime": now.rfc3339()}),
    );
    let sealed = Record::seal(record.key.clone(), record.header.revision, &record::encode(&pod));
    sealed.map_or_else(|_| record.clone(), Arc::new)
}
