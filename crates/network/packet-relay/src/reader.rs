//! Reads frames from a connection.

use bytes::BytesMut;
use mesh::frame::Frame;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};

pub struct Reader<R> {
    stream: R,
    received: BytesMut,
    silence_max: Duration,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    pub fn new(stream: R, silence_max: Duration) -> Reader<R> {
        Reader { stream, received: BytesMut::new(), silence_max }
    }

    /// A malformed frame gives `InvalidData`.
    pub async fn next(&mut self) -> io::Result<Frame> {
        loop {
            let taken = Frame::take(&mut self.received);
            if let Some(frame) = taken.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))? {
                return Ok(frame);
            }
            if tokio::time::timeout(self.silence_max, self.stream.read_buf(&mut self.received)).await?? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
