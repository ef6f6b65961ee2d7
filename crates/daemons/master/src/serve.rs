//! `balsa master`: wires the rooms of a master together.

use crate::backup;
use crate::cluster_service::{self, ClusterService};
use crate::credentials;
use crate::faces::{faces, guard};
use crate::peer_masters::PeerMasters;
use crate::recover;
use crate::scrub;
use crate::threads::Threads;
use crate::vip;
use anyhow::{Context, Result, anyhow, bail};
use authz::Role;
use cli_support::{allow_open_files, service, stop_signal};
use dispatch::{DispatchService, Hub, RelayService};
use front::Front;
use front::listen::{self, Ends, Intake};
use manager::control_plane::{self, ControlPlane, ManagerOptions, Meter};
use member::config::{Join, MasterConfig};
use member::exit::Cause;
use member::files::{BOOTSTRAP, Bootstrap, DataDir, Identity, JOINING};
use member::join;
use member::startup::Site;
use nix::sys::socket::{setsockopt, sockopt};
use protos::cluster::certificate_authority_server::CertificateAuthorityServer;
use protos::cluster::cluster_client::ClusterClient;
use protos::cluster::cluster_server::ClusterServer;
use raft_node::{Changes, Disk, Failure, Member, Node, Options, RaftService, TonicTransport};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// What still runs when a master stops is given this long to end.
const ENDING_MAX: Duration = Duration::from_secs(1);
/// The deadline of `AddMember`, as `proto/cluster.proto` states it: then a joining master asks again.
const ADD_MEMBER_MAX: Duration = Duration::from_secs(60);
/// Written to the Raft disk once this master belongs to a cluster: a folder with an identity but
/// without this has lost its disk, and must not speak under its old id.
pub(crate) const JOINED: &[u8] = b"Mjoined";

/// How a master stands before others on its machine, as `nice` counts: a leader that a build or a pod keeps from
/// its heartbeats is deposed. Where the kernel groups processes by session (`sched_autogroup`), it counts only
/// within the master's own.
const NICENESS: i32 = -10;

/// What `systemctl status` shows until the cluster has accepted a new master.
const JOINING_STATUS: &str = "Waiting to join the cluster";

/// Of a message to what answers callers without a certificate.
const STRANGERS_BYTES_MAX: usize = 64 << 10;

/// Whether a master runs the scheduler and the controllers while it leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Controllers {
    Run,
    Paused,
}

pub fn run(path: &Path, controllers: Controllers) -> Result<()> {
    let config = MasterConfig::load(path)?;
    // Threads that begin later have what this one has.
    if let Err(error) = rustix::process::setpriority_process(None, NICENESS) {
        tracing::info!(%error, "running at normal CPU priority; raising it requires root or CAP_SYS_NICE");
    }
    allow_open_files();
    let site = Site::of_master(path, &config)?;
    site.check()?;
    let dir = DataDir::create(&config.data_dir)?;
    let _held = dir.hold()?;
    let seat = vip::Seat::take()?;
    let (threads, runtimes) = Threads::start()?;
    let api_runtime = cli_support::multi_thread("api", 2)?;
    let mut services = None;
    let ended = api_runtime.block_on(serve(config, (dir, site), seat, threads, controllers, &mut services));
    for runtime in runtimes {
        runtime.shutdown_timeout(ENDING_MAX);
    }
    if let Some(services) = services
        && api_runtime.block_on(async { tokio::time::timeout(ENDING_MAX, services.drain()).await }).is_err()
    {
        tracing::warn!("stopping with large requests still running");
    }
    api_runtime.shutdown_timeout(ENDING_MAX);
    ended
}

