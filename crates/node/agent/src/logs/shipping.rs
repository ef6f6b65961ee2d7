//! Sends container logs to a collector. It reads the log files, so a slow collector never blocks a container.
//!
//! Delivery is at least once. Lines are lost only if rotation or retention removes them first.

use super::State;
use super::lines::Lines;
use super::{blocking, retention};
use objects::{Event, Value, json};
use protos::observe::LogLine;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use stdx::Backoff;
use telemetry::metrics::SHIPPED_LINES;

const POLL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: Backoff = Backoff::new(500, 15_000);
const BATCH_BYTES: usize = 512 << 10;
const REQUEST_LINES_MAX: usize = 2_000;

#[derive(Clone, Debug)]
pub struct Collector {
    pub url: http::Uri,
    /// OTLP with JSON encoding, or else JSON lines.
    pub is_otlp: bool,
    pub headers: http::HeaderMap,
}

/// Holds the time of the last line of a log that the collector has accepted.
pub(crate) fn position_file(log: &Path) -> PathBuf {
    log.with_extension("shipped")
}

struct Source {
    lines: Lines,
    /// Lines up to this time were shipped by an earlier worker.
    resumed_at: i64,
}

#[derive(Default)]
struct Batch {
    lines: Vec<LogLine>,
    positions: BTreeMap<PathBuf, i64>,
}

fn encode(collector: &Collector, node: &str, lines: &[LogLine]) -> (&'static str, String) {
    let text = |line: &LogLine| String::from_utf8_lossy(&line.text).into_owned();
    if !collector.is_otlp {
        let time =
            |line: &LogLine| jiff::Timestamp::from_nanosecond(line.time_ns.into()).unwrap_or_default().to_string();
        let object = |line: &LogLine| json!({"time": time(line), "node": node, "namespace": line.namespace, "pod": line.pod, "container": line.container, "message": text(line)});
        return ("application/x-ndjson", lines.iter().map(|line| object(line).to_string() + "\n").collect());
    }
    let resource = |lines: &[LogLine]| {
        let names = [
            ("k8s.node.name", node),
            ("k8s.namespace.name", &lines[0].namespace),
            ("k8s.pod.name", &lines[0].pod),
            ("k8s.container.name", &lines[0].container),
        ];
        let records: Value = lines
            .iter()
            .map(|line| json!({"timeUnixNano": line.time_ns.to_string(), "body": {"stringValue": text(line)}}))
            .collect();
        json!({"resource": {"attributes": telemetry::trace::attributes(&names)}, "scopeLogs": [{"logRecords": records}]})
    };
    let resources: Value = lines
        .chunk_by(|a, b| (&a.namespace, &a.pod, &a.container) == (&b.namespace, &b.pod, &b.container))
        .map(resource)
        .collect();
    ("application/json", json!({"resourceLogs": resources}).to_string())
}

/// Takes a block from each log in turn, so that a busy container does not hold up the others.
fn collect(state: &State, sources: &mut BTreeMap<PathBuf, Source>, caught_up: Instant) -> Batch {
    // The pods that were deleted during an outage of the collector are still due.
    let logs = retention::all(state, retention::RECENT + caught_up.elapsed(), |_| true);
    sources.retain(|path, _| logs.iter().any(|log| log.path == *path));
    for log in &logs {
        if !sources.contains_key(&log.path)
            && let Ok(lines) = Lines::open(log)
        {
            let resumed_at =
                std::fs::read_to_string(position_file(&log.path)).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
            sources.insert(log.path.clone(), Source { lines, resumed_at });
        }
    }
    let (mut batch, mut bytes, mut has_more) = (Batch::default(), 0, true);
    while std::mem::take(&mut has_more) && bytes < BATCH_BYTES {
        for (path, Source { lines, resumed_at }) in sources.iter_mut() {
            let Ok(Some((lines, _))) = lines.read(|time_ns, _| time_ns > *resumed_at) else { continue };
            batch.positions.extend(lines.last().map(|last| (path.clone(), last.time_ns)));
            (bytes, has_more) = (bytes + lines.iter().map(prost::Message::encoded_len).sum::<usize>(), true);
            batch.lines.extend(lines);
        }
    }
    batch
}

