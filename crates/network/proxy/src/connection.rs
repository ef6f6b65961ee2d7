//! One client connection of the proxy, and the limits that a slow or silent client meets.

use super::pool::Pool;
use super::small_writes::Joining;
use super::{Door, Shared, forward, proxy_protocol, streams, targets, tls};
use crate::listeners;
use compact_str::CompactString;
use edge_config::options::ClientAuth;
use fairness::Slot;
use http::{HeaderValue, StatusCode};
use hyper::server::conn::{http1, http2};
use hyper_util::rt::TokioIo;
use netplan::gateway::{Incoming, Protocol};
use netplan::routes::Routes;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// For the TLS handshake, or the first byte without TLS.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection without a request in progress must deliver the complete head of the next one within this time.
pub(super) const IDLE_MAX_S: u32 = 30;
/// The same after another process has taken over, because the routes of this one do not change any more.
const DRAINING_IDLE_MAX_S: u32 = 10;
pub(super) const HEAD_BYTES_MAX: usize = 64 << 10;
/// Header lines in an HTTP/1.1 request or response. hyper prepares this many slots for every message.
pub(super) const HEADERS_MAX: usize = 256;
const STREAMS_MAX: u32 = 256;

/// What the requests of one connection share.
pub(super) struct Client {
    pub(super) shared: Arc<Shared>,
    pub(super) pool: Arc<Pool>,
    pub(super) address: IpAddr,
    pub(super) forwarded_for: HeaderValue,
    pub(super) forwarded_port: HeaderValue,
    pub(super) door: Door,
    /// The port that a redirect without a scheme leads to.
    pub(super) public_port: u16,
    /// Empty without TLS or without SNI.
    pub(super) server_name: String,
    /// The check that the TLS handshake applied, and the client's certificate.
    pub(super) client_auth: Option<Arc<ClientAuth>>,
    pub(super) certificate: Option<rustls_pki_types::CertificateDer<'static>>,
    /// Requests in progress.
    requests: AtomicU32,
    /// Seconds since a request began or ended, or a piece of a body passed.
    quiet_s: AtomicU32,
    /// The longest timeout of the requests in progress.
    allowance_s: AtomicU32,
    /// Of the namespace of the latest route.
    namespace_slot: Mutex<Option<Slot<CompactString>>>,
    _slot: Slot<IpAddr>,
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

