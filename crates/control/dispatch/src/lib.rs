//! The masters' side of the workers: sessions, liveness, status intake, and the relay of log and
//! exec streams.

pub mod addresses;
mod assigned;
mod barrier;
mod blobs;
mod canaries;
mod evicted;
mod feed;
mod floor;
mod intake;
mod leases;
mod liveness;
mod node_status;
mod pushed_names;
pub mod rehearsal;
mod relay;
mod router;
mod session;
mod settling;
mod succession;
mod suspicion;
#[cfg(test)]
mod tests;
mod tokens;
mod tunnels;
mod usage;
pub mod volumes;

pub use intake::BOOT_ID;
pub use liveness::{Liveness, PULSE_EVERY};
pub use relay::{RelayService, ask, ask_probe, ask_settled, ask_usage};
pub use session::DispatchService;
pub use succession::Holder;

use api::WorkerCall;
use async_trait::async_trait;
use front::workers::{FRAMES_MAX, Frame, WorkerStream, Workers};
use objects::{Revision, Status};
use parking_lot::Mutex;
use protos::dispatch as pb;
use protos::dispatch::to_worker;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use store::Store;
use tokio::sync::{Notify, mpsc, oneshot};

/// A worker that is asked for a stream opens it within this.
const STREAM_OPEN_MAX: Duration = Duration::from_secs(5);
/// How long a request waits for a worker without a session, which may be moving to another master.
const RECONNECT_WAIT_MAX: Duration = Duration::from_secs(3);
const RECONNECT_POLL: Duration = Duration::from_millis(100);
/// Messages waiting for one worker; a session that lets more pile up is ended, and begins anew.
pub(crate) const DOWN_MAX: usize = 256;

type Down = mpsc::Sender<Result<pb::ToWorker, tonic::Status>>;

/// Finds the peer masters to ask for sessions they hold.
#[async_trait]
pub trait Peers: Send + Sync + 'static {
    async fn relay(&self, call: &WorkerCall, open: pb::OpenStream) -> Option<Result<WorkerStream, Status>>;
    /// The nodes with a session on another master that have applied the feed up to `revision`.
    async fn settled(&self, revision: Revision) -> Vec<String>;
    /// The highest result of `Hub::probe_here` on the other masters that respond.
    async fn probe(&self, node: &str, boot_id: &str) -> Holder;
    /// Whether the node's worker returns a probe of another master in time. It does not wait for a dead master.
    async fn responds(&self, node: &str, within: Duration) -> bool;
}

#[derive(Clone)]
struct Session {
    number: u64,
    down: Down,
    probes: succession::Probes,
}

/// The sessions this master holds.
pub struct Hub {
    sessions: Mutex<BTreeMap<String, Session>>,
    /// Streams asked for and not yet opened, by id, with the node that is to open each.
    waiting: Mutex<BTreeMap<String, (String, oneshot::Sender<WorkerStream>)>>,
    next: AtomicU64,
    pub liveness: Arc<Liveness>,
    pub usage: usage::Usage,
    peers: Mutex<Option<Arc<dyn Peers>>>,
    router: Mutex<router::Router>,
    /// Notified when a session is added to the router.
    joined: Notify,
    /// Held while this master gives a node a subnet through the ConfigMap.
    allocating: tokio::sync::Mutex<()>,
}

impl Hub {
    pub fn new(liveness: Arc<Liveness>) -> Arc<Hub> {
        Arc::new(Hub {
            sessions: Mutex::default(),
            waiting: Mutex::default(),
            next: AtomicU64::new(1),
            liveness,
            usage: usage::Usage::default(),
            peers: Mutex::default(),
            router: Mutex::default(),
            joined: Notify::new(),
            allocating: tokio::sync::Mutex::default(),
        })
    }

    pub fn n_sessions(&self) -> usize {
        self.sessions.lock().len()
    }

    pub fn set_peers(&self, peers: Arc<dyn Peers>) {
        *self.peers.lock() = Some(peers);
    }