/// Retries until the collector has accepted or finally rejected the lines.
async fn deliver(state: &State, collector: &Collector, lines: &[LogLine]) {
    let (content_type, body) = encode(collector, &state.options.node.name, lines);
    for attempt in 1.. {
        let mut request = outbound::post(collector.url.clone(), content_type, body.clone());
        request.headers_mut().extend(collector.headers.clone());
        let error = match outbound::Call::within(TIMEOUT).send(request).await.map(|response| response.status()) {
            Ok(status) if status.is_success() => {
                return SHIPPED_LINES.with_label_values(&["accepted"]).inc_by(lines.len() as u64);
            }
            Ok(status) if status.as_u16() == 413 && lines.len() > 1 => {
                for half in lines.chunks(lines.len().div_ceil(2)) {
                    Box::pin(deliver(state, collector, half)).await;
                }
                return;
            }
            Ok(status) if [400, 413, 422].contains(&status.as_u16()) => {
                tracing::warn!(%status, lines = lines.len(), "the log collector rejected a batch; dropping it");
                return SHIPPED_LINES.with_label_values(&["rejected"]).inc_by(lines.len() as u64);
            }
            Ok(status) => io::Error::other(status.to_string()),
            Err(error) => error,
        };
        SHIPPED_LINES.with_label_values(&["retried"]).inc_by(lines.len() as u64);
        if attempt == 1 {
            tracing::warn!(%error, "cannot send logs to the collector; retrying");
        }
        if attempt % 10 == 0 {
            let message = format!("Cannot send logs to the collector, and retrying: {error}");
            state.events.about_node(Event::warning("LogShippingFailed", &message));
        }
        tokio::time::sleep(Duration::from_millis(RETRY.delay_ms(attempt))).await;
    }
}

pub(crate) async fn keep(state: &Arc<State>) {
    let Some(collector) = &state.options.logs.collector else { return std::future::pending().await };
    let mut sources = BTreeMap::new();
    let mut caught_up = Instant::now();
    loop {
        let started = Instant::now();
        let own = state.clone();
        let mut open = std::mem::take(&mut sources);
        let batch;
        (batch, sources) = match blocking(move || Ok((collect(&own, &mut open, caught_up), open))).await {
            Ok(collected) => collected,
            Err(error) => {
                // The next pass opens the logs again, at their stored positions.
                tracing::warn!(%error, "cannot read the logs for the collector; retrying");
                tokio::time::sleep(POLL).await;
                continue;
            }
        };
        for lines in batch.lines.chunks(REQUEST_LINES_MAX) {
            deliver(state, collector, lines).await;
        }
        // Without its position, a log is sent again after a restart.
        batch
            .positions
            .iter()
            .for_each(|(path, time_ns)| drop(runtime::files::replace(&position_file(path), time_ns.to_string())));
        if batch.lines.iter().map(prost::Message::encoded_len).sum::<usize>() < BATCH_BYTES {
            caught_up = started;
            tokio::time::sleep(POLL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_formats_carry_a_line_as_text() {
        let line = LogLine {
            time_ns: 1_500_000_000,
            pod: "p".into(),
            text: b"a\"}\xff".to_vec().into(),
            ..LogLine::default()
        };
        let encoded = |is_otlp: bool| -> Value {
            let collector = Collector { url: http::Uri::default(), is_otlp, headers: http::HeaderMap::new() };
            serde_json::from_str(&encode(&collector, "n", std::slice::from_ref(&line)).1).unwrap()
        };
        assert_eq!(
            encoded(false),
            json!({"time": "1970-01-01T00:00:01.5Z", "node": "n", "namespace": "", "pod": "p", "container": "", "message": "a\"}\u{fffd}"})
        );
        assert_eq!(
            encoded(true)["resourceLogs"][0]["scopeLogs"][0]["logRecords"],
            json!([{"timeUnixNano": "1500000000", "body": {"stringValue": "a\"}\u{fffd}"}}])
        );
    }
}
