//! Reads the usage history.

use client::Access;
use objects::{Timestamp, Value, json};
use protos::observe::observe_client::ObserveClient;
use protos::observe::{HistoryRequest, HistoryResponse, Series, UsagePoint};
use std::time::Duration;

/// The master waits for slow workers.
const RESPONSE_MAX: Duration = Duration::from_secs(40);

/// Blocks the thread.
pub fn fetch(access: &Access, request: &HistoryRequest) -> anyhow::Result<HistoryResponse> {
    crate::connection::call_within(access, RESPONSE_MAX, async |channel| {
        ObserveClient::new(channel).max_decoding_message_size(usize::MAX).history(request.clone()).await
    })
}

pub fn to_json(response: &HistoryResponse) -> Value {
    let point = |point: &UsagePoint| {
        json!({
            "time": Timestamp(point.time_ms).rfc3339(),
            "cpuMilli": point.cpu_milli,
            "memoryBytes": point.memory_bytes,
            "diskBytes": point.disk_bytes,
        })
    };
    let series = |one: &Series| {
        let points = Value::from_iter(one.points.iter().map(point));
        json!({"namespace": one.namespace, "kind": one.kind, "name": one.name, "points": points})
    };
    let series = Value::from_iter(response.series.iter().map(series));
    json!({"series": series, "stepSeconds": response.step_ms / 1_000, "uncheckedNodes": response.unchecked_nodes})
}
