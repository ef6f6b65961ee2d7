//! One client connection of the proxy, and the limits that a slow or silent client meets.

use super::pool::Pool;
use super::{Door, Shared, forward};
use http::{HeaderValue, StatusCode};
use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio_rustls::TlsAcceptor;

/// For the TLS handshake, or the first byte without TLS.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection without a request in progress must deliver the complete head of the next one within this time.
pub(super) const IDLE_MAX_S: u32 = 30;
/// The same after another process has taken over, because the routes of this one do not change any more.
const DRAINING_IDLE_MAX_S: u32 = 10;
pub(super) const HEAD_BYTES_MAX: usize = 64 << 10;
const STREAMS_MAX: u32 = 256;

/// What the requests of one connection share.
pub(super) struct Client {
    pub(super) shared: Arc<Shared>,
    pub(super) pool: Arc<Pool>,
    pub(super) address: IpAddr,
    pub(super) forwarded_for: HeaderValue,
    pub(super) forwarded_port: HeaderValue,
    pub(super) door: Door,
    /// Requests in progress.
    requests: AtomicU32,
    /// Seconds since a request began or ended, or a piece of a body passed.
    quiet_s: AtomicU32,
    /// The longest timeout of the requests in progress.
    allowance_s: AtomicU32,
    _slot: OwnedSemaphorePermit,
}

/// A request is in progress as long as this exists.
pub(super) struct InProgress(Arc<Client>);

impl Client {
    pub(super) fn begin(self: &Arc<Client>, timeout_s: u32) -> InProgress {
        match self.requests.fetch_add(1, Relaxed) {
            0 => self.allowance_s.store(timeout_s, Relaxed),
            _ => drop(self.allowance_s.fetch_max(timeout_s, Relaxed)),
        }
        self.progress();
        InProgress(self.clone())
    }

    pub(super) fn progress(&self) {
        self.quiet_s.store(0, Relaxed);
    }

    fn is_draining(&self) -> bool {
        self.shared.is_draining.load(Relaxed)
    }

    async fn draining(&self) {
        while !self.is_draining() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Returns when the connection has made no progress for too long. One timer for each connection is cheaper than
    /// several for each request.
    async fn stalled(&self) {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            // Two seconds more, so that a request that times out gets its 504 first.
            let idle_max_s = if self.is_draining() { DRAINING_IDLE_MAX_S } else { IDLE_MAX_S };
            let limit = if self.requests.load(Relaxed) == 0 { idle_max_s } else { self.allowance_s.load(Relaxed) + 2 };
            if self.quiet_s.fetch_add(1, Relaxed) >= limit {
                return;
            }
        }
    }
}

impl InProgress {
    pub(super) fn client(&self) -> &Client {
        &self.0
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        self.0.requests.fetch_sub(1, Relaxed);
        self.0.progress();
    }
}

pub(super) async fn serve(
    stream: std::net::TcpStream,
    (door, tls): (Door, Option<TlsAcceptor>),
    shared: Arc<Shared>,
    pool: Arc<Pool>,
    slot: OwnedSemaphorePermit,
) -> io::Result<()> {
    let stream = TcpStream::from_std(stream)?;
    let address = stream.peer_addr()?.ip().to_canonical();
    let client = Arc::new(Client {
        shared,
        pool,
        address,
        forwarded_for: address.to_string().try_into().map_err(io::Error::other)?,
        forwarded_port: stream.local_addr()?.port().into(),
        door,
        requests: AtomicU32::new(0),
        quiet_s: AtomicU32::new(0),
        allowance_s: AtomicU32::new(0),
        _slot: slot,
    });
    match tls {
        Some(acceptor) => {
            let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await??;
            let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
            Box::pin(serve_http(stream, is_http2, client)).await
        }
        None => {
            let mut start = [0; 3];
            let size = tokio::time::timeout(HANDSHAKE_TIMEOUT, stream.peek(&mut start)).await??;
            Box::pin(serve_http(stream, &start[..size] == b"PRI", client)).await
        }
    }
}

async fn serve_http(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    is_http2: bool,
    client: Arc<Client>,
) -> io::Result<()> {
    let own = client.clone();
    let service = hyper::service::service_fn(move |request| {
        let client = own.clone();
        async move {
            let mut response = forward::handle(request, &client).await;
            // Closing an idle connection could cross with the client's next request. This header cannot.
            if client.is_draining() && !is_http2 && response.status() != StatusCode::SWITCHING_PROTOCOLS {
                response.headers_mut().insert(http::header::CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(response)
        }
    });
    let served = async {
        if is_http2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            builder.max_concurrent_streams(STREAMS_MAX).max_header_list_size(HEAD_BYTES_MAX as u32);
            let mut connection = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
            tokio::select! {
                biased;
                served = &mut connection => return served,
                () = client.draining() => connection.as_mut().graceful_shutdown(),
            }
            connection.await
        } else {
            let mut builder = http1::Builder::new();
            builder.max_buf_size(HEAD_BYTES_MAX).header_read_timeout(None);
            builder.serve_connection(TokioIo::new(stream), service).with_upgrades().await
        }
    };
    tokio::select! {
        biased;
        served = served => served.map_err(io::Error::other),
        () = client.stalled() => Err(io::ErrorKind::TimedOut.into()),
    }
}
