//! Closes a connection when its certificate is revoked, expires or loses its CA.
//!
//! This wraps the stream and not the connection's task, so that it also ends WebSockets and other upgraded streams.

use futures::FutureExt;
use futures::future::BoxFuture;
use pki::{Presented, Standing};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

/// The wall clock can jump, so a certificate's expiry is checked at least this often.
const EXPIRY_CHECK_EVERY: Duration = Duration::from_secs(3_600);

async fn withdrawn(presented: Arc<Presented>, mut standing: watch::Receiver<Arc<Standing>>) {
    while let Ok(left) = presented.not_after.duration_since(SystemTime::now()) {
        match tokio::time::timeout(left.min(EXPIRY_CHECK_EVERY), standing.changed()).await {
            Ok(Ok(())) => {
                let now = standing.borrow_and_update().clone();
                if now.is_revoked(&presented) || !now.trusts(&presented) {
                    return;
                }
            }
            // The master is stopping.
            Ok(Err(_)) => std::future::pending().await,
            Err(_) => {}
        }
    }
}

/// `None` once it has fired.
struct Alarm(Option<BoxFuture<'static, ()>>);

impl Alarm {
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.0.as_mut().is_some_and(|alarm| alarm.poll_unpin(context).is_pending()) {
            return Ok(());
        }
        self.0 = None;
        Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the client's certificate is no longer valid"))
    }
}

pub struct Revocable<S> {
    stream: S,
    /// Different tasks can read and write, and a future wakes only the last task that polled it.
    reading: Alarm,
    writing: Alarm,
}

impl<S> Revocable<S> {
    /// Changes that `standing` has not seen yet are applied at the first read.
    pub(crate) fn new(
        stream: S,
        presented: Option<Arc<Presented>>,
        standing: &watch::Receiver<Arc<Standing>>,
    ) -> Revocable<S> {
        let alarm = || match &presented {
            Some(presented) => Alarm(Some(withdrawn(presented.clone(), standing.clone()).boxed())),
            None => Alarm(Some(std::future::pending().boxed())),
        };
        Revocable { stream, reading: alarm(), writing: alarm() }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.reading.check(context)?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.writing.check(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.writing.check(context)?;
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
