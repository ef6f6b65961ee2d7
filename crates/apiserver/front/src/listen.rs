//! Listening: TLS, HTTP/1.1 and HTTP/2 on one port, with the caller's identity attached.

use crate::gathered::Gathered;
use crate::revocable::Revocable;
use authz::Identity;
use axum::Router;
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use pki::{Presented, Standing};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::server::TlsStream;
use tokio_util::task::AbortOnDropHandle;
use tower::Service;

/// A client that does not finish its TLS handshake by then is dropped.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// And one that was refused, when it does not hang up, or sends more than a first request.
const PARTING_MAX: Duration = Duration::from_secs(1);
const PARTING_BYTES_MAX: u64 = 64 * 1024;
/// Connections served at once; more wait in the kernel's queue.
const CONNECTIONS_MAX: u32 = 10_000;
/// Those without a client certificate. Beyond it, the address that has the most loses its oldest.
const UNCERTIFIED_MAX: usize = 7_000;
/// Of an ending process a connection gets this long for the requests under way. Long watches do not end by themselves;
/// clients reconnect elsewhere.
const LAST_ANSWERS_MAX: Duration = Duration::from_millis(300);

/// The caller, as its verified certificate names it; absent when it showed none. An extension of
/// every request.
#[derive(Clone, Debug)]
pub struct Caller(pub Option<Identity>);

/// The address of the caller. An extension of every request.
#[derive(Clone, Copy, Debug)]
pub struct Peer(pub IpAddr);

/// In what pieces a listener's connections take what they are sent. Each connection may keep so much memory.
#[derive(Clone, Copy, Debug)]
pub struct Intake {
    /// Read from the socket at once, where TLS asks for less: it does for 4 KiB at a time.
    read_bytes: usize,
    /// Of an HTTP/2 frame, each of which its sender writes by itself.
    frame_bytes: u32,
}

impl Intake {
    /// Thousands of connections with small requests: nothing is read ahead, and frames are of HTTP/2's default.
    pub const CLIENTS: Intake = Intake { read_bytes: 1, frame_bytes: 16 << 10 };
    /// A few, over which the whole log comes.
    pub const PEERS: Intake = Intake { read_bytes: 64 << 10, frame_bytes: 256 << 10 };
}

/// What ends connections from outside.
#[derive(Clone)]
pub struct Ends {
    /// Turns true when the process stops.
    pub stop: watch::Receiver<bool>,
    /// The address this process is letting go of: another is about to serve at it, and whoever is
    /// connected to us there must hear of the end while we can still say it.
    pub leaving: watch::Receiver<Option<IpAddr>>,
}

impl Ends {
    /// For a listener whose address stays.
    pub fn at_stop(stop: watch::Receiver<bool>) -> Ends {
        Ends { stop, leaving: watch::channel(None).1 }
    }
}

/// What a listener serves, and how.
#[derive(Clone)]
pub struct Served {
    pub router: Router,
    pub intake: Intake,
    /// The threads for requests. The connections of users with a certificate move there. With it, each connection is
    /// also a panic boundary. `None` for the Raft listener.
    pub requests: Option<Handle>,
    /// The threads for image transfers. A connection moves there with its first request to the registry, so that its
    /// encryption delays neither heartbeats nor other requests.
    pub transfers: Option<Handle>,
    /// It must change after the TLS configuration does.
    pub standing: watch::Receiver<Arc<Standing>>,
    /// It runs on the threads for transfers.
    pub other_protocol: Option<Arc<dyn Protocol>>,
}

/// A protocol other than HTTP, for clients with a certificate.
pub trait Protocol: Send + Sync {
    /// Its name in the TLS handshake.
    fn name(&self) -> &[u8];
    /// Sets the options of a connection's socket.
    fn configure(&self, socket: &TcpStream) -> std::io::Result<()>;
    fn serve(self: Arc<Self>, stream: CertifiedStream, client: Arc<Presented>, from: IpAddr) -> BoxFuture<'static, ()>;
}

/// A request extension: the caller's certificate or the cluster's CA expires soon.
#[derive(Clone)]
pub struct ExpiryWarning(pub String);

