//! Scaling from zero without waiting for a usage report. The master that hears of a waiting request marks the autoscaler.

use objects::views::{HorizontalPodAutoscaler, MetricSpec};
use objects::{Key, Timestamp, Value, ValueExt, registry};
use state::View;

/// The time at which a request last waited for the autoscaler's target.
const AWAITED: &str = "balsa.dev/awaited-at";

/// Whether a request has waited so recently that no report may show it yet.
pub(super) fn is_awaited(autoscaler: &Value, now: Timestamp) -> bool {
    autoscaler
        .annotation(AWAITED)
        .and_then(Timestamp::parse)
        .is_some_and(|at| now.since_ms(at).abs() < metering::FRESH_MS)
}

fn follows(autoscaler: HorizontalPodAutoscaler, ingress: &str, service: &str) -> bool {
    let is_backend = |metric: MetricSpec| {
        let object = metric.object().described_object();
        metric.object().metric().name() == objects::kinds::autoscaler::REQUEST_RATE
            && [("Ingress", ingress), ("Service", service)].contains(&(object.kind(), object.name()))
    };
    autoscaler.spec().min_replicas() == Some(0) && autoscaler.spec().metrics().iter().any(is_backend)
}

/// The autoscalers that may scale to zero, and that follow the requests to this Ingress or Service.
pub fn sleepers(view: &View, namespace: &str, ingress: &str, service: &str) -> Vec<Key> {
    let all = view.list(registry::AUTOSCALER, namespace, None).filter(|record| record.key.namespace == namespace);
    all.filter(|record| follows(HorizontalPodAutoscaler::of(&record.parsed()), ingress, service))
        .map(|record| record.key.clone())
        .collect()
}

/// The autoscaler with a new mark; `None` if it needs none.
pub fn awaited(mut autoscaler: Value, now: Timestamp) -> Option<Value> {
    if is_awaited(&autoscaler, now) {
        return None;
    }
    crate::workloads::workload::set_annotation(&mut autoscaler, AWAITED, now.rfc3339());
    Some(autoscaler)
}
