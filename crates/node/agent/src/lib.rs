//! The worker: one session with the masters, one task per pod, `podlife` deciding for each.
//!
//! Nothing here needs a master to keep alive what already runs: assignments are kept on disk and
//! acted on whether or not a session is open.

mod assigned;
mod connection;
mod images;
mod logs;
mod monitor;
mod network;
mod node;
mod pod;
mod probes;
mod tasks;
mod volumes;

pub use connection::masters::{Connection, Incoming, Masters, TonicMasters};
pub use connection::stall::Socket;
pub use images::built_in::{ImageAccess, ImageSource};
pub use images::logins::read_auth_file;
pub use logs::Options as LogOptions;
pub use logs::shipping::Collector;
pub use monitor::disk_space;
pub use monitor::port::MetricsPort;
pub use netd::Options as NetworkOptions;
pub use node::fitness;
pub use node::protection::Protection;
pub use node::{HostOptions, Machine, NodeOptions};
pub use plugins::KUBELET_DIR;
pub use pod::{caches, specs};
pub use podlife::Thresholds as ImageThresholds;
pub use podlife::pressure::Threshold;
pub use volumes::unlisted as unlisted_volumes;

use assigned::Pods;
use assigned::assignment::Assignment;
use connection::events::Events;
use objects::Event;
use objects::Timestamp;
use protos::dispatch as pb;
use runtime::{Runtime, SandboxInfo};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// How often the runtime is asked what it runs: the delay with which an exit is noticed.
const POLL: Duration = Duration::from_millis(250);
/// Its health is asked at every so manieth look: every 2 s.
const HEALTH_EVERY: u32 = 8;
/// Messages waiting for a session; pod statuses are kept apart, newest per pod.
const UP_MAX: usize = 1024;

pub struct Options {
    pub node: NodeOptions,
    pub host: HostOptions,
    /// host:port of each known master.
    pub addresses: Vec<String>,
    /// Receives the address of each session's master, which can be a learned one. With `None`, only `addresses` are used.
    pub session_master: Option<watch::Sender<String>>,
    /// How they are reached.
    pub masters: Arc<dyn Masters>,
    /// State: assignments, volumes, logs.
    pub dir: PathBuf,
    /// Encrypts the caches in `dir`.
    pub keys: at_rest::Keyring,
    pub runtime: Arc<dyn Runtime>,
    /// When images that nobody uses are removed.
    pub images: podlife::Thresholds,
    /// A Docker `config.json` with registry credentials for all pods. It is read before each pull.
    pub registry_auth: Option<PathBuf>,
    /// `None` if the runtime cannot pull from the built-in registry.
    pub image_source: Option<Arc<dyn ImageSource>>,
    /// The process runtime cannot mount; pods are warned instead.
    pub can_mount: bool,
    /// Where pods have a network of their own; without it they share the node's.
    pub network: Option<NetworkOptions>,
    /// Kills pods whose lease has expired. Without it, `balsa.dev/fence-after` has no effect on this node.
    pub guard: Option<Arc<dyn runtime::guard::Guard>>,
    /// The eviction thresholds; `None` if the runtime does not measure usage.
    pub protection: Option<Protection>,
    pub logs: LogOptions,
    /// Whether usage is measured. A simulated worker has none.
    pub measures: bool,
    pub metrics_port: Option<MetricsPort>,
    pub clock: Arc<dyn Fn() -> Timestamp + Send + Sync>,
    pub boot_id: String,
    /// `None` for a worker without a certificate, as in the simulator.
    pub rotation: Option<Rotation>,
    /// The thread for the session's connection and its heartbeats, on which nothing else runs. `None`: the caller's.
    pub session_thread: Option<tokio::runtime::Handle>,
}

/// Connects the session to the task that renews the worker's certificate.
pub struct Rotation {
    /// The step of a CA rotation that the masters are at.
    pub announced: watch::Sender<u64>,
    /// The step that the worker's certificate and CAs are at. It is sent again with each new certificate.
    pub held: watch::Receiver<u64>,
    /// The known addresses of the masters while the worker has no session. Otherwise, it is empty.
    pub unreached: watch::Sender<Vec<String>>,
}

/// What the runtime runs, as of its latest answer.
pub(crate) type Worlds = watch::Receiver<Arc<Vec<SandboxInfo>>>;

/// What every subsystem reads.
#[derive(Clone)]
pub(crate) struct Base {
    pub(crate) options: Arc<Options>,
    pub(crate) pods: Arc<Pods>,
    pub(crate) worlds: Worlds,
}

impl Options {
    pub(crate) fn now(&self) -> Timestamp {
        (self.clock)()
    }
}