/// The identity: kept, or earned with a token.
async fn identity(config: &MasterConfig, dir: &DataDir) -> Result<Identity> {
    if let Some(identity) = dir.identity_of(Role::Master, &config.name)? {
        return Ok(identity);
    }
    dir.refuse_unnamed()?;
    dir.remove_unborn()?;
    let Some(join) = &config.join else {
        bail!(
            "{} contains no master data. To create a cluster, run `balsa init --config FILE`. To join one, set \
             join.server and join.token (run `balsa token` against the cluster to print the token)",
            dir.0.display()
        );
    };
    tracing::info!(
        "the data directory is empty, so this master joins, which needs a quorum. If a majority has lost its data, put \
         it back, run `balsa recover` on a survivor, or restore a backup"
    );
    let mut retries = join::Retries::default();
    let issued = loop {
        match join::join(dir, join, Role::Master, &config.name, &config.alt_names()).await {
            Ok(issued) => break issued,
            Err(error) if error.is::<join::Refused>() => return Err(error),
            Err(error) => retries.tell(&join.server, &error),
        }
        retries.wait().await;
    };
    let (cluster_id, epoch) = (issued.cluster_id, issued.epoch);
    let identity = Identity { cluster_id, node_id: join::fresh_id(), name: config.name.clone(), epoch };
    // Of an `init` that was interrupted: this start would found a second cluster under the name of the one that it joins.
    dir.remove(BOOTSTRAP)?;
    // First, so that a start that is interrupted here, or while the disk is made, goes on with the next.
    dir.write(JOINING, "")?;
    dir.save_identity(&identity)?;
    Ok(identity)
}

/// How a master that is about to join, or was interrupted at it, asks to be taken in. One that is rebuilt (`balsa rejoin`) has
/// that written down.
fn joins(config: &MasterConfig, dir: &DataDir) -> Result<Option<Join>> {
    match dir.read(JOINING)? {
        None => Ok(None),
        Some(text) if text.is_empty() => Ok(config.join.clone()),
        Some(text) => serde_json::from_str(&text)
            .map(Some)
            .with_context(|| format!("{} is damaged: run `balsa rejoin --config FILE`", dir.path(JOINING).display())),
    }
}

async fn bind(config: &MasterConfig, port: u16) -> Result<TcpListener> {
    // With a VIP the address may arrive later: listen on all. Otherwise only where told.
    let listener = match &config.vip {
        None => TcpListener::bind((config.address.as_str(), port)).await.map_err(Into::into),
        Some(vip) if vip.address.is_ipv4() && !config.address.contains(':') => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await.map_err(Into::into)
        }
        Some(_) => bind_both_families(port),
    };
    let listener = listener.with_context(|| format!("listening on port {port} for {}", config.address))?;
    // Its connections have this, too. Of a client that is gone without a word nothing else tells a WebSocket.
    setsockopt(&listener, sockopt::KeepAlive, &true)?;
    setsockopt(&listener, sockopt::TcpKeepIdle, &30)?;
    setsockopt(&listener, sockopt::TcpKeepInterval, &10)?;
    setsockopt(&listener, sockopt::TcpKeepCount, &3)?;
    Ok(listener)
}

/// On every address of this machine, IPv4 and IPv6, whatever its `bindv6only` says.
fn bind_both_families(port: u16) -> Result<TcpListener> {
    /// As many as tokio's own listeners keep waiting.
    const BACKLOG: u32 = 1024;
    let socket = TcpSocket::new_v6()?;
    setsockopt(&socket, sockopt::Ipv6V6Only, &false)?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv6Addr::UNSPECIFIED, port).into())?;
    Ok(socket.listen(BACKLOG)?)
}

