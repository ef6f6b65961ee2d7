//! Recognizes the times that were stored while a clock was far ahead. Nothing may wait for such a time.

use objects::Timestamp;

/// 2020-01-01. A master exits if its clock is earlier, but it may reconcile once more first.
const EARLIEST: Timestamp = Timestamp(1_577_836_800_000);
/// Clocks that differ by less only delay things by that difference.
const AHEAD_MAX_MS: i64 = 6 * 3_600_000;

/// Whether a clock that was wrong must have stored `at`, which is a time at which something happened.
pub fn is_future(at: Timestamp, now: Timestamp) -> bool {
    now >= EARLIEST && at.since_ms(now) > AHEAD_MAX_MS
}