/// A connection that fails when its certificate is withdrawn.
pub type CertifiedStream = Revocable<Stream>;

/// The start of the paths through which workers transfer the backups of volumes.
const BACKUP_JOBS: &str = "/backups/v1/jobs/";

/// Whether a path belongs to the image registry.
pub fn is_registry_path(path: &str) -> bool {
    path == "/v2" || path.starts_with("/v2/")
}

/// An extension of a request whose connection is served by the listener's own threads.
#[derive(Clone, Copy, Debug)]
pub struct OnListener;

/// An extension of a request whose connection has the certificate of a retired worker.
#[derive(Clone, Copy, Debug)]
pub struct Retired;

/// Spawns the streams of HTTP/2 connections.
#[derive(Clone, Copy)]
struct Streams {
    is_contained: bool,
}

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for Streams {
    fn execute(&self, stream: F) {
        if self.is_contained { crate::spawn(stream) } else { drop(tokio::spawn(stream)) }
    }
}

/// Serves `router` until `ends` says so and every connection has ended. `tls` is watched, so that renewed certificates
/// are used for new connections.
pub async fn serve(listener: TcpListener, tls: watch::Receiver<Arc<ServerConfig>>, served: Served, mut ends: Ends) {
    let slots = Arc::new(tokio::sync::Semaphore::new(CONNECTIONS_MAX as usize));
    let uncertified = fairness::Unauthenticated::new(UNCERTIFIED_MAX);
    loop {
        let slot = slots.clone().acquire_owned().await.expect("the semaphore is never closed");
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = stopped(&mut ends.stop) => {
                drop((listener, slot));
                // Each connection ends soon, and gives its place back.
                drop(slots.acquire_many(CONNECTIONS_MAX).await);
                return;
            }
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Out of file descriptors, or a connection that died in the queue.
                tracing::warn!(%error, "accepting a connection failed");
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };
        let (mut served, ends) = (served.clone(), ends.clone());
        served.standing.mark_unchanged();
        let acceptor = TlsAcceptor::from(tls.borrow().clone());
        let (ticket, uncertified) = (uncertified.accept(peer.ip()), uncertified.clone());
        tokio::spawn(async move {
            let shaking = handshake(stream, peer, acceptor, served.intake, ends.stop.clone());
            let Some(Some(mut stream)) = ticket.unless_displaced(shaking).await else { return };
            let (presented, is_retired) = identify(&stream, &served);
            if let Some(protocol) = served.other_protocol.clone()
                && stream.get_ref().1.alpn_protocol() == Some(protocol.name())
            {
                let Some(client) = presented else { return };
                if let Err(error) = Box::pin(serve_other(protocol, stream, client, served, ends.stop)).await {
                    tracing::debug!(%peer, %error, "connection closed");
                }
                return;
            }
            // Workers' sessions stay here, and so do callers without a certificate, who may be health checks.
            let is_user = presented.as_ref().is_some_and(|presented| presented.identity.node().is_none());
            let moved = if is_user { served.requests.clone() } else { None };
            if let Some(Err(error)) = moved.as_ref().map(|runtime| register(&mut stream, runtime)) {
                return tracing::warn!(%peer, %error, "cannot move a connection to the request threads");
            }
            let is_contained = served.requests.is_some();
            let on_listener = is_contained && moved.is_none();
            let ticket = if presented.is_none() { Some(uncertified.accept(peer.ip())) } else { None };
            let displaced = async {
                match ticket {
                    Some(ticket) => drop(ticket.unless_displaced(std::future::pending::<()>()).await),
                    None => std::future::pending().await,
                }
            };
            let serving = async move {
                let (_slot, mut leaving) = (slot, ends.leaving);
                // A listener of both families shows an IPv4 address mapped into IPv6.
                let own = stream.get_ref().0.get_ref().local_addr().map(|address| address.ip().to_canonical()).ok();
                let (transfers, is_transferring) = (served.transfers.clone(), Arc::new(Notify::new()));
                let client =
                    Client { peer, presented, is_retired, on_listener, is_transferring: is_transferring.clone() };
                let connection = connection(stream, client, served, ends.stop);
                tokio::select! {
                    () = move_when(&is_transferring, transfers, Box::pin(connection)) => {}
                    () = left(&mut leaving, own) => tracing::debug!(%peer, "address is moving; connection closed"),
                    () = displaced => tracing::debug!(%peer, "too many connections without a certificate; closed one"),
                }
            };
            match moved {
                Some(runtime) => drop(runtime.spawn(crate::contained(Box::pin(serving)))),
                None if is_contained => crate::contained(Box::pin(serving)).await,
                None => Box::pin(serving).await,
            }
        });
    }
}

