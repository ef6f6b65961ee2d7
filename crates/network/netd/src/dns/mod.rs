//! The DNS server of a worker: authoritative for the cluster's zone, and a caching forwarder for all other names.
//!
//! UDP queries are handled on one thread, which responds to a repeated query from a table of encoded responses.

mod forward;
mod respond;
#[cfg(test)]
mod tests;

use crate::resolv::Resolver;
use crate::{Error, Task, failed};
use forward::Forwarder;
use ipnet::IpNet;
use netplan::dns::{Key, Record, Zone};
use netplan::{Changes, DNS_PORT};
use parking_lot::RwLock;
use proxy::listeners::{self, sockets};
use respond::{Decision, Transport};
use socket2::{Domain, Socket, Type};
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;

/// A longer query is cut off, and rejected as malformed.
const QUERY_BYTES_MAX: usize = 1_232;
/// One namespace can have half of them.
const TCP_CONNECTIONS_MAX: usize = 512;
/// A TCP client must send each query, and read each response, within this time.
const TCP_TIMEOUT: Duration = Duration::from_secs(10);
/// Encoded responses are reused for this long, so a TTL is at most one second too high.
const REUSE: Duration = Duration::from_secs(1);
const REUSED_MAX: usize = 8_192;
/// The receive buffer holds a burst of a few thousand queries.
const RECEIVE_BUFFER_BYTES: usize = 1 << 20;

#[derive(Default)]
struct State {
    zone: RwLock<Zone>,
    /// Rises with every change to the zone.
    generation: AtomicU64,
    forwarder: Forwarder,
    namespaces: RwLock<BTreeMap<IpAddr, String>>,
    /// Another process has taken over, so a TCP connection is closed after its next response.
    is_draining: AtomicBool,
}

impl State {
    /// The namespace of a local pod. Any other client is a tenant of its own.
    fn tenant(&self, client: IpAddr) -> String {
        self.namespaces.read().get(&client.to_canonical()).cloned().unwrap_or_else(|| client.to_string())
    }
}

pub(crate) struct Server {
    state: Arc<State>,
    resolv_conf: PathBuf,
    listening: Option<Listening>,
}

struct Listening {
    address: SocketAddr,
    stop: Arc<AtomicBool>,
    _offers: [sockets::Offer; 2],
    _tcp: Task,
}

impl Drop for Listening {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

impl Server {
    pub(crate) fn new(resolv_conf: PathBuf) -> Server {
        Server { state: Arc::default(), resolv_conf, listening: None }
    }

    pub(crate) fn read_upstreams(&self) {
        self.set_upstreams(self.listening.as_ref().map(|listening| listening.address.ip()));
    }

    fn set_upstreams(&self, own: Option<IpAddr>) {
        // A node that uses the cluster's DNS itself must not make the server forward to itself.
        let servers = Resolver::read(&self.resolv_conf).servers.into_iter().filter(|server| Some(*server) != own);
        self.state.forwarder.set_upstreams(servers.map(|server| SocketAddr::new(server, 53)).collect());
    }

    pub(crate) fn set_networks(&self, networks: Vec<IpNet>) {
        self.state.zone.write().networks = networks;
    }

    pub(crate) fn set_namespaces(&self, namespaces: BTreeMap<IpAddr, String>) {
        *self.state.namespaces.write() = namespaces;
    }

    pub(crate) fn set_stubs(&self, stubs: objects::network::StubDomains) {
        self.state.forwarder.set_stubs(stubs);
    }

    pub(crate) fn update(&self, changes: Changes<Key, Vec<Record>>) {
        if !changes.is_empty() {
            self.state.zone.write().apply(changes);
            self.state.generation.fetch_add(1, Ordering::Release);
        }
    }

    /// Stops receiving queries, and responds to those that were received.
    pub(crate) fn drain(&mut self) {
        self.listening = None;
        self.state.is_draining.store(true, Ordering::Relaxed);
    }

    /// Whether no thread or task of the server is left.
    pub(crate) fn is_idle(&self) -> bool {
        Arc::strong_count(&self.state) == 1
    }

