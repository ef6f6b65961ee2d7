//! What is ready together leaves an HTTP/2 connection together.
//!
//! When a batch of writes is applied, dozens of handlers finish one after another, and the scheduler runs a
//! connection as soon as the first of them has handed it an answer. HTTP/2, in turn, writes and flushes each piece of
//! more than some hundred bytes by itself. Each answer would be a TLS record and a system call of its own, and as much
//! again for whoever reads it. So what a connection says is kept until it has no more to say and the tasks that are ready
//! have run, once, as they may give it more. When there are none, that costs it one more poll.

use parking_lot::Mutex;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Bytes kept of a connection, several TLS records of the largest size; the rest waits until they have left.
const KEPT_MAX: usize = 64 << 10;

/// A stream whose clones are one.
pub struct Gathered<T>(Arc<Mutex<Kept<T>>>);

struct Kept<T> {
    io: T,
    /// Whether anything is kept. An HTTP/1.1 connection may hand its stream on, to a WebSocket, whose task would then
    /// wait beside `drive` for the one place where a socket remembers who writes to it.
    keeps: bool,
    bytes: Vec<u8>,
    /// How many of them have left.
    n_left: usize,
    /// The ready tasks have had their turn since the last of what was kept has left.
    waited: bool,
    /// Why what was taken did not leave, for whoever writes next.
    failure: Option<io::Error>,
}

impl<T> Clone for Gathered<T> {
    fn clone(&self) -> Gathered<T> {
        Gathered(self.0.clone())
    }
}