    /// Counts the connection for the namespace of a route. Returns false if that namespace has its share.
    pub(super) fn count_for(&self, namespace: &CompactString) -> bool {
        let mut slot = self.namespace_slot.lock();
        if slot.as_ref().is_none_or(|slot| slot.tenant() != namespace) {
            *slot = self.shared.shares.connections.try_take(namespace.clone());
        }
        slot.is_some()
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
    port: u16,
    shared: Arc<Shared>,
    pool: Arc<Pool>,
    slot: Slot<IpAddr>,
) -> io::Result<()> {
    let mut stream = TcpStream::from_std(stream)?;
    let (mut address, routes) = (stream.peer_addr()?.ip().to_canonical(), shared.routes.read().clone());
    if routes.settings.proxy_protocol && routes.settings.trusts(address) {
        let source = tokio::time::timeout(HANDSHAKE_TIMEOUT, proxy_protocol::read(&mut stream)).await??;
        address = source.unwrap_or(address).to_canonical();
    }
    let gateway = routes.gateways.get(&port);
    let own_port = gateway.and_then(|gateway| gateway.public_port);
    let is_tcp = gateway.is_some_and(|gateway| gateway.is_tcp);
    let client = Client {
        shared,
        pool,
        address,
        forwarded_for: address.to_string().try_into().map_err(io::Error::other)?,
        forwarded_port: own_port.unwrap_or(stream.local_addr()?.port()).into(),
        door: Door { port, is_tls: gateway.map_or(port == 443, |gateway| gateway.is_tls) },
        public_port: own_port.unwrap_or(port),
        server_name: String::new(),
        client_auth: None,
        certificate: None,
        requests: AtomicU32::new(0),
        quiet_s: AtomicU32::new(0),
        allowance_s: AtomicU32::new(0),
        namespace_slot: Mutex::default(),
        _slot: slot,
    };
    if is_tcp {
        let entry = routes.find_rule(port, &Incoming::get("", "/")).cloned();
        drop(routes);
        return Box::pin(streams::relay(stream, &[], entry, &client)).await;
    }
    // A long connection must not keep old routes in memory.
    drop(routes);
    if client.door.is_tls {
        return Box::pin(serve_tls(stream, client)).await;
    }
    let mut start = [0; 3];
    let size = tokio::time::timeout(HANDSHAKE_TIMEOUT, stream.peek(&mut start)).await??;
    Box::pin(serve_http(Joining(stream), &start[..size] == b"PRI", Arc::new(client))).await
}

/// What a TLS connection is for, by its server name.
struct Purpose {
    is_http: bool,
    /// The route of a connection that does not carry HTTP.
    entry: Option<Arc<netplan::gateway::Entry>>,
    client_auth: Option<Arc<ClientAuth>>,
}

fn purpose(routes: &Routes, door: Door, name: &str) -> Purpose {
    let (listener, request) = (routes.listener(door.port, name), Incoming::get(name, "/"));
    let client_auth = listener.and_then(|listener| listener.client_auth.clone());
    let is_shared = Door::INGRESS.contains(&door) && listener.is_none_or(|listener| listener.hostname.is_empty());
    if is_shared && let Some(entry) = routes.passthrough(name) {
        return Purpose { is_http: false, entry: Some(entry.clone()), client_auth: None };
    }
    if listener.is_some_and(|listener| listener.protocol == Protocol::Tls) {
        let entry = routes.find_rule(door.port, &request).cloned();
        if entry.is_some() || !is_shared {
            return Purpose { is_http: false, entry, client_auth };
        }
    }
    let of_ingress = if is_shared { routes.client_auth(name).cloned() } else { None };
    Purpose { is_http: listener.is_some(), entry: None, client_auth: of_ingress.or(client_auth) }
}

async fn serve_tls(mut stream: TcpStream, mut client: Client) -> io::Result<()> {
    let (accepted, hello) = tokio::time::timeout(HANDSHAKE_TIMEOUT, tls::read_hello(&mut stream)).await??;
    client.server_name = accepted.client_hello().server_name().unwrap_or("").to_ascii_lowercase();
    let routes = client.shared.routes.read().clone();
    let Purpose { mut is_http, entry, client_auth } = purpose(&routes, client.door, &client.server_name);
    // On the workers' addresses, an unknown name gets a certificate error and not a broken handshake.
    is_http |= routes.listener(client.door.port, &client.server_name).is_none()
        && client.public_port == client.door.port
        && entry.is_none();
    drop(routes);
    if !is_http && entry.as_ref().is_none_or(|entry| entry.is_passthrough) {
        return streams::relay(stream, &hello, entry, &client).await;
    }
    drop(hello);
    let config = tls::config(&client.shared.certificates, client.door, is_http, client_auth.clone())?;
    let handshake = tokio_rustls::StartHandshake::from_parts(accepted, stream).into_stream(config);
    let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await??;
    let session = stream.get_ref().1;
    client.certificate =
        session.peer_certificates().and_then(|chain| chain.first()).map(|leaf| leaf.clone().into_owned());
    client.client_auth = client_auth;
    if !is_http {
        return streams::relay(stream, &[], entry, &client).await;
    }
    let is_http2 = session.alpn_protocol() == Some(b"h2");
    serve_http(stream, is_http2, Arc::new(client)).await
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
            let mut builder = http2::Builder::new(listeners::boundary::Executor);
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
            builder.max_buf_size(HEAD_BYTES_MAX).max_headers(HEADERS_MAX).header_read_timeout(None);
            builder.serve_connection(TokioIo::new(targets::Lenient::new(stream)), service).with_upgrades().await
        }
    };
    tokio::select! {
        biased;
        served = served => served.map_err(io::Error::other),
        () = client.stalled() => Err(io::ErrorKind::TimedOut.into()),
    }
}
