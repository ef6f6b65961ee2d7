//! The requests with which an autoscaler's metrics are read from an installed metrics adapter.
//!
//! Rules: kubernetes.io/docs/tasks/run-application/horizontal-pod-autoscale (support for metrics APIs).

use objects::kinds::autoscaler::{self, source_field};
use objects::monitoring::Settings;
use objects::selector::{Requirement, Selector};
use objects::views::{CrossVersionObjectReference, HorizontalPodAutoscaler, MetricSource, MetricSpec};
use objects::{Key, Value, registry};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use state::View;

const CUSTOM: [&str; 2] = ["v1beta2.custom.metrics.k8s.io", "v1beta1.custom.metrics.k8s.io"];
const EXTERNAL: [&str; 1] = ["v1beta1.external.metrics.k8s.io"];
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// One request to an adapter.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AdapterRequest {
    /// The name of its APIService.
    pub server: &'static str,
    /// With the query.
    pub path: String,
}

fn segment(text: &str) -> Result<String, String> {
    if ["", ".", ".."].contains(&text) || text.contains('/') {
        return Err(format!("{text:?} is not a valid name"));
    }
    Ok(utf8_percent_encode(text, ESCAPED).to_string())
}

fn selector_text(selector: &Value) -> String {
    let term = |requirement: &Requirement| match requirement {
        Requirement::In(key, values) if values.len() == 1 => format!("{key}={}", values.join("")),
        Requirement::In(key, values) => format!("{key} in ({})", values.join(",")),
        Requirement::NotIn(key, values) => format!("{key} notin ({})", values.join(",")),
        Requirement::Exists(key) => key.to_string(),
        other => format!("!{}", other.key()),
    };
    Selector::from_object(selector).iter().flat_map(|selector| &selector.0).map(term).collect::<Vec<_>>().join(",")
}

fn kind_of(reference: CrossVersionObjectReference, view: &View) -> Result<&'static objects::Kind, String> {
    let group = reference.api_version().split_once('/').map(|(group, _)| group);
    crd::kinds(view)
        .find(|kind| kind.kind == reference.kind() && group.is_none_or(|group| group == kind.group))
        .ok_or_else(|| format!("the kind {} is not served", reference.kind()))
}

fn target_selector(autoscaler: HorizontalPodAutoscaler, view: &View) -> Result<String, String> {
    let reference = autoscaler.spec().scale_target_ref();
    let kind = kind_of(reference, view)?;
    let target = view.get(&Key::new(kind.id, autoscaler.namespace(), reference.name()));
    Ok(kind.scale_selector(&target.ok_or("the target does not exist")?.value()))
}

/// Whether an `External` metric is a query to the Prometheus of the cluster's settings, even if an adapter is installed.
fn is_query(autoscaler: &Value, metric: &Value, view: &View) -> bool {
    let settings = Settings::of(view);
    autoscaler::has_query(autoscaler, metric)
        || (settings.prometheus_url.is_some() && metering::promql::query(&settings, autoscaler, metric).is_ok())
}

/// `None` if the metric has a built-in source.
pub fn adapter_request(autoscaler: &Value, metric: &Value, view: &View) -> Option<Result<AdapterRequest, String>> {
    let installed = |names: &[&'static str]| {
        names.iter().copied().find(|name| view.get(&Key::new(registry::API_SERVICE, "", name)).is_some())
    };
    let server = match MetricSpec::of(metric).type_() {
        "External" if !is_query(autoscaler, metric, view) => installed(&EXTERNAL)?,
        "Object" if autoscaler::is_request_rate(metric) => return None,
        "Object" | "Pods" => match installed(&CUSTOM) {
            Some(server) => server,
            None => return Some(Err("no APIService serves custom.metrics.k8s.io; install a metrics adapter".into())),
        },
        _ => return None,
    };
    Some(
        path(server, HorizontalPodAutoscaler::of(autoscaler), MetricSpec::of(metric), view)
            .map(|path| AdapterRequest { server, path }),
    )
}

fn path(server: &str, autoscaler: HorizontalPodAutoscaler, metric: MetricSpec, view: &View) -> Result<String, String> {
    let source: MetricSource = metric.member(source_field(&metric.tree())).cast();
    let (name, own_selector) = (segment(source.metric().name())?, selector_text(&source.metric().selector().tree()));
    let object = source.described_object();
    let (rest, parameters) = match metric.type_() {
        "External" => (name, vec![("labelSelector", own_selector)]),
        "Pods" => (
            format!("pods/*/{name}"),
            vec![("labelSelector", target_selector(autoscaler, view)?), ("metricLabelSelector", own_selector)],
        ),
        _ if object.kind() == "Namespace" => (format!("metrics/{name}"), vec![("metricLabelSelector", own_selector)]),
        _ => (
            format!("{}/{}/{name}", kind_of(object, view)?.resource(), segment(object.name())?),
            vec![("metricLabelSelector", own_selector)],
        ),
    };
    let (version, group) = server.split_once('.').unwrap_or_default();
    let mut path = format!("/apis/{group}/{version}/namespaces/{}/{rest}", autoscaler.namespace());
    for (i, (key, value)) in parameters.iter().filter(|(_, value)| !value.is_empty()).enumerate() {
        path += &format!("{}{key}={}", if i == 0 { '?' } else { '&' }, utf8_percent_encode(value, ESCAPED));
    }
    Ok(path)
}
