//! A master's monitoring tasks: sharing usage reports and exporting traces.

use crate::peer_masters::PeerMasters;
use crate::upkeep::{self, supervise};
use dispatch::Hub;
use front::Front;
use metering::Point;
use objects::kinds::autoscaler::{amount, source_field, target_field};
use objects::monitoring::Settings;
use objects::{Value, ValueExt, registry};
use std::sync::Arc;
use std::time::Duration;
use telemetry::trace;

const SHARE_EVERY: Duration = Duration::from_secs(2);
const EXPORT_EVERY: Duration = Duration::from_secs(1);
const CALL_MAX: Duration = Duration::from_secs(5);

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

pub(crate) fn start(front: &Front, hub: &Arc<Hub>, peers: Arc<PeerMasters>, name: &str) {
    let (sharing, hub) = (front.clone(), hub.clone());
    supervise(move || share_usage(sharing.clone(), hub.clone(), peers.clone()));
    upkeep::start_metric_readers(front);
    tokio::spawn(export_traces(front.clone(), name.into()));
}
