//! Reads the metrics that autoscalers need from installed metrics adapters, such as those of KEDA and Prometheus.

use anyhow::{Context, Result, bail};
use controllers::{AdapterRequest, adapter_request};
use front::Front;
use metering::Adapted;
use objects::kinds::autoscaler::amount;
use objects::views::{APIService, HorizontalPodAutoscaler, ObjectList, Status};
use objects::{Key, Value, ValueExt, registry};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const READ_EVERY: Duration = Duration::from_secs(5);
const CALL_MAX: Duration = Duration::from_secs(5);

/// The requests of all autoscalers, each with its namespace. The results of other requests are dropped.
fn needed(front: &Front) -> BTreeMap<AdapterRequest, String> {
    let (mut requests, view) = (BTreeMap::new(), front.store.view());
    if front.store.leadership().borrow().active.is_some() {
        for autoscaler in view.list(registry::AUTOSCALER, "", None).map(|record| record.value()) {
            let metrics = HorizontalPodAutoscaler::of(&autoscaler).spec().metrics().iter();
            let own = metrics.filter_map(|metric| adapter_request(&autoscaler, &metric.tree(), &view)?.ok());
            requests
                .extend(own.map(|request| (request, HorizontalPodAutoscaler::of(&autoscaler).namespace().to_string())));
        }
    }
    let paths: BTreeSet<&String> = requests.keys().map(|request| &request.path).collect();
    front.workers.usage().write().adapted.retain(|path, _| paths.contains(path));
    requests
}

/// Reads a MetricValueList or an ExternalMetricValueList.
fn values_of(list: ObjectList) -> Result<Adapted> {
    let mut values = Adapted::new();
    for item in list.items().iter().map(|item| item.tree()) {
        let value = amount(item.at("value")).filter(|value| *value >= 0.0);
        *values.entry(item.text("describedObject.name").into()).or_default() +=
            value.context("a value is not a quantity of at least 0")?;
    }
    if values.is_empty() {
        bail!("the response contains no values");
    }
    Ok(values)
}

async fn read(front: &Front, request: &AdapterRequest) -> Result<Adapted> {
    let key = Key::new(registry::API_SERVICE, "", request.server);
    let server = front.store.view().get(&key).context("its APIService was deleted")?.clone();
    let (host, port, trust) = front.extension_server(&server.view::<APIService>().spec().tree())?;
    let get = http::Request::get(format!("https://{host}:{port}{}", request.path))
        .header("accept", "application/json")
        .header("x-remote-user", api::system_objects::AUTOSCALER_USER)
        .header("x-remote-group", "system:authenticated");
    let call = outbound::Call { trust: Some(trust), ..outbound::Call::within(CALL_MAX) };
    let response = front.send(&call, get.body(bytes::Bytes::new())?).await?;
    let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    if !response.status().is_success() {
        bail!("it responded with {}: {:.300}", response.status(), Status::of(&body).message());
    }
    values_of(ObjectList::of(&body))
}

async fn refresh(front: Front, request: AdapterRequest) {
    let result = read(&front, &request).await.map_err(|error| format!("metrics adapter: {error:#}"));
    front.workers.usage().write().adapted.insert(request.path, (front.now(), result));
}

pub(crate) async fn keep(front: Front) {
    super::polling::repeat(READ_EVERY, || needed(&front), |request| refresh(front.clone(), request)).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn values_are_kept_by_object_and_summed_without_one() {
        let of_pod = json!({"describedObject": {"name": "a"}, "value": "1500m"});
        let values = values_of(ObjectList::of(&json!({"items": [of_pod, {"value": "2"}, {"value": "1k"}]}))).unwrap();
        assert_eq!(values, [("a".to_string(), 1.5), (String::new(), 1002.0)].into());
        assert!(
            values_of(ObjectList::of(&json!({"items": []}))).is_err()
                && values_of(ObjectList::of(&json!({"items": [{"value": "x"}]}))).is_err()
        );
    }
}
