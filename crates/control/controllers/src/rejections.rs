//! Slows down the replacement of pods that their nodes reject.
//!
//! The rejected pods are the only record of earlier attempts, so the back-off survives a change of leader.

use crate::Plan;
use objects::views::Pod;
use objects::{Record, Timestamp};
use std::cmp::Reverse;
use std::sync::Arc;

/// With the pod that is tried next, an owner has at most ten.
const KEPT_MAX: usize = 9;
/// An older rejection does not lengthen the wait.
const REMEMBERED_MS: i64 = 30 * 60_000;

fn is_rejected(pod: &Record) -> bool {
    pod.header.deletion.is_none()
        && pod.header.phase.as_deref() == Some("Failed")
        && Some(pod.value()).is_some_and(|pod| {
            Pod::of(&pod).status().message().starts_with("Pod was rejected")
                || Pod::of(&pod).status().reason() == "GangTimeout"
        })
}

/// Deletes surplus rejected pods, and returns how many milliseconds the next pod must wait. The wait is one second, and
/// doubles with each attempt. Pods that were created in the same second count as one attempt.
pub(crate) fn back_off<'a>(pods: impl Iterator<Item = &'a Arc<Record>>, now: Timestamp, plan: &mut Plan) -> i64 {
    let created = |pod: &Record| pod.header.created.unwrap_or_default();
    let mut rejected: Vec<&Arc<Record>> = pods.filter(|pod| is_rejected(pod)).collect();
    rejected.sort_by_key(|pod| Reverse(created(pod)));
    let mut attempts: Vec<Timestamp> = Vec::new();
    for pod in &rejected {
        if attempts.len() < KEPT_MAX && attempts.last() != Some(&created(pod)) {
            attempts.push(created(pod));
        } else if rejected.len() > KEPT_MAX {
            plan.delete(pod, None);
        }
    }
    attempts.retain(|attempt| (0..REMEMBERED_MS).contains(&now.since_ms(*attempt)));
    attempts.first().map_or(0, |newest| (500 << attempts.len()) - now.since_ms(*newest))
}
