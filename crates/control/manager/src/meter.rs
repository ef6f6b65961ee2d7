//! Measures what work costs. The queues receive the cost as an argument, so the simulator can supply its own.

use front::accounting::thread_time;
use objects::Key;
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub enum Meter {
    /// The CPU time of the thread.
    ThreadClock,
    /// Work on an object costs what this function returns, and takes that long.
    Modelled(fn(&Key) -> Duration),
}

/// Measures consecutive pieces of work on one thread.
pub(crate) struct Stopwatch {
    meter: Meter,
    last: Duration,
}

impl Meter {
    pub(crate) fn start(self) -> Stopwatch {
        let last = match self {
            Meter::ThreadClock => thread_time(),
            Meter::Modelled(_) => Duration::ZERO,
        };
        Stopwatch { meter: self, last }
    }

    /// Lets a modelled cost pass. A measured one has passed already.
    pub(crate) async fn elapse(self, cost: Duration) {
        if matches!(self, Meter::Modelled(_)) && !cost.is_zero() {
            tokio::time::sleep(cost).await;
        }
    }
}

impl Stopwatch {
    /// The cost of the work since the last call, which was for `key`.
    pub(crate) fn lap(&mut self, key: &Key) -> Duration {
        match self.meter {
            Meter::ThreadClock => {
                let before = std::mem::replace(&mut self.last, thread_time());
                self.last.saturating_sub(before)
            }
            Meter::Modelled(cost_of) => cost_of(key),
        }
    }
}
