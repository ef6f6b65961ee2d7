//! The metrics of an autoscaler that can never have a value.

use objects::kinds::autoscaler::{has_query, source_field};
use objects::monitoring::Settings;
use objects::views::{HorizontalPodAutoscaler, MetricSource, MetricSpec};
use objects::{Value, ValueExt};

/// Why no value can ever be computed for this metric.
pub fn unsupported(autoscaler: &Value, metric: &Value) -> Option<String> {
    let source = metric.at(source_field(metric));
    match MetricSpec::of(metric).type_() {
        "Resource" | "ContainerResource" => (!["cpu", "memory"].contains(&MetricSource::of(source).name()))
            .then(|| "only cpu and memory are measured".into()),
        "External" if has_query(autoscaler, metric) => {
            crate::promql::query(&Settings::default(), autoscaler, metric).err()
        }
        _ => None,
    }
}

pub fn warnings(autoscaler: &Value) -> Vec<String> {
    let metrics = HorizontalPodAutoscaler::of(autoscaler).spec().metrics().iter().enumerate();
    metrics
        .filter_map(|(i, metric)| {
            Some(format!("spec.metrics[{i}]: has no value: {}", unsupported(autoscaler, &metric.tree())?))
        })
        .collect()
}
