//! Connections to backends, kept open between requests.

use super::backend_tls::Configs;
use super::body::Body;
use super::connection::{HEAD_BYTES_MAX, HEADERS_MAX};
use super::small_writes::Joining;
use crate::listeners;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::TokioIo;
use netplan::routes::{Scheme, Upstream};
use parking_lot::Mutex;
use rustls_pki_types::ServerName;
use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};

/// A pod on a live node accepts a connection at once, and one lost SYN is resent after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const IDLE_PER_TARGET_MAX: usize = 256;
/// A connection is closed after being unused for one to two of these intervals. Node.js, for one, closes its side
/// after five seconds, and a request sent at that moment would fail.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);

/// The number identifies the TLS settings, so that a connection is reused only under the checks that it passed.
type Target = (SocketAddr, Scheme, u64);
/// A connection, and whether it was used since the last sweep.
type Kept<T> = (T, bool);

#[derive(Default)]
pub(super) struct Pool {
    idle: Mutex<BTreeMap<Target, Vec<Kept<http1::SendRequest<Body>>>>>,
    multiplexed: Mutex<BTreeMap<Target, Kept<http2::SendRequest<Body>>>>,
    hasher: std::hash::RandomState,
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
    let shaken = http1::Builder::new().max_headers(HEADERS_MAX).handshake(TokioIo::new(stream)).await;
    let (sender, connection) = shaken.map_err(io::Error::other)?;
    listeners::boundary::spawn(connection.with_upgrades());
    Ok(sender)
}

pub(super) fn connect_timeout(upstream: &Upstream) -> Duration {
    upstream.connect_seconds.map_or(CONNECT_TIMEOUT, |seconds| Duration::from_secs(seconds.into()))
}

impl Pool {
    pub(super) fn target(&self, address: SocketAddr, scheme: Scheme, upstream: &Upstream) -> Target {
        (address, scheme, if scheme.is_tls() { self.hasher.hash_one(&upstream.tls) } else { 0 })
    }

    pub(super) fn reuse(self: &Arc<Pool>, target: Target) -> Option<Sender> {
        if target.1.is_http2() {
            let mut multiplexed = self.multiplexed.lock();
            let (sender, is_used) = multiplexed.get_mut(&target).filter(|(sender, _)| !sender.is_closed())?;
            *is_used = true;
            return Some(Sender::Http2(sender.clone()));
        }
        let mut idle = self.idle.lock();
        let senders = idle.get_mut(&target)?;
        let (sender, _) = senders.remove(senders.iter().rposition(|(sender, _)| sender.is_ready())?);
        Some(Sender::Http1(Lease { sender, target, pool: self.clone() }))
    }

    async fn over(
        self: &Arc<Pool>,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        target: Target,
    ) -> io::Result<Sender> {
        if !target.1.is_http2() {
            return Ok(Sender::Http1(Lease { sender: handshake(stream).await?, target, pool: self.clone() }));
        }
        let mut builder = http2::Builder::new(listeners::boundary::Executor);
        let shaken = builder.max_header_list_size(HEAD_BYTES_MAX as u32).handshake(TokioIo::new(stream)).await;
        let (sender, connection) = shaken.map_err(io::Error::other)?;
        listeners::boundary::spawn(connection);
        self.multiplexed.lock().insert(target, (sender.clone(), true));
        Ok(Sender::Http2(sender))
    }

    pub(super) async fn connect(
        self: &Arc<Pool>,
        target: Target,
        upstream: &Upstream,
        configs: &Configs,
    ) -> io::Result<Sender> {
        let (address, scheme, _) = target;
        let connect = async {
            let stream = crate::dial::connect(address).await?;
            stream.set_nodelay(true)?;
            if !scheme.is_tls() {
                return self.over(Joining(stream), target).await;
            }
            let name = match upstream.tls.server_name.as_str() {
                "" => ServerName::from(address.ip()),
                name => ServerName::try_from(name.to_string()).map_err(io::Error::other)?,
            };
            let connector = tokio_rustls::TlsConnector::from(configs.get(upstream, scheme.is_http2())?);
            self.over(connector.connect(name, stream).await?, target).await
        };
        tokio::time::timeout(connect_timeout(upstream), connect).await?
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
