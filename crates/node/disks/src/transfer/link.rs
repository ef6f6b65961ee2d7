//! The connection between the two workers of a move. It carries their messages, and one byte stream at a time.

use anyhow::{Result, anyhow, bail};
use bytes::{Bytes, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

const FRAMES_MAX: usize = 16;
/// For the last frames of a link that was dropped.
const LINGER_MAX: Duration = Duration::from_secs(5);
const REASON_CHARACTERS_MAX: usize = 600;
const CLOSED: &str = "the connection to the other worker was closed";

/// The channels of frames.
const DATA: u32 = 10;
const END: u32 = 11;
const MESSAGE: u32 = 12;
const FAILURE: u32 = 13;
/// A master's stream has this channel for the failure of a worker that is asked for it.
const STREAM_ERROR: u32 = 3;

#[derive(Clone, Debug)]
pub struct Frame {
    pub channel: u32,
    pub data: Bytes,
}

pub struct Link {
    outgoing: mpsc::Sender<Frame>,
    incoming: mpsc::Receiver<Frame>,
    /// The other worker has reported its own failure.
    has_peer_failed: bool,
    /// Both workers patch and rename files before rsync runs. A worker of 0.6 does not.
    pub(super) has_patches: bool,
    _alive: oneshot::Sender<()>,
}

/// The other side of a link's queues, for the code that has the real connection.
pub struct Wire {
    pub outgoing: mpsc::Receiver<Frame>,
    pub incoming: mpsc::Sender<Frame>,
    pub dropped: Dropped,
}

pub struct Dropped(oneshot::Receiver<()>);

impl Frame {
    pub const BYTES_MAX: usize = 128 << 10;
}

impl Dropped {
    /// Runs `carry` until it returns, or until shortly after the link was dropped.
    pub async fn limit(self, carry: impl Future) {
        let lingered = async {
            drop(self.0.await);
            tokio::time::sleep(LINGER_MAX).await;
        };
        tokio::select! {
            _ = carry => {}
            () = lingered => {}
        }
    }
}

async fn next(incoming: &mut mpsc::Receiver<Frame>, has_peer_failed: &mut bool) -> Result<Frame> {
    let frame = incoming.recv().await.ok_or_else(|| anyhow!(CLOSED))?;
    if ![FAILURE, STREAM_ERROR].contains(&frame.channel) {
        return Ok(frame);
    }
    *has_peer_failed = frame.channel == FAILURE;
    bail!("the other worker has failed: {:.REASON_CHARACTERS_MAX$}", String::from_utf8_lossy(&frame.data))
}

impl Link {
    pub fn new() -> (Link, Wire) {
        let ((outgoing, to_wire), (from_wire, incoming)) = (mpsc::channel(FRAMES_MAX), mpsc::channel(FRAMES_MAX));
        let (alive, dropped) = oneshot::channel();
        let link = Link { outgoing, incoming, has_peer_failed: false, has_patches: false, _alive: alive };
        (link, Wire { outgoing: to_wire, incoming: from_wire, dropped: Dropped(dropped) })
    }

    pub async fn send(&mut self, message: &(impl Serialize + Sync)) -> Result<()> {
        let frame = Frame { channel: MESSAGE, data: serde_json::to_vec(message)?.into() };
        self.outgoing.send(frame).await.map_err(|_| anyhow!(CLOSED))
    }

    pub async fn receive<T: DeserializeOwned>(&mut self) -> Result<T> {
        let frame = next(&mut self.incoming, &mut self.has_peer_failed).await?;
        if frame.channel != MESSAGE {
            bail!("the other worker has sent data instead of a message");
        }
        serde_json::from_slice(&frame.data).map_err(|error| anyhow!("the other worker's message is not valid: {error}"))
    }

    pub fn has_peer_failed(&self) -> bool {
        self.has_peer_failed
    }

    /// Tells the other worker why the link closes, unless its queue is full.
    pub fn fail(self, why: &str) {
        drop(self.outgoing.try_send(Frame { channel: FAILURE, data: format!("{why:.REASON_CHARACTERS_MAX$}").into() }));
    }

    /// Connects a local stream to the one that the other worker has, until both directions have ended.
    pub(super) async fn carry(&mut self, mut local: TcpStream) -> Result<()> {
        local.set_nodelay(true)?;
        let (mut reader, mut writer) = local.split();
        let sending = async {
            let mut buffer = BytesMut::new();
            loop {
                buffer.reserve(Frame::BYTES_MAX);
                // A process that has exited reports its own failure.
                let size = (&mut reader).take(Frame::BYTES_MAX as u64).read_buf(&mut buffer).await.unwrap_or(0);
                let frame = Frame { channel: if size == 0 { END } else { DATA }, data: buffer.split().freeze() };
                // The receiving direction has the reason.
                if self.outgoing.send(frame).await.is_err() || size == 0 {
                    return Ok(());
                }
            }
        };
        let receiving = async {
            loop {
                match next(&mut self.incoming, &mut self.has_peer_failed).await? {
                    Frame { channel: DATA, data } => drop(writer.write_all(&data).await),
                    Frame { channel: END, .. } => break drop(writer.shutdown().await),
                    _ => bail!("the other worker has sent a message instead of data"),
                }
            }
            Ok(())
        };
        futures::future::try_join(receiving, sending).await.map(drop)
    }
}
