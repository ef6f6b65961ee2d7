//! What a master makes of another host's announcements of the address. Pure.

use super::ANNOUNCE_EVERY;
use std::time::Duration;
use tokio::time::Instant;

/// A host that has missed two announcements has let go.
const SILENCE: Duration = ANNOUNCE_EVERY.saturating_mul(5).checked_div(2).expect("the divisor is not zero");
/// A deposed leader announces for less time than this.
const CONFLICT_AFTER: Duration = Duration::from_secs(5);

/// The first and the last of another host's announcements, since this master took the address.
#[derive(Default)]
pub(super) struct Rivalry(Option<(Instant, Instant)>);

impl Rivalry {
    /// Returns true once for each conflict that lasts.
    pub(super) fn hear(&mut self, now: Instant) -> bool {
        let (first, last) = self.0.filter(|(_, last)| now - *last < SILENCE).unwrap_or((now, now));
        self.0 = Some((first, now));
        last - first < CONFLICT_AFTER && now - first >= CONFLICT_AFTER
    }

    /// Whether a master without a quorum must leave the address alone. Two that yield to each other take their `turn`.
    pub(super) fn must_yield(&self, now: Instant, turn: Duration) -> bool {
        self.0.is_some_and(|(_, last)| now - last < SILENCE + turn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_master_yields_while_another_announces_and_reports_a_lasting_conflict_once() {
        let (mut rivalry, start, turn) = (Rivalry::default(), Instant::now(), Duration::from_millis(400));
        assert!(!rivalry.must_yield(start, turn));
        let reported: Vec<u32> = (0..30).filter(|i| rivalry.hear(start + ANNOUNCE_EVERY * *i)).collect();
        assert_eq!(reported, [10]);
        let last = start + ANNOUNCE_EVERY * 29;
        assert!(rivalry.must_yield(last + SILENCE, turn) && !rivalry.must_yield(last + SILENCE + turn, turn));
    }
}