async fn serve(
    config: MasterConfig,
    (dir, site): (DataDir, Site),
    seat: vip::Seat,
    threads: Threads,
    controllers: Controllers,
    started_services: &mut Option<Arc<front::Services>>,
) -> Result<()> {
    let start = Start::of(&config, &dir).await?;
    // Once Raft's tasks run, a failed start can panic while their runtimes shut down, and lose this error.
    for port in [config.peer_port, config.api_port] {
        bind(&config, port).await?;
    }
    let mut consensus = Consensus::begin(&config, &dir, &start, &threads.raft).await?;
    // Not before this master's own storage has been read: they may hold the last copy.
    for folder in &start.given_up {
        tracing::info!(folder, "removing storage left by an abandoned recovery");
        dir.remove_raft(folder)?;
    }
    dir.remove_unborn()?;
    let api = Api::begin(&config, &dir, &start, &consensus, &threads).await?;
    *started_services = Some(api.front.services.clone());
    tracing::info!(
        name = %start.identity.name, api = %config.api_addr(), peer = %config.peer_addr(), "master started"
    );
    belong(&config, &dir, &start, &mut consensus, &api).await?;
    begin_work(&config, &start, &consensus, &api, seat, (&threads, controllers))?;
    tokio::spawn(crate::fitness::record_start(site, start.identity.clone(), consensus.node.store()));
    start_reporting(&start, &consensus, &api, controllers)?;
    crate::level_hold::serve(&consensus.node, &dir, &api.backups, start.bootstrap.is_some())?;
    let manifests = config.manifests.clone().unwrap_or_else(|| dir.path("manifests"));
    if config.manifests.is_some() && !manifests.is_dir() {
        tracing::error!(directory = %manifests.display(), "manifests: the directory does not exist");
    }
    front::spawn(crate::manifests::keep(manifests, dir.clone(), config.api_addr()));
    tokio::spawn(report_start(consensus.node.clone()));
    let failed = tokio::select! {
        signal = stop_signal() => {
            signal?;
            None
        }
        why = cannot_go_on(&consensus.node, &mut consensus.superseded, &start.identity, &dir) => Some(why),
        why = scrub::run(start.disk.clone(), start.raft_dir.clone()) => Some(Cause::Storage.error(why)),
        why = crate::fitness::lost(&config.address) => Some(why.into()),
        why = crate::fitness::cloned(&consensus.node, &config, &dir) => Some(why),
        leader = api.cluster.left_out() => Some(anyhow!(
            "this master was removed from the cluster (leader: {leader}). Delete {}. To add the master again, start \
             it with a join token (`balsa token`)",
            dir.0.display()
        )),
    };
    if let Some(why) = failed {
        return Err(why);
    }
    end(consensus, api, &threads.raft).await
}

fn start_reporting(start: &Start, consensus: &Consensus, api: &Api, controllers: Controllers) -> Result<()> {
    let reporter = crate::reporting::Reporter {
        front: api.front.clone(),
        node: consensus.node.clone(),
        hub: consensus.hub.clone(),
        images: api.cluster.images.clone(),
        backups: api.backups.clone(),
        name: start.identity.name.clone(),
        started: tokio::time::Instant::now(),
        leaders: Default::default(),
    };
    reporter.start(controllers).context("starting the detection of problems")
}

/// Reports to systemd once the master serves, or has waited a while for its quorum.
async fn report_start(node: Node) {
    let mut leadership = node.store().leadership();
    let has_leader = async { leadership.wait_for(|now| now.leader.is_some()).await.is_ok() };
    if service::waiting_for_peers("Waiting for a quorum of masters", has_leader).await {
        service::report_started("Serving");
    }
    crate::floor::log_until_reached(&node).await;
}

/// What a start finds in the data folder.
struct Start {
    identity: Identity,
    ca: String,
    raft_dir: PathBuf,
    disk: Arc<dyn Disk>,
    /// The storage of repairs that were given up.
    given_up: Vec<String>,
    /// Of the first start after `init`: this master becomes the cluster.
    bootstrap: Option<Bootstrap>,
    /// How, where the cluster has yet to take this master in.
    joining: Option<Join>,
}

