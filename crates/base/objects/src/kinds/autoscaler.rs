//! HorizontalPodAutoscaler, stored as `autoscaling/v2`.
//!
//! Rules: kubernetes.io/docs/reference/kubernetes-api/workload-resources/horizontal-pod-autoscaler-v2.

use super::age;
use crate::registry::{self, BASE, Kind, TEXT, column};
use crate::selector::{Requirement, Selector, validate_label_selector};
use crate::strategy::Tier;
use crate::validate::{at_least, in_range, one_of};
use crate::views::{
    FromJson, HorizontalPodAutoscaler, HorizontalPodAutoscalerBehavior, MetricSource, MetricSpec, ResourceMetricStatus,
};
use crate::{FieldErrors, Quantity, Timestamp, Value, ValueExt, json, schema};

/// The one `Object` metric, of an Ingress or a Service.
pub const REQUEST_RATE: &str = "requests-per-second";
/// Followed by the name of an `External` metric, this annotation holds its PromQL query.
pub const QUERY_PREFIX: &str = "query.balsa.dev/";
const QUERY_BYTES_MAX: usize = 4_096;
const METRICS_MAX: usize = 20;
/// The types of metric, each with the field that describes it.
const SOURCES: [(&str, &str); 5] = [
    ("ContainerResource", "containerResource"),
    ("External", "external"),
    ("Object", "object"),
    ("Pods", "pods"),
    ("Resource", "resource"),
];
/// The types of target, each with the field that holds its amount.
const TARGETS: [(&str, &str); 3] =
    [("Utilization", "averageUtilization"), ("AverageValue", "averageValue"), ("Value", "value")];

pub const KIND: Kind = Kind {
    id: registry::AUTOSCALER,
    group: "autoscaling",
    version: "v2",
    kind: "HorizontalPodAutoscaler",
    plural: "horizontalpodautoscalers",
    singular: "horizontalpodautoscaler",
    short_names: &["hpa"],
    categories: &["all"],
    schema: "io.k8s.api.autoscaling.v2.HorizontalPodAutoscaler",
    define: |definitions| {
        schema::define::<k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler>(definitions);
        schema::define::<k8s_openapi::api::autoscaling::v1::HorizontalPodAutoscaler>(definitions);
    },
    has_status: true,
    columns: &[
        column("Reference", TEXT),
        column("Targets", TEXT),
        column("MinPods", TEXT),
        column("MaxPods", TEXT),
        column("Replicas", TEXT),
        column("Age", TEXT),
    ],
    row,
    default,
    validate,
    tier: Tier::Application,
    ..BASE
};

/// The field that describes a metric, such as `resource`.
pub fn source_field(metric: &Value) -> &'static str {
    SOURCES.iter().find(|(ty, _)| *ty == MetricSpec::of(metric).type_()).map_or("resource", |(_, field)| field)
}

/// The field of a target that holds its amount, such as `averageValue`.
pub fn target_field(target: &Value) -> &'static str {
    TARGETS.iter().map(|(_, field)| *field).find(|field| !target.at(field).is_null()).unwrap_or("value")
}

/// A percentage or a quantity, as a number.
pub fn amount(value: &Value) -> Option<f64> {
    value.as_f64().or_else(|| Some(Quantity::parse(value.as_str()?)?.milli() as f64 / 1000.0))
}

/// Fills in the default rules of both directions.
pub fn default_behavior(behavior: &mut Value) {
    let policy = |ty: &str, value: i64| json!({"type": ty, "value": value, "periodSeconds": 15});
    HorizontalPodAutoscalerBehavior::edit(behavior).scale_up().stabilization_window_seconds().set_default(0);
    for (direction, policies) in [
        ("scaleUp", json!([policy("Pods", 4), policy("Percent", 100)])),
        ("scaleDown", json!([policy("Percent", 100)])),
    ] {
        behavior.default_to(&format!("{direction}.selectPolicy"), "Max");
        behavior.default_to(&format!("{direction}.policies"), policies);
    }
}

pub(super) fn cpu_metric(percent: &Value) -> Value {
    json!({"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": percent}}})
}

fn default(autoscaler: &mut Value) {
    HorizontalPodAutoscaler::edit(autoscaler).spec().min_replicas().set_default(1);
    if HorizontalPodAutoscaler::of(autoscaler).spec().metrics().is_empty() {
        HorizontalPodAutoscaler::edit(autoscaler).spec().metrics().set(json!([cpu_metric(&json!(80))]));
    }
    autoscaler["spec"].get_mut("behavior").into_iter().for_each(default_behavior);
    HorizontalPodAutoscaler::edit(autoscaler).status().desired_replicas().set_default(0);
}

