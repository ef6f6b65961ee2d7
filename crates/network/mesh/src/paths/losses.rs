//! Decides from the regular pings on a direct path whether it loses too many packets.

use std::time::Duration;

/// Of the last 32 pings. A path that loses 5 % in each direction reaches it in 3 of 1,000 such windows.
const LOST_MAX: u32 = 8;
/// A path that loses 30 % in one direction has such a streak in 2 of 10,000 attempts.
const RECOVERED_AFTER: u32 = 24;
/// The pause between the pings on a lossy path, which can therefore recover in 5 s.
pub(super) const PING_LOSSY_EVERY: Duration = Duration::from_millis(200);
const FORGET_AFTER: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Losses {
    /// One bit for each recent ping, which is set if the ping was lost. The lowest is the newest.
    history: u32,
    pub(super) is_lossy: bool,
    last_pong: Duration,
}

impl Losses {
    /// Records a pong, and the pings before it that got none.
    pub(super) fn record(&mut self, now: Duration, n_lost: usize) {
        for _ in 0..n_lost {
            self.history = self.history << 1 | 1;
        }
        self.history <<= 1;
        self.last_pong = now;
        if self.history.trailing_zeros() >= RECOVERED_AFTER {
            self.is_lossy = false;
        } else if self.history.count_ones() > LOST_MAX {
            self.is_lossy = true;
        }
    }

    pub(super) fn is_outdated(&self, now: Duration) -> bool {
        now > self.last_pong + FORGET_AFTER
    }
}
