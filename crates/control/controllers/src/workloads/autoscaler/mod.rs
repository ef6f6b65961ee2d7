//! HorizontalPodAutoscaler: sets the replicas of a workload from its metrics.
//!
//! Any metric that cannot be read in full prevents a scale-down, and the condition `AbleToScale` says which.

mod adapter;
mod behavior;
mod formula;
mod metrics;
pub mod waking;

pub use adapter::{AdapterRequest, adapter_request};
pub use behavior::Memory;

use crate::workloads::workload::{number, set_counts};
use crate::{Context, Definition, Plan};
use formula::Tolerance;
use metrics::{Subject, describe};
use objects::kinds::autoscaler::{amount, default_behavior};
use objects::selector::Selector;
use objects::views::{
    Condition, CrossVersionObjectReference, HorizontalPodAutoscaler, HorizontalPodAutoscalerBehavior, NewCondition,
    Object,
};
use objects::{Event, Key, Kind, Record, Timestamp, Value, ValueExt, json, registry};
use state::View;
use std::sync::Arc;

pub(crate) const CONTROLLER: Definition =
    Definition { name: "autoscaler", primary: Some(registry::AUTOSCALER), reconcile, ..Definition::BASE };

/// What this leader's autoscalers have recently recommended and done.
pub type Memories = Arc<parking_lot::Mutex<std::collections::BTreeMap<Key, Memory>>>;

const COMPONENT: &str = "horizontal-pod-autoscaler";
const PERIOD_MS: i64 = 2_000;
/// A status that differs only in its measurements is written no more often.
const WRITE_EVERY_MS: i64 = 15_000;
const TOLERANCE: f64 = 0.1;

/// The autoscaler with the status that is being built.
struct Report {
    object: Value,
    now: Timestamp,
}

impl Report {
    fn set_condition(&mut self, ty: &str, holds: bool, reason: &str, message: &str) {
        let condition = NewCondition::new(ty, holds, reason, message);
        Object::edit(&mut self.object).status().conditions().update(condition, self.now);
    }
}

fn target<'a>(
    record: &Record,
    reference: CrossVersionObjectReference,
    view: &'a View,
) -> Result<(&'static Kind, &'a Arc<Record>), String> {
    let (kind, name) = (reference.kind(), reference.name());
    let group = reference.api_version().split_once('/').map(|(group, _)| group);
    let found =
        crd::kinds(view).find(|one| one.kind == kind && one.has_scale && group.is_none_or(|group| group == one.group));
    let found = found.ok_or_else(|| format!("{kind} has no scale subresource"))?;
    let is_rival = |other: &&Arc<Record>| {
        let target = other.view::<HorizontalPodAutoscaler>().spec().scale_target_ref();
        other.key != record.key && (target.kind(), target.name()) == (kind, name)
    };
    if let Some(rival) = view.list(registry::AUTOSCALER, &record.key.namespace, None).find(is_rival) {
        return Err(format!("{kind} {name:?} is also scaled by the autoscaler {}; delete one of them", rival.key.name));
    }
    view.get(&Key::new(found.id, &record.key.namespace, name))
        .map(|record| (found, record))
        .ok_or_else(|| format!("{} {name:?} not found", found.resource()))
}

/// The largest proposal of the metrics, the metric that made it, and why a scale-down would be unfounded.
fn recommend(subject: &Subject, context: &Context, report: &mut Report) -> Option<(i64, String, Option<String>)> {
    let (mut best, mut statuses, mut gap, mut failure) = (None, Vec::new(), None, None);
    for metric in HorizontalPodAutoscaler::of(subject.autoscaler).spec().metrics() {
        match metrics::propose(subject, metric, context) {
            Ok(proposal) => {
                best = best.max(Some((proposal.replicas, describe(&metric.tree()))));
                gap = gap.or(proposal.gap);
                statuses.push(proposal.status);
            }
            Err(metrics::Unread::Pending) => {
                gap = Some(format!("the {} has not been read yet", describe(&metric.tree())));
                statuses.push(json!({"type": ""}));
            }
            Err(metrics::Unread::Failed(why)) => {
                failure.get_or_insert((
                    format!("FailedGet{}Metric", metric.type_()),
                    format!("cannot read the {}: {why}", describe(&metric.tree())),
                ));
                statuses.push(json!({"type": ""}));
            }
        }
    }
    HorizontalPodAutoscaler::edit(&mut report.object).status().current_metrics().set(statuses);
    match (&failure, &best) {
        (Some((reason, message)), _) if best.as_ref().is_none_or(|(replicas, _)| *replicas < subject.current) => {
            report.set_condition("ScalingActive", false, reason, message)
        }
        (_, Some((_, metric))) => report.set_condition(
            "ScalingActive",
            true,
            "ValidMetricFound",
            &format!("the replica count was calculated from the {metric}"),
        ),
        (_, None) => {}
    }
    best.map(|(replicas, metric)| (replicas, metric, failure.map(|(_, message)| message).or(gap)))
}