type Stream = TlsStream<BufReader<TcpStream>>;

/// The client's certificate, and whether it is a retired worker's.
fn identify(stream: &Stream, served: &Served) -> (Option<Arc<Presented>>, bool) {
    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let Some(presented) = certificate.and_then(|der| Presented::parse(der).ok()) else { return (None, false) };
    let standing = served.standing.borrow();
    let is_retired = standing.is_retired(&presented);
    // The holder of a revoked certificate is anonymous, and gets the status 401.
    (if standing.is_revoked(&presented) { None } else { Some(Arc::new(presented)) }, is_retired)
}

/// The other end of a connection.
struct Client {
    peer: SocketAddr,
    presented: Option<Arc<Presented>>,
    is_retired: bool,
    on_listener: bool,
    is_transferring: Arc<Notify>,
}

async fn serve_other(
    protocol: Arc<dyn Protocol>,
    mut stream: Stream,
    client: Arc<Presented>,
    served: Served,
    mut stop: watch::Receiver<bool>,
) -> std::io::Result<()> {
    /// One TLS record.
    const READ_BYTES: usize = 17 << 10;
    let (runtime, reader) = (served.transfers.unwrap_or_else(Handle::current), stream.get_mut().0);
    let from = reader.get_ref().peer_addr()?.ip().to_canonical();
    protocol.configure(reader.get_ref())?;
    if reader.buffer().is_empty() {
        *reader = BufReader::with_capacity(
            READ_BYTES,
            TcpStream::from_std(reader.get_ref().as_fd().try_clone_to_owned()?.into())?,
        );
    }
    register(&mut stream, &runtime)?;
    let serving = protocol.serve(Revocable::new(stream, Some(client.clone()), &served.standing), client, from);
    tokio::select! {
        _ = AbortOnDropHandle::new(runtime.spawn(crate::contained(serving))) => Ok(()),
        () = stopped(&mut stop) => Ok(()),
    }
}

/// Runs `work` in this task until `signal`, and then on `runtime`.
async fn move_when(signal: &Notify, runtime: Option<Handle>, mut work: BoxFuture<'static, ()>) {
    let Some(runtime) = runtime else { return work.await };
    tokio::select! {
        biased;
        () = &mut work => {}
        () = signal.notified() => drop(AbortOnDropHandle::new(runtime.spawn(crate::contained(work))).await),
    }
}

/// Makes the threads of `runtime` wait for the socket, which saves a wake-up for each request.
fn register(stream: &mut Stream, runtime: &Handle) -> std::io::Result<()> {
    let (socket, _entered) = (stream.get_mut().0.get_mut(), runtime.enter());
    *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
    Ok(())
}

async fn handshake(
    stream: TcpStream,
    peer: SocketAddr,
    acceptor: TlsAcceptor,
    intake: Intake,
    mut stop: watch::Receiver<bool>,
) -> Option<Stream> {
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%peer, %error, "cannot set TCP_NODELAY");
    }
    let stream = BufReader::with_capacity(intake.read_bytes, stream);
    let handshake = tokio::time::timeout(HANDSHAKE_MAX, acceptor.accept(stream).into_fallible());
    let shaken = tokio::select! {
        shaken = handshake => shaken,
        () = stopped(&mut stop) => return None,
    };
    match shaken {
        Ok(Ok(stream)) => return Some(stream),
        Ok(Err((error, stream))) => {
            tracing::debug!(%peer, %error, "TLS handshake failed");
            part(stream.into_inner()).await;
        }
        Err(_) => tracing::debug!(%peer, "TLS handshake timed out"),
    }
    None
}

