//! The annotations with which a Deployment opts in to automatic rollback, canary steps, blue-green rollouts and
//! rollouts on configuration changes.

use crate::views::{Deployment, Object, ReplicaSet};
use crate::{FieldErrors, Value, ValueExt, json, time, validate};

pub const AUTO_ROLLBACK: &str = "balsa.dev/auto-rollback";
pub const CANARY: &str = "balsa.dev/canary";
/// The share of 5xx responses from the new pods above which a canary is rolled back.
pub const CANARY_MAX_ERRORS: &str = "balsa.dev/canary-max-error-percent";
/// The Service to switch.
pub const BLUE_GREEN: &str = "balsa.dev/blue-green";
pub const BLUE_GREEN_PAUSE: &str = "balsa.dev/blue-green-pause";
pub const ON_CONFIG_CHANGE: &str = "balsa.dev/rollout-on-config-change";
/// Written by the controller: `REVISION/STEP` of a rollout that has steps.
pub const STEP: &str = "balsa.dev/step";
/// Written by a user: the value of `STEP` to leave, or `REVISION/all`.
pub const PROMOTE: &str = "balsa.dev/promote";
/// Written by a user: the revision to roll back.
pub const ABORT: &str = "balsa.dev/abort";
/// Written by the controller: hashes of the referenced ConfigMaps and Secrets.
pub const CONFIG_HASH: &str = "balsa.dev/config-hash";
/// Written by the controller on ReplicaSets. `kubectl rollout undo` copies them to the Deployment.
pub const COMPLETED: &str = "balsa.dev/completed";
pub const PROGRESS: &str = "balsa.dev/progress";
/// The annotations that record the state of a rollout. They are not copied to ReplicaSets.
pub const STATE: [&str; 6] = [STEP, PROMOTE, ABORT, CONFIG_HASH, COMPLETED, PROGRESS];
pub const SETTINGS: [&str; 6] =
    [AUTO_ROLLBACK, CANARY, CANARY_MAX_ERRORS, BLUE_GREEN, BLUE_GREEN_PAUSE, ON_CONFIG_CHANGE];
/// The type of the condition that reports the current step or the last rollback.
pub const CONDITION: &str = "Rollout";

/// A share of the replicas and of the proxy's requests, and how long the rollout stays there once they are available.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Step {
    pub percent: i64,
    /// `None` waits for a promotion.
    pub pause_ms: Option<i64>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Policy {
    pub auto_rollback: bool,
    /// A blue-green rollout has one step of 100%, during which the old pods stay.
    pub steps: Vec<Step>,
    pub service: Option<String>,
    pub max_error_percent: Option<f64>,
    pub on_config_change: bool,
}

fn pause(text: &str) -> Option<Option<i64>> {
    if text.trim() == "manual" { Some(None) } else { time::parse_duration_ms(text).map(Some) }
}

fn canary_steps(text: &str) -> Option<Vec<Step>> {
    let step = |step: &str| {
        let (percent, wait) = step.split_once(':').unwrap_or((step, "manual"));
        let percent = percent.trim();
        Some(Step { percent: percent.strip_suffix('%').unwrap_or(percent).parse().ok()?, pause_ms: pause(wait)? })
    };
    let mut steps: Vec<Step> = text.split(',').map(step).collect::<Option<_>>()?;
    let is_valid =
        steps.is_sorted_by(|a, b| a.percent < b.percent) && steps.iter().all(|step| (1..=100).contains(&step.percent));
    // At 100% the old pods are gone, so there is nothing to wait for.
    if steps.pop_if(|last| last.percent == 100).is_some_and(|last| last.pause_ms.is_some()) {
        return None;
    }
    is_valid.then_some(steps)
}

impl Policy {
    /// Reads the annotations. A malformed one is reported and ignored.
    pub fn read(deployment: &Value, errors: &mut FieldErrors) -> Policy {
        let mut invalid = |key: &str, why: &str| {
            errors.invalid(format!("metadata.annotations[{key}]"), &json!(deployment.annotation(key)), why)
        };
        let [auto_rollback, on_config_change] = [AUTO_ROLLBACK, ON_CONFIG_CHANGE].map(|key| {
            deployment.annotation(key).is_some_and(|text| {
                text.parse().unwrap_or_else(|_| {
                    invalid(key, "must be \"true\" or \"false\"");
                    false
                })
            })
        });
        let is_number = |text: &str| text.parse::<u64>().is_ok();
        if deployment.annotation(ABORT).is_some_and(|text| !is_number(text)) {
            invalid(ABORT, "must be a revision; use `balsa rollout abort`");
        }
        let is_step = |(revision, step): (&str, &str)| is_number(revision) && (step == "all" || is_number(step));
        if deployment.annotation(PROMOTE).is_some_and(|text| !text.split_once('/').is_some_and(is_step)) {
            invalid(PROMOTE, "must be REVISION/STEP or REVISION/all; use `balsa rollout promote`");
        }
        let mut policy = Policy { auto_rollback, on_config_change, ..Policy::default() };
        let (canary, service, wait) =
            (deployment.annotation(CANARY), deployment.annotation(BLUE_GREEN), deployment.annotation(BLUE_GREEN_PAUSE));
        if wait.is_some() && service.is_none() {
            invalid(BLUE_GREEN_PAUSE, &format!("requires {BLUE_GREEN}"));
        }
        if let Some(text) = deployment.annotation(CANARY_MAX_ERRORS) {
            match text.trim().trim_end_matches('%').parse::<f64>() {
                Ok(_) if canary.is_none() => invalid(CANARY_MAX_ERRORS, &format!("requires {CANARY}")),
                Ok(percent) if (0.0..100.0).contains(&percent) => policy.max_error_percent = Some(percent),
                _ => invalid(CANARY_MAX_ERRORS, "must be a percentage from 0 to below 100, such as \"5\""),
            }
        }
        match (canary, service) {
            (None, None) => {}
            (Some(_), Some(_)) => invalid(CANARY, &format!("cannot be combined with {BLUE_GREEN}")),
            _ if deployment.text("spec.strategy.type") == "Recreate" => {
                invalid(
                    if canary.is_some() { CANARY } else { BLUE_GREEN },
                    "requires spec.strategy.type RollingUpdate",
                );
            }
            (Some(text), _) => match canary_steps(text) {
                Some(steps) => policy.steps = steps,
                None => invalid(
                    CANARY,
                    "must be increasing percentages, each but 100% with an optional pause, such as \"10%:5m,50%:manual,100%\"",
                ),
            },
            (_, Some(name)) if !validate::is_dns_label(name) => invalid(BLUE_GREEN, "must be the name of a Service"),
            (_, Some(name)) => match pause(wait.unwrap_or("0s")) {
                Some(pause_ms) => {
                    (policy.steps, policy.service) = (vec![Step { percent: 100, pause_ms }], Some(name.into()))
                }
                None => invalid(BLUE_GREEN_PAUSE, "must be a duration such as 5m, or \"manual\""),
            },
        }
        policy
    }