impl Start {
    async fn of(config: &MasterConfig, dir: &DataDir) -> Result<Start> {
        let mut identity = service::waiting_for_peers(JOINING_STATUS, identity(config, dir)).await?;
        let given_up = recover::given_up(dir, &identity, &config.key_file())?;
        let ca = dir.ca()?;
        let raft_dir = dir.path(&identity.raft_dir());
        let disk = crate::storage::open(dir, &identity.raft_dir(), &config.key_file())?;
        let joined = disk.get(JOINED).map_err(storage_error)?.is_some();
        if joined {
            // A start that ended before it could: with a later disk they would say that it may be empty.
            dir.remove(BOOTSTRAP)?;
            dir.remove(JOINING)?;
        }
        let bootstrap: Option<Bootstrap> =
            dir.read(BOOTSTRAP)?.map(|text| serde_json::from_str(&text)).transpose().with_context(|| {
                format!(
                    "{} is damaged, and the cluster has not been initialized yet. Empty {} and run `balsa init \
                     --config FILE` again",
                    dir.path(BOOTSTRAP).display(),
                    dir.0.display()
                )
            })?;
        // An interrupted join goes on; a lost disk does not.
        let joining = if joined || bootstrap.is_some() { None } else { joins(config, dir)? };
        if !joined && bootstrap.is_none() && joining.is_none() {
            return Err(Cause::Storage.error(format!(
                "the Raft storage in {} is empty, but this host was already master {} (ID {}). A master that has lost \
                 its storage must not vote under its old ID. Run `balsa rejoin --config FILE`, or delete {} and start \
                 the master with a join token. It then joins under a new ID and replaces the old member",
                raft_dir.display(),
                identity.name,
                identity.node_id,
                dir.0.display()
            )));
        }
        if joining.is_some() {
            identity = crate::joining_id::renew_if_empty(dir, identity, &*disk)?;
        }
        Ok(Start { identity, ca, raft_dir, disk, given_up, bootstrap, joining })
    }
}

/// Consensus and its listener, on their own threads.
struct Consensus {
    node: Node,
    /// The epoch of a peer that has left this group behind: this master must not serve any more.
    superseded: watch::Receiver<Option<u64>>,
    hub: Arc<Hub>,
    tls: credentials::Current,
    stop: watch::Sender<bool>,
}

impl Consensus {
    async fn begin(
        config: &MasterConfig,
        dir: &DataDir,
        start: &Start,
        runtime: &tokio::runtime::Handle,
    ) -> Result<Consensus> {
        // What is lost or damaged may be issued anew once the state is there.
        let (shown, to_show) = watch::channel(credentials::client(dir));
        let transport = TonicTransport::new(move || to_show.borrow().clone(), runtime.clone());
        let (superseded_sender, superseded) = watch::channel(None);
        let own = start.identity.clone();
        let transport = Arc::new(transport.on_other_group(move |group| {
            if let Some(epoch) = own.superseded_by(group) {
                superseded_sender.send_replace(Some(epoch));
            }
        }));
        let options = Options {
            cluster_id: start.identity.group(),
            node_id: start.identity.node_id,
            name: start.identity.name.clone(),
            profile: config.raft_profile()?,
            checkpoints: raft_node::Checkpoints::default(),
            seed: cli_support::seed(),
            disk: start.disk.clone(),
            transport: transport.clone(),
            spawn_writer: raft_node::spawn_thread(),
            feature_level: member::feature_level(),
            clock: Arc::new(cli_support::now),
        };
        let node = runtime.spawn(Node::start(options)).await?.map_err(storage_error)?;
        let hub = Hub::new(Arc::default());
        let tls = credentials::start(dir, config, node.store(), credentials::Outgoing { tls: shown, transport })?;
        let routes = tonic::service::Routes::new(RaftService::server(node.clone()))
            .add_service(RelayService::server(hub.clone(), node.store()))
            .into_axum_router()
            .layer(axum::middleware::from_fn(guard));
        let listener = bind(config, config.peer_port).await?.into_std()?;
        let (stop, stopped) = watch::channel(false);
        let served = listen::Served {
            router: routes,
            intake: Intake::PEERS,
            requests: None,
            transfers: None,
            other_protocol: None,
            standing: tls.standing.clone(),
        };
        let peer_tls = tls.peers.clone();
        runtime.spawn(async move {
            match TcpListener::from_std(listener) {
                Ok(listener) => listen::serve(listener, peer_tls, served, Ends::at_stop(stopped)).await,
                Err(error) => tracing::error!(%error, "cannot start the peer listener"),
            }
        });
        Ok(Consensus { node, superseded, hub, tls, stop })
    }
}