/// All subsystems, for the session and the tasks of pods, which coordinate them. A subsystem has only its own `State`.
pub(crate) struct Shared {
    pub(crate) options: Arc<Options>,
    pub(crate) pods: Arc<Pods>,
    pub(crate) worlds: watch::Sender<Arc<Vec<SandboxInfo>>>,
    pub(crate) events: Events,
    pub(crate) connection: connection::State,
    pub(crate) node: node::State,
    pub(crate) network: network::State,
    pub(crate) volumes: Arc<volumes::State>,
    pub(crate) fence: pod::fence::State,
    pub(crate) monitor: Arc<monitor::State>,
    pub(crate) logs: Arc<logs::State>,
    images: Arc<images::State>,
    protection: node::protection::State,
    pub(crate) pod_tasks: tasks::Group,
    /// Held from asking the runtime to publishing its answer: an answer from before an action must not
    /// overwrite one from after it, or the action would be done twice.
    /// It holds the time at which the published answer was asked for.
    refreshing: tokio::sync::Mutex<Option<std::time::Instant>>,
}

impl Shared {
    fn new(options: Arc<Options>, up: connection::Up) -> Shared {
        let (pods, sandboxes) = (Arc::new(Pods::new(options.clone())), watch::Sender::default());
        let events = Events::new(options.clone(), up.clone());
        let base = Base { options: options.clone(), pods: pods.clone(), worlds: sandboxes.subscribe() };
        let logs = Arc::new(logs::State::new(base.clone(), events.clone()));
        let images = Arc::new(images::State::new(base.clone(), events.clone()));
        let network = network::State::new(base.clone(), events.clone(), up.clone());
        let volumes = Arc::new(volumes::State::new(base.clone(), events.clone(), up.clone()));
        let node = node::State::new(base.clone(), events.clone(), images.clone(), &network);
        let monitor = Arc::new(monitor::State::new(base.clone(), up, &node, &network, volumes.mounts.clone()));
        let protection = node::protection::State::new(
            base.clone(),
            events.clone(),
            images.clone(),
            logs.clone(),
            node.pressure.clone(),
        );
        Shared {
            options,
            pods,
            worlds: sandboxes,
            events,
            connection: connection::State::default(),
            node,
            network,
            volumes,
            fence: pod::fence::State::new(base),
            monitor,
            logs,
            images,
            protection,
            pod_tasks: tasks::Group::default(),
            refreshing: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.options.now()
    }

    /// Asks the runtime at once, after something was done; whether it answered.
    pub(crate) async fn refresh(&self) -> bool {
        let wanted = std::time::Instant::now();
        let mut asked = self.refreshing.lock().await;
        // One list serves all pods that waited for it.
        if asked.is_some_and(|asked| asked > wanted) {
            return true;
        }
        let now = std::time::Instant::now();
        match self.options.runtime.list().await {
            Ok(mut list) => {
                *asked = Some(now);
                // The runtime gives a pod in the host's network the configured address.
                for sandbox in list.iter_mut().filter(|sandbox| sandbox.ips.contains(&self.options.node.address)) {
                    sandbox.ips = self.node.addresses();
                }
                list.sort_by(|a, b| a.uid.cmp(&b.uid));
                self.worlds.send_if_modified(|worlds| {
                    let changed = **worlds != list;
                    if changed {
                        *worlds = Arc::new(list);
                    }
                    changed
                });
                true
            }
            Err(error) => {
                self.set_health(Err(error));
                false
            }
        }
    }

    /// Asks the runtime until it answers.
    pub(crate) async fn refreshed(&self) {
        while !self.refresh().await {
            tokio::time::sleep(POLL).await;
        }
    }

    /// Goes on with what an earlier worker here was told, once the runtime has told what runs of it: on an empty world it
    /// would be started a second time.
    async fn resume(self: &Arc<Self>) {
        self.refreshed().await;
        // The runtime may have been down at the first check, so its features may be unknown.
        if self.node.health.borrow().is_some() {
            self.check_health().await;
        }
        pod::assignments::resume(self);
        self.note_pods_of_outage();
        self.connection.resumed.send_replace(true);
    }

    /// Asks the runtime how it is; the node's readiness follows.
    async fn check_health(&self) {
        self.set_health(self.options.runtime.healthy().await);
        let features = self.options.runtime.features();
        self.node.features.send_if_modified(|known| std::mem::replace(known, features.clone()) != features);
    }

    fn set_health(&self, told: Result<(), runtime::Error>) {
        let Err(error) = told else {
            self.node.health.send_if_modified(|health| health.take().is_some());
            return;
        };
        let (why, known) = (error.to_string(), self.node.health.borrow().clone());
        if known.as_ref().is_some_and(|known| known.why == why) {
            return self.note_pods_of_outage();
        }
        tracing::warn!(%why, "the container runtime is not ready");
        let has_pods = self.has_started_pods();
        let is_responding = matches!(error, runtime::Error::CannotStartPods(_));
        if is_responding {
            self.events.about_node(Event::warning("CannotStartPods", &why));
        }
        let since = known.filter(|known| !known.is_responding).map_or_else(|| self.now(), |known| known.since);
        self.node.health.send_replace(Some(node::health::Outage { why, since, has_pods, is_responding }));
    }

    /// Whether any assigned pod has run here. Until the stored pods have been read, each of them counts.
    fn has_started_pods(&self) -> bool {
        let has_started = |assigned: &watch::Sender<Assignment>| {
            let assignment = assigned.borrow();
            let status = objects::views::Pod::of(&assignment.pod).status();
            status
                .init_container_statuses()
                .iter()
                .chain(status.container_statuses())
                .any(|one| !one.container_id().is_empty())
        };
        let pods = self.pods.lock();
        if pods.is_empty() { assigned::kept::has_any(&self.options.dir) } else { pods.values().any(has_started) }
    }

    /// A node on which no pod has run is not ready during an outage, whatever has been assigned to it.
    fn note_pods_of_outage(&self) {
        let has_pods = self.has_started_pods();
        let update = |outage: &mut node::health::Outage| std::mem::replace(&mut outage.has_pods, has_pods) != has_pods;
        self.node.health.send_if_modified(|health| health.as_mut().is_some_and(update));
    }

    pub(crate) fn report(&self, status: pb::PodStatus) {
        self.connection.unacked.lock().insert(status.uid.clone(), status);
        self.connection.unacked_changed.send_modify(|n| *n += 1);
    }
}

/// Why `run` has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    Stopped,
    /// Another host is running as this node. The caller must stop the pods, once their tasks have ended.
    Duplicate,
    /// The host was retired. The caller must stop the pods too.
    Retired,
}