    pub fn of(deployment: &Value) -> Policy {
        Policy::read(deployment, &mut FieldErrors::default())
    }
}

/// The step that a ReplicaSet's revision is at, and since when its pods have been available. Stored as
/// `REVISION/STEP/MILLISECONDS`.
pub fn progress(set: &Value, revision: i64) -> Option<(usize, Option<time::Timestamp>)> {
    let (step, since) = set.annotation(PROGRESS)?.strip_prefix(&format!("{revision}/"))?.split_once('/')?;
    Some((step.parse().ok()?, since.parse().ok().map(time::Timestamp)))
}

/// The share of the proxy's requests for a ReplicaSet, if it is the Deployment's canary. A step's share applies once
/// its pods are available. An aborted canary gets none while the old pods start again.
pub fn canary_percent(deployment: &Value, set: &Value) -> Option<u8> {
    let policy = Some(Policy::of(deployment)).filter(|policy| policy.service.is_none())?;
    let Some(current) = deployment.annotation(STEP) else {
        let step: usize = set.annotation(PROGRESS)?.split('/').nth(1)?.parse().ok()?;
        let has_pods = ReplicaSet::of(set).status().replicas().is_some_and(|replicas| replicas > 0);
        let is_aborted = step < policy.steps.len() && set.annotation(COMPLETED).is_none();
        return if is_aborted && has_pods { Some(0) } else { None };
    };
    let (step, available_since) = progress(set, current.split_once('/')?.0.parse().ok()?)?;
    let reached = policy.steps.get(..step.checked_add(usize::from(available_since.is_some()))?)?;
    reached.last().map_or(0, |step| step.percent).try_into().ok()
}

/// Warns of misspelled and misplaced annotations.
pub(crate) fn warnings(deployment: &Value) -> Vec<String> {
    let keys = Deployment::of(deployment).metadata().annotations().iter().map(|(key, _)| key);
    let others = [crate::fence::AFTER, crate::volumes::moves::FOLLOWS, "balsa.dev/last-applied-configuration"];
    let is_known = |key: &&str| SETTINGS.contains(key) || STATE.contains(key) || others.contains(key);
    let unknown = keys.filter(|key| key.starts_with("balsa.dev/") && !is_known(key));
    let unknown = unknown.map(|key| {
        format!("metadata.annotations[{key}]: unknown annotation; the known ones are {}", SETTINGS.join(", "))
    });
    unknown.collect()
}

/// Warns of these annotations on a pod template, or on a workload other than a Deployment.
pub(crate) fn misplaced(workload: &Value) -> Vec<String> {
    let own = (!["Deployment", "ReplicaSet"].contains(&Deployment::of(workload).kind()))
        .then_some(("", Object::of(workload)));
    let places = own.into_iter().chain([("spec.template.", *Deployment::of(workload).spec().template())]);
    let found = places.flat_map(|(path, object)| {
        SETTINGS.iter().filter(move |key| object.annotation(key).is_some()).map(move |key| (path, key))
    });
    found
        .map(|(path, key)| {
            format!("{path}metadata.annotations[{key}]: has an effect only in the metadata of a Deployment")
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelled_annotation_is_a_warning_but_that_of_balsa_apply_is_not() {
        let warned = |key: &str| warnings(&json!({"metadata": {"annotations": {key: "true"}}})).len();
        assert_eq!(["balsa.dev/auto-rolback", AUTO_ROLLBACK].map(warned), [1, 0]);
        assert_eq!(warned("balsa.dev/last-applied-configuration"), 0);
    }

    #[test]
    fn an_aborted_canary_gets_no_requests() {
        let deployment = json!({"metadata": {"annotations": {CANARY: "5%:manual,100%"}}});
        let percent = |annotations: Value| {
            canary_percent(&deployment, &json!({"metadata": {"annotations": annotations}, "status": {"replicas": 1}}))
        };
        let (aborted, promoted) = (json!({PROGRESS: "2/0/5"}), json!({PROGRESS: "2/2/"}));
        assert_eq!(
            [aborted, promoted, json!({PROGRESS: "2/0/5", COMPLETED: "2/"})].map(percent),
            [Some(0), None, None]
        );
    }
}