/// What users, workers and joining masters call.
struct Api {
    front: Front,
    cluster: Arc<ClusterService>,
    backups: Arc<backup::Keeper>,
    stop: watch::Sender<bool>,
    /// The address that is being let go of, when it is a virtual one.
    leaving: watch::Sender<Option<IpAddr>>,
    /// Ends when all callers are gone.
    served: JoinHandle<()>,
}

impl Api {
    async fn begin(
        config: &MasterConfig,
        dir: &DataDir,
        start: &Start,
        consensus: &Consensus,
        threads: &Threads,
    ) -> Result<Api> {
        let Consensus { node, hub, tls, .. } = consensus;
        let store = node.store();
        let mut front = Front::new(store.clone(), hub.clone(), Arc::new(cli_support::now), cli_support::seed());
        front.services = crate::services::services(config)?;
        let membership = node.clone();
        let names = move || Vec::from_iter(membership.status().members.into_iter().map(|one| one.member.name));
        front.services.masters.get_or_init(|| Box::new(names));
        let credential_dir = dir.clone();
        let own_credential = dir.credential("master")?;
        let images = crate::images::open(config, dir, node, &front, &threads.transfers)?;
        let cluster = Arc::new(ClusterService {
            images: images.clone(),
            node: node.clone(),
            front: front.clone(),
            cluster_id: start.identity.cluster_id.clone(),
            epoch: start.identity.epoch,
            name: start.identity.name.clone(),
            standing: tls.standing.clone(),
            credential: Arc::new(move || {
                credential_dir.credential("master").unwrap_or_else(|_| own_credential.clone())
            }),
            changes: Changes::new(node.clone()),
            join_server: config.join.as_ref().map(|join| join.server.clone()),
            vip: config.vip.as_ref().map(|_| config.server()),
            profile: config.profile.clone(),
            has_backup_section: config.backup.is_some(),
        });
        let peers = Arc::new(PeerMasters::new(node.clone(), dir.clone()));
        hub.set_peers(peers.clone());
        crate::monitoring::start(&front, hub, peers, &start.identity.name);
        let (stop, stopped) = watch::channel(false);
        let health = api_grpc::health::server(&store, stopped.clone()).await;
        let reflection = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(protos::DESCRIPTORS)
            .build_v1()?;
        let grpc = tonic::service::Routes::new(ClusterServer::from_arc(cluster.clone()))
            .add_service(
                CertificateAuthorityServer::from_arc(cluster.clone()).max_decoding_message_size(STRANGERS_BYTES_MAX),
            )
            .add_service(DispatchService::server(front.clone(), hub.clone(), start.identity.epoch))
            .add_service(api_grpc::ObjectsService::server(front.clone()))
            .add_service(api_grpc::ObserveService::server(front.clone()))
            .add_service(health.max_decoding_message_size(STRANGERS_BYTES_MAX))
            .add_service(reflection)
            .into_axum_router();
        let leadership = store.leadership();
        let ready = Arc::new(move || leadership.borrow().leader.is_some());
        let relay = crate::relay::MasterRelay::new(store.clone(), start.identity.name.clone());
        threads.transfers.spawn(relay.clone().reflect(config.api_addr()));
        let scraped = (node.clone(), hub.clone(), dir.clone(), front.clone(), images.clone(), relay.clone());
        let metrics = Arc::new(move || {
            crate::metrics::scrape(&scraped.0, &scraped.1, &scraped.2, &scraped.3, &scraped.4, &scraped.5)
        });
        let rest = api_rest::router(front.clone(), config.api_addr(), ready, metrics);
        let backups = backup::Keeper::new(config, &start.identity, &front, node, &images);
        let rest = backup::bucket::route(&backups, &threads.transfers, rest);
        let router = faces(&front, node, grpc, crate::images::route(&images, rest));
        let listener = bind(config, config.api_port).await?.into_std()?;
        let served = listen::Served {
            router,
            intake: Intake::CLIENTS,
            requests: Some(tokio::runtime::Handle::current()),
            transfers: Some(threads.transfers.clone()),
            other_protocol: Some(relay),
            standing: tls.standing.clone(),
        };
        let (leaving, left) = watch::channel(None);
        let _entered = threads.sessions.enter();
        let ends = Ends { stop: stopped, leaving: left };
        let served = tokio::spawn(listen::serve(TcpListener::from_std(listener)?, tls.api.clone(), served, ends));
        Ok(Api { front, cluster, backups, stop, leaving, served })
    }
}

