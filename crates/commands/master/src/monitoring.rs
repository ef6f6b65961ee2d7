//! A master's monitoring tasks: sharing usage reports, querying Prometheus for autoscalers, and exporting traces.

use crate::peer_masters::PeerMasters;
use crate::threads::supervise;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use dispatch::Hub;
use front::Front;
use futures::StreamExt;
use metering::Point;
use objects::kinds::autoscaler::{amount, source_field, target_field};
use objects::monitoring::{self, Settings};
use objects::{Value, ValueExt, registry};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use telemetry::trace;

const SHARE_EVERY: Duration = Duration::from_secs(2);
const QUERY_EVERY: Duration = Duration::from_secs(3);
const EXPORT_EVERY: Duration = Duration::from_secs(1);
const CALL_MAX: Duration = Duration::from_secs(5);
const CONCURRENT_QUERIES: usize = 16;

/// Its replicas and the current value of its first metric.
fn chart_point(autoscaler: &Value) -> (f32, f32) {
    let current = autoscaler
        .items("status.currentMetrics")
        .first()
        .map_or(&Value::Null, |metric| metric.at(source_field(metric)).at("current"));
    (
        autoscaler.at("status.desiredReplicas").as_f64().unwrap_or(0.0) as f32,
        amount(current.at(target_field(current))).unwrap_or(f64::NAN) as f32,
    )
}

async fn share_usage(front: Front, hub: Arc<Hub>, peers: Arc<PeerMasters>) {
    loop {
        tokio::time::sleep(SHARE_EVERY).await;
        for (node, report) in peers.usage(SHARE_EVERY * 7 / 4).await {
            hub.usage.record(&node, &report, front.now());
        }
        for record in front.store.view().list(registry::AUTOSCALER, "", None) {
            let (replicas, value) = chart_point(&record.value());
            hub.usage.history.write().record_autoscaler(&record.key, Point(front.now(), replicas, value));
        }
        hub.usage.expire(front.now());
    }
}

/// The sum of the samples in a response of the instant query API.
fn query_result(response: &Value) -> Result<f64, String> {
    let samples: Vec<&Value> = match response.text("data.resultType") {
        "vector" => response.items("data.result").iter().map(|series| series.at("value")).collect(),
        "scalar" => vec![response.at("data.result")],
        "" => return Err(format!("Prometheus rejected the query: {}", response.text("error"))),
        other => return Err(format!("the result is a {other}; it must be an instant vector or a scalar")),
    };
    let sum = samples.iter().map(|sample| sample[1].as_str()?.parse::<f64>().ok()).sum::<Option<f64>>();
    match sum.filter(|sum| sum.is_finite() && *sum >= 0.0) {
        _ if samples.is_empty() => Err("the query matches no series".into()),
        sum => sum.ok_or_else(|| "the result is not a finite number of at least 0".into()),
    }
}

async fn ask_prometheus(front: &Front, base: Option<&str>, query: &str) -> Result<f64, String> {
    let base = base.ok_or_else(|| {
        format!("set {} in the ConfigMap kube-system/{}", monitoring::PROMETHEUS_URL, monitoring::NAME)
    })?;
    let url = outbound::parse_url(&format!("{base}/api/v1/query")).map_err(|error| error.to_string())?;
    let form = form_urlencoded::Serializer::new(String::new()).append_pair("query", query).finish();
    let response = front
        .send(&outbound::Call::within(CALL_MAX), outbound::post(url, "application/x-www-form-urlencoded", form))
        .await;
    let response = response.map_err(|error| format!("cannot reach Prometheus: {error}"))?;
    query_result(
        &serde_json::from_slice(response.body())
            .map_err(|_| format!("Prometheus responded with {} and no JSON", response.status()))?,
    )
}

async fn run_queries(front: Front) {
    let usage = front.workers.usage();
    loop {
        let (mut queries, is_leader) = (BTreeSet::new(), front.store.leadership().borrow().active.is_some());
        let settings = Settings::of(&front.store.view());
        for autoscaler in front
            .store
            .view()
            .list(registry::AUTOSCALER, "", None)
            .take_while(|_| is_leader)
            .map(|record| record.value())
        {
            let external = autoscaler.items("spec.metrics").iter().filter(|metric| metric.text("type") == "External");
            queries.extend(external.filter_map(|metric| settings.query(&autoscaler, metric).ok()));
        }
        usage.write().queries.retain(|query, _| queries.contains(query));
        let base = settings.prometheus_url;
        let run = |query: String| {
            let (front, base) = (front.clone(), base.clone());
            async move {
                let result = ask_prometheus(&front, base.as_deref(), &query).await;
                front.workers.usage().write().queries.insert(query, (front.now(), result));
            }
        };
        tokio::join!(
            futures::stream::iter(queries).for_each_concurrent(CONCURRENT_QUERIES, run),
            tokio::time::sleep(QUERY_EVERY)
        );
    }
}

async fn export_traces(front: Front, name: String) {
    let mut is_failing = false;
    loop {
        tokio::time::sleep(EXPORT_EVERY).await;
        let settings = Settings::of(&front.store.view());
        let url = settings.traces_url.and_then(|url| outbound::parse_url(&url).ok());
        trace::configure(url.is_some().then_some(settings.trace_percent));
        let Some((spans, url)) = trace::take(&name).zip(url) else { continue };
        let sent = front
            .send(&outbound::Call::within(CALL_MAX), outbound::post(url, "application/json", spans.to_string()))
            .await;
        let failure = sent.map_or_else(
            |error| Some(error.to_string()),
            |response| (!response.status().is_success()).then(|| response.status().to_string()),
        );
        if let Some(error) = failure.as_ref().filter(|_| !is_failing) {
            tracing::warn!(error, "cannot export traces; they are dropped until the collector accepts them");
        }
        is_failing = failure.is_some();
    }
}

/// Gives a sampled REST or gRPC request its root span. Only authenticated callers are sampled.
pub(crate) async fn traced(request: Request, next: Next) -> Response {
    let is_known = request.extensions().get::<front::listen::Caller>().is_some_and(|caller| caller.0.is_some());
    match trace::sample(request.headers().get("traceparent").and_then(|value| value.to_str().ok())).filter(|_| is_known)
    {
        Some(parent) => {
            let name = format!("{} {:.200}", request.method(), request.uri().path());
            trace::request(parent, name, next.run(request)).await
        }
        None => next.run(request).await,
    }
}

pub(crate) fn start(front: &Front, hub: &Arc<Hub>, peers: Arc<PeerMasters>, name: &str) {
    let (sharing, querying, hub) = (front.clone(), front.clone(), hub.clone());
    supervise(move || share_usage(sharing.clone(), hub.clone(), peers.clone()));
    supervise(move || run_queries(querying.clone()));
    let adapting = front.clone();
    supervise(move || crate::adapters::keep(adapting.clone()));
    tokio::spawn(export_traces(front.clone(), name.into()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn an_empty_or_undefined_result_is_not_zero() {
        let vector = |values: &[&str]| {
            query_result(&json!({"data": {"resultType": "vector", "result": values.iter().map(|value| json!({"value": [1, value]})).collect::<Value>()}})).ok()
        };
        assert_eq!(
            [vector(&["1.5", "2"]), vector(&["0"]), vector(&[]), vector(&["NaN"]), vector(&["-1"])],
            [Some(3.5), Some(0.0), None, None, None]
        );
        assert_eq!(
            query_result(&json!({"error": "parse error"})).unwrap_err(),
            "Prometheus rejected the query: parse error"
        );
    }
}
