//! `balsa worker`: wires a worker together.

use crate::auto_runtime;
use crate::config::{Join, WorkerConfig};
use crate::encryption::Stored;
use crate::files::{BOOT_ID, DUPLICATE, DataDir, Identity, RETIRED};
use crate::image_source;
use crate::join;
use crate::startup::{Found, Rejection, Site};
use crate::worker_certificate;
use agent::{Machine, NetworkOptions, NodeOptions, TonicMasters};
use anyhow::{Context, Result, bail};
use authz::Role;
use cli_support::service;
use objects::Quantity;
use runtime::containerd::{ContainerdOptions, ContainerdRuntime, Daemon, DaemonOptions, External};
use runtime::guard::{Guard, ProcessGuard};
use runtime::{ProcessRuntime, Runtime};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

/// The default of `metricsPort`.
pub const KUBELET_PORT: u16 = 10_250;
/// What `systemctl status` shows until the first session.
const WAITING: &str = "Waiting for a master";
const ENDING_MAX: std::time::Duration = std::time::Duration::from_secs(5);

pub fn run(path: &Path) -> Result<()> {
    let mut config = WorkerConfig::load(path)?;
    add_role_label(path, &mut config.labels);
    // The ingress proxy has two sockets for each client.
    cli_support::allow_open_files();
    let site = Site::of_worker(path, &config)?;
    let found = site.check()?;
    let dir = DataDir::create(&config.data_dir)?;
    let _held = dir.hold_as_worker()?;
    crate::reserve::adjust(&dir);
    site.end_earlier_runtime()?;
    let mut is_retired = found != Found::Nothing && dir.read(RETIRED)?.is_some();
    if found == Found::Nothing || (dir.read(DUPLICATE)?.is_none() && !is_retired) {
        let (session, worker) = (cli_support::multi_thread("session", 1)?, cli_support::multi_thread("worker", 2)?);
        let ended = worker.block_on(serve(config.clone(), dir.clone(), (site, found), session.handle().clone()));
        // A call on a dead NFS mount never returns.
        worker.shutdown_timeout(ENDING_MAX);
        match ended? {
            agent::Ended::Stopped => return Ok(()),
            agent::Ended::Duplicate => {}
            agent::Ended::Retired => is_retired = true,
        }
    }
    let runtime = cli_support::multi_thread("worker", 1)?;
    let stopped = runtime.block_on(stop_pods(&config, &dir));
    let stopped =
        stopped.map_or_else(|error| format!("failed to stop its pods ({error:#})"), |()| "stopped its pods".into());
    if is_retired {
        runtime.block_on(stop_network(&dir));
        bail!(
            "node {} was retired, so this worker has {stopped} and stays stopped. Its volumes are unchanged, and `balsa \
             doctor` lists them. Disable the service, or see \"Retire a host\" in docs/operations/runbooks.md to join again",
            config.name
        );
    }
    bail!(
        "another host is running as node {}, so this worker has {} and stays stopped. Its volumes are unchanged. If \
         this host is a clone, empty {} and give it another `name`. If it is the original, stop the other host, and \
         delete {}",
        config.name,
        stopped,
        dir.0.display(),
        dir.path(DUPLICATE).display()
    )
}

/// A master has no Node, and the charts of cloud controllers select control-plane nodes. `path` is the worker's configuration,
/// which `balsa init` and `balsa join` put next to that of the host's master.
fn add_role_label(path: &Path, labels: &mut std::collections::BTreeMap<String, String>) {
    if path.with_file_name("master.yaml").exists() {
        labels.entry("node-role.kubernetes.io/control-plane".into()).or_default();
    }
}

