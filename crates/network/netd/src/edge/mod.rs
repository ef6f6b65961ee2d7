//! The edge process: the DNS server, the ingress proxy and the health check ports of a node.
//!
//! It outlives its worker, and then serves its last state. Each worker starts a new one, which takes over the listening
//! sockets. The older process finishes its open connections and exits.

mod link;

pub use link::Counters;
pub(crate) use link::Link;
pub use proxy::awaited;

use crate::{dns, health};
use ipnet::IpNet;
use netplan::routes::Routes;
use netplan::{Changes, HealthCheck, interned};
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use objects::network::StubDomains;
use proxy::counts::Counts;
use proxy::listeners::sockets;
use proxy::{Ports, Proxy};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write};
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;

/// In the worker's run directory. A client sends one of the three bytes below.
const SOCKET: &str = "edge.sock";
const SEND_SOCKETS: u8 = b'S';
/// Follows `SEND_SOCKETS` on the same connection, once the successor is serving.
const DRAIN: u8 = b'D';
const SEND_COUNTS: u8 = b'C';

/// For one exchange on `SOCKET`.
const EXCHANGE_MAX: Duration = Duration::from_secs(10);
/// A process that takes longer to pass on its sockets is killed.
const HANDOVER_MAX: Duration = Duration::from_secs(3);
/// A replaced process keeps a download or a WebSocket open for this long.
const DRAIN_MAX: Duration = Duration::from_secs(3_600);
/// Longer than a health check can take.
const DRAIN_POLL: Duration = Duration::from_millis(2_100);

static IS_DRAINING: AtomicBool = AtomicBool::new(false);

/// The settings of the servers, which every update repeats.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) ports: Ports,
    pub(crate) resolv_conf: PathBuf,
    pub(crate) access_log: PathBuf,
    pub(crate) dns: Option<IpAddr>,
    pub(crate) networks: Vec<IpNet>,
    pub(crate) stub_domains: StubDomains,
    /// The namespace of each local pod, by address.
    pub(crate) namespaces: std::collections::BTreeMap<IpAddr, String>,
    pub(crate) suspects: netplan::suspicion::Suspects,
}

/// A worker sends these to its own edge process only, so the encoding can change between versions. `None` in
/// the place of an update is a ping.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Update {
    pub(crate) settings: Settings,
    pub(crate) records: Changes<netplan::dns::Key, Vec<netplan::dns::Record>>,
    pub(crate) health: Changes<u16, HealthCheck>,
    /// Without the shards that an earlier update has brought.
    pub(crate) routes: Option<Routes>,
}

/// The response to an `Update`, once it is in effect.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(crate) problems: Vec<String>,
    pub(crate) open_ports: std::collections::BTreeSet<u16>,
}

/// A message is its length and its content.
async fn write_message(stream: &mut tokio::net::UnixStream, message: &impl Serialize) -> io::Result<()> {
    let bytes = interned::encode(message).map_err(io::Error::other)?;
    stream.write_u32(u32::try_from(bytes.len()).map_err(io::Error::other)?).await?;
    stream.write_all(&bytes).await
}

async fn read_message<T: DeserializeOwned>(stream: &mut tokio::net::UnixStream) -> io::Result<T> {
    let mut bytes = vec![0; stream.read_u32().await? as usize];
    stream.read_exact(&mut bytes).await?;
    interned::decode(&bytes).map_err(io::Error::other)
}

fn connect(run_dir: &Path, command: u8, within: Duration) -> io::Result<UnixStream> {
    let mut stream = UnixStream::connect(run_dir.join(SOCKET))?;
    stream.set_read_timeout(Some(within))?;
    stream.write_all(&[command])?;
    Ok(stream)
}

/// Whether an edge process serves for the worker with this run directory.
pub fn is_running(run_dir: &Path) -> bool {
    UnixStream::connect(run_dir.join(SOCKET)).is_ok()
}

/// Asks the edge process to close its listening sockets, finish its connections and exit.
pub fn retire(run_dir: &Path) -> io::Result<()> {
    connect(run_dir, DRAIN, EXCHANGE_MAX).map(drop)
}

struct Servers {
    dns: dns::Server,
    proxy: Proxy,
    health: health::Servers,
}

impl Servers {
    fn apply(&mut self, Update { settings, records, health, routes }: Update) -> Outcome {
        self.proxy.set_suspects(settings.suspects);
        self.dns.set_networks(settings.networks);
        self.dns.set_namespaces(settings.namespaces);
        self.dns.set_stubs(settings.stub_domains);
        self.dns.update(records);
        self.health.update(health);
        let routes = routes.map(|routes| Arc::new(routes.with_known(&self.proxy.routes())));
        let mut of_proxy = routes.map(|routes| self.proxy.set_routes(routes)).unwrap_or_default();
        let mut problems = Vec::new();
        problems.extend(self.dns.listen(settings.dns).err());
        self.dns.read_upstreams();
        of_proxy.extend(self.proxy.listen());
        problems.extend(self.health.listen());
        let problems = problems.iter().map(ToString::to_string).chain(of_proxy.iter().map(ToString::to_string));
        Outcome { problems: problems.collect(), open_ports: self.proxy.open_ports() }
    }

