//! Renews the checkpoint before it is sent to a peer.
//!
//! The peer also needs every entry after the checkpoint. On a slow link, those can take many times as long as the state.

use crate::types::Raft;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// Under heavy writes, even a new checkpoint is outdated at once. It is then sent as it is.
const APART: Duration = Duration::from_secs(30);
const WAIT_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Renewal {
    wanted: Notify,
    done: Notify,
    last: Mutex<Option<Instant>>,
}

impl Renewal {
    /// Returns whether there is a new checkpoint now.
    pub(crate) async fn request(&self) -> bool {
        {
            let mut last = self.last.lock();
            if last.is_some_and(|last| last.elapsed() < APART) {
                return false;
            }
            *last = Some(Instant::now());
        }
        let done = self.done.notified();
        self.wanted.notify_one();
        timeout(WAIT_MAX, done).await.is_ok()
    }

    /// Runs until the core is gone.
    pub(crate) async fn serve(&self, raft: Raft) {
        loop {
            self.wanted.notified().await;
            let applied = raft.metrics().borrow_watched().last_applied;
            if raft.trigger().snapshot().await.is_err() {
                return;
            }
            if raft.wait(Some(WAIT_MAX)).metrics(|metrics| metrics.snapshot >= applied, "a checkpoint").await.is_ok() {
                self.done.notify_waiters();
            }
        }
    }
}