async fn connection(stream: Stream, client: Client, served: Served, mut stop: watch::Receiver<bool>) {
    let (Served { router, intake, requests, standing, .. }, peer) = (served, client.peer);
    let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
    let stream = Revocable::new(stream, client.presented.clone(), &standing);
    let warning =
        |user: &Presented| pki::expiry::warning(user, &standing.borrow().bundle, std::time::SystemTime::now());
    let expiry = client.presented.as_deref().and_then(warning).map(ExpiryWarning);
    let service = hyper::service::service_fn(move |mut request: hyper::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(Caller(client.presented.as_ref().map(|presented| presented.identity.clone())));
        if let Some(presented) = &client.presented {
            request.extensions_mut().insert(presented.clone());
        }
        request.extensions_mut().insert(Peer(peer.ip().to_canonical()));
        if let Some(warning) = &expiry {
            request.extensions_mut().insert(warning.clone());
        }
        if client.is_retired {
            request.extensions_mut().insert(Retired);
        }
        if client.on_listener {
            request.extensions_mut().insert(OnListener);
        }
        if is_registry_path(request.uri().path()) || request.uri().path().starts_with(BACKUP_JOBS) {
            client.is_transferring.notify_one();
        }
        router.clone().call(request)
    });
    let mut builder = hyper_util::server::conn::auto::Builder::new(Streams { is_contained: requests.is_some() });
    builder.http2().max_concurrent_streams(1000).keep_alive_interval(Some(Duration::from_secs(10)));
    // A master that was frozen or starved finds many requests given up at once, by as many clients as share
    // a connection. By default the 21st ends it for all of them.
    builder.http2().max_pending_accept_reset_streams(1000);
    builder.http2().max_frame_size(intake.frame_bytes);
    builder.http2().timer(hyper_util::rt::TokioTimer::new());
    builder.http1().timer(hyper_util::rt::TokioTimer::new());
    let stream = Gathered::new(stream, is_http2);
    let serving = builder.serve_connection_with_upgrades(TokioIo::new(stream.clone()), service);
    tokio::pin!(serving);
    tokio::select! {
        result = stream.drive(serving.as_mut()) => {
            if let Err(error) = result {
                tracing::debug!(%peer, %error, "connection closed");
            }
        }
        () = stopped(&mut stop) => {
            serving.as_mut().graceful_shutdown();
            drop(tokio::time::timeout(LAST_ANSWERS_MAX, stream.drive(serving)).await);
        }
    }
}

/// Closes a refused connection so that its client can read why: closed with something unread, the kernel resets it,
/// and the alert that is on its way may be lost with it.
async fn part(mut stream: tokio::net::TcpStream) {
    let parting = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(PARTING_BYTES_MAX), &mut tokio::io::sink()).await
    };
    // A client that is gone, or does not go, has heard what there is to hear.
    drop(tokio::time::timeout(PARTING_MAX, parting).await);
}

/// Returns once the address `own` is being let go of.
async fn left(leaving: &mut watch::Receiver<Option<IpAddr>>, own: Option<IpAddr>) {
    if leaving.wait_for(|address| address.is_some() && *address == own).await.is_err() {
        std::future::pending().await
    }
}

/// Returns once `stop` is true, or its sender is gone.
async fn stopped(stop: &mut watch::Receiver<bool>) {
    drop(stop.wait_for(|stop| *stop).await);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_continues_on_the_other_runtime_after_the_signal() {
        let other = tokio::runtime::Builder::new_multi_thread().worker_threads(1).thread_name("other").build().unwrap();
        let (signal, (sender, threads)) = (Notify::new(), std::sync::mpsc::channel());
        signal.notify_one();
        let work = async move {
            for _ in 0..2 {
                sender.send(std::thread::current().name() == Some("other")).unwrap();
                tokio::task::yield_now().await;
            }
        };
        other.block_on(move_when(&signal, Some(other.handle().clone()), Box::pin(work)));
        assert_eq!(Vec::from_iter(threads), [false, true]);
    }
}
