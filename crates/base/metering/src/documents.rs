//! The objects of the API group `metrics.k8s.io`.

use crate::{Amount, History, Report};
use objects::{Record, Timestamp, Value, json, registry};

pub const GROUP: &str = "metrics.k8s.io";
/// The versions have the same objects. The first is preferred, as it is with Kubernetes 1.36.
pub const VERSIONS: [&str; 2] = ["v1beta1", "v1"];
/// (resource, kind, whether it is namespaced).
pub const RESOURCES: [(&str, &str, bool); 2] = [("nodes", "NodeMetrics", false), ("pods", "PodMetrics", true)];

fn usage(amount: &Amount) -> Value {
    json!({"cpu": format!("{}n", amount.cpu_nano), "memory": format!("{}Ki", amount.memory / 1024)})
}

fn frame(kind: &str, version: &str, record: &Record, (report, at): (&Report, Timestamp), now: Timestamp) -> Value {
    let mut metadata =
        json!({"name": record.key.name, "creationTimestamp": now.rfc3339(), "labels": *record.header.labels});
    if !record.key.namespace.is_empty() {
        metadata["namespace"] = record.key.namespace.as_str().into();
    }
    let window = format!("{}s", report.window_ms as f64 / 1000.0);
    json!({"kind": kind, "apiVersion": format!("{GROUP}/{version}"), "metadata": metadata, "timestamp": at.rfc3339(), "window": window})
}

/// The metrics of a Node or Pod; `None` if there is no fresh measurement.
pub fn metrics(version: &str, record: &Record, history: &History, now: Timestamp) -> Option<Value> {
    if record.key.kind == registry::NODE {
        let latest = history.latest(&record.key.name, now)?;
        let mut document = frame("NodeMetrics", version, record, latest, now);
        document["usage"] = usage(&latest.0.node);
        return Some(document);
    }
    let latest = history.latest(record.header.node_name.as_deref()?, now)?;
    let mut document = frame("PodMetrics", version, record, latest, now);
    let containers = latest.0.pods.get(record.header.uid.as_str())?;
    document["containers"] =
        containers.iter().map(|(name, amount)| json!({"name": name, "usage": usage(amount)})).collect();
    Some(document)
}

/// The history of a Node, Pod or HorizontalPodAutoscaler, as `[MILLISECONDS, VALUE, VALUE]` for each point.
pub fn points(record: &Record, history: &History) -> Value {
    let node = record.header.node_name.as_deref().unwrap_or("");
    let points: Vec<_> = match record.key.kind {
        registry::NODE => history.of_node(&record.key.name).collect(),
        registry::POD => history.of_pod(node, &record.header.uid).collect(),
        _ => history.of_autoscaler(&record.key).collect(),
    };
    let points: Vec<Value> = points.iter().map(|point| json!([point.0.0, point.1, point.2])).collect();
    json!({"metadata": {"namespace": record.key.namespace, "name": record.key.name}, "points": points})
}
