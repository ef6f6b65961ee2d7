//! The cluster's bucket, as a master uses it. docs/internals/backups.md describes the design.
//!
//! The leader saves the state, verifies it and prunes. Every master serves the commands, and the jobs of its workers.

mod catalog;
pub(super) mod gateway;
mod jobs;
pub(super) mod progress;
mod prune;
pub(super) mod restore;
mod routes;
mod state_backups;

pub(crate) use routes::route;

use super::Keeper;
use anyhow::Result;
use progress::{Progress, Task};
use std::sync::Arc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(5);

impl Keeper {
    /// Performs a task, records its result, and returns a message for the user. The caller has `bucket_turn`.
    async fn perform(&self, task: Task) -> Result<String> {
        let view = self.front.store.read().await?;
        let store = self.required_store(&view)?;
        let revision = view.revision();
        let started = self.front.now();
        let result = match task {
            Task::Save => self.save_state(&store, view).await,
            Task::Verify => self.verify_state(&store, view).await,
            Task::Prune => self.prune(&store, view).await,
        };
        let ended = self.front.now();
        self.record(&store, |progress| progress.note(task, &result, revision, started..ended)).await?;
        result
    }

    fn due_task(&self) -> Option<Task> {
        let view = self.front.store.view();
        let progress = Progress::of(&view)?;
        progress.due(self.front.now(), || progress::has_changed(&view, progress.revision))
    }
}

/// Works while this master leads.
pub(crate) async fn keep(keeper: Arc<Keeper>) {
    let mut leadership = keeper.front.store.leadership();
    while leadership.wait_for(|now| now.active.is_some()).await.is_ok() {
        let turn = keeper.bucket_turn.lock().await;
        if let Some(task) = keeper.due_task() {
            match keeper.perform(task).await {
                Ok(result) => tracing::info!(?task, result, "completed a task in the bucket"),
                Err(error) => tracing::error!(?task, "a task in the bucket failed: {error:#}"),
            }
        }
        drop(turn);
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
