//! Queries Prometheus for the external metrics of autoscalers.

use front::Front;
use futures::StreamExt;
use objects::monitoring::{self, Settings};
use objects::{Value, ValueExt, registry};
use std::collections::BTreeSet;
use std::time::Duration;

const QUERY_EVERY: Duration = Duration::from_secs(3);
const CALL_MAX: Duration = Duration::from_secs(5);
const CONCURRENT_QUERIES: usize = 16;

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

pub(crate) async fn run_queries(front: Front) {
    let usage = front.workers.usage();
    loop {
        let (mut queries, is_leader) = (BTreeSet::new(), front.store.leadership().borrow().active.is_some());
        let settings = Settings::of(&front.store.view());
        if is_leader {
            for autoscaler in front.store.view().list(registry::AUTOSCALER, "", None).map(|record| record.value()) {
                let external =
                    autoscaler.items("spec.metrics").iter().filter(|metric| metric.text("type") == "External");
                queries
                    .extend(external.filter_map(|metric| metering::promql::query(&settings, &autoscaler, metric).ok()));
            }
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
