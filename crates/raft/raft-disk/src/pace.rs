//! Spreads the writing of a checkpoint over time while the log is being written.
//!
//! All masters reach a checkpoint at the same entry. Written as fast as can be, 30 MB on each of three masters of one
//! machine left commits a quarter of their rate for half a second. (PostgreSQL spreads its checkpoints for the same
//! reason: `checkpoint_completion_target`.)

use std::time::Duration;

/// One rest for so many bytes of rows: 17 MB a second at most.
const SLICE_BYTES: usize = 256 << 10;
const REST: Duration = Duration::from_millis(15);
/// A log that waits for the disk is given nothing either: so many rests that were left out meanwhile are made up for.
const RESTS_AT_ONCE_MAX: usize = 8;
/// The log is not purged before the checkpoint is there. So it rests for 3 s at most, and no more once the log has grown by
/// three quarters of what calls for the next checkpoint.
const RESTS_MAX: u32 = 200;
const LOGGED_BYTES_MAX: u64 = 96 << 20;

/// Of one checkpoint. `logged` is everywhere a count of the bytes that the log has been given.
pub(crate) struct Pace {
    logged_at_start: u64,
    /// A log that has been given nothing since waits for nothing.
    logged_at_rest: u64,
    /// Of rows, since the last rest.
    n_bytes: usize,
    n_rests: u32,
}

impl Pace {
    pub(crate) fn new(logged: u64) -> Pace {
        Pace { logged_at_start: logged, logged_at_rest: logged, n_bytes: 0, n_rests: 0 }
    }

    /// For how long to rest at a row of `n_bytes`, if at all.
    pub(crate) fn rest(&mut self, n_bytes: usize, logged: u64) -> Option<Duration> {
        self.n_bytes += n_bytes;
        let is_late = self.n_rests == RESTS_MAX || logged - self.logged_at_start >= LOGGED_BYTES_MAX;
        if self.n_bytes < SLICE_BYTES || logged == self.logged_at_rest || is_late {
            return None;
        }
        let n_due = (self.n_bytes / SLICE_BYTES).min(RESTS_AT_ONCE_MAX) as u32;
        let n_rests = n_due.min(RESTS_MAX - self.n_rests);
        (self.n_bytes, self.logged_at_rest, self.n_rests) = (0, logged, self.n_rests + n_rests);
        Some(REST * n_rests)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ms that a checkpoint of so many rows of 1 KiB rests, where the log has been given `logged(i)` at row `i`.
    fn rested(n_rows: u64, logged: impl Fn(u64) -> u64) -> u128 {
        let mut pace = Pace::new(logged(0));
        (1..=n_rows).filter_map(|i| pace.rest(1 << 10, logged(i))).sum::<Duration>().as_millis()
    }

    #[test]
    fn a_checkpoint_rests_beside_a_busy_log_and_not_for_long() {
        assert_eq!(rested(255, |i| i), 0, "a small one");
        assert_eq!(rested(10_240, |_| 7), 0, "nothing is logged");
        assert_eq!(rested(10_240, |i| i), 600);
        assert_eq!(rested(10_240, |i| i / 1_024), 600, "the log is given something now and then");
        assert_eq!(rested(10_240, |i| i / 10_000), 120, "or once");
        assert_eq!(rested(1_000_000, |i| i), 3_000);
        assert_eq!(rested(10_240, |i| i << 16), 75, "the log outgrows it");
    }
}
