//! Limits the bytes that a leader has appended and not applied to what it can commit in time.
//!
//! With a longer backlog every write times out, and the disks are busy with entries whose clients have already retried.

use super::TRY;
use std::time::Duration;

/// One group of the log writer, and as much again that waits for it.
const BYTES_MAX: u64 = 8 << 20;
/// The log counts its bytes in steps of this size, so an idle one can report almost as much.
const BYTES_MIN: u64 = 256 << 10;
/// A smaller write always has the largest limit, so that large writes do not keep it out.
const LARGE_BYTES_MIN: usize = 16 << 10;
/// A follower sends a write again after `TRY`.
pub(crate) const COMMIT_TIME: Duration = TRY.checked_div(2).unwrap();

pub(crate) fn is_large(n_bytes: usize) -> bool {
    n_bytes >= LARGE_BYTES_MIN
}

pub(super) struct BacklogLimit(u64);

impl Default for BacklogLimit {
    fn default() -> BacklogLimit {
        BacklogLimit(BYTES_MAX)
    }
}

impl BacklogLimit {
    /// The backlog above which a write of this size is rejected.
    pub(super) fn for_write(&self, n_bytes: usize) -> u64 {
        if is_large(n_bytes) { self.0 } else { BYTES_MAX }
    }

    /// Takes in the time that a backlog took to commit.
    pub(super) fn observe(&mut self, backlog: u64, took: Duration) {
        let in_time = (backlog as f64 * COMMIT_TIME.div_duration_f64(took)) as u64;
        // The time of a short backlog is mostly the fixed time of a round, so only a late commit lowers the limit.
        self.0 = if took > COMMIT_TIME { in_time } else { in_time.max(self.0) }.clamp(BYTES_MIN, BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_large_writes_follows_the_commit_rate() {
        let mut limit = BacklogLimit::default();
        for (backlog_kib, ms, limit_kib) in
            [(1, 5, 8_192), (4_096, 1_200, 1_024), (1, 9_000, 256), (256, 30, 2_560), (1, 0, 8_192)]
        {
            limit.observe(backlog_kib << 10, Duration::from_millis(ms));
            assert_eq!([limit.for_write(LARGE_BYTES_MIN), limit.for_write(1)], [limit_kib << 10, BYTES_MAX]);
        }
    }
}
