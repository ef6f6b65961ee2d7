//! Queries Prometheus for the external metrics of autoscalers.

use front::Front;
use objects::monitoring::{self, Settings};
use objects::{Value, ValueExt, registry};
use std::collections::BTreeMap;
use std::time::Duration;

const QUERY_EVERY: Duration = Duration::from_secs(3);
const CALL_MAX: Duration = Duration::from_secs(5);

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

/// The queries of all autoscalers, each with its namespace. The results of other queries are dropped.
fn needed(front: &Front) -> BTreeMap<String, String> {
    let (mut queries, view) = (BTreeMap::new(), front.store.view());
    let settings = Settings::of(&view);
    if front.store.leadership().borrow().active.is_some() {
        for autoscaler in view.list(registry::AUTOSCALER, "", None).map(|record| record.value()) {
            let external = autoscaler.items("spec.metrics").iter().filter(|metric| metric.text("type") == "External");
            let own = external.filter_map(|metric| metering::promql::query(&settings, &autoscaler, metric).ok());
            queries.extend(own.map(|query| (query, autoscaler.text("metadata.namespace").to_string())));
        }
    }
    front.workers.usage().write().queries.retain(|query, _| queries.contains_key(query));
    queries
}

async fn refresh(front: Front, query: String) {
    let base = Settings::of(&front.store.view()).prometheus_url;
    let result = ask_prometheus(&front, base.as_deref(), &query).await;
    front.workers.usage().write().queries.insert(query, (front.now(), result));
}

pub(crate) async fn run_queries(front: Front) {
    super::polling::repeat(QUERY_EVERY, || needed(&front), |query| refresh(front.clone(), query)).await;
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
