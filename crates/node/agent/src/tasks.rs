//! Runs blocking work and background loops so that neither delays nor ends the rest of the worker.

use futures::FutureExt;
use futures::future::BoxFuture;
use std::time::Duration;
use stdx::contain::{self, Unit};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The pause before a loop that panicked starts again.
const RESTART_AFTER: Duration = Duration::from_secs(1);
/// A call on a dead NFS mount never returns.
const CANCELLATION_MAX: Duration = Duration::from_secs(2);

/// The simulator has one thread, and must stay deterministic.
fn has_threads() -> bool {
    Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// Runs file system calls whose duration a pod controls. Only the calling task waits.
pub(crate) fn blocking<T>(work: impl FnOnce() -> T) -> T {
    if has_threads() { tokio::task::block_in_place(work) } else { work() }
}

/// The same for a future that shares its task with others. The work starts at once. `None` after a panic.
pub(crate) fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> BoxFuture<'static, Option<T>> {
    if !has_threads() {
        return std::future::ready(Some(work())).boxed();
    }
    let running = tokio::task::spawn_blocking(|| contain::run(Unit::Task, work));
    async { running.await.ok()?.ok() }.boxed()
}

/// Runs a loop, and starts it again after a panic.
pub(crate) async fn supervised<F: Future<Output = ()>>(start: impl Fn() -> F) {
    while contain::future(Unit::Task, Box::pin(start())).await.is_err() {
        tokio::time::sleep(RESTART_AFTER).await;
    }
}

/// Runs a probe, a hook or a stream of one pod inside a panic boundary.
pub(crate) async fn of_pod(work: impl Future<Output = ()>) {
    // The boundary reports the panic.
    drop(contain::future(Unit::Pod, Box::pin(work)).await);
}

/// Tasks that stop before the runtime does. A task in `blocking` would otherwise continue without the runtime's timers,
/// and panic.
#[derive(Default)]
pub(crate) struct Group {
    tracker: TaskTracker,
    token: CancellationToken,
}

impl Group {
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.tracker.spawn(self.token.clone().run_until_cancelled_owned(work));
    }

    /// Stops each task at its next `await`, and waits for that.
    pub(crate) async fn cancel(&self) {
        self.token.cancel();
        self.tracker.close();
        if tokio::time::timeout(CANCELLATION_MAX, self.tracker.wait()).await.is_err() {
            tracing::warn!(n_tasks = self.tracker.len(), "exiting while file system calls are in progress");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_that_blocks_while_the_worker_exits_still_has_its_timers() {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_time().build().unwrap();
        let (group, (steps, taken)) = (Group::default(), std::sync::mpsc::channel());
        let token = group.token.clone();
        runtime.block_on(async {
            group.spawn(async move {
                steps.send("blocks").unwrap();
                blocking(|| futures::executor::block_on(token.cancelled()));
                assert!(tokio::time::sleep(Duration::from_secs(3_600)).now_or_never().is_none());
                steps.send("has timers").unwrap();
                std::future::pending().await
            });
            assert_eq!(taken.recv(), Ok("blocks"));
            group.cancel().await;
        });
        runtime.shutdown_background();
        assert_eq!(Vec::from_iter(taken.try_iter()), ["has timers"]);
    }
}