/// Stops every pod at once, and deletes nothing of their data.
async fn stop_pods(config: &WorkerConfig, dir: &DataDir) -> Result<()> {
    let (state, cgroup) = (dir.run_dir()?, dir.cgroup()?);
    if config.runtime_socket.is_none() && state.exists() {
        // The edge process ends too, which could otherwise attract traffic.
        tokio::task::block_in_place(|| runtime::containerd::clean_up(&state, &cgroup));
    }
    let runtime: Arc<dyn Runtime> = match config.runtime_socket {
        Some(_) => containers(config, dir).await?.runtime,
        None => Arc::new(process_runtime(config, dir)?),
    };
    for sandbox in runtime.list().await? {
        runtime.stop_sandbox(&sandbox.id).await?;
    }
    agent::caches::forget_pods(&dir.0).context("removing the stored pods")?;
    // The remedy is to empty the directory, and `rm` crosses mounts.
    agent::caches::unmount_pods(&dir.0).context("unmounting the pods' volumes")
}

/// Ends the ingress proxy, and removes the rules for the addresses and ports of Services.
async fn stop_network(dir: &DataDir) {
    let Some(run_dir) = dir.run_dir().ok().filter(|run_dir| run_dir.exists()) else { return };
    if netd::edge::is_running(&run_dir)
        && let Err(error) = netd::edge::retire(&run_dir)
    {
        tracing::warn!(%error, "cannot stop the ingress proxy");
    }
    if let Err(error) = netd::clear_rules().await {
        tracing::warn!(%error, "cannot remove the rules of Services");
    }
}

/// `balsa edge`.
pub fn run_edge(run_dir: &Path) -> Result<()> {
    Ok(cli_support::multi_thread("edge", 1)?.block_on(netd::edge::run(run_dir))?)
}

/// Gets a certificate from the first master that gives one; tries until one does.
async fn enroll(config: &WorkerConfig, dir: &DataDir) -> Result<Identity> {
    let token = config.token.clone().context(
        "this worker has no certificate yet; set `token` in its configuration (run `balsa token` against the cluster \
         to print it)",
    )?;
    let mut retries = join::Retries::default();
    loop {
        let mut refusals = Vec::new();
        for server in &config.masters {
            let via = Join::new(server.clone(), token.clone());
            match join::join(dir, &via, Role::Worker, &config.name, &[]).await {
                Ok(issued) => {
                    let (cluster_id, name, epoch) = (issued.cluster_id, config.name.clone(), issued.epoch);
                    return Ok(Identity { cluster_id, node_id: 0, name, epoch });
                }
                Err(error) => {
                    retries.tell(server, &error);
                    refusals.extend(error.is::<join::Refused>().then_some(error));
                }
            }
        }
        // One address may be another's by now.
        if refusals.len() == config.masters.len()
            && let Some(refusal) = refusals.pop()
        {
            return Err(refusal);
        }
        retries.wait().await;
    }
}