/// Founds the cluster, or has it take this master in, where that is yet to be done.
async fn belong(
    config: &MasterConfig,
    dir: &DataDir,
    start: &Start,
    consensus: &mut Consensus,
    api: &Api,
) -> Result<()> {
    let (node, own) = (&consensus.node, config.member());
    if let Some(bootstrap) = &start.bootstrap {
        found(node, &api.front, bootstrap, own, &start.ca).await?;
        mark_joined(&*start.disk)?;
        dir.remove(BOOTSTRAP)?;
    } else if let Some(join) = &start.joining {
        let joined = async {
            let taken_in = add_self(dir, join, &start.ca, &start.identity, own, node);
            tokio::pin!(taken_in);
            tokio::select! {
                taken_in = &mut taken_in => return taken_in,
                // The answer may be lost; who votes must not come back with an empty disk under the same id.
                () = node.votes() => {
                    mark_joined(&*start.disk)?;
                    dir.remove(JOINING)?;
                }
            }
            taken_in.await
        };
        tokio::select! {
            joined = service::waiting_for_peers(JOINING_STATUS, joined) => joined?,
            why = cannot_go_on(node, &mut consensus.superseded, &start.identity, dir) => bail!("{why}"),
        }
        mark_joined(&*start.disk)?;
        dir.remove(JOINING)?;
        tracing::info!("joined the cluster");
    } else {
        readdress(node, &api.front, config, dir).await?;
    }
    Ok(())
}

/// A machine may have another address than at its last start, or its configuration another one.
async fn readdress(node: &Node, front: &Front, config: &MasterConfig, dir: &DataDir) -> Result<()> {
    let own = config.member();
    let members = node.status().members;
    let Some(known) = members.iter().find(|m| m.id == node.id()).map(|m| &m.member) else { return Ok(()) };
    if (&known.peer_addr, &known.api_addr) == (&own.peer_addr, &own.api_addr) {
        return Ok(());
    }
    crate::fitness::check_original(node, config, dir).await?;
    if members.len() > 1 {
        tracing::warn!(
            known = %known.peer_addr, configured = %own.peer_addr,
            "the configured address differs from the address in the membership, which the other masters continue to \
             use. If this master has moved and the others have a quorum, delete its data directory and start it with \
             a join token. If all masters have moved, keep the data directory and see \"Another address\" in \
             docs/operations/runbooks.md"
        );
        return Ok(());
    }
    leads(front).await?;
    tracing::info!(was = %known.peer_addr, is = %own.peer_addr, "updating this master's address in the membership");
    // What its build knows is told once it serves.
    let own = Member { feature_level: known.feature_level, ..own };
    node.readdress(own).await.context("updating this master's address in the membership")
}

/// Waits until the group's only member leads it.
async fn leads(front: &Front) -> Result<()> {
    let mut leadership = front.store.leadership();
    let leading = leadership.wait_for(|now| now.active.is_some());
    drop(
        tokio::time::timeout(Duration::from_secs(10), leading)
            .await
            .context("timed out waiting for the only master to become leader")??,
    );
    Ok(())
}

