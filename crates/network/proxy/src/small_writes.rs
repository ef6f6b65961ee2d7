//! Joins the pieces of a small HTTP/1 message into one write.
//!
//! `send` costs the kernel less than `writev`, which passes through the file layer. Large writes stay vectored, so that
//! bodies are not copied.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const JOINED_BYTES_MAX: usize = 1_024;

pub(super) struct Joining<S>(pub(super) S);

impl<S: AsyncRead + Unpin> AsyncRead for Joining<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context, buffer: &mut ReadBuf) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Joining<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context,
        slices: &[IoSlice],
    ) -> Poll<io::Result<usize>> {
        if let [only] = slices {
            return self.poll_write(context, only);
        }
        if slices.iter().map(|slice| slice.len()).sum::<usize>() > JOINED_BYTES_MAX {
            return Pin::new(&mut self.0).poll_write_vectored(context, slices);
        }
        let (mut joined, mut end) = ([0; JOINED_BYTES_MAX], 0);
        for slice in slices {
            joined[end..end + slice.len()].copy_from_slice(slice);
            end += slice.len();
        }
        self.poll_write(context, &joined[..end])
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn the_reported_bytes_arrive_in_order_on_both_sides_of_the_limit() {
        for (size, room) in [(0, 9), (JOINED_BYTES_MAX - 4, 4_096), (JOINED_BYTES_MAX - 3, 4_096), (100, 7)] {
            let ((near, mut far), body) = (tokio::io::duplex(room), vec![b'x'; size]);
            let written = Joining(near).write_vectored(&[IoSlice::new(b"head"), IoSlice::new(&body)]).await.unwrap();
            let mut received = Vec::new();
            far.read_to_end(&mut received).await.unwrap();
            assert_eq!(written, room.min(size + 4));
            assert_eq!(received, [b"head", &body[..]].concat()[..written]);
        }
    }
}
