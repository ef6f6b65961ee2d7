//! The writes that carry out the scheduler's decisions, each with its event.

use crate::proposals::{propose, transaction};
use front::Front;
use objects::views::{ConditionStatus, Draft, NewCondition, Pod, PodPhase};
use objects::{Event, Key, Record, Served, registry};
use state::{LeaderId, Op, Txn, View};
use std::sync::Arc;

/// Why a pod waits.
#[derive(Clone)]
pub(crate) struct Verdict {
    pub(crate) message: String,
    /// The node on which its victims are leaving.
    pub(crate) nominated: Option<String>,
}

fn update(record: &Record, draft: Draft<Pod>) -> Op {
    Op::Update { key: record.key.clone(), assumed: record.header.revision, object: draft.encode() }
}

/// A write with the event that tells of it.
fn told(front: &Front, view: &View, about: &Record, op: Option<Op>, event: Event) -> Vec<Op> {
    let event = transaction(front, controllers::event(view, about, scheduler::NAME, event, front.now()));
    let event = event.inspect_err(|error| tracing::debug!(%error, "an event could not be written")).ok().flatten();
    op.into_iter().chain(event.into_iter().flat_map(|txn| txn.ops)).collect()
}

fn txn(ops: impl IntoIterator<Item = Op>) -> Txn {
    Txn { ops: ops.into_iter().collect(), ..Txn::default() }
}

/// Every pod is in the view that it was placed by.
pub(crate) fn bindings(front: &Front, view: &View, all: &[(Key, String)]) -> Txn {
    let bind = |(record, node): (&Arc<Record>, &String)| {
        let (mut draft, pod) = (record.draft(), &record.key);
        api::bind_object(draft.edit(), node, front.now());
        let message = format!("Successfully assigned {}/{} to {node}", pod.namespace, pod.name);
        told(front, view, record, Some(update(record, draft)), Event::normal("Scheduled", message))
    };
    txn(all.iter().filter_map(|(pod, node)| Some((view.get(pod)?, node))).flat_map(bind))
}

pub(crate) fn is_stated(pod: &Record, verdict: &Verdict) -> bool {
    let status = pod.view::<Pod>().status();
    let scheduled = status.conditions().find("PodScheduled");
    scheduled.status() == ConditionStatus::False
        && scheduled.message() == verdict.message
        && status.nominated_node_name() == verdict.nominated.as_deref()
}

/// `None` if the pod says so already.
fn unscheduled(front: &Front, record: &Record, reason: &str, verdict: &Verdict) -> Option<Op> {
    if is_stated(record, verdict) {
        return None;
    }
    let new = NewCondition::new("PodScheduled", false, reason, &verdict.message);
    let mut draft = record.draft::<Pod>();
    draft.edit().status().conditions().update(new, front.now());
    draft.edit().status().nominated_node_name().set_or_remove(verdict.nominated.as_deref());
    Some(update(record, draft))
}

pub(crate) fn verdict(front: &Front, view: &View, record: &Record, verdict: &Verdict) -> Option<Txn> {
    let op = unscheduled(front, record, "Unschedulable", verdict)?;
    Some(txn(told(front, view, record, Some(op), Event::warning("FailedScheduling", &verdict.message))))
}

pub(crate) fn gate(front: &Front, view: &View, pod: &Key) -> Option<Txn> {
    let verdict =
        Verdict { message: "Scheduling is blocked due to non-empty scheduling gates".into(), nominated: None };
    Some(txn([unscheduled(front, view.get(pod)?, "SchedulingGated", &verdict)?]))
}

/// The victims are deleted only if the preemptor is still as it was.
pub(crate) fn preemption(front: &Front, view: &View, pod: &Key, why: &Verdict, victims: &[Key]) -> Txn {
    let Some(preemptor) = view.get(pod) else { return Txn::default() };
    let mut all = verdict(front, view, preemptor, why).unwrap_or_default();
    all.checks.push(state::Check::At(pod.clone(), preemptor.header.revision));
    let message =
        format!("Preempted by pod {} on node {}", preemptor.header.uid, why.nominated.as_deref().unwrap_or(""));
    for record in victims.iter().filter_map(|victim| view.get(victim)) {
        let (mut draft, context) = (record.draft::<Pod>(), api::Context { now: front.now(), rng: &mut front.rng() });
        let explanation = format!("{}: preempting to accommodate a higher priority pod", scheduler::NAME);
        let target = NewCondition::new("DisruptionTarget", true, "PreemptionByScheduler", &explanation);
        draft.edit().status().conditions().replace(target.since(context.now));
        let marked = Record::seal(record.key.clone(), record.header.revision, &draft.encode());
        let deletion = api::deletion(marked.as_ref().unwrap_or(record), None, "Background", &context);
        all.ops.extend(told(front, view, record, deletion, Event::normal("Preempted", &message)));
    }
    all
}

/// The event for a pod whose placement exceeded the budget of its namespace.
pub(crate) fn throttled(front: &Front, view: &View, pod: &Key) -> Option<Txn> {
    let message = format!(
        "Scheduling this pod took more than {} ms of CPU time, so the pods of its namespace wait for those of others. Use \
         fewer affinity terms and spread constraints, or a smaller gang",
        scheduler::ROUND_BUDGET.as_millis()
    );
    Some(txn(told(front, view, view.get(pod)?, None, Event::warning("Throttled", &message))))
}

pub(crate) fn gang_timeout(front: &Front, view: &View, pod: &Key) -> Option<Txn> {
    let (record, message) = (view.get(pod)?, "The pod's gang could not be placed within its time-out");
    let mut draft = record.draft::<Pod>();
    draft.edit().status().phase().set(PodPhase::Failed);
    draft.edit().status().reason().set("GangTimeout");
    draft.edit().status().message().set(message);
    Some(txn(told(front, view, record, Some(update(record, draft)), Event::warning("GangTimeout", message))))
}

/// Evicts a pod as `kubectl drain` would, so that its disruption budget decides.
pub(crate) async fn evict(front: &Front, pod: &Record) -> Result<(), objects::Status> {
    let mut request =
        api::Request::new(authz::Identity::system(), api::Verb::Create, Served::stored(registry::must(registry::POD)));
    (request.namespace, request.name, request.subresource) =
        (pod.key.namespace.to_string(), pod.key.name.to_string(), "eviction".into());
    request.options.precondition_uid = pod.header.uid.to_string();
    front.call_as_system(request).await.map(drop)
}

pub(crate) async fn rebalance(front: &Front, leader: LeaderId, pod: Arc<Record>, why: String) {
    match evict(front, &pod).await {
        Ok(()) => {
            let event = told(
                front,
                &front.store.view(),
                &pod,
                None,
                Event::normal("Rebalanced", format!("Evicted, because {why}")),
            );
            drop(propose(front, leader, txn(event)).await);
        }
        Err(status) => tracing::debug!(pod = %pod.key, %status, "a pod was not rebalanced"),
    }
}
