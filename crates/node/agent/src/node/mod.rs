//! The Node object this worker reports: labels, capacity, addresses, conditions.

pub(crate) mod addresses;
mod conditions;
pub(crate) mod devices;
pub mod fitness;
mod full_disk;
pub(crate) mod health;
pub(crate) mod listeners;
pub(crate) mod protection;
pub(crate) mod shutdown;

use crate::assigned::Pods;
use crate::connection::events::Events;
use crate::images;
use crate::{Base, Options, Worlds};
use objects::Value;
use objects::features::Feature;
use objects::needs::amounts;
use objects::selector::Labels;
use parking_lot::Mutex;
use serde_json::json;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::OnceLock;
use tokio::sync::watch;

/// The cloud controller manager removes this taint.
const UNINITIALIZED: &str = "node.cloudprovider.kubernetes.io/uninitialized";

/// What the status of the Node reports.
pub(crate) struct State {
    options: Arc<Options>,
    pods: Arc<Pods>,
    worlds: Worlds,
    events: Events,
    images: Arc<images::State>,
    proxy_ports: watch::Receiver<BTreeSet<u16>>,
    network_faults: watch::Receiver<crate::network::Faults>,
    tunnel: crate::network::TunnelHealth,
    feed: Arc<Mutex<crate::network::feed::Feed>>,
    /// The port of the monitoring pages, once it is open.
    pub(crate) metrics_port: OnceLock<u16>,
    /// What the public address last resolved to.
    public_ips: Mutex<Vec<std::net::IpAddr>>,
    /// The node's labels as the masters last told them.
    pub(crate) labels: Mutex<Option<Labels>>,
    pub(crate) health: watch::Sender<Option<health::Outage>>,
    pub(crate) fitness: watch::Sender<fitness::Fitness>,
    pub(crate) features: watch::Sender<runtime::Features>,
    pub(crate) devices: devices::Manager,
    /// `Some` once the host is shutting down.
    pub(crate) shutdown: watch::Sender<Option<shutdown::Progress>>,
    /// The resources that the node is short of.
    pub(crate) pressure: watch::Sender<protection::Pressure>,
}