/// What goes on beside the answers to callers, until the process ends.
fn begin_work(
    config: &MasterConfig,
    start: &Start,
    consensus: &Consensus,
    api: &Api,
    seat: vip::Seat,
    (threads, controllers): (&Threads, Controllers),
) -> Result<()> {
    let (Consensus { node, hub, .. }, front) = (consensus, &api.front);
    let store = node.store();
    if let Some(backup) = config.backup.clone() {
        let (data, identity) = (config.data_dir.clone(), start.identity.clone());
        tokio::spawn(backup::schedule::keep(
            backup,
            data,
            front.clone(),
            node.clone(),
            identity,
            api.cluster.images.clone(),
        ));
    }
    front::spawn(backup::local::keep(api.backups.clone()));
    tokio::spawn(raft_node::end_changes(node.clone(), store.clone()));
    let api_address = std::net::ToSocketAddrs::to_socket_addrs(&config.api_addr()).ok().and_then(|mut all| all.next());
    let plane = ControlPlane {
        autoscalers: Default::default(),
        silence: control_plane::silence_of(hub),
        manager: ManagerOptions { meter: Meter::ThreadClock, reserved: threads.reserved.clone() },
        node: node.clone(),
        front: front.clone(),
        hub: hub.clone(),
        ca: start.ca.clone(),
        api_address,
        public_address: config.public_server(),
    };
    let tasks = plane.tasks_by_role();
    tasks.heartbeats.into_iter().for_each(|task| drop(threads.sessions.spawn(task)));
    tokio::spawn(tasks.routing);
    let (gated, images) = (node.clone(), api.cluster.images.clone());
    let backups = api.backups.clone();
    threads.transfers.spawn(async move {
        crate::upkeep::supervise(move || backup::bucket::keep(backups.clone()));
    });
    tokio::spawn(async move {
        crate::floor::reached(&gated).await;
        images.start();
    });
    match controllers {
        Controllers::Run => {
            let (node, front, hub) = (node.clone(), front.clone(), hub.clone());
            threads.control.spawn(async move {
                crate::floor::reached(&node).await;
                crate::upkeep::start(&front, &hub);
                tasks.control.into_iter().for_each(|task| drop(tokio::spawn(task)));
            });
        }
        Controllers::Paused => tracing::warn!("the scheduler and the controllers are paused by --pause-controllers"),
    }
    let Some(vip) = config.vip.clone() else { return Ok(()) };
    let (members, own) = (node.clone(), start.identity.name.clone());
    let rank = move || {
        let mut names: Vec<String> = members.status().members.into_iter().map(|m| m.member.name).collect();
        names.sort();
        u32::try_from(names.iter().position(|name| *name == own).unwrap_or(names.len())).unwrap_or(u32::MAX)
    };
    let place = vip::Place {
        vip,
        port: config.api_port,
        own: start.identity.name.clone(),
        election: config.raft_profile()?.election_timeout_max(),
    };
    let (leader, raft) = (node.clone(), threads.raft.clone());
    let hand_over = move || {
        let leader = leader.clone();
        raft.spawn(async move { leader.hand_over().await });
    };
    threads.sessions.spawn(vip::run(place, store, (rank, hand_over), seat, api.leaving.clone()));
    Ok(())
}

/// A planned stop.
async fn end(consensus: Consensus, api: Api, raft_runtime: &tokio::runtime::Handle) -> Result<()> {
    tracing::info!("stopping: transferring leadership");
    let node = consensus.node.clone();
    raft_runtime.spawn(async move { node.hand_over().await }).await?;
    api.stop.send_replace(true);
    // What clients wait for here is answered once the new leader has said that it is committed: peers are
    // heard until the clients are gone.
    if tokio::time::timeout(ENDING_MAX, api.served).await.is_err() {
        tracing::warn!("stopping with client connections still open");
    }
    consensus.stop.send_replace(true);
    consensus.node.shutdown().await;
    Ok(())
}

/// Returns when consensus has stopped, or a master of a later epoch was met: what it says then, and what to do.
async fn cannot_go_on(
    node: &Node,
    superseded: &mut watch::Receiver<Option<u64>>,
    identity: &Identity,
    dir: &DataDir,
) -> anyhow::Error {
    tokio::select! {
        failure = node.failed() => match failure {
            Failure::DiskFull(_) => Cause::DiskFull.error(format!(
                "{failure}. No data was lost. Free at least 100 MB for {} and restart this master",
                dir.0.display()
            )),
            Failure::Storage(_) => Cause::Storage.error(format!(
                "{failure}. Restart this master. If {} is damaged, see \"Damaged disks\" in docs/operations/runbooks.md",
                dir.0.display()
            )),
            Failure::Outvoted { .. } | Failure::GroupReverted { .. } => Cause::Diverged.error(failure),
            Failure::Reverted { .. } => Cause::Storage.error(failure),
            Failure::Other(_) => anyhow!("{failure}; restart this master"),
        },
        epoch = later_epoch(superseded) => anyhow!(
            "this master belongs to epoch {} of the cluster, which was replaced by epoch {epoch} (by `balsa backup \
             restore` or `balsa recover`). Move {} aside, because it may contain writes that the new epoch lacks, and \
             start this master with a join token (`balsa token`)",
            identity.epoch,
            dir.0.display()
        ),
    }
}