    /// Wakes the sessions that each change concerns. Runs until the store closes.
    pub async fn route_changes(self: Arc<Hub>, store: Store) {
        let (mut watched, mut kinds) = (Vec::new(), Vec::<tokio::sync::watch::Receiver<_>>::new());
        loop {
            // A master without workers does no work for a write.
            while self.router.lock().is_idle() {
                self.joined.notified().await;
            }
            kinds.iter_mut().for_each(|kind| kind.mark_unchanged());
            let view = store.view();
            if !router::kinds(&view).eq(watched.iter().copied()) {
                watched = router::kinds(&view).collect();
                kinds = watched.iter().map(|kind| store.watch(*kind)).collect();
                continue;
            }
            self.router.lock().advance(&view);
            drop(view);
            if futures::future::select_all(kinds.iter_mut().map(|kind| Box::pin(kind.changed()))).await.0.is_err() {
                return;
            }
        }
    }

    /// Registers a session, replacing an older one of the same node.
    pub(crate) fn register(&self, node: &str, down: Down, probes: succession::Probes) -> u64 {
        let number = self.next_number();
        self.sessions.lock().insert(node.into(), Session { number, down, probes });
        number
    }

    fn next_number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// The worker of a session has returned a probe.
    pub(crate) fn probe_returned(&self, (node, number): &router::SessionId, id: u64) {
        if let Some(session) = self.sessions.lock().get(node).filter(|session| session.number == *number) {
            session.probes.returned.send_replace(id);
        }
    }

    pub(crate) fn unregister(&self, node: &str, number: u64) {
        let mut sessions = self.sessions.lock();
        if sessions.get(node).is_some_and(|session| session.number == number) {
            sessions.remove(node);
        }
    }

    /// Opens a stream through a session held here; `None` when there is none.
    pub async fn open_here(&self, node: &str, mut open: pb::OpenStream) -> Option<Result<WorkerStream, Status>> {
        let down = self.sessions.lock().get(node).map(|session| session.down.clone())?;
        open.id = format!("{:x}-{:x}", std::process::id(), self.next.fetch_add(1, Ordering::Relaxed));
        let id = open.id.clone();
        let (sender, opened) = oneshot::channel();
        self.waiting.lock().insert(id.clone(), (node.to_string(), sender));
        let message = pb::ToWorker { message: Some(to_worker::Message::OpenStream(open)) };
        if down.send(Ok(message)).await.is_err() {
            self.waiting.lock().remove(&id);
            return None;
        }
        let result = tokio::time::timeout(STREAM_OPEN_MAX, opened).await;
        self.waiting.lock().remove(&id);
        Some(match result {
            Ok(Ok(stream)) => Ok(stream),
            Ok(Err(_)) | Err(_) => Err(Status::unavailable(format!("node {node} did not open the stream in time"))),
        })
    }

    /// A worker has come with a stream that it was asked for; what another was asked for is not its.
    pub(crate) fn opened(&self, node: &str, id: &str) -> Option<(mpsc::Receiver<Frame>, mpsc::Sender<Frame>)> {
        let mut all = self.waiting.lock();
        let (_, waiting) = all.get(id).is_some_and(|(asked, _)| asked == node).then(|| all.remove(id)).flatten()?;
        let (to_worker, from_client) = mpsc::channel(FRAMES_MAX);
        let (to_client, from_worker) = mpsc::channel(FRAMES_MAX);
        waiting.send(WorkerStream { to_worker, from_worker }).ok()?;
        Some((from_client, to_client))
    }
}

#[async_trait]
impl Workers for Hub {
    fn usage(&self) -> Arc<parking_lot::RwLock<metering::History>> {
        self.usage.history.clone()
    }

    async fn open(&self, call: &WorkerCall) -> Result<WorkerStream, Status> {
        let open = pb::OpenStream {
            id: String::new(),
            what: call.what.clone(),
            pod_uid: call.uid.clone(),
            container: call.container.clone(),
            params: call
                .params
                .iter()
                .map(|(name, value)| pb::Param { name: name.clone(), value: value.clone() })
                .collect(),
        };
        // These cover many nodes, and report those that they cannot reach.
        let patience =
            if ["search", "history"].contains(&call.what.as_str()) { Duration::ZERO } else { RECONNECT_WAIT_MAX };
        let deadline = tokio::time::Instant::now() + patience;
        loop {
            if let Some(stream) = self.open_here(&call.node, open.clone()).await {
                return stream;
            }
            let peers = self.peers.lock().clone();
            if let Some(peers) = peers
                && let Some(stream) = peers.relay(call, open.clone()).await
            {
                return stream;
            }
            if tokio::time::Instant::now() >= deadline {
                return Err(Status::unavailable(format!(
                    "node {} is not connected to any reachable master",
                    call.node
                )));
            }
            tokio::time::sleep(RECONNECT_POLL).await;
        }
    }
}