impl State {
    /// The configured addresses, or those that have replaced them. There is at least one.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.fitness.borrow().moved_to.clone().unwrap_or_else(|| self.options.node.addresses())
    }

    pub(crate) fn address(&self) -> String {
        self.addresses().swap_remove(0)
    }

    pub(crate) fn new(
        Base { options, pods, worlds }: Base,
        events: Events,
        images: Arc<images::State>,
        network: &crate::network::State,
    ) -> State {
        State {
            public_ips: Mutex::default(),
            labels: Mutex::default(),
            health: watch::Sender::new(None),
            fitness: watch::Sender::default(),
            features: watch::Sender::default(),
            devices: devices::Manager::load(&options),
            shutdown: watch::Sender::default(),
            pressure: watch::Sender::default(),
            metrics_port: OnceLock::new(),
            events,
            images,
            proxy_ports: network.proxy_ports.subscribe(),
            network_faults: network.faults.subscribe(),
            tunnel: network.tunnel_health(),
            feed: network.feed.clone(),
            options,
            pods,
            worlds,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct NodeOptions {
    pub name: String,
    pub address: String,
    /// The node's address in the other IP family.
    pub secondary_address: Option<std::net::IpAddr>,
    /// An IP address or a name that leads to this host through NAT.
    pub public_address: Option<String>,
    pub labels: BTreeMap<String, String>,
    /// (key, value, effect).
    pub taints: Vec<(String, String, String)>,
    pub reserved_cpu_milli: i64,
    pub reserved_memory: i64,
    pub pods_max: i64,
    pub machine: Machine,
}

/// How a worker with real containers shares its host. The default turns everything off.
#[derive(Clone, Debug, Default)]
pub struct HostOptions {
    /// The directory in which plugins expect a kubelet.
    pub kubelet_dir: Option<std::path::PathBuf>,
    /// The volume drivers, to which those that register in `kubelet_dir` are added.
    pub drivers: plugins::csi::Drivers,
    /// Reaches the masters' API port with the worker's certificate, for the cluster's bucket.
    pub api_client: Option<std::sync::Arc<outbound::streaming::Client>>,
    /// The most processes and threads of one pod.
    pub pod_pids: Option<i64>,
    /// The patterns of the unsafe sysctls that pods may set.
    pub allowed_sysctls: Vec<String>,
    /// Pods can use the host's swap space.
    pub pods_may_swap: bool,
    /// Replaces `podlife::boot::MASTER_WAIT_MS`.
    pub boot_wait: Option<std::time::Duration>,
    /// A cloud controller manager initializes the Node.
    pub has_cloud_provider: bool,
    /// Process IDs that pods cannot use.
    pub reserved_pids: i64,
    /// The time in which all pods are stopped when the host shuts down.
    pub shutdown_seconds: u32,
    /// The node is ready only while its disk takes writes and the host has its addresses.
    pub checks_fitness: bool,
    /// What the start has repaired, as the reasons and messages of warning events.
    pub notices: Vec<(&'static str, String)>,
}

/// What a worker tells of the machine it runs on.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    pub n_cpus: i64,
    pub memory_bytes: i64,
    /// Of the file system that volumes, logs and images lie on; 0 where there is none.
    pub disk_bytes: i64,
    /// The most processes and threads.
    pub pids: i64,
    /// `amd`, `intel`, `arm` or `other`.
    pub cpu_class: String,
    /// `fast` or `slow`.
    pub disk_class: String,
    pub kernel_version: String,
    pub os_image: String,
    pub machine_id: String,
    /// The kernel's, of this boot of the machine.
    pub boot_id: String,
}

impl Machine {
    /// This one, of a worker whose files lie in `dir`.
    pub fn here(dir: &Path) -> Machine {
        let os_release = read("/etc/os-release");
        let pretty = os_release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME=")).unwrap_or("Linux");
        let uname = nix::sys::utsname::uname().ok();
        Machine {
            n_cpus: std::thread::available_parallelism().map_or(1, std::num::NonZero::get) as i64,
            memory_bytes: memory_bytes(),
            disk_bytes: disk_bytes(dir),
            pids: ["pid_max", "threads-max"]
                .iter()
                .filter_map(|name| read(&format!("/proc/sys/kernel/{name}")).trim().parse().ok())
                .min()
                .unwrap_or(0),
            cpu_class: cpu_model_class().into(),
            disk_class: disk_class().into(),
            kernel_version: uname.map(|u| u.release().to_string_lossy().into_owned()).unwrap_or_default(),
            os_image: pretty.trim_matches('"').into(),
            machine_id: read("/etc/machine-id").trim().into(),
            boot_id: boot_id(),
        }
    }
}

impl NodeOptions {
    pub(crate) fn addresses(&self) -> Vec<String> {
        std::iter::once(self.address.clone()).chain(self.secondary_address.map(|ip| ip.to_string())).collect()
    }

    pub(crate) fn cpu_for_pods_milli(&self) -> i64 {
        (self.machine.n_cpus * 1000 - self.reserved_cpu_milli).max(0)
    }

    /// Bytes of memory that pods may have.
    pub(crate) fn memory_for_pods(&self) -> i64 {
        (self.machine.memory_bytes - self.reserved_memory).max(0)
    }
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn boot_id() -> String {
    let of_container = Path::new(host_os::container::BOOT_ID).exists();
    read(if of_container { host_os::container::BOOT_ID } else { "/proc/sys/kernel/random/boot_id" }).trim().into()
}

fn memory_bytes() -> i64 {
    // A host's root cgroup has no limit. In a container, the root is the container's cgroup.
    let limits = ["/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes"].map(read);
    usable_memory(&read("/proc/meminfo"), &limits)
}

/// `limits` has the contents of the files with a cgroup's limit.
fn usable_memory(meminfo: &str, limits: &[String]) -> i64 {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")).unwrap_or("0 kB");
    let total = line.split_whitespace().next().and_then(|kib| kib.parse::<i64>().ok()).unwrap_or(0) * 1024;
    limits.iter().filter_map(|limit| limit.trim().parse().ok()).fold(total, i64::min)
}

fn disk_bytes(dir: &Path) -> i64 {
    match nix::sys::statvfs::statvfs(dir) {
        Ok(stat) => i64::try_from(stat.blocks() * stat.fragment_size()).unwrap_or(i64::MAX),
        Err(error) => {
            tracing::warn!(%error, dir = %dir.display(), "cannot determine the disk size");
            0
        }
    }
}

fn cpu_model_class() -> &'static str {
    let cpuinfo = read("/proc/cpuinfo").to_lowercase();
    match () {
        () if cpuinfo.contains("epyc") || cpuinfo.contains("amd") => "amd",
        () if cpuinfo.contains("intel") => "intel",
        () if cpuinfo.contains("arm") || cpuinfo.contains("neoverse") => "arm",
        () => "other",
    }
}

/// `fast` when no disk of the machine is rotational.
fn disk_class() -> &'static str {
    let disks = std::fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let mut rotational = disks.filter_map(|disk| std::fs::read_to_string(disk.path().join("queue/rotational")).ok());
    if rotational.any(|text| text.trim() == "1") { "slow" } else { "fast" }
}

fn arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

pub(crate) fn node(state: &State) -> Value {
    let options = &state.options.node;
    let mut labels: BTreeMap<String, String> = [
        ("kubernetes.io/hostname", options.name.as_str()),
        ("kubernetes.io/os", "linux"),
        ("kubernetes.io/arch", arch()),
        ("balsa.dev/cpu-class", &options.machine.cpu_class),
        ("balsa.dev/disk-class", &options.machine.disk_class),
    ]
    .map(|(key, value)| (key.to_string(), value.to_string()))
    .into();
    labels.extend(options.labels.clone());
    let taint = |(key, value, effect): &(String, String, String)| json!({"key": key, "value": value, "effect": effect});
    let mut taints = Vec::from_iter(options.taints.iter().map(taint));
    if state.options.host.has_cloud_provider {
        taints.push(json!({"key": UNINITIALIZED, "value": "true", "effect": "NoSchedule"}));
    }
    json!({
        "metadata": {"name": options.name, "labels": labels},
        "spec": {"taints": taints},
        "status": status(state),
    })
}

pub(crate) fn proxy_ports(state: &State) -> Vec<u32> {
    state.proxy_ports.borrow().iter().copied().map(u32::from).collect()
}

/// The features that a pod with this runtime handler can use.
pub(crate) fn features(options: &crate::Options, runtime: &runtime::Features, handler: &str) -> Vec<Feature> {
    let all = [
        (Feature::PodResources, runtime.resizing),
        (Feature::UserNamespaces, runtime.handler(handler).user_namespaces),
        (Feature::ImageVolumes, runtime.image_volumes),
        (Feature::ImageSubPaths, runtime.image_sub_paths),
        (Feature::RecursiveReadOnly, runtime.handler(handler).recursive_read_only),
        (Feature::StrictGroups, runtime.strict_groups),
        (Feature::SeLinux, runtime.selinux),
        (Feature::StopSignal, runtime.stop_signals),
        (Feature::ImageContents, runtime.copies),
        (Feature::FileImages, runtime.copies && options.image_source.is_some()),
        (Feature::HiddenWords, true),
        (Feature::RestartRules, true),
        (Feature::EnvFiles, true),
        (Feature::VolumeCopies, runtime.copies),
        (Feature::BuiltInImages, options.image_source.is_some()),
    ];
    let handlers = runtime.handlers.keys().filter(|name| !name.is_empty()).map(|name| Feature::Handler(name.clone()));
    all.into_iter().filter(|(_, has)| *has).map(|(feature, _)| feature).chain(handlers).collect()
}

/// What this worker can do, for its hello.
pub(crate) fn capabilities(options: &crate::Options, runtime: &runtime::Features) -> Vec<String> {
    use objects::kinds::node as known;
    let network = options.network.as_ref();
    let can_move = options.host.kubelet_dir.is_some() && options.runtime.cgroup_of_jobs().is_some();
    let all = [
        (known::CAPABILITY_FEED, true),
        (known::CAPABILITY_VOLUMES, options.can_mount),
        (known::CAPABILITY_VOLUME_DRIVERS, options.host.kubelet_dir.is_some()),
        (volume_moves::CAPABILITY, can_move),
        (volume_moves::TRANSFERS, can_move && disks::has_rsync()),
        (
            objects::volumes::backup::CAPABILITY,
            options.host.api_client.is_some() && options.runtime.cgroup_of_jobs().is_some(),
        ),
        (known::CAPABILITY_IMAGE_CHECKS, runtime.copies),
        (known::CAPABILITY_CLOUD, options.host.has_cloud_provider),
        (known::CAPABILITY_FENCING, options.guard.is_some()),
        (known::CAPABILITY_NETWORK, network.is_some()),
        (netplan::PROXY_PEER_CAPABILITY, network.is_some()),
        (netplan::PROXY_SOURCE_CAPABILITY, network.is_some()),
        (known::CAPABILITY_NETWORK_POLICY, network.is_some_and(|network| network.bridge_is_filtered)),
        (
            known::CAPABILITY_ROUTES,
            network.is_some_and(|network| network.ingress.http_port.max(network.ingress.https_port) > 0),
        ),
        (
            known::CAPABILITY_INGRESS,
            network.is_some_and(|network| network.ingress.http_port.max(network.ingress.https_port) > 0),
        ),
    ];
    let of_runtime = features(options, runtime, "").into_iter().map(|feature| feature.capability().into_owned());
    let present = all.into_iter().filter(|(_, has)| *has).map(|(name, _)| name);
    present.chain(known::CAPABILITIES_OF_LEVEL_6).map(String::from).chain(of_runtime).collect()
}

/// What pods may have of the machine.
pub(crate) fn allocatable(options: &NodeOptions) -> Value {
    json!({
        "cpu": format!("{}m", options.cpu_for_pods_milli()),
        "memory": format!("{}Ki", options.memory_for_pods() / 1024),
        "ephemeral-storage": format!("{}Ki", options.machine.disk_bytes / 1024),
        "pods": options.pods_max.to_string(),
    })
}

/// The node that pods are admitted to, with the labels that the masters told, if they did.
pub(crate) fn for_admission(state: &State) -> podlife::Node {
    let options = &state.options.node;
    let mut allocatable = amounts(&allocatable(options));
    // A pod waits for a device that is unhealthy.
    for (resource, inventory) in state.devices.plugins.inventories.borrow().iter() {
        allocatable.insert(resource.into(), inventory.all.len() as i64);
    }
    podlife::Node {
        name: options.name.clone(),
        allocatable,
        labels: state.labels.lock().clone(),
        allowed_sysctls: state.options.host.allowed_sysctls.clone(),
    }
}

/// The status with its conditions as of now.
pub(crate) fn status(state: &State) -> Value {
    let options = &state.options.node;
    let machine = &options.machine;
    let mut status = json!({
        "capacity": {
            "cpu": machine.n_cpus.to_string(), "memory": format!("{}Ki", machine.memory_bytes / 1024),
            "ephemeral-storage": format!("{}Ki", machine.disk_bytes / 1024),
            "pods": options.pods_max.to_string(),
        },
        "allocatable": allocatable(options),
        "addresses": addresses::for_status(state),
        "conditions": conditions::all(state),
        "nodeInfo": {
            "architecture": arch(), "operatingSystem": "linux",
            "kernelVersion": machine.kernel_version,
            "osImage": machine.os_image, "containerRuntimeVersion": state.options.runtime.version(),
            "kubeletVersion": format!("v1.36.0+balsa-{}", env!("CARGO_PKG_VERSION")), "kubeProxyVersion": "",
            "machineID": machine.machine_id, "systemUUID": "",
            "bootID": machine.boot_id,
        },
    });
    if state.options.host.kubelet_dir.is_some() {
        let bytes = disks::Store::in_data_dir(&state.options.dir).capacity();
        status["capacity"][objects::volumes::SIZED_RESOURCE] = format!("{}Mi", bytes >> 20).into();
    }
    if let Some(port) = state.metrics_port.get() {
        status["daemonEndpoints"] = json!({"kubeletEndpoint": {"Port": port}});
    }
    crate::node::devices::describe(state, &mut status);
    let features = state.features.borrow();
    if !features.handlers.is_empty() {
        let describe = |(name, handler): (&String, &runtime::Handler)| {
            json!({"name": name, "features": {
                "recursiveReadOnlyMounts": handler.recursive_read_only, "userNamespaces": handler.user_namespaces,
            }})
        };
        status["runtimeHandlers"] = features.handlers.iter().map(describe).collect();
        status["features"] = json!({"supplementalGroupsPolicy": features.strict_groups});
    }
    let images = state.images.reported.lock();
    if !images.is_empty() {
        status["images"] = images.clone().into();
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_in_a_container_has_the_containers_memory() {
        let usable = |limit: &str| usable_memory("MemTotal:  4 kB\n", &[limit.into(), String::new()]);
        assert_eq!(["max\n", "9223372036854771712\n", "2048\n"].map(usable), [4_096, 4_096, 2_048]);
    }
}
