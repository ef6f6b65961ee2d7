//! The ingress proxy: listens while the cluster has an Ingress or a Gateway, and spreads connections over its own threads.
//!
//! Each thread has its own runtime and pool of backend connections, so a request never crosses threads.

mod access;
mod access_log;
pub mod awaited;
mod backend_tls;
mod background;
mod balance;
mod body;
mod call;
mod choice;
mod connection;
mod cors;
pub mod counts;
mod datagrams;
mod dial;
mod exchange;
mod filters;
mod forward;
mod headers;
mod identity;
mod limits;
pub mod listeners;
mod lookup;
mod matcher;
mod passwords;
mod pool;
mod proxy_protocol;
mod resolve;
mod send;
mod small_writes;
mod steering;
mod streams;
mod targets;
#[cfg(test)]
mod tests;
mod tls;

use crate::listeners::{Task, bind, sockets};
use compact_str::CompactString;
use fairness::Slots;
use netplan::routes::Routes;
use parking_lot::RwLock;
use pool::Pool;
use serde::{Deserialize, Serialize};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// One client address can hold 10,240 of them.
const CONNECTIONS_MAX: usize = 12_800;
/// The connections whose latest request went to a route. One namespace can hold 8,192 of them.
const ROUTED_CONNECTIONS_MAX: usize = 10_240;
const CONNECTION_RATIO: usize = 4;
/// For mirrored requests in progress, and for UDP flows. One namespace can hold half of them.
const MIRRORS_MAX: usize = 2_048;
const FLOWS_MAX: usize = 8_192;
const THREADS_MAX: usize = 8;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot {action} on {protocol}port {port}: {source}")]
    Listen { action: &'static str, protocol: &'static str, port: u16, source: io::Error },
    #[error(
        "the TLS Secret of the host {host:?} in namespace {namespace} is not a PEM certificate with its key: {why}"
    )]
    Certificate { host: String, namespace: String, why: String },
}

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

/// The resources of which each namespace has a share.
struct Shares {
    connections: Slots<CompactString>,
    mirrors: Slots<CompactString>,
    flows: Slots<CompactString>,
}

impl Default for Shares {
    fn default() -> Shares {
        Shares {
            connections: Slots::new(ROUTED_CONNECTIONS_MAX, CONNECTION_RATIO),
            mirrors: Slots::new(MIRRORS_MAX, 1),
            flows: Slots::new(FLOWS_MAX, 1),
        }
    }
}

#[derive(Default)]
struct Shared {
    shares: Shares,
    backend_tls: backend_tls::Configs,
    routes: RwLock<Arc<Routes>>,
    certificates: Arc<tls::Certificates>,
    counts: Arc<counts::Counts>,
    balancer: balance::Balancer,
    steering: steering::Steering,
    limiter: limits::Limiter,
    matcher: matcher::Matcher,
    resolver: resolve::Resolver,
    passwords: passwords::Checker,
    access_log: access_log::Log,
    /// Another process has taken over, so clients are asked to connect again.
    is_draining: AtomicBool,
}

/// One thread of the proxy. It stops when this is dropped.
struct Lane {
    runtime: Handle,
    pool: Arc<Pool>,
    _stop: oneshot::Sender<()>,
}

pub struct Proxy {
    ports: Ports,
    shared: Arc<Shared>,
    lanes: Arc<[Lane]>,
    slots: Slots<IpAddr>,
    listeners: BTreeMap<u16, Task>,
    udp_listeners: BTreeMap<u16, Task>,
}

/// A key of `Routes::gateways`. The ports 80 and 443 stand for the configured ones, which also serve Ingresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Door {
    port: u16,
    is_tls: bool,
}

impl Door {
    const INGRESS: [Door; 2] = [Door { port: 80, is_tls: false }, Door { port: 443, is_tls: true }];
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
    pub fn new(ports: Ports) -> Proxy {
        let slots = Slots::new(CONNECTIONS_MAX, CONNECTION_RATIO);
        Proxy {
            ports,
            shared: Arc::default(),
            lanes: Arc::new([]),
            slots,
            listeners: BTreeMap::new(),
            udp_listeners: BTreeMap::new(),
        }
    }

