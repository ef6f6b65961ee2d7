//! The node that an external provisioner is asked to use for a claim.
//!
//! A provisioner that cannot use the node removes `selected-node`. Kubernetes then schedules the pod again. Here the
//! pod is already bound, so it is deleted if a controller will replace it.

use crate::workloads::workload::set_annotation;
use objects::storage::SELECTED_NODE;
use objects::{Record, Timestamp, Value, ValueExt};

/// `POD_UID@MILLISECONDS`: the pod for which the node was selected, and when.
const SELECTED_FOR: &str = "balsa.dev/node-selected-for";
/// The replacement can get the same node, so this limits the rate of deletions.
const REPLACE_AFTER_MS: i64 = 10_000;
const ASK_AGAIN_AFTER_MS: i64 = 60_000;

#[derive(Debug, PartialEq)]
pub(super) enum Next {
    /// Ask the provisioner to use the pod's node.
    Select,
    Wait {
        ms: i64,
    },
    ReplacePod,
}

pub(super) fn next(claim: &Value, pod: &Record, now: Timestamp) -> Next {
    if claim.annotation(SELECTED_NODE).is_some() {
        return Next::Select;
    }
    if pod.header.deletion.is_some() {
        return Next::Wait { ms: ASK_AGAIN_AFTER_MS };
    }
    let selection = claim.annotation(SELECTED_FOR).and_then(|text| text.split_once('@'));
    let selected_ms = selection.filter(|(uid, _)| *uid == pod.header.uid).and_then(|(_, ms)| ms.parse::<i64>().ok());
    let Some(age_ms) = selected_ms.map(|ms| now.0.saturating_sub(ms)).filter(|age_ms| *age_ms >= 0) else {
        return Next::Select;
    };
    // A Job would count the deleted pod as failed.
    let is_replaced =
        pod.header.controller().is_some_and(|owner| ["ReplicaSet", "StatefulSet"].contains(&owner.kind.as_str()));
    let (delay_ms, then) =
        if is_replaced { (REPLACE_AFTER_MS, Next::ReplacePod) } else { (ASK_AGAIN_AFTER_MS, Next::Select) };
    if age_ms < delay_ms { Next::Wait { ms: delay_ms - age_ms } } else { then }
}

/// Call this before `selected-node` is set.
pub(super) fn record(claim: &mut Value, pod: &Record, now: Timestamp) {
    let is_recorded = claim.annotation(SELECTED_FOR).is_some_and(|text| text.starts_with(pod.header.uid.as_str()));
    if !is_recorded || claim.annotation(SELECTED_NODE).is_none() {
        set_annotation(claim, SELECTED_FOR, format!("{}@{}", pod.header.uid, now.0));
    }
}
