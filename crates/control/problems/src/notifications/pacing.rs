//! When the next message to one receiver is due. Times are milliseconds on a monotonic clock.

use super::Message;
use std::collections::BTreeMap;
use stdx::Backoff;

/// Problems that open at about the same time share a message.
const GROUP_MS: i64 = 3_000;
/// ntfy's public server allows one request in this time, and Slack one a second.
const GAP_MS: i64 = 5_000;
/// Each namespace can cause a burst of messages, and then one in this time. It cannot use up those of another.
const REFILL_MS: i64 = 60_000;
const BURST: i64 = 10;
const RETRY: Backoff = Backoff::new(2_000, 60_000);

#[derive(Debug, Default)]
pub struct Pacer {
    pending_since_ms: Option<i64>,
    /// The earliest time of the next attempt.
    next_ms: i64,
    succeeded_ms: Option<i64>,
    n_failures: u32,
    /// When each namespace has its whole burst again.
    refilled_ms: BTreeMap<String, i64>,
}

impl Pacer {
    /// `repeat_ms` is that of the receiver's format.
    pub fn is_due(&mut self, message: &Message, repeat_ms: Option<i64>, now_ms: i64) -> bool {
        if message.is_empty() {
            self.pending_since_ms = None;
        }
        let is_repeated =
            repeat_ms.is_some_and(|every_ms| self.succeeded_ms.is_none_or(|at_ms| now_ms - at_ms >= every_ms));
        let is_grouped = !message.is_empty() && now_ms - *self.pending_since_ms.get_or_insert(now_ms) >= GROUP_MS;
        let has_credit = |namespace: &str| {
            self.refilled_ms.get(namespace).is_none_or(|at_ms| at_ms - now_ms <= (BURST - 1) * REFILL_MS)
        };
        let is_allowed = message.problems().any(|problem| has_credit(&problem.metadata.namespace));
        now_ms >= self.next_ms && (is_repeated || (is_grouped && is_allowed))
    }

    pub fn succeeded(&mut self, message: &Message, now_ms: i64) {
        self.refilled_ms.retain(|_, at_ms| *at_ms > now_ms);
        let namespaces = std::collections::BTreeSet::from_iter(message.problems().map(|one| &one.metadata.namespace));
        for namespace in namespaces {
            let at_ms = self.refilled_ms.entry(namespace.clone()).or_insert(now_ms);
            *at_ms = (*at_ms + REFILL_MS).min(now_ms + BURST * REFILL_MS);
        }
        self.pending_since_ms = None;
        self.succeeded_ms = Some(now_ms);
        self.n_failures = 0;
        self.next_ms = now_ms + GAP_MS;
    }

    /// Servers reject a large body with various statuses, or close the connection, so every second retry is brief.
    pub fn wants_brevity(&self) -> bool {
        self.n_failures >= 2 && self.n_failures.is_multiple_of(2)
    }

    /// `retry_after_s` is what the receiver has asked for.
    pub fn failed(&mut self, retry_after_s: Option<i64>, now_ms: i64) {
        self.n_failures = self.n_failures.saturating_add(1);
        let asked_ms = retry_after_s.unwrap_or(0).clamp(0, 3_600) * 1_000;
        self.next_ms = now_ms + asked_ms.max(RETRY.delay_ms(self.n_failures).cast_signed());
    }
}
