//! Divides a relay's rate among its senders. Pure.
//!
//! Each sender has a leaky bucket. The rate drains all buckets that are not empty by equal amounts, so a share that one
//! sender leaves unused goes to the others.

use crate::queues::Name;
use std::collections::BTreeMap;
use std::time::Duration;

const DRAIN_EVERY: Duration = Duration::from_millis(5);
/// The buckets together hold what the rate drains in this time.
const BURST: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(crate) struct Rate {
    levels: BTreeMap<Name, u64>,
    drained: Duration,
}

fn amount(per_second: u64, time: Duration) -> u64 {
    (per_second as f64 * time.as_secs_f64()) as u64
}

impl Rate {
    /// Charges the sender, unless it has used up its share.
    pub(crate) fn admit(&mut self, now: Duration, per_second: u64, sender: &Name, bytes: usize) -> bool {
        if now >= self.drained + DRAIN_EVERY {
            self.drain(amount(per_second, now - self.drained));
            self.drained = now;
        }
        let depth = amount(per_second, BURST) / self.levels.len().max(1) as u64;
        let level = self.levels.entry(sender.clone()).or_default();
        if *level > depth {
            return false;
        }
        *level += bytes as u64;
        true
    }

    fn drain(&mut self, mut budget: u64) {
        let mut levels = Vec::from_iter(self.levels.values_mut());
        levels.sort_unstable();
        for (n_left, level) in (1..=levels.len() as u64).rev().zip(levels) {
            let share = (budget / n_left).min(*level);
            *level -= share;
            budget -= share;
        }
        self.levels.retain(|_, level| *level > 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_modest_sender_gets_its_demand_and_the_others_share_the_rest() {
        let (mut rate, mut passed) = (Rate::default(), [0; 3]);
        for ms in 0..20_000 {
            for (i, bytes) in [100, 1_500, 60_000].into_iter().enumerate() {
                if rate.admit(Duration::from_millis(ms), 1_000_000, &i.to_string().into(), bytes) {
                    passed[i] += bytes / 20;
                }
            }
        }
        assert_eq!(passed[0], 100_000);
        assert!(passed[1..].iter().all(|per_second| (440_000..465_000).contains(per_second)), "{passed:?}");
    }
}
