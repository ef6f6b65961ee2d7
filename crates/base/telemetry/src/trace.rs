//! Spans of sampled API requests, and their OTLP/JSON form.
//!
//! Rules: w3.org/TR/trace-context, and opentelemetry.io/docs/specs/otlp#json-protobuf-encoding.

use objects::{Value, json};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

/// Finished spans that wait for export. Further ones are dropped.
const SPANS_MAX: usize = 4_096;
const SERVER: u8 = 2;
const INTERNAL: u8 = 1;

static IS_ENABLED: AtomicBool = AtomicBool::new(false);
static PER_MILLION: AtomicU32 = AtomicU32::new(0);
static FINISHED: Mutex<Vec<Value>> = Mutex::new(Vec::new());

/// (trace ID, span ID). The span ID of a trace that starts here is 0.
pub type Parent = (u128, u64);

tokio::task_local! {
    static CURRENT: Parent;
}

/// `percent` of the requests without a `traceparent` are sampled. `None` disables tracing.
pub fn configure(percent: Option<f64>) {
    IS_ENABLED.store(percent.is_some(), Ordering::Relaxed);
    PER_MILLION.store((percent.unwrap_or(0.0) * 10_000.0) as u32, Ordering::Relaxed);
}

/// The caller's span, and whether the caller samples it.
fn parse(traceparent: &str) -> Option<(Parent, bool)> {
    let [_, trace, span, flags] = traceparent.split('-').collect::<Vec<_>>()[..] else { return None };
    let parent = (u128::from_str_radix(trace, 16).ok()?, u64::from_str_radix(span, 16).ok()?);
    (trace.len() == 32 && span.len() == 16 && parent.0 != 0 && parent.1 != 0)
        .then_some((parent, u8::from_str_radix(flags, 16).ok()? & 1 == 1))
}

/// The parent of a request's spans, if the request is sampled.
pub fn sample(traceparent: Option<&str>) -> Option<Parent> {
    if !IS_ENABLED.load(Ordering::Relaxed) {
        return None;
    }
    match traceparent.and_then(parse) {
        Some((parent, is_sampled)) => is_sampled.then_some(parent),
        None => (rand::random_range(0..1_000_000) < PER_MILLION.load(Ordering::Relaxed)).then(|| (rand::random(), 0)),
    }
}

fn nanoseconds() -> String {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos().to_string()
}

async fn record<T>((trace, parent): Parent, kind: u8, name: String, work: impl Future<Output = T>) -> T {
    let (id, start) = (rand::random::<u64>() | 1, nanoseconds());
    let result = CURRENT.scope((trace, id), work).await;
    let parent = if parent == 0 { String::new() } else { format!("{parent:016x}") };
    let span = json!({"traceId": format!("{trace:032x}"), "spanId": format!("{id:016x}"), "parentSpanId": parent, "name": name, "kind": kind, "startTimeUnixNano": start, "endTimeUnixNano": nanoseconds()});
    let mut finished = FINISHED.lock();
    if finished.len() < SPANS_MAX {
        finished.push(span);
    }
    result
}

/// Runs a sampled request.
pub async fn request<T>(parent: Parent, name: String, work: impl Future<Output = T>) -> T {
    record(parent, SERVER, name, work).await
}

/// Runs a part of a request, as a span if the request is sampled.
pub async fn span<T>(name: impl FnOnce() -> String, work: impl Future<Output = T>) -> T {
    match CURRENT.try_with(|current| *current) {
        Ok(parent) => Box::pin(record(parent, INTERNAL, name(), work)).await,
        Err(_) => work.await,
    }
}

/// An OTLP attribute list.
pub fn attributes(pairs: &[(&str, &str)]) -> Value {
    pairs.iter().map(|(key, value)| json!({"key": key, "value": {"stringValue": value}})).collect()
}

/// The export request for the spans that have finished since the last call, if there are any.
pub fn take(instance: &str) -> Option<Value> {
    let spans = Some(std::mem::take(&mut *FINISHED.lock())).filter(|spans| !spans.is_empty())?;
    let resource =
        json!({"attributes": attributes(&[("service.name", "balsa-master"), ("service.instance.id", instance)])});
    Some(
        json!({"resourceSpans": [{"resource": resource, "scopeSpans": [{"scope": {"name": "balsa"}, "spans": spans}]}]}),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn spans_continue_the_trace_of_the_caller() {
        let header = |flags: &str| format!("00-{:032x}-{:016x}-{flags}", 7, 9);
        assert_eq!(sample(Some(&header("01"))), None);
        configure(Some(0.0));
        assert_eq!([None, Some("nonsense"), Some(&header("00"))].map(sample), [None; 3]);
        span(|| "outside".into(), async {}).await;
        request(sample(Some(&header("01"))).unwrap(), "request".into(), span(|| "commit".into(), async {})).await;
        let spans = take("m").unwrap()["resourceSpans"][0]["scopeSpans"][0]["spans"].take();
        assert_eq!(
            (spans.as_array().unwrap().len(), &spans[0]["name"], &spans[0]["parentSpanId"]),
            (2, &json!("commit"), &spans[1]["spanId"])
        );
        assert_eq!(
            (&spans[1]["traceId"], &spans[1]["parentSpanId"]),
            (&json!(format!("{:032x}", 7)), &json!(format!("{:016x}", 9)))
        );
    }
}
