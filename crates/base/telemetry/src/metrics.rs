//! The counters and histograms that are updated as work happens. Every label has a small, fixed set of values.

use prometheus::{Histogram, HistogramVec, IntCounterVec, IntGauge};
use std::sync::LazyLock;

const SECONDS: [f64; 12] = [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0];
const UNIQUE: &str = "each metric is registered once, under a valid name";

fn counters(name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
    prometheus::register_int_counter_vec!(name, help, labels).expect(UNIQUE)
}

fn durations(name: &str, help: &str, labels: &[&str]) -> HistogramVec {
    prometheus::register_histogram_vec!(name, help, labels, SECONDS.to_vec()).expect(UNIQUE)
}

fn duration(name: &str, help: &str) -> Histogram {
    prometheus::register_histogram!(name, help, SECONDS.to_vec()).expect(UNIQUE)
}

pub static API_REQUESTS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    counters("balsa_api_requests_total", "API requests over REST and gRPC.", &["verb", "resource", "code"])
});
pub static API_DURATION: LazyLock<HistogramVec> =
    LazyLock::new(|| durations("balsa_api_request_duration_seconds", "Time until a response starts.", &["verb"]));
pub static COMMIT_DURATION: LazyLock<Histogram> = LazyLock::new(|| {
    duration("balsa_raft_commit_duration_seconds", "Time from proposing an API write until it is applied.")
});
pub static SYNC_DURATION: LazyLock<Histogram> =
    LazyLock::new(|| duration("balsa_disk_fsync_duration_seconds", "Time to write and sync the Raft log."));
pub static SCHEDULER_DECISIONS: LazyLock<IntCounterVec> =
    LazyLock::new(|| counters("balsa_scheduler_decisions_total", "Scheduling decisions.", &["result"]));
pub static SCHEDULER_DURATION: LazyLock<Histogram> =
    LazyLock::new(|| duration("balsa_scheduler_round_duration_seconds", "Time to decide one batch of pods."));
pub static RECONCILE_DURATION: LazyLock<HistogramVec> = LazyLock::new(|| {
    durations("balsa_controller_reconcile_duration_seconds", "Time to compute one plan.", &["controller"])
});
pub static RECONCILE_FAILURES: LazyLock<IntCounterVec> = LazyLock::new(|| {
    counters("balsa_controller_failures_total", "Plans that were rejected or could not be applied.", &["controller"])
});
pub static PLANS_IN_FLIGHT: LazyLock<IntGauge> = LazyLock::new(|| {
    prometheus::register_int_gauge!("balsa_controller_plans_in_flight", "Plans that are being applied.").expect(UNIQUE)
});
pub static NETWORK_UPDATES: LazyLock<HistogramVec> = LazyLock::new(|| {
    durations(
        "balsa_network_update_duration_seconds",
        "Time to apply a change of Services, policies or routes.",
        &["result"],
    )
});
pub static CONTAINED_PANICS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    counters("balsa_contained_panics_total", "Panics that ended one unit of work. Each one is a bug.", &["unit"])
});
pub static AUDIT_EVENTS: LazyLock<IntCounterVec> =
    LazyLock::new(|| counters("balsa_audit_events_total", "Audit events that were written or dropped.", &["result"]));
pub static SHIPPED_LINES: LazyLock<IntCounterVec> =
    LazyLock::new(|| counters("balsa_log_lines_total", "Log lines that were offered to the collector.", &["result"]));
