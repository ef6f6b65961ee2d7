//! `balsa dev up`: makes a cluster, or starts what is down of one, and waits until all of it is ready.

use super::cluster::{BALANCER, Cluster, Started};
use super::lock::Lock;
use super::topology::{IpFamily, MASTERS_MAX, Mode, WORKERS_MAX};
use super::{disk, network, readiness};
use anyhow::{Context, Result, bail};
use cli_support::progress::Progress;
use cli_support::text::quote;
use cli_support::{connection, kubeconfig};
use client::Access;
use member::config::{Join, MasterConfig, Vip, WorkerConfig};
use member::files::{BOOT_ID, DataDir};
use pki::Credential;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long `up` waits for any one thing before it says what is wrong.
const PATIENCE: Duration = Duration::from_secs(60);

/// The number of masters, and of workers, if none is specified.
pub(super) const DEFAULT_SIZE: usize = 3;

/// For its owner alone: it holds a token.
fn write_config<T: serde::Serialize>(node_dir: PathBuf, value: &T) -> Result<()> {
    DataDir(node_dir).write("config.yaml", &serde_json::to_string_pretty(value)?)
}

/// A member's configuration, as written for it.
fn master_config(cluster: &Cluster, name: &str, join: Option<Join>) -> MasterConfig {
    let topology = &cluster.topology;
    let (api_port, peer_port) = topology.ports(name);
    let vip = || Vip { address: topology.vip().into(), prefix: 24, interface: "eth0".into() };
    MasterConfig {
        name: name.into(),
        data_dir: cluster.data(name).0,
        address: topology.address(name),
        api_port,
        peer_port,
        profile: topology.profile.clone(),
        vip: (topology.mode == Mode::Namespaces).then(vip),
        join,
        public_address: None,
        alt_names: Vec::new(),
        pod_network: topology.pod_network(),
        service_network: String::new(),
        node_port_range: String::new(),
        load_balancer_pool: topology.load_balancer_pool(),
        network_encryption: String::new(),
        manifests: None,
        backup: None,
        oidc: None,
        audit: None,
        limits: None,
        encryption: None,
    }
}

fn worker_config(
    cluster: &Cluster,
    name: &str,
    masters: Vec<String>,
    token: &str,
    resolv_conf: Option<PathBuf>,
) -> WorkerConfig {
    WorkerConfig {
        name: name.into(),
        data_dir: cluster.data(name).0,
        address: cluster.topology.own_address(name),
        public_address: None,
        secondary_address: match cluster.topology.nat {
            Some(_) => None,
            None => cluster.topology.ipv6_of(&cluster.topology.address(name)).and_then(|text| text.parse().ok()),
        },
        resolv_conf,
        ingress: Default::default(),
        metrics_port: None,
        masters,
        token: Some(token.into()),
        runtime: cluster.topology.runtime.clone(),
        runtime_socket: None,
        oci_runtime: None,
        registries: None,
        registry_auth_file: None,
        labels: Default::default(),
        taints: Vec::new(),
        reserved: Default::default(),
        max_pods: 110,
        pod_pids_limit: None,
        allowed_unsafe_sysctls: Vec::new(),
        boot_wait_seconds: None,
        pod_swap: false,
        cloud_provider: None,
        shutdown_grace_seconds: None,
        // The workers share a file system, and the path of a socket must be short.
        kubelet_dir: cluster.data(name).run_dir().ok().map(|dir| dir.join("kubelet")),
        selinux: false,
        image_archives: None,
        // No registry has the images of `balsa dev image`, so a pod could not pull a removed one again.
        images: member::config::Images { high_percent: 100, ..Default::default() },
        logs: Default::default(),
        encryption: None,
        // A development machine often has little disk space free.
        eviction: member::config::Eviction { disk_available: "256Mi".into(), ..Default::default() },
    }
}

/// A cluster that is there stays as large as it was made.
fn check_size(cluster: &Cluster, role: &str, wanted: Option<usize>) -> Result<()> {
    let present = cluster.names().iter().filter(|name| name.starts_with(&format!("{role}-"))).count();
    match wanted {
        Some(wanted) if wanted != present => bail!(
            "--{role}s {wanted}: the cluster in {} was created with {present}; run `balsa dev down` first",
            cluster.dir.display()
        ),
        _ => Ok(()),
    }
}

/// Whether a cluster can be made of so many; else of which there are too many or few, and why.
pub fn check_new(masters: usize, workers: usize) -> Result<(), (&'static str, String)> {
    if ![1, 3, 5].contains(&masters) {
        let why =
            format!("{masters}: a cluster must have 1, 3 or 5 masters (at most {MASTERS_MAX} during a replacement)");
        return Err(("masters", why));
    }
    if workers > WORKERS_MAX {
        return Err(("workers", format!("{workers}: a development cluster can have at most {WORKERS_MAX} workers")));
    }
    Ok(())
}

