//! Decides what becomes of a write whose client has disconnected. One that is running continues, and reaches the audit
//! log. One that waits in a queue is dropped.

use futures::future::BoxFuture;
use objects::Status;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

/// Longer than a write's webhooks may take. It ends a proxied request whose pod never responds.
const ABANDONED_MAX: Duration = Duration::from_secs(60);

tokio::task_local! {
    static IS_ABANDONED: Arc<AtomicBool>;
}

/// A future that continues as a task of its own if it is dropped early.
pub struct Finishing<T: 'static> {
    work: Option<BoxFuture<'static, T>>,
    is_abandoned: Arc<AtomicBool>,
}

impl<T> Finishing<T> {
    pub fn new(work: impl Future<Output = T> + Send + 'static) -> Finishing<T> {
        let is_abandoned = Arc::<AtomicBool>::default();
        Finishing { work: Some(Box::pin(IS_ABANDONED.scope(is_abandoned.clone(), work))), is_abandoned }
    }
}

impl<T> Future for Finishing<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        // It is taken out, so that work which panics is not continued.
        let Some(mut work) = self.work.take() else { return Poll::Pending };
        let poll = work.as_mut().poll(context);
        if poll.is_pending() {
            self.work = Some(work);
        }
        poll
    }
}

impl<T> Drop for Finishing<T> {
    fn drop(&mut self) {
        if let (Some(work), Ok(runtime)) = (self.work.take(), tokio::runtime::Handle::try_current()) {
            // The new task polls the work at once, so a wait in progress sees this.
            self.is_abandoned.store(true, Ordering::Relaxed);
            runtime.spawn(async { crate::contained(tokio::time::timeout(ABANDONED_MAX, work)).await });
        }
    }
}

/// Fails if the client of the current write has disconnected.
pub(crate) fn check_client() -> Result<(), Status> {
    if IS_ABANDONED.try_with(|flag| flag.load(Ordering::Relaxed)) == Ok(true) {
        return Err(Status::new(499, "ClientClosedRequest", "the client disconnected while the request was waiting"));
    }
    Ok(())
}

/// Waits for a turn, unless the client has disconnected. A turn that is free at once is always taken.
pub(crate) async fn unless_abandoned<T>(turn: impl Future<Output = T>) -> Result<T, Status> {
    let mut turn = std::pin::pin!(turn);
    std::future::poll_fn(|context| match turn.as_mut().poll(context) {
        Poll::Ready(turn) => Poll::Ready(Ok(turn)),
        Poll::Pending => check_client().err().map_or(Poll::Pending, |status| Poll::Ready(Err(status))),
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn work_continues_after_its_caller_is_gone() {
        let (done, is_done) = tokio::sync::oneshot::channel();
        let work = Finishing::new(async {
            tokio::task::yield_now().await;
            done.send(7)
        });
        assert!(work.now_or_never().is_none());
        assert_eq!(is_done.await, Ok(7));
    }

    #[tokio::test]
    async fn work_that_waits_for_a_turn_ends_with_its_caller() {
        let (done, is_done) = tokio::sync::oneshot::channel();
        let work = Finishing::new(async { done.send(unless_abandoned(std::future::pending::<()>()).await).is_ok() });
        assert!(work.now_or_never().is_none());
        assert_eq!(is_done.await.unwrap().unwrap_err().code, 499);
    }
}