    /// Listens at `address`, unless the server already does.
    pub(crate) fn listen(&mut self, address: Option<IpAddr>) -> Result<(), Error> {
        let address = address.map(|address| SocketAddr::new(address, DNS_PORT));
        if address != self.listening.as_ref().map(|listening| listening.address) {
            self.listening = None;
            if let Some(address) = address {
                // An inherited socket has queries at once.
                self.set_upstreams(Some(address.ip()));
                self.listening = Some(start(&self.state, address).map_err(failed(format!("serve DNS at {address}")))?);
            }
        }
        Ok(())
    }
}

fn bind_tcp(address: SocketAddr) -> io::Result<Socket> {
    let tcp = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
    tcp.set_reuse_address(true)?;
    tcp.bind(&address.into())?;
    tcp.listen(TCP_CONNECTIONS_MAX as i32)?;
    Ok(tcp)
}

fn start(state: &Arc<State>, address: SocketAddr) -> io::Result<Listening> {
    let tcp = sockets::take(Type::STREAM, |own| own == address).map_or_else(|| bind_tcp(address), Ok)?;
    let tcp = TcpListener::from_std(tcp.into())?;
    let address = tcp.local_addr()?;
    let udp = sockets::take(Type::DGRAM, |own| own == address)
        .map_or_else(|| UdpSocket::bind(address), |udp| Ok(udp.into()))?;
    let offers = [sockets::offer(&tcp)?, sockets::offer(&udp)?];
    socket2::SockRef::from(&udp).set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
    // The thread looks at `stop` at least this often.
    udp.set_read_timeout(Some(Duration::from_secs(2)))?;
    let stop = Arc::new(AtomicBool::new(false));
    let (shared, stopped, runtime) = (state.clone(), stop.clone(), Handle::current());
    std::thread::Builder::new()
        .name("dns".into())
        .spawn(move || serve_udp(&shared, &Arc::new(udp), &stopped, &runtime))?;
    Ok(Listening { address, stop, _offers: offers, _tcp: Task::spawn(serve_tcp(state.clone(), tcp)) })
}

fn serve_udp(state: &Arc<State>, socket: &Arc<UdpSocket>, stop: &AtomicBool, runtime: &Handle) {
    // By the bytes of a query after its id.
    let mut reusable: HashMap<Box<[u8]>, Vec<u8>> = HashMap::new();
    let (mut generation, mut cleared) = (0, Instant::now());
    let mut buffer = [0; QUERY_BYTES_MAX];
    while !stop.load(Ordering::Relaxed) {
        let Ok((size, client)) = socket.recv_from(&mut buffer) else { continue };
        let Some((id, rest)) = buffer[..size].split_first_chunk::<2>() else { continue };
        let current = state.generation.load(Ordering::Acquire);
        if current != generation || cleared.elapsed() >= REUSE {
            reusable.clear();
            (generation, cleared) = (current, Instant::now());
        }
        // A client that cannot be reached asks again, so send errors are ignored.
        if let Some(response) = reusable.get_mut(rest) {
            response[..2].copy_from_slice(id);
            drop(socket.send_to(response, client));
            continue;
        }
        let decide = || respond::decide(state, &buffer[..size], Transport::Udp, client.ip());
        match stdx::contain::run(stdx::contain::Unit::Connection, decide).unwrap_or(Decision::Ignore) {
            Decision::Ignore => {}
            Decision::Respond { bytes, is_reusable } => {
                drop(socket.send_to(&bytes, client));
                if is_reusable && reusable.len() < REUSED_MAX {
                    reusable.insert(rest.into(), bytes);
                }
            }
            Decision::Forward(pending) => {
                let (state, socket) = (state.clone(), socket.clone());
                runtime.spawn(listeners::boundary::contained(async move {
                    let response = pending.resolve(&state).await;
                    drop(socket2::SockRef::from(&*socket).send_to_with_flags(
                        &response,
                        &client.into(),
                        nix::libc::MSG_DONTWAIT,
                    ));
                }));
            }
        }
    }
}

async fn serve_tcp(state: Arc<State>, listener: TcpListener) {
    let slots = fairness::Slots::new(TCP_CONNECTIONS_MAX, 1);
    loop {
        match listener.accept().await {
            Ok((stream, client)) => {
                let Some(slot) = slots.try_take(state.tenant(client.ip())) else { continue };
                let serving = tcp_connection(state.clone(), stream, client.ip());
                listeners::boundary::spawn(async move { (serving.await, slot).0 });
            }
            Err(_) => tokio::time::sleep(REUSE).await,
        }
    }
}

/// Reads one message that follows its length.
async fn read_message(stream: &mut TcpStream, bytes_max: usize) -> io::Result<Vec<u8>> {
    let length = usize::from(stream.read_u16().await?);
    if length > bytes_max {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut message = vec![0; length];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

async fn write_message(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}

async fn tcp_connection(state: Arc<State>, mut stream: TcpStream, client: IpAddr) -> io::Result<()> {
    loop {
        let query = tokio::time::timeout(TCP_TIMEOUT, read_message(&mut stream, QUERY_BYTES_MAX)).await??;
        let response = match respond::decide(&state, &query, Transport::Tcp, client) {
            Decision::Ignore => return Ok(()),
            Decision::Respond { bytes, .. } => bytes,
            Decision::Forward(pending) => pending.resolve(&state).await,
        };
        tokio::time::timeout(TCP_TIMEOUT, write_message(&mut stream, &response)).await??;
        if state.is_draining.load(Ordering::Relaxed) {
            return Ok(());
        }
    }
}