/// The PromQL query of an `External` metric: its annotation, or else the sum of the series that it selects.
pub fn query(autoscaler: &Value, metric: &Value) -> Result<String, String> {
    let metric = MetricSpec::of(metric);
    let name = metric.external().metric().name();
    if let Some(query) = autoscaler.annotation(&format!("{QUERY_PREFIX}{name}")) {
        return Ok(query.into());
    }
    let is_identifier = |text: &str| {
        text.starts_with(|c: char| !c.is_ascii_digit())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "_:".contains(c))
    };
    let selector = Selector::from_object(&metric.external().metric().selector().tree())
        .map(|selector| selector.0)
        .unwrap_or_default();
    if let Some(bad) = selector.iter().map(Requirement::key).chain([name]).find(|name| !is_identifier(name)) {
        return Err(format!("{bad:?} is not a Prometheus name; set the annotation {QUERY_PREFIX}{name} to a query"));
    }
    // Of the characters of a label value, only the dot is special in a regular expression.
    let any_of = |values: String| json!(values.replace('.', "[.]"));
    let matcher = |requirement: &Requirement| match requirement {
        Requirement::In(key, values) => format!("{key}=~{}", any_of(values.join("|"))),
        Requirement::NotIn(key, values) => format!("{key}!~{}", any_of(values.join("|"))),
        Requirement::Exists(key) => format!("{key}!=\"\""),
        other => format!("{}=\"\"", other.key()),
    };
    Ok(format!("sum({name}{{{}}})", selector.iter().map(matcher).collect::<Vec<_>>().join(",")))
}

/// Whether the autoscaler has a Prometheus query for an `External` metric.
pub fn has_query(autoscaler: &Value, metric: &Value) -> bool {
    autoscaler.annotation(&format!("{QUERY_PREFIX}{}", MetricSpec::of(metric).external().metric().name())).is_some()
}

/// Whether this is the `Object` metric that the ingress proxies measure.
pub fn is_request_rate(metric: &Value) -> bool {
    let metric = MetricSpec::of(metric);
    metric.object().metric().name() == REQUEST_RATE
        && ["Ingress", "Service"].contains(&metric.object().described_object().kind())
}

fn require(object: &Value, base: &str, fields: &[&str], errors: &mut FieldErrors) {
    fields
        .iter()
        .filter(|field| object.text(field).is_empty())
        .for_each(|field| errors.required(format!("{base}.{field}"), ""));
}

fn validate_metric(metric: &Value, path: &str, errors: &mut FieldErrors) {
    require(metric, path, &["type"], errors);
    one_of(metric, path, "type", &SOURCES.map(|(ty, _)| ty), errors);
    let field = source_field(metric);
    for (_, other) in SOURCES.iter().filter(|(_, other)| *other != field && !metric.at(other).is_null()) {
        errors.forbidden(format!("{path}.{other}"), "must populate the given metric source only");
    }
    let (source, path) = (metric.at(field), &format!("{path}.{field}"));
    if source.is_null() {
        return errors.required(path, "must populate information for the given metric source");
    }
    let (names, amounts): (&[&str], &[&str]) = match field {
        "resource" => (&["name"], &["averageUtilization", "averageValue"]),
        "containerResource" => (&["name", "container"], &["averageUtilization", "averageValue"]),
        "object" => (&["metric.name", "describedObject.kind", "describedObject.name"], &["value", "averageValue"]),
        "pods" => (&["metric.name"], &["averageValue"]),
        _ => (&["metric.name"], &["value", "averageValue"]),
    };
    require(source, path, &[names, &["target.type"]].concat(), errors);
    validate_label_selector(source.at("metric.selector"), &format!("{path}.metric.selector"), errors);
    one_of(source, path, "target.type", &TARGETS.map(|(ty, _)| ty), errors);
    let target = source.at("target");
    match TARGETS.iter().map(|(_, field)| *field).filter(|field| !target.at(field).is_null()).collect::<Vec<_>>()[..] {
        [field] if amounts.contains(&field) && amount(target.at(field)).is_some_and(|amount| amount > 0.0) => {}
        [field] if amounts.contains(&field) => {
            errors.invalid(format!("{path}.target.{field}"), target.at(field), "must be positive")
        }
        _ => errors.required(
            format!("{path}.target.{}", amounts[0]),
            &format!("must set exactly one of {}", amounts.join(" and ")),
        ),
    }
}

fn validate_rules(rules: &Value, path: &str, errors: &mut FieldErrors) {
    in_range(rules, path, "stabilizationWindowSeconds", (0, 3_600), errors);
    one_of(rules, path, "selectPolicy", &["Disabled", "Max", "Min"], errors);
    if amount(rules.at("tolerance")).is_some_and(|tolerance| tolerance < 0.0) {
        errors.invalid(format!("{path}.tolerance"), rules.at("tolerance"), "must be greater than or equal to 0");
    }
    if rules.items("policies").is_empty() {
        errors.required(format!("{path}.policies"), "must specify at least one Policy");
    }
    for (i, policy) in rules.items("policies").iter().enumerate() {
        let path = &format!("{path}.policies[{i}]");
        require(policy, path, &["type"], errors);
        one_of(policy, path, "type", &["Percent", "Pods"], errors);
        for (field, most) in [("value", i64::from(i32::MAX)), ("periodSeconds", 1_800)] {
            if !(1..=most).contains(&policy.at(field).as_i64().unwrap_or(0)) {
                errors.invalid(format!("{path}.{field}"), policy.at(field), &format!("must be between 1 and {most}"));
            }
        }
    }
}