/// Runs the worker until `stop` turns true. Pods keep running without it, unless the host is shutting down.
pub async fn run(options: Options, mut stop: watch::Receiver<bool>) -> Ended {
    let (up, up_receiver) = mpsc::channel(UP_MAX);
    let shared = Arc::new(Shared::new(Arc::new(options), up));
    let started_ms = shared.options.guard.as_ref().map_or(0, |guard| guard.now_ms());
    let metrics_port = monitor::port::open(&shared.monitor, &shared.node.metrics_port).await;
    shared.check_health().await;
    fitness::check(&shared.node).await;
    node::addresses::resolve_public(&shared.node).await;
    for (reason, message) in &shared.options.host.notices {
        shared.events.about_node(Event::warning(reason, message));
    }
    pod::assignments::remember_epoch(&shared);
    let poll = {
        let shared = shared.clone();
        async move {
            let mut ticks = tokio::time::interval(POLL);
            ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            let mut n_ticks = 0_u32;
            loop {
                ticks.tick().await;
                // A runtime that was not ready is asked at every look, so that the node is back soon.
                if n_ticks.is_multiple_of(HEALTH_EVERY) || shared.node.health.borrow().is_some() {
                    shared.check_health().await;
                }
                n_ticks = n_ticks.wrapping_add(1);
                shared.refresh().await;
            }
        }
    };
    let work = async {
        shared.resume().await;
        tokio::select! {
            () = poll => {}
            () = tasks::supervised(|| network::keep(&shared.network)) => {}
            () = tasks::supervised(|| network::api::keep(&shared.network)) => {}
            () = tasks::supervised(|| logs::rotation::keep(&shared.logs)) => {}
            () = tasks::supervised(|| logs::host::keep(&shared.logs)) => {}
            () = tasks::supervised(|| logs::retention::keep(&shared.logs)) => {}
            () = tasks::supervised(|| logs::shipping::keep(&shared.logs)) => {}
            () = tasks::supervised(|| monitor::keep(&shared.monitor)) => {}
            () = tasks::supervised(|| monitor::storage::keep(&shared.monitor)) => {}
            () = tasks::supervised(|| monitor::awaited::keep(&shared.monitor)) => {}
            () = tasks::supervised(|| monitor::port::keep(&shared.monitor, &metrics_port, &shared.volumes.peers)) => {}
            () = tasks::supervised(|| images::keep_few(&shared.images)) => {}
            () = tasks::supervised(|| images::report(&shared.images)) => {}
            () = tasks::supervised(|| pod::fence::keep(&shared.fence, started_ms)) => {}
            () = tasks::supervised(|| volumes::drivers::keep(&shared.volumes)) => {}
            () = tasks::supervised(|| volumes::drivers::registration::keep(&shared.volumes)) => {}
            () = tasks::supervised(|| volumes::jobs::keep(&shared.volumes)) => {}
            () = tasks::supervised(|| volumes::unlisted::keep(&shared.volumes)) => {}
            () = tasks::supervised(|| node::protection::keep(&shared.protection)) => {}
            () = tasks::supervised(|| fitness::keep(&shared.node)) => {}
            () = tasks::supervised(|| node::addresses::keep(&shared.node)) => {}
            () = tasks::supervised(|| pod::sizes::keep(&shared)) => {}
            () = tasks::supervised(|| node::devices::keep(&shared.node)) => {}
        }
    };
    let stopped = async {
        drop(stop.wait_for(|stop| *stop).await);
        node::shutdown::stop_pods_if_host_stops(&shared.node, &shared.connection).await;
    };
    let ended = tokio::select! {
        () = work => Ended::Stopped,
        ended = connection::session::keep(&shared, up_receiver) => ended,
        () = stopped => Ended::Stopped,
    };
    shared.pod_tasks.cancel().await;
    ended
}