impl<T: AsyncWrite + Unpin> Kept<T> {
    /// Has what is kept leave.
    fn poll_leave(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(failure) = self.failure.take() {
            return Poll::Ready(Err(failure));
        }
        while self.n_left < self.bytes.len() {
            match ready!(Pin::new(&mut self.io).poll_write(cx, &self.bytes[self.n_left..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                n => self.n_left += n,
            }
        }
        ready!(Pin::new(&mut self.io).poll_flush(cx))?;
        // An idle connection keeps no memory.
        (self.bytes, self.n_left, self.waited) = (Vec::new(), 0, false);
        Poll::Ready(Ok(()))
    }

    /// The same once the ready tasks have had their turn: a task that wakes itself while it runs goes behind them.
    fn poll_turn(&mut self, cx: &mut Context<'_>) {
        if self.bytes.is_empty() {
            return;
        }
        if !self.waited {
            self.waited = true;
            cx.waker().wake_by_ref();
        } else if let Poll::Ready(Err(error)) = self.poll_leave(cx) {
            // The connection hears of it when it is polled, now.
            self.failure = Some(error);
            cx.waker().wake_by_ref();
        }
    }
}

impl<T: AsyncWrite + Unpin> Gathered<T> {
    /// Of an HTTP/2 connection, which whoever holds it is to `drive`; of any other what is written leaves at once.
    pub fn new(io: T, is_http2: bool) -> Gathered<T> {
        let (bytes, n_left) = (Vec::new(), 0);
        Gathered(Arc::new(Mutex::new(Kept { io, keeps: is_http2, bytes, n_left, waited: false, failure: None })))
    }

    /// Runs the connection that this stream was given to, and sees to it that what it says leaves.
    pub async fn drive<C: Future>(&self, mut connection: Pin<&mut C>) -> C::Output {
        let driven = poll_fn(|cx| {
            let output = connection.as_mut().poll(cx);
            if output.is_pending() {
                self.0.lock().poll_turn(cx);
            }
            output
        });
        driven.await
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Gathered<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().io).poll_read(cx, buf)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Gathered<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let kept = &mut *self.0.lock();
        if !kept.keeps {
            return Pin::new(&mut kept.io).poll_write_vectored(cx, bufs);
        }
        if kept.bytes.len() == KEPT_MAX || kept.failure.is_some() {
            ready!(kept.poll_leave(cx))?;
        }
        let n_before = kept.bytes.len();
        for buf in bufs {
            let n_taken = buf.len().min(KEPT_MAX - kept.bytes.len());
            kept.bytes.extend_from_slice(&buf[..n_taken]);
        }
        Poll::Ready(Ok(kept.bytes.len() - n_before))
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().io.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let kept = &mut *self.0.lock();
        match kept.failure.take() {
            Some(failure) => Poll::Ready(Err(failure)),
            // Whoever drives it sees to it.
            None if kept.keeps => Poll::Ready(Ok(())),
            None => Pin::new(&mut kept.io).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let kept = &mut *self.0.lock();
        ready!(kept.poll_leave(cx))?;
        Pin::new(&mut kept.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::task::{Wake, Waker};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// Takes what is written, each write apart; with a message, fails with it.
    #[derive(Default)]
    struct Wire(Vec<String>, Option<&'static str>);

    impl AsyncWrite for Wire {
        fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
            self.0.push(String::from_utf8_lossy(buf).into());
            Poll::Ready(self.1.map_or(Ok(buf.len()), |why| Err(io::Error::other(why))))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.0.push("end".into());
            Poll::Ready(Ok(()))
        }
    }

    #[derive(Default)]
    struct Wakes(AtomicU32);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Polls a connection that says `words`, those of a poll in each, flushes after every word, and ends behind the last;
    /// tells what each poll put on the wire, and how often it woke itself.
    fn drive(wire: Wire, words: &[&[&str]]) -> (Vec<Vec<String>>, u32, io::Result<()>) {
        let gathered = Gathered::new(wire, true);
        let wakes = Arc::new(Wakes::default());
        let waker = Waker::from(wakes.clone());
        let cx = &mut Context::from_waker(&waker);
        let (mut stream, words) = (gathered.clone(), words.iter().map(|words| words.to_vec()).collect::<Vec<_>>());
        let connection = async move {
            for words in words {
                for word in words {
                    stream.write_all(word.as_bytes()).await?;
                    stream.flush().await?;
                }
                let mut has_yielded = false;
                poll_fn(|_| if std::mem::replace(&mut has_yielded, true) { Poll::Ready(()) } else { Poll::Pending })
                    .await;
            }
            Ok(())
        };
        let (driving, mut told) = (gathered.clone(), Vec::new());
        let mut connection = std::pin::pin!(connection);
        let mut driven = std::pin::pin!(driving.drive(connection.as_mut()));
        loop {
            let polled = driven.as_mut().poll(cx);
            told.push(std::mem::take(&mut gathered.0.lock().io.0));
            if let Poll::Ready(output) = polled {
                return (told, wakes.0.load(Ordering::Relaxed), output);
            }
        }
    }

    #[test]
    fn what_is_said_until_the_ready_tasks_have_run_leaves_together() {
        let (told, n_wakes, _) = drive(Wire::default(), &[&["a", "b"], &["c"], &[], &["d"], &["e"]]);
        assert_eq!(told, [vec![], vec!["abc".to_string()], vec![], vec![], vec!["de".into()], vec![]]);
        assert_eq!(n_wakes, 2, "whoever is held up is woken");
    }

    #[test]
    fn a_failure_is_told_to_who_writes_next() {
        let (_, n_wakes, output) = drive(Wire(Vec::new(), Some("gone")), &[&["a"], &[], &["b"]]);
        assert_eq!((output.unwrap_err().to_string().as_str(), n_wakes), ("gone", 2));
    }

    /// A reader that is slow, and takes as little at a time as a socket may.
    #[tokio::test]
    async fn every_byte_leaves_in_its_order_however_little_is_taken_at_once() {
        let (io, mut reader) = tokio::io::duplex(1000);
        let gathered = Gathered::new(io, true);
        let sent: Vec<u8> = (0..5 * KEPT_MAX).map(|i| (i % 251) as u8).collect();
        let mut stream = gathered.clone();
        let mut connection = std::pin::pin!(async {
            for word in sent.chunks(7001) {
                stream.write_all(word).await?;
                stream.flush().await?;
            }
            stream.shutdown().await
        });
        let mut read = Vec::new();
        let (driven, n_read) = tokio::join!(gathered.drive(connection.as_mut()), reader.read_to_end(&mut read));
        driven.unwrap();
        assert_eq!(n_read.unwrap(), sent.len());
        assert!(read == sent);
    }

    #[tokio::test]
    async fn what_is_not_http2_leaves_at_once() {
        let mut stream = Gathered::new(Wire::default(), false);
        stream.write_all(b"a").await.unwrap();
        stream.write_all(b"b").await.unwrap();
        stream.shutdown().await.unwrap();
        assert_eq!(stream.0.lock().io.0, ["a", "b", "end"]);
    }
}
