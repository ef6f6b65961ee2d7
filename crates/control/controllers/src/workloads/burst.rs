//! Decides how many pods one plan creates. A plan stays in memory until it is applied, and its changes wake the
//! controller for the next one.

use crate::Context;
use objects::budget::parsed_bytes;
use objects::{Value, record, registry};
use state::Op;
use stdx::Rng;

/// The new objects of one plan, as stored and as parsed. 500 ordinary pods fit in both.
const STORED_BYTES_MAX: usize = 2 << 20;
const PARSED_BYTES_MAX: usize = 16 << 20;

/// How many objects of this size fit in a plan; at least one.
pub(crate) fn copies_max(json: &[u8]) -> usize {
    (STORED_BYTES_MAX / json.len().max(1)).min(PARSED_BYTES_MAX / parsed_bytes(json).max(1)).max(1)
}

/// How many pods like `pod` to create, out of `wanted`, given their size after admission and the quotas. It is at
/// least one, so that a rejection is reported.
pub(crate) fn size(pod: &Value, wanted: usize, context: &Context) -> usize {
    if wanted <= 1 {
        return wanted;
    }
    let (kind, mut admission) =
        (registry::must(registry::POD), api::Context { now: context.now, rng: &mut Rng::new(0) });
    let admitted = api::predict::creation_after_policies(pod.clone(), kind, context.view, &mut admission);
    size_after_trial(pod, admitted.ok(), wanted, context)
}

/// `size`, for a caller that has already admitted the pod on trial.
pub(crate) fn size_after_trial(pod: &Value, admitted: Option<Op>, wanted: usize, context: &Context) -> usize {
    if wanted <= 1 {
        return wanted;
    }
    let kind = registry::must(registry::POD);
    let Some(Op::Create { key, object }) = admitted else {
        // A mutating webhook can still make the pod acceptable.
        let is_reviewed = api::predict::has_mutating_webhook(pod, kind, context.view);
        return if is_reviewed { wanted.min(copies_max(&record::encode(pod))) } else { 1 };
    };
    let wanted = wanted.min(copies_max(&object));
    if !api::quota::applies(context.view, &key) {
        return wanted;
    }
    let admitted: Value = serde_json::from_slice(&object).unwrap_or_default();
    api::quota::room(kind, &admitted, wanted, context.view).max(1)
}
