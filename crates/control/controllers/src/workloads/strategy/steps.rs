//! The steps of a canary or blue-green rollout: how many pods each ReplicaSet has, and when the next step starts.

use super::Bounds;
use crate::Plan;
use crate::workloads::deployment::Rollout;
use crate::workloads::workload::set_annotation;
use objects::rollout::{PROGRESS, PROMOTE, STEP, Step, progress};
use objects::{Timestamp, Value, ValueExt, time};

/// Both ReplicaSets have at least one pod. At 100%, which is a blue-green step, both have all.
fn bounds(step: Step, stable: usize, replicas: i64) -> Bounds {
    let new = (replicas * step.percent + 99) / 100;
    match step.percent {
        100 => Bounds { new, old: (stable, replicas) },
        _ => {
            let new = new.min(replicas - 1).max(1).min(replicas);
            Bounds { new, old: (stable, (replicas - new).max(1).min(replicas)) }
        }
    }
}

/// Sets the guidance for the current step. Sets none once all steps are done.
pub(super) fn guide(
    steps: &[Step],
    stable: usize,
    rollout: &mut Rollout,
    next: &mut Value,
    now: Timestamp,
    plan: &mut Plan,
) {
    let (revision, replicas) = (rollout.revision(), rollout.replicas);
    let newest = rollout.newest.map(|newest| &rollout.sets[newest]);
    let (mut at, mut since) = newest.and_then(|set| progress(&set.value, revision)).unwrap_or_default();
    let available = newest.map_or(-1, |set| set.status("availableReplicas"));
    let promoted =
        rollout.value.annotation(PROMOTE).and_then(|text| text.strip_prefix(&format!("{revision}/"))).map(String::from);
    if promoted.as_deref() == Some("all") {
        at = steps.len();
    }
    while let Some(step) = steps.get(at) {
        let bounds = bounds(*step, stable, replicas);
        since = (available >= bounds.new).then(|| since.filter(|since| *since <= now).unwrap_or(now));
        let left_ms = since.zip(step.pause_ms).map(|(since, pause_ms)| pause_ms - now.since_ms(since));
        let is_promoted = since.is_some() && promoted == Some((at + 1).to_string());
        if !rollout.paused && (is_promoted || left_ms.is_some_and(|left_ms| left_ms <= 0)) {
            (at, since) = (at + 1, None);
            continue;
        }
        left_ms.into_iter().filter(|left_ms| *left_ms > 0).for_each(|left_ms| plan.wake_after(left_ms));
        let (reason, state) = match (since, step.pause_ms) {
            (None, _) => ("StepStarted", format!("waiting for {} new pods to be available", bounds.new)),
            (_, Some(pause_ms)) => ("StepPaused", format!("pausing for {}", time::human(pause_ms))),
            (_, None) => {
                ("WaitingForPromotion", format!("waiting for `balsa rollout promote {}`", rollout.record.key.name))
            }
        };
        let message = format!("Revision {revision}, step {} of {} ({}%): {state}", at + 1, steps.len(), step.percent);
        rollout.guidance = super::Guidance {
            withdraws_report: false,
            bounds: Some(bounds),
            is_waiting: since.is_some(),
            report: Some(("Unknown", reason, message)),
        };
        set_annotation(next, STEP, format!("{revision}/{}", at + 1));
        break;
    }
    if !steps.is_empty() && at >= steps.len() {
        rollout.guidance.report = Some(("Unknown", "Promoted", format!("Revision {revision} has passed all steps")));
    }
    if let Some(newest) = rollout.newest.filter(|_| !steps.is_empty()) {
        set_annotation(
            &mut rollout.sets[newest].next,
            PROGRESS,
            format!("{revision}/{at}/{}", since.map(|since| since.0.to_string()).unwrap_or_default()),
        );
    }
}
