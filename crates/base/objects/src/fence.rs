//! The annotations with which a pod that must never run twice can leave a node that is cut off.
//!
//! The worker holds a lease for the pod, and its guard kills the pod when the lease expires. Masters renew the lease
//! unless the pod has the mark. So the pod is dead one lease period after the mark was committed.

use crate::views::Pod;
use crate::{FieldErrors, Value, ValueExt, json, time};

/// The lease period, such as `20s`.
pub const AFTER: &str = "balsa.dev/fence-after";
/// Set by the leader. Its value says from when the leader is counting.
pub const MARK: &str = "balsa.dev/fenced";
/// A lease is renewed every second, and must outlast an election and a change of master.
const PERIOD_MS: std::ops::RangeInclusive<i64> = 5_000..=86_400_000;

pub fn period_ms(pod: Pod) -> Option<i64> {
    time::parse_duration_ms(pod.annotation(AFTER)?).filter(|ms| PERIOD_MS.contains(ms))
}

/// How long the leader waits: the period, a tenth more for clock drift, and 2 s for the guard to act.
pub fn wait_ms(period_ms: i64) -> i64 {
    period_ms + period_ms / 10 + 2_000
}

/// `path` is that of the metadata of a pod or template.
pub(crate) fn validate(pod: &Value, path: &str, errors: &mut FieldErrors) {
    if let Some(text) = pod.annotation(AFTER)
        && period_ms(Pod::of(pod)).is_none()
    {
        errors.invalid(
            format!("{path}.annotations[{AFTER}]"),
            &json!(text),
            "must be a duration from 5s to 24h, such as 30s",
        );
    }
}

/// The leader and the worker must agree on the period.
pub(crate) fn validate_update(new: &Value, old: &Value, errors: &mut FieldErrors) {
    if new.annotation(AFTER) != old.annotation(AFTER) {
        errors.forbidden(format!("metadata.annotations[{AFTER}]"), "cannot be changed on a pod; change its template");
    }
}

/// Clients cannot write the mark, and a status update cannot change the period.
pub(crate) fn keep_mark(pod: &mut Value, old: &Value, subresource: &str) {
    for key in [MARK].into_iter().chain((subresource == "status").then_some(AFTER)) {
        match old.annotation(key) {
            kept if kept == pod.annotation(key) => {}
            Some(kept) => drop(Pod::edit(pod).metadata().annotations().members_mut().insert(key.into(), kept.into())),
            None => drop(Pod::edit(pod).metadata().annotations().members_mut().remove(key)),
        }
    }
}

pub(crate) fn misplaced(workload: &Value) -> Option<String> {
    workload.annotation(AFTER).map(|_| {
        format!("metadata.annotations[{AFTER}]: has no effect here; set it in spec.template.metadata.annotations")
    })
}