pub(crate) fn storage_error(error: impl Into<anyhow::Error>) -> anyhow::Error {
    Cause::Storage.error(error.into())
}

async fn later_epoch(superseded: &mut watch::Receiver<Option<u64>>) -> u64 {
    let met = superseded.wait_for(Option::is_some).await.map(|epoch| *epoch);
    match met {
        Ok(Some(epoch)) => epoch,
        Ok(None) | Err(_) => std::future::pending().await,
    }
}

pub(crate) fn mark_joined(disk: &dyn Disk) -> Result<()> {
    let mut batch = raft_node::Batch::default();
    batch.put(JOINED, b"1".to_vec());
    disk.write(batch, true).context("recording that this master has joined")
}

/// The first start after `init`: this master becomes the cluster.
async fn found(node: &Node, front: &Front, bootstrap: &Bootstrap, own: Member, ca: &str) -> Result<()> {
    if !node.is_initialized().await? {
        node.initialize(own).await?;
    }
    leads(front).await?;
    cluster_service::store_bootstrap(front, bootstrap, ca).await.context("storing the cluster's CA")?;
    tracing::info!("cluster initialized");
    Ok(())
}

/// Asks the cluster to take this master in; tries until it does.
async fn add_self(dir: &DataDir, join: &Join, ca: &str, identity: &Identity, own: Member, node: &Node) -> Result<()> {
    let member = protos::cluster::Member {
        id: identity.node_id,
        name: own.name,
        peer_addr: own.peer_addr,
        api_addr: own.api_addr,
        feature_level: own.feature_level,
        ..Default::default()
    };
    let credential = dir.credential("master")?;
    let mut n_tries = 0;
    loop {
        // It may have died since; as a learner this one knows of others.
        let known = node.status().members.into_iter().filter(|m| m.id != identity.node_id).map(|m| m.member.api_addr);
        let servers: Vec<String> = std::iter::once(join.server.clone()).chain(known).collect();
        let server = &servers[n_tries % servers.len()];
        n_tries += 1;
        let attempt = async {
            let channel = join::channel(server, Some(&credential), ca).await?;
            let request = protos::cluster::AddMemberRequest {
                member: Some(member.clone()),
                learner: join.learner,
                replaces: join.replaces.clone(),
                epoch: identity.epoch,
            };
            Ok::<_, anyhow::Error>(ClusterClient::new(channel).add_member(request).await?)
        };
        match join::within(ADD_MEMBER_MAX, attempt).await.flatten() {
            Ok(_) => return Ok(()),
            Err(error) => {
                let refused = error.downcast_ref::<tonic::Status>();
                match refused.map(|status| (status.code(), status.message())) {
                    Some((tonic::Code::FailedPrecondition, why)) => bail!(
                        "the cluster rejected this master: {why}. (To join under a different name, first delete {})",
                        dir.0.display()
                    ),
                    Some((tonic::Code::NotFound, why)) => {
                        // Nor does it come back by being started again.
                        dir.remove(JOINING)?;
                        bail!(
                            "{why} while it was joining. Delete {}. To add the master again, start it with a join \
                             token (`balsa token`)",
                            dir.0.display()
                        );
                    }
                    _ => {}
                }
                tracing::info!(server, "cannot join the cluster yet; retrying: {error:#}");
                tokio::time::sleep(Duration::from_millis(300)).await;
            }
        }
    }
}
