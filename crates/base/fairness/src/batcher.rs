//! Collects concurrent requests into batches that share a fixed cost, such as a Raft round.
//!
//! A batch leaves when it has about as many requests as were outstanding at once since the previous batch. Clients that
//! wait for their responses therefore move in step, and a lone client never waits.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// The longest wait of a request.
const WAIT_MAX: Duration = Duration::from_millis(10);
/// A batch leaves if no request has arrived for this long.
const GAP_MAX: Duration = Duration::from_millis(2);
/// After this long without an outstanding request, the earlier clients are no longer expected.
const IDLE_MAX: Duration = Duration::from_millis(10);
/// Beyond these sizes, the fixed cost no longer matters.
const REQUESTS_MAX: usize = 128;
const BYTES_MAX: usize = 256 << 10;
/// A client and the controller that reacts to it do not wait for each other.
const UNPACED_MAX: usize = 2;

/// It has any number of producers, and one consumer at a time. The producers limit the number of requests.
pub struct Batcher<T> {
    queue: Mutex<Queue<T>>,
    changed: Notify,
}

struct Queue<T> {
    waiting: Vec<T>,
    waiting_bytes: usize,
    first_arrival: Instant,
    last_arrival: Instant,
    n_outstanding: usize,
    /// The largest `n_outstanding` since the previous batch.
    peak: usize,
    idle_since: Instant,
}

/// Counts a request until it is dropped. Keep it until the request has its response.
#[must_use]
pub struct Outstanding<'a, T>(&'a Batcher<T>);

impl<T> Queue<T> {
    fn is_complete(&self) -> bool {
        // Some of the requests came from clients that will not send another.
        let expected = if self.peak <= UNPACED_MAX { 1 } else { self.peak - self.peak / 8 };
        self.waiting.len() >= expected.min(REQUESTS_MAX) || self.waiting_bytes >= BYTES_MAX
    }

    /// `None` if no request waits.
    fn departure(&self) -> Option<Instant> {
        self.waiting.first()?;
        if self.is_complete() {
            return Some(self.last_arrival);
        }
        Some((self.first_arrival + WAIT_MAX).min(self.last_arrival + GAP_MAX))
    }

    fn take(&mut self) -> Vec<T> {
        (self.peak, self.waiting_bytes) = (self.n_outstanding, 0);
        std::mem::take(&mut self.waiting)
    }
}

impl<T> Default for Batcher<T> {
    fn default() -> Batcher<T> {
        let now = Instant::now();
        let queue = Queue {
            waiting: Vec::new(),
            waiting_bytes: 0,
            first_arrival: now,
            last_arrival: now,
            n_outstanding: 0,
            peak: 0,
            idle_since: now,
        };
        Batcher { queue: Mutex::new(queue), changed: Notify::new() }
    }
}

impl<T> Batcher<T> {
    pub fn push(&self, request: T, n_bytes: usize) -> Outstanding<'_, T> {
        let (now, mut queue) = (Instant::now(), self.queue.lock());
        if queue.n_outstanding == 0 && now > queue.idle_since + IDLE_MAX {
            queue.peak = 0;
        }
        queue.n_outstanding += 1;
        queue.peak = queue.peak.max(queue.n_outstanding);
        if queue.waiting.is_empty() {
            queue.first_arrival = now;
        }
        queue.last_arrival = now;
        queue.waiting.push(request);
        queue.waiting_bytes += n_bytes;
        let wakes = queue.waiting.len() == 1 || queue.is_complete();
        drop(queue);
        if wakes {
            self.changed.notify_one();
        }
        Outstanding(self)
    }

    /// Waits for the next batch, whose requests are in the order of their arrival. Cancelling it loses none.
    pub async fn next(&self) -> Vec<T> {
        loop {
            let departure = self.queue.lock().departure();
            match departure {
                None => self.changed.notified().await,
                Some(time) if time <= Instant::now() => return self.queue.lock().take(),
                Some(time) => timeout_at(time, self.changed.notified()).await.unwrap_or_default(),
            }
        }
    }

    /// Whether it behaves like a new one.
    pub fn is_idle(&self) -> bool {
        let queue = self.queue.lock();
        queue.n_outstanding == 0 && queue.idle_since.elapsed() > IDLE_MAX
    }
}

impl<T> Drop for Outstanding<'_, T> {
    fn drop(&mut self) {
        let mut queue = self.0.queue.lock();
        queue.n_outstanding -= 1;
        if queue.n_outstanding == 0 {
            queue.idle_since = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    /// After `n_before` concurrent requests, one arrives each millisecond. Returns how long the first waits.
    async fn wait(n_before: usize, sizes: &[usize]) -> Duration {
        let batcher = Batcher::default();
        let earlier = Vec::from_iter((0..n_before).map(|_| batcher.push((), 0)));
        batcher.next().await;
        drop(earlier);
        let (started, mut outstanding) = (Instant::now(), Vec::new());
        let arrivals = async {
            for n_bytes in sizes {
                outstanding.push(batcher.push((), *n_bytes));
                sleep(Duration::from_millis(1)).await;
            }
        };
        let departure = async {
            batcher.next().await;
            started.elapsed()
        };
        tokio::join!(arrivals, departure).1
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_waits_for_the_recent_clients_within_its_limits() {
        assert_eq!(wait(2, &[0; 9]).await, Duration::ZERO);
        assert_eq!(wait(4, &[0; 9]).await, Duration::from_millis(3));
        assert_eq!(wait(99, &[0; 20]).await, WAIT_MAX);
        assert_eq!(wait(99, &[0]).await, GAP_MAX);
        assert_eq!(wait(99, &[BYTES_MAX]).await, Duration::ZERO);
    }
}
