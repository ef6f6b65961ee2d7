//! Lets a write run to its end, and reach the audit log, after its client has disconnected.

use futures::future::BoxFuture;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

/// Longer than a write's webhooks may take. It ends a proxied request whose pod never responds.
const ABANDONED_MAX: Duration = Duration::from_secs(60);

/// A future that continues as a task of its own if it is dropped early.
pub struct Finishing<T: 'static>(Option<BoxFuture<'static, T>>);

impl<T> Finishing<T> {
    pub fn new(work: impl Future<Output = T> + Send + 'static) -> Finishing<T> {
        Finishing(Some(Box::pin(work)))
    }
}

impl<T> Future for Finishing<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        // It is taken out, so that work which panics is not continued.
        let Some(mut work) = self.0.take() else { return Poll::Pending };
        let poll = work.as_mut().poll(context);
        if poll.is_pending() {
            self.0 = Some(work);
        }
        poll
    }
}

impl<T> Drop for Finishing<T> {
    fn drop(&mut self) {
        if let (Some(work), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(async { crate::contained(tokio::time::timeout(ABANDONED_MAX, work)).await });
        }
    }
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
}