/// What `up` was asked to make.
pub(super) struct Asked {
    pub(super) masters: Option<usize>,
    pub(super) workers: Option<usize>,
    /// MiB.
    pub(super) master_disk: Option<u64>,
    pub(super) worker_disk: Option<u64>,
    /// The masters' timing profile; `lan` for a new cluster.
    pub(super) profile: Option<String>,
    pub(super) ip_family: Option<IpFamily>,
    pub(super) nat: Option<crate::nat::Nat>,
    pub(super) encrypt_network: bool,
    pub(super) shared_hosts: bool,
    pub(super) resolv_conf: Option<PathBuf>,
}

pub(super) fn up(asked: &Asked, runtime: &str, dir: &Path) -> Result<()> {
    let &Asked { masters: asked_masters, workers: asked_workers, ref resolv_conf, encrypt_network, .. } = asked;
    let disks = [("master", asked.master_disk), ("worker", asked.worker_disk)];
    let find = |path: &PathBuf| path.canonicalize().with_context(|| format!("--resolv-conf {}", path.display()));
    let resolv_conf = resolv_conf.as_ref().map(find).transpose()?;
    let (masters, workers) = (asked_masters.unwrap_or(DEFAULT_SIZE), asked_workers.unwrap_or(DEFAULT_SIZE));
    check_new(masters, workers).map_err(|(role, why)| anyhow::anyhow!("--{role} {why}"))?;
    let started = Instant::now();
    std::fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
    let _lock = Lock::take(dir, Duration::ZERO)?;
    let subnets = Lock::take_subnets()?;
    let cluster = Cluster::plan(dir, runtime, asked)?;
    let progress = Progress::start("Creating the cluster");
    // A cluster that was complete once is never initialized again, even if a master lost its disk.
    if cluster.dir.join("complete").exists() {
        check_size(&cluster, "master", asked_masters)?;
        check_size(&cluster, "worker", asked_workers)?;
        if encrypt_network && !cluster.is_encrypted() {
            eprintln!(
                "warning: --encrypt-network does not change an existing cluster; run `balsa network encryption on`"
            );
        }
        if let Some((role, _)) =
            disks.iter().find(|(role, mib)| mib.is_some() && !disk::has(&cluster, &format!("{role}-1")))
        {
            bail!(
                "--{role}-disk: the cluster in {} was created without dedicated disks; run `balsa dev down` first",
                cluster.dir.display()
            );
        }
        drop(progress);
        drop(subnets);
        return up_again(&cluster, dir, started);
    }
    let named = |role: &str, n: usize| (1..=n).map(|i| format!("{role}-{i}")).collect::<Vec<_>>();
    let (masters, workers) = (named("master", masters), named("worker", workers));
    if cluster.topology.mode == Mode::Namespaces {
        network::ensure(&cluster.topology, &[masters.clone(), workers.clone()].concat())?;
    }
    for ((role, mib), names) in disks.into_iter().zip([&masters, &workers]) {
        let Some(mib) = mib else { continue };
        names.iter().try_for_each(|name| disk::make(&cluster, name, mib)).with_context(|| format!("--{role}-disk"))?;
    }
    let first = cluster.node_dir("master-1");
    if !first.join("data/identity.json").exists() {
        std::fs::create_dir_all(&first)?;
        let mut config = master_config(&cluster, "master-1", None);
        if encrypt_network || cluster.topology.nat.is_some() {
            config.network_encryption = objects::encryption::WIREGUARD.into();
        }
        write_config(first.clone(), &config)?;
        let output =
            cluster.command_on("master-1")?.arg("init").arg("--config").arg(first.join("config.yaml")).output()?;
        // An `init` that outlived an interrupted `up` may have been first.
        if !output.status.success() && !first.join("data/identity.json").exists() {
            bail!(
                "cannot create the cluster: {}; run `balsa dev down` to clean up",
                String::from_utf8_lossy(&output.stderr).trim()
            );
        }
    }
    cluster.start("master-1")?;
    let admin = kubeconfig::read(&first.join("data/admin.kubeconfig"))?;
    let common = std::iter::once(("balsa".to_string(), cluster.topology.common()));
    let servers: Vec<(String, String)> =
        common.chain(masters.iter().map(|name| (name.clone(), cluster.topology.api(name)))).collect();
    let own = admin.identity.clone().context("admin.kubeconfig has no client certificate")?;
    let credential = Credential { certificate: own.certificate, key: own.key };
    let text = kubeconfig::document(&servers, "balsa", &admin.ca, &credential);
    DataDir(cluster.dir.clone()).write("kubeconfig", &text)?;
    // Before there is a common address, the first master answers at its own.
    let at_first = admin.at(&cluster.topology.api("master-1"));
    let tokens = wait_value("the first master", &cluster, "master-1", || connection::tokens(&at_first))?;
    drop(subnets);
    for name in &masters {
        std::fs::create_dir_all(cluster.node_dir(name))?;
        // Through the common address: any master lets a new one in. The first needs it if it ever
        // loses its disk.
        let join = Join::new(servers[0].1.clone(), tokens.master.clone());
        write_config(cluster.node_dir(name), &master_config(&cluster, name, Some(join)))?;
    }
    for name in &workers {
        std::fs::create_dir_all(cluster.node_dir(name))?;
        let masters = servers[1..].iter().map(|(_, server)| server.clone()).collect();
        write_config(
            cluster.node_dir(name),
            &worker_config(&cluster, name, masters, &tokens.worker, resolv_conf.clone()),
        )?;
    }
    if cluster.topology.mode == Mode::Loopback {
        std::fs::create_dir_all(cluster.node_dir(BALANCER))?;
    }
    std::fs::write(cluster.dir.join("complete"), "")?;
    drop(progress);
    up_again(&cluster, dir, started)
}