/// The replicas that the target should have now, and why.
fn decide(
    autoscaler: HorizontalPodAutoscaler,
    (kind, workload): (&Kind, &Value),
    memory: &mut Memory,
    context: &Context,
    report: &mut Report,
) -> (i64, String) {
    let (current, now_ms) = (number(workload, kind.scale_paths[0]), context.facts.tenure.elapsed_ms);
    let (least, most) = (autoscaler.spec().min_replicas().unwrap_or(0), autoscaler.spec().max_replicas().unwrap_or(0));
    memory.observe(current, now_ms);
    report.set_condition("AbleToScale", true, "ReadyForNewScale", "the recommended size matches the current size");
    if current == 0 && least > 0 {
        report.set_condition(
            "ScalingActive",
            false,
            "ScalingDisabled",
            "scaling is disabled since the replica count of the target is zero",
        );
        return (0, String::new());
    }
    if !(least..=most).contains(&current) {
        return (
            current.min(most).max(least),
            "the current number of replicas is outside minReplicas and maxReplicas".into(),
        );
    }
    let mut behavior = autoscaler.spec().behavior().present().map_or(json!({}), |behavior| behavior.to_value());
    default_behavior(&mut behavior);
    let [down, up] =
        ["scaleDown.tolerance", "scaleUp.tolerance"].map(|path| amount(behavior.at(path)).unwrap_or(TOLERANCE));
    let selector = Some(kind.scale_selector(workload))
        .filter(|text| !text.is_empty())
        .and_then(|text| Selector::parse(&text).ok());
    let pods =
        selector.map(|selector| context.view.pods_selected(autoscaler.namespace(), &selector)).unwrap_or_default();
    let tree = autoscaler.tree();
    let subject = Subject { autoscaler: &tree, pods, current, tolerance: Tolerance { down, up } };
    let Some((mut recommended, metric, gap)) = recommend(&subject, context, report) else {
        return (
            memory.stabilize(HorizontalPodAutoscalerBehavior::of(&behavior), current, current, now_ms),
            String::new(),
        );
    };
    if let Some(why) = gap.filter(|_| recommended < current) {
        report.set_condition("AbleToScale", true, "MetricsIncomplete", &format!("not scaling down: {why}"));
        recommended = current;
    }
    if waking::is_awaited(&autoscaler.tree(), context.now) {
        recommended = recommended.max(1);
    }
    let stable = memory.stabilize(
        HorizontalPodAutoscalerBehavior::of(&behavior),
        current,
        recommended.clamp(least - 1, most + 1),
        now_ms,
    );
    if stable.clamp(least, most) != recommended.clamp(least, most) {
        let reason = if recommended < stable { "ScaleDownStabilized" } else { "ScaleUpStabilized" };
        report.set_condition(
            "AbleToScale",
            true,
            reason,
            "recent recommendations differ from the current one, so the change is delayed",
        );
    }
    let (floor, ceiling) = (
        memory.limit(HorizontalPodAutoscalerBehavior::of(&behavior).scale_down(), -1, current, now_ms),
        memory.limit(HorizontalPodAutoscalerBehavior::of(&behavior).scale_up(), 1, current, now_ms),
    );
    let (is_limited, reason, message) = match stable {
        _ if stable > most && most <= ceiling => {
            (true, "TooManyReplicas", "the desired replica count is more than the maximum replica count")
        }
        _ if stable > ceiling => {
            (true, "ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate")
        }
        _ if stable < least && least >= floor => {
            (true, "TooFewReplicas", "the desired replica count is less than the minimum replica count")
        }
        _ if stable < floor => {
            (true, "ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate")
        }
        _ => (false, "DesiredWithinRange", "the desired count is within the acceptable range"),
    };
    report.set_condition("ScalingLimited", is_limited, reason, message);
    let why = if stable > current { format!("{metric} above target") } else { "All metrics below target".into() };
    (stable.clamp(floor.max(least), ceiling.min(most)), why)
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan, now_ms) = (context.view, Plan::default(), context.facts.tenure.elapsed_ms);
    let mut memories = context.facts.autoscalers.lock();
    let Some(record) = view.get(key).filter(|record| record.header.deletion.is_none()) else {
        memories.remove(key);
        return plan;
    };
    let (autoscaler, memory) = (record.value(), memories.entry(key.clone()).or_default());
    let (mut report, mut together) = (Report { object: autoscaler.clone(), now: context.now }, Plan::default());
    match target(record, HorizontalPodAutoscaler::of(&autoscaler).spec().scale_target_ref(), view) {
        Err(why) => report.set_condition("AbleToScale", false, "FailedGetScale", &why),
        Ok((kind, target)) => {
            let mut workload = target.value();
            let (current, (desired, why)) = (
                number(&workload, kind.scale_paths[0]),
                decide(HorizontalPodAutoscaler::of(&autoscaler), (kind, &workload), memory, context, &mut report),
            );
            set_counts(
                &mut report.object,
                &[("currentReplicas", current), ("desiredReplicas", desired)],
                &["desiredReplicas"],
            );
            if desired != current {
                memory.plan(current, desired, now_ms);
                workload.set(kind.scale_paths[0], desired);
                together.update(target, workload);
                together.tell(
                    record,
                    COMPONENT,
                    Event::normal("SuccessfulRescale", format!("New size: {desired}; reason: {why}")),
                    context,
                );
                report.set_condition(
                    "AbleToScale",
                    true,
                    "SucceededRescale",
                    &format!("the scale of the target was set to {desired}"),
                );
                HorizontalPodAutoscaler::edit(&mut report.object).status().last_scale_time().set(context.now);
            }
        }
    }
    let is_new_failure = |one: &Condition| {
        one.reason().starts_with("Failed")
            && !HorizontalPodAutoscaler::of(&autoscaler).status().conditions().iter().any(|old| old == *one)
    };
    for failure in HorizontalPodAutoscaler::of(&report.object).status().conditions().iter().filter(is_new_failure) {
        plan.tell(record, COMPONENT, Event::warning(failure.reason(), failure.message()), context);
    }
    let mut unmeasured = report.object.clone();
    objects::strategy::restore(&mut unmeasured, &autoscaler, "status.currentMetrics");
    if unmeasured != autoscaler || memory.written_ms.is_none_or(|at| now_ms - at >= WRITE_EVERY_MS) {
        memory.written_ms = Some(now_ms);
        together.put(key.kind, Some(record), report.object);
    }
    plan.together(together, Vec::new());
    plan.wake_after(PERIOD_MS);
    plan
}
