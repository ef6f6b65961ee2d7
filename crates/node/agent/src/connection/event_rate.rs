//! Limits how often a worker reports one kind of event about one object, so that a pod cannot flood the masters.

use objects::Timestamp;
use std::collections::BTreeMap;

/// The kubelet's burst.
const BURST: i64 = 25;
const REFILL_MS: i64 = 60_000;

#[derive(Default)]
pub(super) struct EventRate {
    /// By the object's UID and the reason: when its bucket is full again.
    full_at: BTreeMap<(String, String), Timestamp>,
    cleaned_at: Timestamp,
}

impl EventRate {
    pub(super) fn admits(&mut self, uid: &str, reason: &str, now: Timestamp) -> bool {
        if now.since_ms(self.cleaned_at).abs() >= REFILL_MS {
            // A time beyond the burst stems from a clock that was set back.
            self.full_at.retain(|_, at| (1..=BURST * REFILL_MS).contains(&at.since_ms(now)));
            self.cleaned_at = now;
        }
        let full_at = self.full_at.entry((uid.into(), reason.into())).or_insert(now);
        let next = (*full_at).max(now).plus_ms(REFILL_MS);
        if next.since_ms(now) > BURST * REFILL_MS {
            return false;
        }
        *full_at = next;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_probe_silences_only_itself() {
        let (mut rate, start) = (EventRate::default(), Timestamp(1_000_000_000));
        let mut flood = |now| (0..100).filter(|_| rate.admits("a", "Unhealthy", now)).count();
        let an_hour_back = start.plus_secs(-3_600);
        assert_eq!([start, start.plus_ms(REFILL_MS), an_hour_back].map(&mut flood), [25, 1, 25]);
        assert!(rate.admits("a", "Killing", an_hour_back) && rate.admits("b", "Unhealthy", an_hour_back));
    }
}