    pub fn log_to(&self, path: std::path::PathBuf) {
        self.shared.access_log.set_path(path);
    }

    pub fn counts(&self) -> Arc<counts::Counts> {
        self.shared.counts.clone()
    }

    /// Stops accepting connections, and lets the open ones finish.
    pub fn drain(&mut self) {
        self.listeners.clear();
        self.udp_listeners.clear();
        self.shared.is_draining.store(true, Ordering::Relaxed);
    }

    pub fn is_idle(&self) -> bool {
        self.slots.is_unused()
    }

    pub fn routes(&self) -> Arc<Routes> {
        self.shared.routes.read().clone()
    }

    /// Switches to new routes, and returns the certificates that cannot be used.
    pub fn set_routes(&mut self, routes: Arc<Routes>) -> Vec<Error> {
        let problems = self.shared.certificates.load(&routes);
        self.shared.counts.retain(&routes);
        *self.shared.routes.write() = routes;
        problems
    }

    /// New requests avoid these addresses. Idempotent requests that wait for one of them are repeated elsewhere.
    pub fn set_suspects(&self, suspects: netplan::suspicion::Suspects) {
        self.shared.steering.set(suspects);
    }

    /// Opens the ports that Ingresses and Gateways need, and closes the others. Returns the failures.
    pub fn listen(&mut self) -> Vec<Error> {
        let routes = self.shared.routes.read().clone();
        let wanted = routes.ports();
        self.listeners.retain(|port, _| wanted.contains(port));
        let mut problems = Vec::new();
        for key in wanted {
            let (port, action) = match key {
                80 => (self.ports.http_port, "serve Ingresses (see `ingress` in the worker's configuration)"),
                443 => (self.ports.https_port, "serve Ingresses (see `ingress` in the worker's configuration)"),
                port => (port, "serve a Gateway"),
            };
            if port != 0 && !self.listeners.contains_key(&key) {
                match bind(port).and_then(|listener| self.serve(listener, key)) {
                    Ok(task) => drop(self.listeners.insert(key, task)),
                    Err(source) => problems.push(Error::Listen { action, protocol: "", port, source }),
                }
            }
        }
        self.udp_listeners.retain(|port, _| routes.udp_gateways.contains_key(port));
        for &port in routes.udp_gateways.keys() {
            if let Entry::Vacant(vacant) = self.udp_listeners.entry(port) {
                match datagrams::listen(port, self.shared.clone()) {
                    Ok(task) => drop(vacant.insert(task)),
                    Err(source) => {
                        problems.push(Error::Listen { action: "serve a Gateway", protocol: "UDP ", port, source })
                    }
                }
            }
        }
        problems
    }

    /// The keys of the TCP and UDP ports that are open.
    pub fn open_ports(&self) -> BTreeSet<u16> {
        self.listeners.keys().chain(self.udp_listeners.keys()).copied().collect()
    }

    /// Returns when each of the proxy's threads has run a task.
    pub async fn ping(&self) {
        for lane in self.lanes.iter() {
            drop(lane.runtime.spawn(async {}).await);
        }
    }

    fn serve(&mut self, listener: TcpListener, port: u16) -> io::Result<Task> {
        if self.lanes.is_empty() {
            let n_threads = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
            self.lanes = (0..n_threads).map(|_| Lane::start()).collect::<io::Result<_>>()?;
        }
        let (shared, lanes, slots) = (self.shared.clone(), self.lanes.clone(), self.slots.clone());
        let offer = sockets::offer(&listener)?;
        Ok(Task::spawn(async move {
            let _offer = offer;
            for lane in lanes.iter().cycle() {
                match listener.accept().await.and_then(|(stream, peer)| Ok((stream.into_std()?, peer))) {
                    Ok((stream, peer)) => {
                        let Some(slot) = slots.try_take(fairness::client_of(peer.ip())) else { continue };
                        let serving = connection::serve(stream, port, shared.clone(), lane.pool.clone(), slot);
                        lane.runtime.spawn(listeners::boundary::contained(Box::pin(serving)));
                    }
                    Err(error) => {
                        tracing::warn!(%error, "the ingress proxy cannot accept a connection");
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                }
            }
        }))
    }
}
