//! Compares the WireGuard bytes that were sent on the chosen path with those that the peer has authenticated.
//!
//! Both back ends count bytes and not packets, and the kernel's counters are read only once per second. So the unit is a
//! burst: whatever was sent between two readings, which is at least one packet.

use std::collections::VecDeque;
use std::time::Duration;

/// A packet can arrive this much later than a ping that was sent with it.
const REORDERING_MAX: Duration = Duration::from_millis(100);
/// One lost burst can be a single packet.
const SILENT_AFTER_BURSTS: u32 = 2;
/// The loss is measured over a window of this duration, with one of the two amounts.
const WINDOW_MIN: Duration = Duration::from_secs(2);
const WINDOW_BURSTS: u32 = 20;
const WINDOW_BYTES: u64 = 200_000;
const LOSS_PERCENT_MAX: u64 = 20;
/// TCP's slow start can exceed the limit in one window.
const LOSSY_AFTER_WINDOWS: u32 = 2;
/// The readings of 10 s. Without receipts, nothing else removes them.
const BURSTS_MAX: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Outcome {
    Unknown,
    Delivered,
    Lossy,
    Silent,
}

#[derive(Debug)]
struct Burst {
    /// The two readings between which it was sent.
    after: Duration,
    before: Duration,
    bytes: u64,
}

#[derive(Debug, Default)]
struct Window {
    started: Duration,
    n_bursts: u32,
    sent: u64,
    received: u64,
}

#[derive(Debug, Default)]
pub(super) struct Delivery {
    /// The bursts that no receipt has covered yet.
    bursts: VecDeque<Burst>,
    /// The peer's counter in its last receipt.
    received: Option<u64>,
    /// When a receipt last showed a new value of that counter.
    changed: Duration,
    /// The bursts that were sent later, and have not arrived.
    n_missing: u32,
    window: Window,
    n_lossy_windows: u32,
}

impl Delivery {
    pub(super) fn record_burst(&mut self, after: Duration, before: Duration, bytes: u64) {
        if self.bursts.len() == BURSTS_MAX {
            *self = Delivery::default();
        }
        self.bursts.push_back(Burst { after, before, bytes });
    }

    /// `received` is the peer's counter, and includes all that has arrived of what was sent before `as_of`.
    pub(super) fn record_receipt(&mut self, now: Duration, as_of: Duration, received: u64) -> Outcome {
        while let Some(burst) = self.bursts.pop_front_if(|burst| burst.before + REORDERING_MAX <= as_of) {
            self.n_missing += u32::from(burst.after >= self.changed);
            self.window.n_bursts += 1;
            self.window.sent = self.window.sent.saturating_add(burst.bytes);
        }
        // A counter starts again with a new session.
        let Some(gain) = self.received.replace(received).and_then(|earlier| received.checked_sub(earlier)) else {
            (self.changed, self.n_missing) = (now, 0);
            self.window = Window { started: now, ..Window::default() };
            return Outcome::Unknown;
        };
        if gain == 0 {
            return if self.n_missing >= SILENT_AFTER_BURSTS { Outcome::Silent } else { Outcome::Unknown };
        }
        (self.changed, self.n_missing) = (now, 0);
        self.window.received = self.window.received.saturating_add(gain);
        self.close_window(now);
        if self.n_lossy_windows >= LOSSY_AFTER_WINDOWS { Outcome::Lossy } else { Outcome::Delivered }
    }

    fn close_window(&mut self, now: Duration) {
        let Window { started, n_bursts, sent, received } = self.window;
        if now < started + WINDOW_MIN || n_bursts < WINDOW_BURSTS && sent < WINDOW_BYTES {
            return;
        }
        let is_lossy = sent.saturating_sub(received).saturating_mul(100) >= sent.saturating_mul(LOSS_PERCENT_MAX);
        self.n_lossy_windows = if is_lossy { self.n_lossy_windows + 1 } else { 0 };
        self.window = Window { started: now, ..Window::default() };
    }
}