    async fn drain(mut self) {
        IS_DRAINING.store(true, Ordering::Relaxed);
        self.dns.drain();
        self.proxy.drain();
        drop(self.health);
        loop {
            tokio::time::sleep(DRAIN_POLL).await;
            if self.dns.is_idle() && self.proxy.is_idle() {
                return;
            }
        }
    }
}

/// Receives the sockets of the running edge process, if there is one. One that does not respond is killed.
fn inherit(run_dir: &Path) -> Option<UnixStream> {
    let previous = connect(run_dir, SEND_SOCKETS, HANDOVER_MAX).ok()?;
    let Err(error) = sockets::receive(&previous) else { return Some(previous) };
    tracing::warn!(%error, "the previous edge process did not pass on its sockets; killing it");
    let pid = getsockopt(&previous, PeerCredentials).ok().map(|peer| peer.pid()).filter(|pid| *pid > 0)?;
    kill(nix::unistd::Pid::from_raw(pid), Signal::SIGKILL).ok();
    // Its ports are free once it has closed all its files, of which this connection is one.
    (&previous).read_exact(&mut [0]).ok();
    std::thread::sleep(Duration::from_millis(100));
    None
}

fn respond(mut client: UnixStream, counts: &Counts, replaced: &Notify) -> io::Result<()> {
    let mut command = [0];
    client.set_read_timeout(Some(EXCHANGE_MAX))?;
    client.set_write_timeout(Some(EXCHANGE_MAX))?;
    while client.read(&mut command)? == 1 {
        match command {
            [SEND_SOCKETS] => {
                sockets::send(&client)?;
                // The successor may load many certificates. If it exits, the connection closes.
                client.set_read_timeout(None)?;
            }
            [DRAIN] => {
                replaced.notify_one();
                std::thread::sleep(EXCHANGE_MAX);
                // The main thread hangs, and the DNS thread would go on answering from a stale zone.
                if !IS_DRAINING.load(Ordering::Relaxed) {
                    kill(nix::unistd::Pid::this(), Signal::SIGKILL)?;
                }
            }
            [SEND_COUNTS] => return client.write_all(&postcard::to_vec(&counts.all()).map_err(io::Error::other)?),
            _ => break,
        }
    }
    Ok(())
}

/// Takes the place of the previous process on `SOCKET`.
fn bind(run_dir: &Path) -> io::Result<UnixListener> {
    let temporary = run_dir.join(format!("edge-{}.sock", std::process::id()));
    drop(std::fs::remove_file(&temporary));
    let listener = UnixListener::bind(&temporary)?;
    std::fs::set_permissions(&temporary, std::fs::Permissions::from_mode(0o600))?;
    std::fs::rename(temporary, run_dir.join(SOCKET))?;
    Ok(listener)
}

fn listen(run_dir: &Path, counts: Arc<Counts>, replaced: Arc<Notify>) -> io::Result<()> {
    let listener = bind(run_dir)?;
    let serve = move || {
        for client in listener.incoming() {
            let (counts, replaced) = (counts.clone(), replaced.clone());
            match client {
                Ok(client) => drop(std::thread::Builder::new().spawn(move || respond(client, &counts, &replaced))),
                Err(_) => std::thread::sleep(DRAIN_POLL),
            }
        }
    };
    std::thread::Builder::new().name("handover".into()).spawn(serve).map(drop)
}

/// The body of `balsa edge`. Its standard input is a socket to its worker.
pub async fn run(run_dir: &Path) -> io::Result<()> {
    let worker = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    worker.set_nonblocking(true)?;
    let mut worker = tokio::net::UnixStream::from_std(worker)?;
    let first = read_message::<Option<Update>>(&mut worker).await?.ok_or(io::ErrorKind::InvalidData)?;
    let (dns, proxy) = (dns::Server::new(first.settings.resolv_conf.clone()), Proxy::new(first.settings.ports));
    awaited::send_to(run_dir)?;
    proxy.log_to(first.settings.access_log.clone());
    let (mut servers, replaced) = (Servers { dns, proxy, health: health::Servers::default() }, Arc::new(Notify::new()));
    let previous = inherit(run_dir);
    let mut outcome = Some(servers.apply(first));
    sockets::close_unused();
    listen(run_dir, servers.proxy.counts(), replaced.clone())?;
    // A process that has exited needs no draining.
    drop(previous.map(|mut previous| previous.write_all(&[DRAIN])));
    let following = async {
        while write_message(&mut worker, &outcome).await.is_ok()
            && let Ok(update) = read_message::<Option<Update>>(&mut worker).await
        {
            if update.is_none() {
                servers.proxy.ping().await;
            }
            outcome = update.map(|update| servers.apply(update));
        }
        // No probe would end a suspicion.
        servers.proxy.set_suspects(Default::default());
        tracing::info!("the worker has exited; DNS and Ingress keep their last state");
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = following => {}
        () = replaced.notified() => {}
    }
    if tokio::time::timeout(DRAIN_MAX, servers.drain()).await.is_err() {
        tracing::warn!("closing the last connections of a replaced edge process");
    }
    Ok(())
}
