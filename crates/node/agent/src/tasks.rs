//! Runs blocking work and background loops so that neither delays nor ends the rest of the worker.

use futures::FutureExt;
use futures::future::BoxFuture;
use std::time::Duration;
use stdx::contain::{self, Unit};
use tokio::runtime::{Handle, RuntimeFlavor};

/// The pause before a loop that panicked starts again.
const RESTART_AFTER: Duration = Duration::from_secs(1);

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