fn validate(autoscaler: &Value, errors: &mut FieldErrors) {
    let (spec, metrics) = (autoscaler.at("spec"), autoscaler.items("spec.metrics"));
    require(spec, "spec", &["scaleTargetRef.kind", "scaleTargetRef.name"], errors);
    for (field, slashes_max) in [("kind", 0), ("name", 0), ("apiVersion", 1)] {
        let value = spec.at("scaleTargetRef").at(field);
        if value.as_str().is_some_and(|text| text.matches('/').count() > slashes_max) {
            errors.invalid(format!("spec.scaleTargetRef.{field}"), value, "has too many '/'");
        }
    }
    let [least, most] = ["minReplicas", "maxReplicas"].map(|field| spec.at(field).as_i64().unwrap_or(0));
    at_least(spec, "spec", "minReplicas", 0, errors);
    if least == 0 && !metrics.iter().any(|metric| ["Object", "External"].contains(&metric.text("type"))) {
        errors.invalid(
            "spec.minReplicas",
            &json!(0),
            "must be at least 1, unless an Object or External metric can scale up from zero",
        );
    }
    if most < least.max(1) {
        errors.invalid(
            "spec.maxReplicas",
            &json!(most),
            if most < 1 { "must be greater than 0" } else { "must be greater than or equal to `minReplicas`" },
        );
    }
    if metrics.len() > METRICS_MAX {
        errors.too_many("spec.metrics", metrics.len(), METRICS_MAX);
    }
    metrics.iter().enumerate().for_each(|(i, metric)| validate_metric(metric, &format!("spec.metrics[{i}]"), errors));
    for direction in ["behavior.scaleUp", "behavior.scaleDown"].iter().filter(|path| !spec.at(path).is_null()) {
        validate_rules(spec.at(direction), &format!("spec.{direction}"), errors);
    }
    let annotations = autoscaler.at("metadata.annotations").as_object().into_iter().flatten();
    for (key, _) in annotations.filter(|(key, query)| {
        key.starts_with(QUERY_PREFIX) && query.as_str().is_some_and(|query| query.len() > QUERY_BYTES_MAX)
    }) {
        errors.too_long(format!("metadata.annotations[{key}]"), QUERY_BYTES_MAX);
    }
}

fn row(autoscaler: &Value, now: Timestamp) -> Vec<Value> {
    let autoscaler = HorizontalPodAutoscaler::of(autoscaler);
    let target = |(i, metric): (usize, MetricSpec)| {
        let field = source_field(&metric.tree());
        let source = MetricSource::from_json(metric.member(field));
        let status = ResourceMetricStatus::from_json(
            autoscaler.status().current_metrics().get(i).unwrap_or_default().member(field),
        );
        let amount = target_field(&source.target().tree());
        let [current, wanted] =
            [*status.current(), *source.target()].map(|side| match side.member(amount).to_value() {
                Value::Null => "<unknown>".to_string(),
                Value::String(text) => text,
                percent => format!("{percent}%"),
            });
        match source.name() {
            "" => {
                format!("{current}/{wanted}{}", if amount == "averageValue" && field != "pods" { " (avg)" } else { "" })
            }
            name => format!("{name}: {current}/{wanted}"),
        }
    };
    let spec = autoscaler.spec();
    const SHOWN_MAX: usize = 2;
    let metrics = spec.metrics();
    let mut targets = metrics.iter().enumerate().take(SHOWN_MAX).map(target).collect::<Vec<_>>().join(", ");
    if metrics.len() > SHOWN_MAX {
        targets += &format!(" + {} more...", metrics.len() - SHOWN_MAX);
    }
    vec![
        format!("{}/{}", spec.scale_target_ref().kind(), spec.scale_target_ref().name()).into(),
        targets.into(),
        spec.min_replicas().unwrap_or(1).to_string().into(),
        spec.max_replicas().into(),
        autoscaler.status().current_replicas().unwrap_or(0).into(),
        age(&autoscaler.tree(), now),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_external_metric_becomes_a_query_in_which_names_stay_names() {
        let metric = |name: &str, labels: Value| json!({"external": {"metric": {"name": name, "selector": {"matchLabels": labels}}}});
        assert_eq!(
            query(&json!({}), &metric("jobs_ready", json!({"queue": "a.b"}))).unwrap(),
            r#"sum(jobs_ready{queue=~"a[.]b"})"#
        );
        assert!(
            query(&json!({}), &metric("up) or (1", json!({}))).is_err()
                && query(&json!({}), &metric("up", json!({"a/b": "c"}))).is_err()
        );
        let annotated = json!({"metadata": {"annotations": {"query.balsa.dev/my-queue": "max(x)"}}});
        assert_eq!(query(&annotated, &metric("my-queue", json!({}))).unwrap(), "max(x)");
    }
}