/// Starts what is down and waits until all of it is ready.
fn up_again(cluster: &Cluster, dir: &Path, started: Instant) -> Result<()> {
    let access = kubeconfig::read(&cluster.dir.join("kubeconfig"))?;
    let names = cluster.names();
    if cluster.topology.mode == Mode::Namespaces {
        // After a reboot the links are gone, and the cuts with them.
        network::ensure(&cluster.topology, &names)?;
        let cuts = cluster.cuts()?;
        // Without any there may be rules left, or no nft.
        network::apply_cuts(&cluster.topology, &cuts)
            .or_else(|error| if cuts.is_empty() { Ok(()) } else { Err(error) })?;
    }
    for name in &names {
        if cluster.start(name)? == Started::Resumed {
            println!("{name} was paused: resumed");
        }
    }
    wait_until_ready(cluster, &names, &access)?;
    let n_masters = names.iter().filter(|name| name.starts_with("master-")).count();
    let n_workers = cluster.workers().len();
    let count = |n: usize, what: &str| format!("{n} {what}{}", if n == 1 { "" } else { "s" });
    println!(
        "{} and {} are ready after {:.1} s.",
        count(n_masters, "master"),
        count(n_workers, "worker"),
        started.elapsed().as_secs_f64()
    );
    if cluster.topology.runtime != "containerd" && n_workers > 0 {
        eprintln!(
            "Unavailable without root and containerd: cluster IPs, node ports, load balancers, cluster DNS, Ingress and \
             NetworkPolicy. Their objects are accepted and have no effect. `kubectl port-forward` works."
        );
    }
    println!("  export KUBECONFIG={}", quote(&cluster.dir.join("kubeconfig").to_string_lossy()));
    println!("  balsa dev status --dir {}", quote(&dir.to_string_lossy()));
    Ok(())
}

/// A member that is not ready, and why.
struct Unready {
    name: String,
    why: String,
    /// It will not become ready by itself.
    for_good: bool,
}

/// What is not ready of the cluster right now; all that was true before is looked at again.
fn first_unready(cluster: &Cluster, names: &[String], access: &Access) -> Result<(), Unready> {
    let cuts = cluster.cuts().unwrap_or_default();
    for name in names {
        if let Some(why) = readiness::hindrance(cluster.activity(name), cuts.iter().flatten().any(|cut| cut == name)) {
            return Err(Unready { name: name.clone(), why: why.into(), for_good: true });
        }
    }
    let not_yet = |name: &str, why: String| Unready { name: name.into(), why, for_good: false };
    let told = |name: &str| {
        let name = name.to_string();
        move |error: anyhow::Error| not_yet(&name, format!("{error:#}"))
    };
    let status = connection::cluster_status(access).map_err(told("master-1"))?;
    let voters: Vec<String> =
        status.members.into_iter().filter(|member| member.voter).map(|member| member.name).collect();
    for name in names.iter().filter(|name| name.starts_with("master-")) {
        let own = access.at(&cluster.topology.api(name));
        let health = connection::health(&own).map_err(|error| format!("{error:#}"));
        readiness::master(name, &voters, health.as_ref().map_err(Clone::clone)).map_err(|why| not_yet(name, why))?;
    }
    let nodes = connection::nodes(access).map_err(told("master-1"))?;
    for name in cluster.workers() {
        let boot_id = cluster.data(&name).read(BOOT_ID).map_err(|error| not_yet(&name, format!("{error:#}")))?;
        readiness::worker(nodes.get(&name), boot_id.as_deref()).map_err(|why| not_yet(&name, why))?;
    }
    Ok(())
}

/// Waits until every member is ready at once; fails with the words of one that is not.
fn wait_until_ready(cluster: &Cluster, names: &[String], access: &Access) -> Result<()> {
    let (started, progress) = (Instant::now(), Progress::start("Starting the members"));
    loop {
        let Err(Unready { name, why, for_good }) = first_unready(cluster, names, access) else { return Ok(()) };
        progress.step(format!("Waiting for {name}"));
        if for_good && cluster.process(&name).is_some() {
            bail!("{name} is not ready: {why}");
        }
        if for_good || started.elapsed() > PATIENCE {
            bail!("{name} is not ready: {why}\nLast lines of its log:\n{}", cluster.log_tail(&name));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Tries until it works; fails with the member's own words.
fn wait_value<T>(what: &str, cluster: &Cluster, name: &str, attempt: impl Fn() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        let error = match attempt() {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let died = cluster.node_dir(name).exists() && cluster.process(name).is_none();
        if started.elapsed() > PATIENCE || died {
            bail!("waiting for {what}: {error:#}\nLast lines of the log of {name}:\n{}", cluster.log_tail(name));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}
