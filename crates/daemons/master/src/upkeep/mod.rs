//! The leader's work that needs keys or the network, and so cannot be a controller. Each task is supervised, and each
//! write is fenced by the leader ID.

mod adapters;
mod aggregated;
mod extensions;
mod polling;
mod queries;

use front::Front;
use std::sync::Arc;
use std::time::Duration;
use stdx::contain::{self, Unit};

/// The pause before a task that panicked starts again.
const RESTART_AFTER: Duration = Duration::from_secs(1);

/// Starts the tasks that write: credentials, ACME orders, and the work for APIServices.
pub(crate) fn start(front: &Front, hub: &Arc<dispatch::Hub>) {
    extensions::start(front, hub);
    let front = front.clone();
    supervise(move || aggregated::keep(front.clone()));
}

/// Starts the tasks that read metrics for autoscalers.
pub(crate) fn start_metric_readers(front: &Front) {
    let (querying, adapting) = (front.clone(), front.clone());
    supervise(move || queries::run_queries(querying.clone()));
    supervise(move || adapters::keep(adapting.clone()));
}

/// Spawns a background task, and starts it again after a panic.
pub(crate) fn supervise<F: Future<Output = ()> + Send>(start: impl Fn() -> F + Send + 'static) {
    tokio::spawn(async move {
        loop {
            let task = start();
            if contain::future(Unit::Task, task).await.is_ok() {
                return;
            }
            tokio::time::sleep(RESTART_AFTER).await;
        }
    });
}
