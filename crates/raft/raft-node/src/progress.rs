//! Limits a transfer by the time without progress, so that a slow link can complete it.

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// When a transfer has last advanced.
#[derive(Clone)]
pub(crate) struct Progress(Arc<Mutex<Instant>>);

impl Progress {
    pub(crate) fn start() -> Progress {
        Progress(Arc::new(Mutex::new(Instant::now())))
    }

    pub(crate) fn advance(&self) {
        *self.0.lock() = Instant::now();
    }

    /// `None` if the transfer has not advanced for `limit`.
    pub(crate) async fn within<T>(&self, limit: Duration, transfer: impl Future<Output = T>) -> Option<T> {
        let mut transfer = std::pin::pin!(transfer);
        loop {
            let last = *self.0.lock();
            match timeout_at(last + limit, &mut transfer).await {
                Ok(result) => return Some(result),
                Err(_) if *self.0.lock() == last => return None,
                Err(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_pause_counts_against_the_limit() {
        for (pauses, expected) in [([9, 9, 9], (Some(()), 27)), ([9, 11, 9], (None, 19))] {
            let (progress, started) = (Progress::start(), Instant::now());
            let transfer = async {
                for seconds in pauses {
                    tokio::time::sleep(Duration::from_secs(seconds)).await;
                    progress.advance();
                }
            };
            let result = progress.within(Duration::from_secs(10), transfer).await;
            assert_eq!((result, started.elapsed().as_secs()), expected);
        }
    }
}
