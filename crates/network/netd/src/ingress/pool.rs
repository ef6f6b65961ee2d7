//! Connections to backends, kept open between requests.

use super::body::Body;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use netplan::routes::Scheme;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// A pod on a live node accepts a connection at once, and one lost SYN is resent after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const IDLE_PER_TARGET_MAX: usize = 256;
/// A connection is closed after being unused for one to two of these intervals. Node.js, for one, closes its side
/// after five seconds, and a request sent at that moment would fail.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);

type Target = (SocketAddr, Scheme);
/// A connection, and whether it was used since the last sweep.
type Kept<T> = (T, bool);

#[derive(Default)]
pub(super) struct Pool {
    idle: Mutex<BTreeMap<Target, Vec<Kept<http1::SendRequest<Body>>>>>,
    multiplexed: Mutex<BTreeMap<SocketAddr, Kept<http2::SendRequest<Body>>>>,
    turn: AtomicUsize,
}

/// An HTTP/1.1 connection in use. It is closed unless it is released.
pub(super) struct Lease {
    pub(super) sender: http1::SendRequest<Body>,
    target: Target,
    pool: Arc<Pool>,
}

pub(super) enum Sender {
    Http1(Lease),
    Http2(http2::SendRequest<Body>),
}

impl Lease {
    pub(super) fn release(self) {
        let mut idle = self.pool.idle.lock();
        let senders = idle.entry(self.target).or_default();
        if senders.len() < IDLE_PER_TARGET_MAX && !self.sender.is_closed() {
            senders.push((self.sender, true));
        }
    }
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> io::Result<http1::SendRequest<Body>> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    tokio::spawn(connection.with_upgrades());
    Ok(sender)
}

impl Pool {
    /// A number that rises with each call, for round robin.
    pub(super) fn next_turn(&self) -> usize {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn reuse(self: &Arc<Pool>, target: Target) -> Option<Sender> {
        if target.1 == Scheme::H2c {
            let mut multiplexed = self.multiplexed.lock();
            let (sender, is_used) = multiplexed.get_mut(&target.0).filter(|(sender, _)| !sender.is_closed())?;
            *is_used = true;
            return Some(Sender::Http2(sender.clone()));
        }
        let mut idle = self.idle.lock();
        let senders = idle.get_mut(&target)?;
        let (sender, _) = senders.remove(senders.iter().rposition(|(sender, _)| sender.is_ready())?);
        Some(Sender::Http1(Lease { sender, target, pool: self.clone() }))
    }

    pub(super) async fn connect(self: &Arc<Pool>, target: Target) -> io::Result<Sender> {
        let (address, scheme) = target;
        let connect = async {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            let sender = match scheme {
                Scheme::Http => handshake(stream).await?,
                Scheme::Https => {
                    handshake(pki::tls::handshake_unverified(stream, &address.ip().to_string()).await?).await?
                }
                Scheme::H2c => {
                    let shaken = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
                    let (sender, connection) = shaken.map_err(io::Error::other)?;
                    tokio::spawn(connection);
                    self.multiplexed.lock().insert(address, (sender.clone(), true));
                    return Ok(Sender::Http2(sender));
                }
            };
            Ok(Sender::Http1(Lease { sender, target, pool: self.clone() }))
        };
        tokio::time::timeout(CONNECT_TIMEOUT, connect).await?
    }

    /// Runs as long as the pool's thread. Streams in progress keep their HTTP/2 connection open.
    pub(super) async fn close_idle(self: Arc<Pool>) {
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            self.multiplexed.lock().retain(|_, (_, is_used)| std::mem::take(is_used));
            self.idle.lock().retain(|_, senders| {
                senders.retain_mut(|(sender, is_used)| std::mem::take(is_used) && !sender.is_closed());
                !senders.is_empty()
            });
        }
    }
}
