//! `autoscaling/v1`, which has only a CPU target. An annotation carries the rest, so that an update through v1 keeps it.

use super::autoscaler::cpu_metric;
use crate::registry::{self, Served};
use crate::views::{HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec, MetricSpec, Object};
use crate::{Value, ValueExt, json, schema};

/// The fields of the v2 spec that v1 lacks, as JSON.
const REST: &str = "autoscaling.balsa.dev/v2-spec";
const TARGET: &str = "spec.targetCPUUtilizationPercentage";

pub(crate) fn served() -> Served {
    Served {
        version: "v1",
        schema: "io.k8s.api.autoscaling.v1.HorizontalPodAutoscaler",
        convert: Some((to_v1, from_v1)),
        field: |path| (path == "spec.metrics[0].resource.target.averageUtilization").then(|| TARGET.into()),
        ..Served::stored(registry::must(registry::AUTOSCALER))
    }
}

fn cpu_percent<'a>(metric: &'a Value, side: &str) -> Option<&'a Value> {
    if MetricSpec::of(metric).resource().name() != "cpu" {
        return None;
    }
    metric.at("resource").at(side).get("averageUtilization")
}

fn to_v1(object: &mut Value) {
    Object::edit(object).api_version().set("autoscaling/v1");
    let mut rest = json!({});
    for field in ["metrics", "behavior"] {
        rest[field] = object.remove_at(&format!("spec.{field}")).unwrap_or_default();
    }
    let target = rest.items("metrics").iter().find_map(|metric| cpu_percent(metric, "target")).cloned();
    if target.as_ref().is_none_or(|percent| rest != json!({"metrics": [cpu_metric(percent)], "behavior": null})) {
        Object::edit(object).metadata().annotations().insert(REST, rest.to_string());
    }
    target.into_iter().for_each(|percent| object.set(TARGET, percent));
    let current = HorizontalPodAutoscaler::of(object).status().current_metrics().to_vec();
    HorizontalPodAutoscaler::edit(object).status().current_metrics().remove();
    if let Some(percent) = current.iter().find_map(|metric| cpu_percent(metric, "current")) {
        object.set("status.currentCPUUtilizationPercentage", percent.clone());
    }
    HorizontalPodAutoscaler::edit(object).status().conditions().remove();
    HorizontalPodAutoscaler::edit(object).status().current_replicas().set_default(0);
}

pub fn from_v1(object: &mut Value) {
    Object::edit(object).api_version().set("autoscaling/v2");
    if let Some(percent) = object.remove_at("status.currentCPUUtilizationPercentage") {
        let metric =
            json!({"type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": percent}}});
        HorizontalPodAutoscaler::edit(object).status().current_metrics().set(vec![metric]);
    }
    let text =
        object["metadata"].get_mut("annotations").and_then(|annotations| annotations.as_object_mut()?.remove(REST));
    if Object::of(object).metadata().annotations().is_empty() {
        Object::edit(object).metadata().annotations().remove();
    }
    let is_well_typed = |rest: &Value| {
        let findings = schema::schemas().check("io.k8s.api.autoscaling.v2.HorizontalPodAutoscalerSpec", rest);
        findings.mistyped.is_empty() && findings.unknown.is_empty()
    };
    let rest =
        text.and_then(|text| serde_json::from_str(text.as_str()?).ok()).filter(is_well_typed).unwrap_or_default();
    let mut metrics = HorizontalPodAutoscalerSpec::of(&rest).metrics().to_vec();
    let at = metrics.iter().position(|metric| cpu_percent(metric, "target").is_some());
    metrics.splice(at.map_or(0..0, |at| at..at + 1), object.remove_at(TARGET).map(|percent| cpu_metric(&percent)));
    HorizontalPodAutoscaler::edit(object).spec().metrics().set(metrics);
    let behavior = HorizontalPodAutoscalerSpec::of(&rest).behavior();
    if behavior.is_object() {
        HorizontalPodAutoscaler::edit(object).spec().behavior().set(behavior.to_value());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_through_v1_keeps_what_v1_cannot_express() {
        let memory = json!({"type": "Resource", "resource": {"name": "memory", "target": {"type": "AverageValue", "averageValue": "1Gi"}}});
        let spec = |percent: i64| json!({"metrics": [memory, cpu_metric(&json!(percent))], "behavior": {"scaleDown": {"selectPolicy": "Disabled"}}});
        let mut object = json!({"metadata": {}, "spec": spec(50)});
        to_v1(&mut object);
        assert_eq!(object["spec"], json!({"targetCPUUtilizationPercentage": 50}));
        object.set(TARGET, 70);
        from_v1(&mut object);
        assert_eq!((&object["spec"], &object["metadata"]), (&spec(70), &json!({})));
    }
}
