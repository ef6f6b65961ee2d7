//! The ingress proxy: listens while the cluster has an Ingress or a Gateway, and spreads connections over its own threads.
//!
//! Each thread has its own runtime and pool of backend connections, so a request never crosses threads.

mod body;
mod connection;
pub mod counts;
mod filters;
mod forward;
mod headers;
mod pool;
#[cfg(test)]
mod tests;
mod tls;

use crate::edge::sockets;
use crate::{Error, Task, failed};
use netplan::routes::Routes;
use parking_lot::RwLock;
use pool::Pool;
use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, Type};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};

/// Client connections at one time. Further ones wait in the listen queue.
const CONNECTIONS_MAX: usize = 8_192;
const BACKLOG: i32 = 4_096;
const THREADS_MAX: usize = 8;

/// The ports of the proxy on every address of the node; 0 disables one.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Ports {
    pub http_port: u16,
    pub https_port: u16,
}

impl Default for Ports {
    fn default() -> Ports {
        Ports { http_port: 80, https_port: 443 }
    }
}

#[derive(Default)]
struct Shared {
    routes: RwLock<Arc<Routes>>,
    certificates: Arc<tls::Certificates>,
    counts: Arc<counts::Counts>,
    /// Another process has taken over, so clients are asked to connect again.
    is_draining: AtomicBool,
}

/// One thread of the proxy. It stops when this is dropped.
struct Lane {
    runtime: Handle,
    pool: Arc<Pool>,
    _stop: oneshot::Sender<()>,
}

pub(crate) struct Proxy {
    ports: Ports,
    shared: Arc<Shared>,
    lanes: Arc<[Lane]>,
    slots: Arc<Semaphore>,
    listeners: BTreeMap<Door, Task>,
}

/// A port as Gateways name it. The ports 80 and 443 stand for the configured ones, which also serve Ingresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Door {
    port: u16,
    is_tls: bool,
}

impl Door {
    const INGRESS: [Door; 2] = [Door { port: 80, is_tls: false }, Door { port: 443, is_tls: true }];
}

/// Listens on a port of every address, in both families where the machine has IPv6.
pub(crate) fn bind(port: u16) -> io::Result<TcpListener> {
    if let Some(socket) = sockets::take(Type::STREAM, |own| own.port() == port && own.ip().is_unspecified()) {
        return TcpListener::from_std(socket.into());
    }
    let (socket, address) = match Socket::new(Domain::IPV6, Type::STREAM.nonblocking(), None) {
        Ok(socket) => {
            socket.set_only_v6(false)?;
            (socket, SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)))
        }
        Err(_) => (Socket::new(Domain::IPV4, Type::STREAM.nonblocking(), None)?, (Ipv4Addr::UNSPECIFIED, port).into()),
    };
    socket.set_reuse_address(true)?;
    // Accepted connections inherit these options.
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&socket2::TcpKeepalive::new().with_time(Duration::from_secs(60)))?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

impl Lane {
    fn start() -> io::Result<Lane> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (handle, pool) = (runtime.handle().clone(), Arc::<Pool>::default());
        let (stop, stopped) = oneshot::channel();
        runtime.spawn(pool.clone().close_idle());
        std::thread::Builder::new().name("ingress".into()).spawn(move || runtime.block_on(stopped))?;
        Ok(Lane { runtime: handle, pool, _stop: stop })
    }
}

impl Proxy {
    pub(crate) fn new(ports: Ports) -> Proxy {
        let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        Proxy { ports, shared: Arc::default(), lanes: Arc::new([]), slots, listeners: BTreeMap::new() }
    }

    pub(crate) fn counts(&self) -> Arc<counts::Counts> {
        self.shared.counts.clone()
    }

    /// Stops accepting connections, and lets the open ones finish.
    pub(crate) fn drain(&mut self) {
        self.listeners.clear();
        self.shared.is_draining.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.slots.available_permits() == CONNECTIONS_MAX
    }

    /// Switches to new routes, and returns the certificates that cannot be used.
    pub(crate) fn set_routes(&mut self, routes: Arc<Routes>) -> Vec<Error> {
        let problems = self.shared.certificates.load(&routes);
        self.shared.counts.retain(&routes);
        *self.shared.routes.write() = routes;
        problems
    }

    /// Opens the ports that Ingresses and Gateways need, and closes the others. Returns the failures.
    pub(crate) fn listen(&mut self) -> Vec<Error> {
        let routes = self.shared.routes.read().clone();
        let gateways = routes.gateways.iter().map(|(port, listeners)| Door { port: *port, is_tls: listeners.is_tls });
        let wanted: BTreeSet<Door> =
            Door::INGRESS.into_iter().filter(|_| routes.has_ingresses).chain(gateways).collect();
        self.listeners.retain(|door, _| wanted.contains(door));
        let mut problems = Vec::new();
        for door in wanted {
            let port = match door.port {
                80 => self.ports.http_port,
                443 => self.ports.https_port,
                port => port,
            };
            if port != 0 && !self.listeners.contains_key(&door) {
                let action = match Door::INGRESS.contains(&door) {
                    true => format!("serve Ingresses on port {port} (see `ingress` in the worker's configuration)"),
                    false => format!("serve a Gateway on port {port}"),
                };
                match bind(port).and_then(|listener| self.serve(listener, door)) {
                    Ok(task) => drop(self.listeners.insert(door, task)),
                    Err(error) => problems.push(failed(action)(error)),
                }
            }
        }
        problems
    }

    fn serve(&mut self, listener: TcpListener, door: Door) -> io::Result<Task> {
        if self.lanes.is_empty() {
            let n_threads = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
            self.lanes = (0..n_threads).map(|_| Lane::start()).collect::<io::Result<_>>()?;
        }
        let tls = door.is_tls.then(|| tls::acceptor(self.shared.certificates.clone(), door)).transpose()?;
        let (shared, lanes, slots) = (self.shared.clone(), self.lanes.clone(), self.slots.clone());
        let offer = sockets::offer(&listener)?;
        Ok(Task::spawn(async move {
            let _offer = offer;
            for lane in lanes.iter().cycle() {
                let Ok(slot) = slots.clone().acquire_owned().await else { return };
                match listener.accept().await.and_then(|(stream, _)| stream.into_std()) {
                    Ok(stream) => drop(lane.runtime.spawn(connection::serve(
                        stream,
                        (door, tls.clone()),
                        shared.clone(),
                        lane.pool.clone(),
                        slot,
                    ))),
                    Err(error) => {
                        tracing::warn!(%error, "the ingress proxy cannot accept a connection");
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                }
            }
        }))
    }
}