/// How this worker runs containers.
struct Containers {
    runtime: Arc<dyn Runtime>,
    network: Option<NetworkOptions>,
    /// The containerd of our own, to be kept alive.
    daemon: Option<(Daemon, netd::cni::Server)>,
    guard: Option<Arc<dyn Guard>>,
    /// The runtime reads the settings that `image_source` writes.
    pulls_built_in: bool,
    /// What was repaired.
    notice: Option<(&'static str, String)>,
}

async fn supervise(daemon: Option<(Daemon, netd::cni::Server)>) {
    match daemon {
        Some((daemon, _cni)) => daemon.supervise().await,
        None => std::future::pending().await,
    }
}

/// The addresses of the masters. A name that cannot be resolved gives its port with the unspecified address.
async fn resolve_masters(config: &WorkerConfig) -> Vec<SocketAddr> {
    const LOOKUP_MAX: std::time::Duration = std::time::Duration::from_millis(500);
    let mut addresses = Vec::new();
    for master in &config.masters {
        if let Ok(Ok(found)) = tokio::time::timeout(LOOKUP_MAX, tokio::net::lookup_host(master)).await {
            addresses.extend(found);
        } else if let Some(port) = master.rsplit(':').next().and_then(|port| port.parse::<u16>().ok()) {
            addresses.push((std::net::Ipv4Addr::UNSPECIFIED, port).into());
        }
    }
    addresses
}

async fn containers(config: &WorkerConfig, dir: &DataDir) -> Result<Containers> {
    let wanted = match config.runtime.as_str() {
        "auto" => {
            let (runtime, why) = auto_runtime();
            let runs_processes =
                || std::fs::read_dir(dir.path("process/pods")).is_ok_and(|mut pods| pods.next().is_some());
            // One that runs pods so already goes on: they would run with nobody to end them.
            if !why.is_empty() && nix::unistd::geteuid().is_root() && !runs_processes() {
                bail!(
                    "runtime: {why}. To install the missing programs, {}. Alternatively, set `runtime: process`. The process \
                     runtime provides no isolation: any user who can create pods gets root access to this host",
                    runtime::containerd::install_advice(&runtime::containerd::missing_programs())
                );
            }
            if !why.is_empty() {
                tracing::warn!(%why, "runtime auto: using the process runtime");
            }
            runtime
        }
        other => other,
    };
    if wanted == "process" {
        let runtime = process_runtime(config, dir)?;
        tracing::warn!("the process runtime provides no isolation: containers run as ordinary host processes");
        runtime.healthy().await?;
        return Ok(Containers {
            runtime: Arc::new(runtime),
            network: None,
            daemon: None,
            guard: None,
            pulls_built_in: false,
            notice: None,
        });
    }
    if !nix::unistd::geteuid().is_root() {
        bail!("runtime: containerd requires root; run the worker as root, or set `runtime: process`");
    }
    runtime::containerd::protect_from_oom_killer();
    let state = dir.run_dir()?;
    std::fs::create_dir_all(&state).with_context(|| format!("creating {}", state.display()))?;
    let external = match &config.runtime_socket {
        Some(socket) => Some(External::inspect(socket).await?),
        None => None,
    };
    let cgroup = dir.cgroup()?;
    let network = NetworkOptions {
        cni_conf: external.as_ref().map_or_else(|| state.join("cni"), |external| external.cni_conf.clone()),
        serves_cni: external.is_none(),
        ipam: dir.path("ipam"),
        run_dir: state.clone(),
        data_dir: dir.resolved()?,
        resolv_conf: config.resolv_conf.clone().unwrap_or_else(|| "/etc/resolv.conf".into()),
        ingress: config.ingress,
        access_log: dir.path("access.log"),
        bridge_is_filtered: netd::filter_bridges().await,
        masters: resolve_masters(config).await,
    };
    let mut notice = None;
    let mut daemon = match &config.runtime_socket {
        Some(_) => None,
        None => {
            let options = DaemonOptions {
                root: dir.path("containerd"),
                state: state.clone(),
                cni_conf: network.cni_conf.clone(),
                cni_socket: state.join("cni.sock"),
                cgroup_parent: cgroup.clone(),
                oci_runtime: config.oci_runtime.clone(),
                registries: Some(image_source::directory(dir)?),
                stream_address: "127.0.0.1".into(),
                selinux: config.selinux,
            };
            let cni = netd::cni::Server::start(&options.cni_socket, &network.ipam).context("serving CNI requests")?;
            let (daemon, repaired) = runtime::containerd::store::start(options, || cni.release_all()).await?;
            notice = repaired.map(|why| ("RuntimeRebuilt", why.to_string()));
            Some((daemon, cni))
        }
    };
    let pulls_built_in = external.as_ref().is_none_or(|external| {
        let paths = external.registries.clone().unwrap_or_else(|| vec![image_source::HOST_DIRECTORY.into()]);
        paths.iter().any(|path| image_source::is_linked(path, dir))
    });
    let cgroup_parent = external.map_or(cgroup.clone(), |external| external.cgroup_parent(&cgroup));
    let guard = ProcessGuard::new(&state, &Machine::here(&dir.0).boot_id, cgroup_parent.clone());
    let uses_systemd = cgroup_parent != cgroup;
    let socket = config.runtime_socket.clone().unwrap_or_else(|| Daemon::socket(&state));
    let archives = config.image_archives.clone().unwrap_or_else(|| dir.path("image-archives"));
    if config.image_archives.is_some() && !archives.is_dir() {
        tracing::error!(directory = %archives.display(), "imageArchives: the directory does not exist");
    }
    let helpers = Daemon::helpers(&dir.path("containerd"));
    runtime::containerd::install_helper(&helpers)?;
    let runtime = ContainerdRuntime::new(ContainerdOptions {
        helpers,
        pinned: runtime::containerd::archives::import_all(&socket, &archives, &dir.path("image-archives.json")).await,
        socket,
        worker: config.name.clone(),
        cgroup_parent,
        pipes: state.join("exec"),
        host_ip: config.address.clone(),
        is_private: config.runtime_socket.is_none(),
        shared_cni_conf: config.runtime_socket.is_some().then(|| network.cni_conf.clone()),
    });
    if let Some((daemon, _)) = &mut daemon {
        daemon.report_to(&runtime);
    }
    runtime.remove_unused_cgroups().await;
    // The guard kills a pod by its cgroup.
    let can_fence = !uses_systemd || !runtime.has_pods_without_cgroups().await?;
    if !can_fence {
        tracing::warn!(
            "pods of an older worker have no cgroups; to enable fencing, drain this node and restart the worker"
        );
    }
    let guard = can_fence.then(|| Arc::new(guard) as Arc<dyn Guard>);
    Ok(Containers { runtime: Arc::new(runtime), network: Some(network), daemon, guard, pulls_built_in, notice })
}

/// `None` if the port is disabled, or the worker's address is a host name.
fn metrics_port(config: &WorkerConfig) -> Result<Option<agent::MetricsPort>> {
    let (Ok(ip), port @ 1..) = (config.address.parse(), config.metrics_port.unwrap_or(KUBELET_PORT)) else {
        return Ok(None);
    };
    Ok(Some(agent::MetricsPort { address: SocketAddr::new(ip, port), tls: Arc::new(pki::serving::self_signed(ip)?) }))
}

/// Keeps a directory that was emptied or reverted from starting a pod that already runs. Returns a notice of it.
fn forget_outdated(config: &WorkerConfig, dir: &DataDir, found: Found) -> Result<Option<(&'static str, String)>> {
    if found != Found::Current {
        process_runtime(config, dir)?.end_unrecorded().context("listing the processes of this host")?;
    }
    if found != Found::OlderCopy {
        return Ok(None);
    }
    tracing::warn!("the data directory is an older copy; waiting for the pod list from a master");
    agent::caches::forget_pods(&dir.0).context("removing the stored pods")?;
    let message = "The data directory is a copy from before the worker's last start. Its volumes lack later writes";
    Ok(Some(("DataDirectoryReverted", message.into())))
}

fn process_runtime(config: &WorkerConfig, dir: &DataDir) -> Result<ProcessRuntime> {
    let program = std::env::current_exe().context("locating the balsa executable")?;
    Ok(ProcessRuntime::new(dir.path("process"), program, config.address.clone()))
}

/// Checks the keys, and converts the caches to the current one.
fn keys(config: &WorkerConfig, dir: &DataDir, is_new: bool) -> Result<at_rest::Keyring> {
    let stored = match agent::caches::key_ids(&dir.0) {
        ids if !ids.is_empty() => Stored::Encrypted(ids),
        _ if is_new || crate::encryption::was_encrypted(dir)? => Stored::Nothing,
        _ => Stored::PlainText,
    };
    let keys = config.key_file().keys_for(&stored)?;
    agent::caches::convert(&dir.0, &keys).context("rewriting the caches with the current encryption key")?;
    config.key_file().announce(dir, &keys);
    Ok(keys)
}

/// Keeps the next start from running the stored pods.
fn record_rejection(dir: &DataDir, ended: agent::Ended) {
    let file = match ended {
        agent::Ended::Stopped => return,
        agent::Ended::Duplicate => DUPLICATE,
        agent::Ended::Retired => RETIRED,
    };
    if let Err(error) = dir.write(file, "") {
        tracing::warn!(error = %format!("{error:#}"), file, "cannot record that this worker must stay stopped");
    }
}

/// The volumes in a worker's data directory that no PersistentVolume stands for, and whether the worker was retired.
pub fn unlisted_volumes(dir: &DataDir) -> Result<(Vec<std::path::PathBuf>, bool)> {
    let is_retired = dir.read(RETIRED)?.is_some();
    Ok((agent::unlisted_volumes::paths(&dir.0, is_retired)?, is_retired))
}

/// Reports to systemd once a master has registered the Node, or has been awaited for a while.
async fn report_start(mut session_master: tokio::sync::watch::Receiver<String>) {
    if service::waiting_for_peers(WAITING, session_master.changed()).await.is_ok() {
        service::report_started("Running");
    }
}

async fn serve(
    config: WorkerConfig,
    dir: DataDir,
    (site, found): (Site, Found),
    session_thread: tokio::runtime::Handle,
) -> Result<agent::Ended> {
    if !agent::fitness::is_plausible(cli_support::now()) {
        tracing::error!("the clock is before the year 2020, so no master can be reached; set the clock");
    }
    let mut notices = Vec::from_iter(forget_outdated(&config, &dir, found)?);
    let keys = keys(&config, &dir, found == Found::Nothing)?;
    let identity = match dir.identity()? {
        Some(identity) => identity,
        None => {
            let identity = service::waiting_for_peers(WAITING, enroll(&config, &dir)).await?;
            if site.last_cluster().as_ref() != Some(&identity.cluster_id) {
                agent::caches::forget_epoch(&dir.0).context("removing the epoch of an earlier cluster")?;
            }
            // First, so that the identity is never taken for that of another cluster.
            site.reset();
            dir.remove(DUPLICATE)?;
            dir.remove(RETIRED)?;
            dir.remove(tunnel::keys::FILE)?;
            dir.save_identity(&identity)?;
            identity
        }
    };
    let recording = tokio::task::spawn_blocking(move || {
        if found == Found::OlderCopy { site.record_unproven(&identity) } else { site.record(&identity) }
    });
    let ca = dir.ca()?;
    let session_master = tokio::sync::watch::Sender::new(config.masters.first().cloned().unwrap_or_default());
    let (rotation, session) = worker_certificate::Session::open(session_master.subscribe());
    let mut retired = tokio::spawn(worker_certificate::keep(dir.clone(), config.clone(), session));
    let containers = containers(&config, &dir).await.map_err(|error| {
        if dir.is_read_only() { error.context(Rejection::ReadOnly { dir: dir.0.clone() }) } else { error }
    })?;
    notices.extend(containers.notice);
    recording.await?;
    let quantity = |text: &str| Quantity::parse(text).unwrap_or_default();
    if config.address.parse::<std::net::IpAddr>().is_err() {
        tracing::warn!(
            address = config.address,
            "address is a host name, so other workers cannot route to this node's pods; set an IP address"
        );
    }
    for label in config.labels.keys().filter(|key| objects::kinds::node::is_restricted_label(key)) {
        tracing::warn!(label, "labels: a worker cannot set this label; set it with `kubectl label node`");
    }
    let node = NodeOptions {
        name: config.name.clone(),
        address: config.address.clone(),
        secondary_address: config.secondary_address,
        public_address: config.public_address.as_ref().map(|public| public.host.clone()),
        labels: config.labels.clone(),
        taints: config.taints.iter().map(|t| (t.key.clone(), t.value.clone(), t.effect.clone())).collect(),
        reserved_cpu_milli: quantity(&config.reserved.cpu).milli(),
        reserved_memory: quantity(&config.reserved.memory).value(),
        pods_max: config.max_pods,
        machine: Machine::here(&dir.0),
    };
    let boot_id = stdx::Rng::new(cli_support::seed()).uuid();
    // Whoever started this worker can tell its reports from those of an earlier start.
    if let Err(error) = dir.write(BOOT_ID, &boot_id) {
        tracing::warn!(error = %format!("{error:#}"), "cannot record the ID of this start");
    }
    let (stop_sender, stop) = tokio::sync::watch::channel(false);
    let tls_dir = dir.clone();
    let tls = move || {
        let credential = tls_dir.credential("worker").ok();
        pki::tls::tonic_client(credential.as_ref(), &tls_dir.ca().unwrap_or_else(|_| ca.clone()), "localhost")
    };
    let has_containers = containers.network.is_some();
    let metrics_port = if has_containers { metrics_port(&config)? } else { None };
    let mut logs = config.logs.options()?;
    if !has_containers {
        logs.host_dir = None;
    }
    let host = if has_containers { config.host()? } else { agent::HostOptions::default() };
    let mut image_source: Option<Arc<dyn agent::ImageSource>> = None;
    if containers.pulls_built_in {
        let started = image_source::Source::start(&dir, config.registries.as_deref(), session_master.subscribe()).await;
        image_source = Some(Arc::new(started.context("listening on loopback for pulls from the built-in registry")?));
    }
    tokio::spawn(report_start(session_master.subscribe()));
    let options = agent::Options {
        host: agent::HostOptions {
            checks_fitness: true,
            api_client: has_containers.then(|| crate::join::streaming_client(&dir, authz::Role::Worker).into()),
            notices,
            has_cloud_provider: config.cloud_provider.is_some(),
            ..host
        },
        node,
        addresses: config.masters,
        session_master: Some(session_master),
        masters: Arc::new(TonicMasters::new(tls)),
        dir: dir.0.clone(),
        keys,
        runtime: containers.runtime,
        images: agent::ImageThresholds {
            high_percent: config.images.high_percent,
            low_percent: config.images.low_percent,
            min_age_ms: i64::from(config.images.min_age_seconds) * 1000,
        },
        registry_auth: config.registry_auth_file,
        image_source,
        can_mount: containers.network.is_some(),
        protection: containers.network.is_some().then_some(config.eviction.protection()?),
        guard: containers.guard,
        logs,
        measures: true,
        metrics_port,
        network: containers.network,
        clock: Arc::new(cli_support::now),
        boot_id,
        rotation: Some(rotation),
        session_thread: Some(session_thread),
    };
    let mut agent = tokio::spawn(agent::run(options, stop));
    let mut cause = agent::Ended::Stopped;
    tokio::select! {
        signal = cli_support::stop_signal() => signal?,
        () = supervise(containers.daemon) => {}
        Ok(()) = &mut retired => {
            cause = agent::Ended::Retired;
            record_rejection(&dir, cause);
        }
        ended = &mut agent => {
            let ended = ended?;
            record_rejection(&dir, ended);
            return Ok(ended);
        }
    }
    stop_sender.send_replace(true);
    agent.await?;
    Ok(cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_on_a_masters_host_is_a_control_plane_node() {
        let dir = tempfile::tempdir().unwrap();
        let mut labels = Default::default();
        add_role_label(&dir.path().join("worker.yaml"), &mut labels);
        assert!(labels.is_empty());
        std::fs::write(dir.path().join("master.yaml"), "").unwrap();
        add_role_label(&dir.path().join("worker.yaml"), &mut labels);
        assert_eq!(labels["node-role.kubernetes.io/control-plane"], "");
    }
}
