//! Decides when a clean-up that has failed is retried, and when its failure is reported on its pod.

use objects::Timestamp;
use std::collections::BTreeMap;
use std::time::Duration;
use stdx::Backoff;

/// Longer than a restart of the container runtime.
const REPORT_EVERY_MS: i64 = 10_000;

const BACK_OFF: Backoff = Backoff::new(50, 5_000);

struct Failing {
    /// The first failure, or the last report.
    since: Timestamp,
    last: Timestamp,
    n_failures: u32,
}

#[derive(Default)]
pub(super) struct Retries {
    /// By operation.
    failing: BTreeMap<&'static str, Failing>,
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
            self.failing.remove(operation);
            return None;
        };
        let failing = self.failing.entry(operation).or_insert(Failing { since: now, last: now, n_failures: 0 });
        (failing.last, failing.n_failures) = (now, failing.n_failures.saturating_add(1));
        if now.since_ms(failing.since).abs() < REPORT_EVERY_MS {
            return None;
        }
        failing.since = now;
        Some(format!("{operation} failed, and is retried: {error}"))
    }

    /// The time that is left before `operation` may be tried again.
    pub(super) fn pause(&self, operation: &str, now: Timestamp) -> Option<Duration> {
        let Failing { last, n_failures, .. } = self.failing.get(operation)?;
        let left = BACK_OFF.delay_ms(*n_failures).saturating_sub(now.since_ms(*last).unsigned_abs());
        (left > 0).then(|| Duration::from_millis(left))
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

    #[test]
    fn the_pause_doubles_with_each_failure_and_ends_with_a_success() {
        let (mut retries, now) = (Retries::default(), Timestamp(0));
        let pauses = [false, false, false, true].map(|is_ok| {
            retries.record("stopping", if is_ok { Ok(()) } else { Err("busy".into()) }, now);
            retries.pause("stopping", now).map(|pause| pause.as_millis())
        });
        assert_eq!(pauses, [Some(50), Some(100), Some(200), None]);
    }
}
