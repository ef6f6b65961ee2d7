//! Rollouts that a Deployment opts in to by annotation: automatic rollback, canary steps, blue-green switches, and
//! rollouts on configuration changes. `objects::rollout` has the annotations.
//!
//! All state is in annotations of the Deployment and its ReplicaSets, so a new leader continues where the last one stopped.

pub(crate) mod blue_green;
pub(crate) mod configuration;
mod error_rate;
mod rollback;
mod steps;

use crate::workloads::deployment::{COMPONENT, Rollout};
use crate::workloads::workload::{remove_annotation, set_annotation};
use crate::{Context, Plan};
use objects::rollout::{ABORT, COMPLETED, CONDITION, Policy, SETTINGS, STEP};
use objects::views::{Condition, ConditionStatus, Object};
use objects::{Event, Timestamp, Value, ValueExt};

pub(crate) use rollback::owner_of_failing_pod;

/// What a strategy asks of the rolling update in this reconciliation.
#[derive(Default)]
pub(crate) struct Guidance {
    pub(crate) bounds: Option<Bounds>,
    /// The rollout waits on purpose, so its progress deadline does not run.
    pub(crate) is_waiting: bool,
    /// The status, reason and message of the `Rollout` condition; `None` keeps the stored one.
    pub(crate) report: Option<(&'static str, &'static str, String)>,
    /// The Deployment has no strategy, so the `Rollout` condition is removed.
    pub(crate) withdraws_report: bool,
}

#[derive(Clone, Copy)]
pub(crate) struct Bounds {
    /// The size of the newest ReplicaSet.
    pub(crate) new: i64,
    /// The position of the ReplicaSet that keeps serving, and its size.
    pub(crate) old: (usize, i64),
}

/// The revision with which a ReplicaSet last completed a rollout, and when it first did.
fn completed(rollout: &Rollout, set: usize) -> Option<(i64, Timestamp)> {
    let (revision, time) = rollout.sets[set].next.annotation(COMPLETED)?.split_once('/')?;
    Some((revision.parse().ok()?, Timestamp::parse(time)?))
}

fn mark_completed(rollout: &mut Rollout, set: usize, now: Timestamp) {
    let (revision, first) = (rollout.sets[set].revision(), completed(rollout, set).map_or(now, |(_, first)| first));
    set_annotation(&mut rollout.sets[set].next, COMPLETED, format!("{revision}/{}", first.rfc3339()));
}

/// The ReplicaSet, other than the newest, that completed last.
fn stable(rollout: &mut Rollout, now: Timestamp) -> Option<usize> {
    // A Deployment can opt in with the change that starts a rollout.
    if (0..rollout.sets.len()).all(|set| completed(rollout, set).is_none()) {
        let available = |set: &usize| rollout.sets[*set].status("availableReplicas");
        let serving = rollout.olds().filter(|set| available(set) > 0).max_by_key(available)?;
        mark_completed(rollout, serving, now);
    }
    rollout.olds().filter_map(|set| Some((completed(rollout, set)?.0, set))).max().map(|(_, set)| set)
}

/// `kubectl rollout undo` replaces the annotations of a Deployment with those of an old ReplicaSet, so every ReplicaSet
/// carries the current settings.
fn share_settings(rollout: &mut Rollout) {
    for (set, key) in (0..rollout.sets.len()).flat_map(|set| SETTINGS.map(|key| (set, key))) {
        match rollout.value.annotation(key) {
            Some(value) => set_annotation(&mut rollout.sets[set].next, key, value),
            None => remove_annotation(&mut rollout.sets[set].next, key),
        }
    }
}

fn stored_report<'a>(rollout: &'a Rollout) -> Condition<'a> {
    Object::of(&rollout.value).status().conditions().find(CONDITION)
}

/// Whether a user has just returned to an earlier template. The return that a rollback makes keeps its report.
fn is_report_superseded(rollout: &Rollout) -> bool {
    let left = rollout.olds().max_by_key(|set| rollout.sets[*set].revision());
    let is_rollback = stored_report(rollout).status() == ConditionStatus::False
        && left.is_some_and(|left| completed(rollout, left).is_none());
    !is_rollback && rollout.newest.is_some_and(|newest| !rollout.has_revision(newest))
}

/// Applies the Deployment's strategy. Returns `false` if the sizes of the ReplicaSets must not change this time.
pub(crate) fn guide(rollout: &mut Rollout, next: &mut Value, context: &Context, plan: &mut Plan) -> bool {
    let policy = Policy::of(&rollout.value);
    if configuration::trigger(&policy, rollout, next, context, plan) {
        return false;
    }
    remove_annotation(next, STEP);
    share_settings(rollout);
    let is_superseded = is_report_superseded(rollout);
    if !policy.auto_rollback && policy.steps.is_empty() && rollout.value.annotation(ABORT).is_none() {
        rollout.guidance.withdraws_report = true;
        return true;
    }
    let stable = stable(rollout, context.now);
    if let Some(stable) = stable
        && let Some((reason, message)) = rollback::reason(&policy, rollout, stable, context)
    {
        rollback::perform(rollout, stable, next);
        rollout.guidance.report = Some(("False", reason, message));
        return false;
    }
    let proceeds = match &policy.service {
        Some(service) => blue_green::guide(&policy, service, rollout, next, context, plan),
        None => {
            // A return to a template that has completed before needs no canary.
            let is_untried = rollout.newest.is_none_or(|newest| completed(rollout, newest).is_none());
            if let Some(stable) = stable.filter(|_| is_untried) {
                steps::guide(&policy.steps, stable, rollout, next, context.now, plan);
                if policy.max_error_percent.is_some() && rollout.guidance.bounds.is_some() {
                    plan.wake_after(metering::REPORT_EVERY_MS);
                }
            }
            true
        }
    };
    if let Some(newest) = rollout.newest.filter(|newest| {
        rollout.has_revision(*newest)
            && rollout.guidance.bounds.is_none()
            && rollout.is_complete()
            && rollout.replicas > 0
    }) {
        if completed(rollout, newest).is_none()
            || is_superseded
            || stored_report(rollout).status() == ConditionStatus::Unknown
        {
            rollout.guidance.report = Some((
                "True",
                "Completed",
                format!("Revision {} is fully rolled out", rollout.sets[newest].revision()),
            ));
        }
        mark_completed(rollout, newest, context.now);
    } else if (rollout.newest.is_none() || is_superseded) && rollout.guidance.report.is_none() {
        rollout.guidance.report = Some(("Unknown", "Started", "A new revision is being rolled out".into()));
    }
    proceeds
}

/// Writes an event if the report differs from the stored condition.
pub(crate) fn announce(rollout: &Rollout, context: &Context, plan: &mut Plan) {
    if let Some((status, reason, message)) = &rollout.guidance.report
        && stored_report(rollout).message() != message
    {
        plan.tell(
            &rollout.record,
            COMPONENT,
            if *status == "False" { Event::warning(reason, message) } else { Event::normal(reason, message) },
            context,
        );
    }
}
