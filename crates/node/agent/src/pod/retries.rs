//! Decides when a clean-up that is retried has failed for long enough to be reported on its pod.

use objects::Timestamp;
use std::collections::BTreeMap;

/// Longer than a restart of the container runtime.
const REPORT_EVERY_MS: i64 = 10_000;

#[derive(Default)]
pub(super) struct Retries {
    /// By operation: its first failure, or its last report.
    since: BTreeMap<&'static str, Timestamp>,
}

impl Retries {
    /// Returns the message of an event, if one is due.
    pub(super) fn record(
        &mut self,
        operation: &'static str,
        result: Result<(), String>,
        now: Timestamp,
    ) -> Option<String> {
        let Err(error) = result else {
            self.since.remove(operation);
            return None;
        };
        let since = self.since.entry(operation).or_insert(now);
        if now.since_ms(*since).abs() < REPORT_EVERY_MS {
            return None;
        }
        *since = now;
        Some(format!("{operation} failed, and is retried: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_failure_is_reported() {
        let mut retries = Retries::default();
        let steps = [(0, false), (9, true), (11, false), (20, false), (21, false), (22, false), (31, false)];
        let reported = steps.map(|(second, is_ok)| {
            let result = if is_ok { Ok(()) } else { Err("busy".into()) };
            retries.record("stopping", result, Timestamp(second * 1_000)).is_some()
        });
        assert_eq!(reported, [false, false, false, false, true, false, true]);
    }
}
