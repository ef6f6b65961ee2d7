//! Configuration files, as `cluster-configs/` shows them. Unknown fields are refused by name.

pub use crate::api_config::{Audit, Limits, Oidc};
use crate::encryption::{Encryption, KeyFile};
pub use crate::public_address::PublicAddress;
use agent::ImageThresholds;
use anyhow::{Context, Result, bail};
use objects::network;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// What a kubeconfig calls the public address of a master.
pub const PUBLIC_CONTEXT: &str = "balsa-public";

/// The configuration file of a master.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct MasterConfig {
    /// Name of this master, unique in the cluster. Use lowercase letters, digits, `-` and `.`. Required.
    pub name: String,
    /// Directory for this master's identity, certificates and Raft storage. Created if it does not exist. Required.
    pub data_dir: PathBuf,
    /// IP address or host name, without a port, at which other hosts reach this master. Required.
    pub address: String,
    /// IP address or host name at which other sites reach this master through NAT, a port forward or a load balancer, with
    /// `:PORT` if that is not `apiPort`. It is added to the certificate and to kubeconfigs. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public_address: Option<PublicAddress>,
    /// TCP port of the API (REST and gRPC), used by clients and workers. Default: 6443.
    #[serde(default = "default_api_port")]
    pub api_port: u16,
    /// TCP port for traffic between masters. Must differ from `apiPort`. Default: 6444.
    #[serde(default = "default_peer_port")]
    pub peer_port: u16,
    /// Timing profile, which sets the heartbeat interval and the election timeout: `lan`, `wan` or `slow-disk`. Use the
    /// same value on all masters. Default: `lan`.
    #[serde(default)]
    pub profile: String,
    /// Virtual IP address of the API, held by the leader. All masters must be on the same link. Default: none.
    #[serde(default)]
    pub vip: Option<Vip>,
    /// How a new master joins an existing cluster. Not needed after it has joined. Default: none.
    #[serde(default)]
    pub join: Option<Join>,
    /// Additional host names and IP addresses that clients use for this master. They are added to its certificate.
    /// Default: none.
    #[serde(default)]
    pub alt_names: Vec<String>,
    /// Comma-separated CIDRs from which pods get their addresses. Each node is assigned a subnet. Read by `balsa init`.
    /// Default: `10.224.0.0/11`, which holds 8,192 nodes. `init` writes another range if that one would hide a network.
    #[serde(default = "default_pod_network")]
    pub pod_network: String,
    /// Comma-separated CIDRs for cluster IPs, one for each IP family. Read by `balsa init`. Default: `10.96.0.0/16`,
    /// and `fd00:10:96::/112` for IPv6.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub service_network: String,
    /// Range of node ports, as `FIRST-LAST`. Read by `balsa init`. Default: `30000-32767`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub node_port_range: String,
    /// Addresses for LoadBalancer Services, as comma-separated addresses, CIDRs or `FIRST-LAST` ranges. Read by `balsa
    /// init`. Default: none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub load_balancer_pool: String,
    /// `wireguard` encrypts the traffic between nodes, and lets workers run behind NAT. Read by `balsa init`. Default:
    /// `off`. `init` writes `wireguard` on a public address.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub network_encryption: String,
    /// Directory with manifests, which this master applies when it starts and when a file changes. Default: `manifests` in
    /// `dataDir`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manifests: Option<PathBuf>,
    /// Scheduled backups. The leader writes them, so set this on every master. Default: disabled.
    #[serde(default)]
    pub backup: Option<Backup>,
    /// Login with the ID tokens of an OpenID Connect provider. Use the same values on all masters. Default: disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oidc: Option<Oidc>,
    /// The audit log of the requests to this master. Default: disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit: Option<Audit>,
    /// Limits that protect the masters. Use the same values on all masters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<Limits>,
    /// Encryption of the Raft log and checkpoints on this host's disk. Default: enabled for a new data directory, and unchanged for an
    /// existing one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<Encryption>,
}

/// The `backup` section of a master's configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Backup {
    /// Absolute path of an existing directory for the backup files, preferably on a separate disk or host. The files
    /// contain secrets. Required.
    pub directory: PathBuf,
    /// Time between backups, as a whole number with the unit `s`, `m`, `h` or `d`, such as `15m`. Minimum: `10s`.
    /// Default: `6h`.
    #[serde(default = "default_interval")]
    pub interval: String,
    /// Number of most recent backup files to keep. Minimum: 1. Default: 14.
    #[serde(default = "default_kept")]
    pub keep: usize,
    /// Public `age` keys, such as `age1...`, to which the files are encrypted. Default: none; the files are not
    /// encrypted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recipients: Vec<String>,
    /// S3-compatible storage that receives a copy of each backup, and keeps as many. Needs `recipients`. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3>,
    /// Whether each backup also contains the layers of the built-in image registry. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub images: bool,
}

/// The `backup.s3` section of a master's configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct S3 {
    /// The endpoint, an existing bucket and an optional directory, as `https://HOST/BUCKET/PATH`. Required.
    pub url: String,
    /// The region for request signatures. Default: `us-east-1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// Absolute path of a file with the lines `AWS_ACCESS_KEY_ID=...` and `AWS_SECRET_ACCESS_KEY=...`, or of an AWS
    /// credentials file with one profile. It is read before each backup. Required.
    pub credentials_file: PathBuf,
}

/// Backups are not taken more often: each reads the whole state.
const BACKUP_INTERVAL_MIN: Duration = Duration::from_secs(10);
const BACKUP_INTERVAL_MAX: Duration = Duration::from_secs(100_000 * 86_400);

impl Backup {
    pub fn period(&self) -> Result<Duration> {
        let text = self.interval.as_str();
        let unknown = || format!("backup.interval: {text:?} is not a number and a unit, such as 30s, 15m, 6h or 1d");
        let span = text.parse::<jiff::Span>().ok().filter(|span| !text.contains(' ') && span.get_weeks() == 0);
        let duration = span.and_then(|span| span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).ok());
        let period = duration.and_then(|duration| Duration::try_from(duration).ok());
        let period = period.filter(|period| *period <= BACKUP_INTERVAL_MAX).with_context(unknown)?;
        if period < BACKUP_INTERVAL_MIN {
            bail!("backup.interval: {text} is below the minimum of {} s", BACKUP_INTERVAL_MIN.as_secs());
        }
        Ok(period)
    }

    fn check(&self) -> Result<()> {
        self.period()?;
        crate::encryption::recipients(&self.recipients).context("backup.recipients")?;
        if let Some(s3) = &self.s3 {
            if self.recipients.is_empty() {
                bail!("backup.s3: set backup.recipients, because a backup contains every Secret");
            }
            if !outbound::parse_url(&s3.url).is_ok_and(|url| url.path().len() > 1) {
                bail!("backup.s3.url: must be of the form https://HOST/BUCKET/PATH");
            }
            if !s3.credentials_file.is_absolute() {
                bail!("backup.s3.credentialsFile: must be an absolute path");
            }
        }
        if self.keep == 0 {
            bail!("backup.keep: must be at least 1");
        }
        if !self.directory.is_absolute() {
            bail!(
                "backup.directory: {} must be an absolute path, because a service runs in a different working \
                 directory",
                self.directory.display()
            );
        }
        Ok(())
    }
}

/// The `vip` section of a master's configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Vip {
    /// An unused IPv4 or IPv6 address in the network that the masters share. Required.
    #[serde(deserialize_with = "ip_address")]
    pub address: IpAddr,
    /// Prefix length of that network, in bits: 1 to 32 for IPv4, or 1 to 128 for IPv6. Required.
    pub prefix: u8,
    /// Name of this master's network interface on that network, such as `eth0`. Required.
    pub interface: String,
}

fn ip_address<'de, D: Deserializer<'de>>(deserializer: D) -> Result<IpAddr, D::Error> {
    let text = String::deserialize(deserializer)?;
    text.parse().map_err(|_| D::Error::custom(format!("vip.address: {text:?} is not an IP address")))
}

/// The `join` section of a master's configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Join {
    /// API address of any running master, or the VIP, as `HOST:PORT`. Required.
    pub server: String,
    /// The master join token, as printed by `balsa token`. Required.
    pub token: String,
    /// Join as a learner, which does not vote until you run `balsa members promote`. Cannot be combined with
    /// `replaces`. Default: `false`.
    #[serde(default)]
    pub learner: bool,
    /// Name or ID of a lost member that this master replaces. Default: none.
    #[serde(default)]
    pub replaces: String,
}

impl Join {
    pub fn new(server: String, token: String) -> Join {
        Join { server, token, learner: false, replaces: String::new() }
    }

    fn check(&self) -> Result<()> {
        if self.learner && !self.replaces.is_empty() {
            bail!(
                "join: a learner cannot replace a member; remove join.replaces, and run `balsa members replace {} \
                 NEW` after the learner has caught up",
                self.replaces
            );
        }
        Ok(())
    }
}

/// The configuration file of a worker.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct WorkerConfig {
    /// Name of this worker and its Node, unique in the cluster. Use lowercase letters, digits, `-` and `.`. Required.
    pub name: String,
    /// Directory for this worker's identity, certificates, images and pod data. Created if it does not exist. Required.
    pub data_dir: PathBuf,
    /// IP address or host name of this node, without a port. Other workers can reach this node's pods only if it is an
    /// IP address. Required.
    pub address: String,
    /// This node's address in the other IP family, for a dual-stack cluster. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secondary_address: Option<IpAddr>,
    /// IP address or host name at which other sites reach this node through NAT or port forwards. It becomes the Node's
    /// `ExternalIP` or `ExternalDNS`, and is published for Ingresses and LoadBalancer Services. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public_address: Option<PublicAddress>,
    /// File that lists the upstream DNS servers and search domains. Default: `/etc/resolv.conf`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolv_conf: Option<PathBuf>,
    /// TCP ports of the ingress proxy. 0 disables a port. Default: `httpPort` 80 and `httpsPort` 443.
    #[serde(default)]
    pub ingress: netd::IngressPorts,
    /// TCP port on `address` and loopback for the kubelet's monitoring pages, and for the volumes that move from this node.
    /// 0 disables it, and sends those volumes through the masters. Ignored by the process runtime.
    /// Default: 10250.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics_port: Option<u16>,
    /// API addresses of the masters, each as `HOST:PORT`. One reachable master is enough. Required.
    pub masters: Vec<String>,
    /// The worker join token, as printed by `balsa token`. Needed only while the worker lacks its key or its
    /// certificate. Default: none.
    #[serde(default)]
    pub token: Option<String>,
    /// Container runtime: `containerd`, `process` or `auto`. For root, `auto` selects containerd, which must be
    /// installed. For other users, it selects `process`, which provides no isolation. Default: `auto`.
    #[serde(default = "default_runtime")]
    pub runtime: String,
    /// Path to the socket of an externally managed containerd. Default: none; the worker runs its own containerd.
    #[serde(default)]
    pub runtime_socket: Option<PathBuf>,
    /// `runc`, `crun` or `nvidia`, for new pods without a RuntimeClass. Default: crun if it is usable, otherwise runc.
    #[serde(default)]
    pub oci_runtime: Option<String>,
    /// Directory with registry mirrors and credentials, in containerd's `certs.d` layout. Default: none.
    #[serde(default)]
    pub registries: Option<PathBuf>,
    /// A Docker `config.json` with registry credentials for every pod on this node. It is read before each pull.
    /// Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry_auth_file: Option<PathBuf>,
    /// Labels of the Node, as a map of keys to values. Default: none.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Taints of the Node. Default: none.
    #[serde(default)]
    pub taints: Vec<Taint>,
    /// `external` lets a cloud controller manager initialize a new Node and set its addresses. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cloud_provider: Option<CloudProvider>,
    /// Resources that are reserved for the host and not available to pods. Default: the default of each key.
    #[serde(default)]
    pub reserved: Reserved,
    /// Maximum number of pods on this node. Default: 110.
    #[serde(default = "default_pods")]
    pub max_pods: i64,
    /// Maximum number of processes and threads in one pod. Default: none; all pods share what `reserved.pids` leaves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_pids_limit: Option<u32>,
    /// The unsafe sysctls that pods may set, as names or as prefixes with a final `*`. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allowed_unsafe_sysctls: Vec<String>,
    /// After a boot, how long a pod that can start without a master first waits for one. Default: 60.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_wait_seconds: Option<u32>,
    /// Whether pods can use the host's swap space. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pod_swap: bool,
    /// Time, in seconds, in which all pods are stopped when systemd shuts the host down, at most 600. 0 leaves them
    /// running. Default: 90.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shutdown_grace_seconds: Option<u32>,
    /// Absolute path of the directory in which device plugins find the worker. Default: `/var/lib/kubelet`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubelet_dir: Option<PathBuf>,
    /// Whether the worker's own containerd gives containers SELinux labels, which `seLinuxOptions` needs. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub selinux: bool,
    /// Directory with image archives (`.tar`, `.tar.gz`, `.tar.zst`), which the worker imports when it starts. Their images
    /// are never garbage collected. Default: `image-archives` in `dataDir`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_archives: Option<PathBuf>,
    /// Thresholds for the garbage collection of unused images. Default: the default of each key.
    #[serde(default)]
    pub images: Images,
    /// Thresholds below which the worker evicts pods. Ignored by the process runtime. Default: the default of each key.
    #[serde(default)]
    pub eviction: Eviction,
    /// Rotation, retention and shipping of container logs. Default: the default of each key.
    #[serde(default)]
    pub logs: Logs,
    /// Encryption of the cached pods and Secrets on this host's disk. Default: enabled for a new data directory, and unchanged for an
    /// existing one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<Encryption>,
}

/// The `logs` section of a worker's configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Logs {
    /// Size at which a container's log file is rotated, as a quantity. Minimum: `64Ki`. Default: `10Mi`.
    pub max_size: String,
    /// Number of log files of one container, the current one included, from 2 to 100. Default: 5.
    pub max_files: u64,
    /// Time, in seconds, for which the logs of a deleted pod remain searchable. Default: 604800, which is seven days.
    pub retention_seconds: u32,
    /// URL to which all container logs are sent with POST. Default: none.
    pub collector_url: Option<String>,
    /// Format for the collector: `otlp` (OTLP/HTTP with JSON encoding) or `jsonl` (JSON lines). Default: `jsonl`.
    pub collector_format: String,
    /// HTTP headers for the collector, such as `Authorization`. Default: none.
    pub collector_headers: BTreeMap<String, String>,
    /// Absolute path of the directory in whose `pods` and `containers` log agents find the logs. An empty string keeps the
    /// logs in `dataDir`. Ignored by the process runtime. Default: `/var/log`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_dir: Option<PathBuf>,
}

impl Default for Logs {
    fn default() -> Logs {
        Logs {
            max_size: "10Mi".into(),
            max_files: 5,
            retention_seconds: 7 * 86_400,
            collector_url: None,
            collector_format: "jsonl".into(),
            collector_headers: BTreeMap::new(),
            host_dir: None,
        }
    }
}

impl Logs {
    pub fn options(&self) -> Result<agent::LogOptions> {
        let size =
            objects::Quantity::parse(&self.max_size).map(objects::Quantity::value).filter(|bytes| *bytes >= 64 << 10);
        let size =
            size.with_context(|| format!("logs.maxSize: {:?} is not a quantity of at least 64Ki", self.max_size))?;
        if !(2..=100).contains(&self.max_files) {
            bail!("logs.maxFiles: {} must be between 2 and 100", self.max_files);
        }
        if !["otlp", "jsonl"].contains(&self.collector_format.as_str()) {
            bail!("logs.collectorFormat: {:?} is unknown; use otlp or jsonl", self.collector_format);
        }
        let url = self.collector_url.as_deref().map(outbound::parse_url).transpose().context("logs.collectorUrl")?;
        let headers = http::HeaderMap::try_from(
            &self.collector_headers.clone().into_iter().collect::<std::collections::HashMap<_, _>>(),
        )
        .context("logs.collectorHeaders")?;
        let collector = url.map(|url| agent::Collector { url, is_otlp: self.collector_format == "otlp", headers });
        let host_dir = self.host_dir.clone().unwrap_or_else(|| "/var/log".into());
        if !host_dir.is_absolute() && !host_dir.as_os_str().is_empty() {
            bail!("logs.hostDir: {host_dir:?} must be an absolute path, or empty");
        }
        Ok(agent::LogOptions {
            host_dir: host_dir.is_absolute().then_some(host_dir),
            file_bytes: size as u64,
            n_files: self.max_files,
            retention: Duration::from_secs(self.retention_seconds.into()),
            collector,
        })
    }
}

/// The `eviction` section of a worker's configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Eviction {
    /// Memory that must stay available, as a quantity or a percentage. `0` disables the check. Default: `100Mi`.
    pub memory_available: String,
    /// Space that must stay available on the file system of `dataDir`, as a quantity or a percentage. `0` disables the
    /// check. Default: `1Gi`.
    pub disk_available: String,
    /// Inodes that must stay free on that file system, as a number or a percentage. `0` disables the check. Default: `5%`.
    pub inodes_free: String,
    /// Process IDs that must stay available, as a number or a percentage. `0` disables the check. Default: `5%`.
    pub pid_available: String,
    /// Time, in seconds, for which a pressure condition stays true after the pressure has ended. Default: 300.
    pub transition_seconds: u32,
}

impl Default for Eviction {
    fn default() -> Eviction {
        Eviction {
            memory_available: "100Mi".into(),
            disk_available: "1Gi".into(),
            inodes_free: "5%".into(),
            pid_available: "5%".into(),
            transition_seconds: 300,
        }
    }
}

impl Eviction {
    pub fn protection(&self) -> Result<agent::Protection> {
        let parse = |field: &str, text: &str| {
            agent::Threshold::parse(text).with_context(|| {
                format!("eviction.{field}: {text:?} is not a quantity such as 100Mi, or a percentage below 100%")
            })
        };
        Ok(agent::Protection {
            memory: parse("memoryAvailable", &self.memory_available)?,
            disk: parse("diskAvailable", &self.disk_available)?,
            inodes: parse("inodesFree", &self.inodes_free)?,
            pids: parse("pidAvailable", &self.pid_available)?,
            transition: Duration::from_secs(self.transition_seconds.into()),
        })
    }
}

/// The `images` section of a worker's configuration: garbage collection of unused images.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Images {
    /// Disk usage, in percent, above which unused images are removed. Maximum: 100. Default: 85.
    pub high_percent: u64,
    /// Disk usage, in percent, at which the removal stops. Must not exceed `highPercent`. Default: 80.
    pub low_percent: u64,
    /// Minimum time, in seconds, that an image must have been on the node before it can be removed. Default: 120.
    pub min_age_seconds: u32,
}

impl Default for Images {
    fn default() -> Images {
        let ImageThresholds { high_percent, low_percent, min_age_ms } = ImageThresholds::default();
        Images { high_percent, low_percent, min_age_seconds: u32::try_from(min_age_ms / 1000).unwrap_or(u32::MAX) }
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CloudProvider {
    External,
}

/// An entry of `taints` in a worker's configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Taint {
    /// Key of the taint. Required.
    pub key: String,
    /// Value of the taint. Default: empty.
    #[serde(default)]
    pub value: String,
    /// Effect on pods that do not tolerate the taint: `NoSchedule`, `PreferNoSchedule` or `NoExecute`. Required.
    pub effect: String,
}

/// The `reserved` section of a worker's configuration: resources that are not available to pods.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Reserved {
    /// CPU reserved for the host, as a quantity of cores, such as `500m`. Default: 0.
    #[serde(default)]
    pub cpu: String,
    /// Memory reserved for the host, as a quantity of bytes, such as `1Gi`. Default: 0.
    #[serde(default)]
    pub memory: String,
    /// Number of process IDs reserved for the host. Default: 1000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pids: Option<u32>,
}

fn default_api_port() -> u16 {
    6443
}
fn default_peer_port() -> u16 {
    6444
}
fn default_pod_network() -> String {
    "10.224.0.0/11".into()
}
fn default_runtime() -> String {
    "auto".into()
}
fn default_interval() -> String {
    "6h".into()
}
fn default_kept() -> usize {
    14
}
fn default_pods() -> i64 {
    110
}

fn load<T: for<'a> Deserialize<'a>>(path: &Path) -> Result<T> {
    let text = std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
    serde_saphyr::from_str(&text).with_context(|| format!("{} is not a valid configuration", path.display()))
}

pub fn check_name(name: &str) -> Result<()> {
    if !objects::validate::is_dns_subdomain(name) {
        bail!("name: {name:?} is not a valid name; use lower case letters, digits, '-' and '.'");
    }
    Ok(())
}

/// An address that others can reach this machine at: of IP or a host name, without a port, and without the brackets in
/// which an IPv6 address may come.
pub fn bare_address(field: &str, address: &str) -> Result<String> {
    let bare = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(address);
    match bare.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() || ip.is_multicast() => {
            bail!(
                "{field}: {address} is not a unicast address; specify the address at which other hosts reach this host"
            )
        }
        Ok(_) => Ok(bare.into()),
        Err(_) if bare == address && objects::validate::is_dns_subdomain(&bare.to_lowercase()) => Ok(bare.into()),
        Err(_) => {
            bail!("{field}: {address:?} is not an IP address or a host name (specify ports separately)")
        }
    }
}

/// Two ports that can be listened on side by side. `fields` are what the user calls them.
pub fn check_ports(fields: [&str; 2], [api, peer]: [u16; 2]) -> Result<()> {
    for (field, port) in fields.iter().zip([api, peer]) {
        if port == 0 {
            bail!("{field}: 0 is not a valid port; specify a port from 1 to 65535");
        }
    }
    if api == peer {
        bail!("{}: port {peer} is already used for {}; specify different ports", fields[1], fields[0]);
    }
    Ok(())
}

/// host:port as sockets and URLs take it: an IPv6 address stands in brackets.
pub fn host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// The other way: a host without its brackets.
pub fn host_of(addr: &str) -> &str {
    addr.rsplit_once(':').map_or(addr, |(host, _)| host).trim_matches(['[', ']'])
}

impl Vip {
    fn check(&self, own: &str) -> Result<()> {
        let Vip { address, prefix, interface } = self;
        let special = match address {
            IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
            // A link-local address means nothing without naming a link, which URLs cannot.
            IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.to_ipv4_mapped().is_some(),
        };
        if special || address.is_unspecified() || address.is_loopback() || address.is_multicast() {
            bail!(
                "vip.address: {address} cannot be used as a VIP; specify an unused address in the network that the \
                 masters share"
            );
        }
        if own.parse::<IpAddr>().is_ok_and(|own| own == *address) {
            bail!("vip.address: {address} is this master's own address; specify an address that no host uses");
        }
        let bits_max = if address.is_ipv4() { 32 } else { 128 };
        if *prefix == 0 || *prefix > bits_max {
            bail!("vip.prefix: {prefix} must be between 1 and {bits_max}");
        }
        // The kernel's limit for an interface's name.
        if interface.is_empty() || interface.len() > 15 || interface.contains(['/', ' ']) {
            bail!(
                "vip.interface: {interface:?} is not a valid interface name; specify the interface on the link that \
                 the masters share"
            );
        }
        Ok(())
    }

    pub fn server(&self, port: u16) -> String {
        host_port(&self.address.to_string(), port)
    }
}

impl MasterConfig {
    pub fn load(path: &Path) -> Result<MasterConfig> {
        let mut config: MasterConfig = load(path)?;
        check_name(&config.name)?;
        config.encryption.as_ref().map_or(Ok(()), |section| section.check(&config.data_dir))?;
        config.address = bare_address("address", &config.address)?;
        check_ports(["apiPort", "peerPort"], [config.api_port, config.peer_port])?;
        config.join.as_ref().map_or(Ok(()), Join::check)?;
        config.raft_profile()?;
        if !dispatch::addresses::are_networks(&config.pod_network) {
            bail!("podNetwork: {:?} is not a comma-separated list of CIDRs such as 10.244.0.0/16", config.pod_network);
        }
        if let (_, Some(problem)) = config.network() {
            bail!("{problem}");
        }
        if let Some(vip) = &config.vip {
            vip.check(&config.address)?;
        }
        if let Some(backup) = &config.backup {
            backup.check()?;
        }
        config.limits()?;
        config.oidc.as_ref().map(Oidc::provider).transpose()?;
        config.audit.as_ref().map(Audit::settings).transpose()?;
        Ok(config)
    }

    pub fn key_file(&self) -> KeyFile {
        KeyFile::new(self.encryption.as_ref(), &self.data_dir)
    }

    pub fn limits(&self) -> Result<front::protection::Limits> {
        self.limits.clone().unwrap_or_default().checked()
    }

    /// (field, key in the ConfigMap, value) of the network settings other than `podNetwork`.
    fn network_fields(&self) -> [(&str, &str, &String); 4] {
        [
            ("serviceNetwork", network::SERVICE_CIDRS, &self.service_network),
            ("nodePortRange", network::NODE_PORT_RANGE, &self.node_port_range),
            ("loadBalancerPool", network::LOAD_BALANCER_POOL, &self.load_balancer_pool),
            ("networkEncryption", objects::encryption::ENCRYPTION, &self.network_encryption),
        ]
    }

    pub fn network_entries(&self) -> BTreeMap<String, String> {
        let given = self.network_fields().into_iter().filter(|(.., value)| !value.is_empty());
        given.map(|(_, key, value)| (key.to_string(), value.clone())).collect()
    }

    /// The settings that `init` would store, and the first problem with them.
    fn network(&self) -> (network::Settings, Option<String>) {
        let (mut data, mut errors) = (objects::json!(self.network_entries()), objects::FieldErrors::default());
        data[network::POD_CIDRS] = self.pod_network.as_str().into();
        let settings = network::Settings::parse(&data, &mut errors);
        let problem = errors.0.first().map(|error| {
            let field = self.network_fields().into_iter().find(|(_, key, _)| error.path == format!("data[{key}]"));
            format!("{}: {}", field.map_or("podNetwork", |(field, ..)| field), error.message)
        });
        (settings, problem)
    }

    /// The names for its certificate, with the cluster IP of `default/kubernetes` as the cluster has it.
    pub fn alt_names_in(&self, view: &state::View) -> Vec<String> {
        let stored = view.get(&network::key()).and_then(|_| network::Settings::of(view).api_address());
        let mut names = self.alt_names();
        names.extend(stored.map(|address| address.to_string()).filter(|address| !names.contains(address)));
        names
    }

    /// This master, as the membership is to know it.
    pub fn member(&self) -> raft_node::Member {
        let (peer_addr, api_addr) = (self.peer_addr(), self.api_addr());
        raft_node::Member { name: self.name.clone(), peer_addr, api_addr, feature_level: crate::feature_level() }
    }

    pub fn api_addr(&self) -> String {
        host_port(&self.address, self.api_port)
    }

    /// Where clients reach the cluster: at its VIP, or at this master.
    pub fn server(&self) -> String {
        self.vip.as_ref().map_or(self.api_addr(), |vip| vip.server(self.api_port))
    }

    /// Where other sites reach this master.
    pub fn public_server(&self) -> Option<String> {
        self.public_address.as_ref().map(|public| host_port(&public.host, public.port.unwrap_or(self.api_port)))
    }

    /// The contexts of a kubeconfig for this host, which may not reach its own public address.
    pub fn contexts(&self) -> Vec<(String, String)> {
        let mut contexts = vec![("balsa".to_string(), self.server())];
        // The virtual IP exists only while there is a leader.
        if self.server() != self.api_addr() {
            contexts.push((self.name.clone(), self.api_addr()));
        }
        contexts.extend(self.public_server().map(|server| (PUBLIC_CONTEXT.to_string(), server)));
        contexts
    }

    pub fn peer_addr(&self) -> String {
        host_port(&self.address, self.peer_port)
    }

    pub fn raft_profile(&self) -> Result<raft_node::Profile> {
        Ok(match self.profile.as_str() {
            "" | "lan" => raft_node::Profile::Lan,
            "wan" => raft_node::Profile::Wan,
            "slow-disk" => raft_node::Profile::SlowDisk,
            other => bail!("profile: {other:?} is unknown; use lan, wan or slow-disk"),
        })
    }

    /// Every name and address its certificate must cover.
    pub fn alt_names(&self) -> Vec<String> {
        let mut names = self.alt_names.clone();
        names.push(self.address.clone());
        names.extend(self.public_address.iter().map(|public| public.host.clone()));
        names.extend(self.vip.iter().map(|vip| vip.address.to_string()));
        names.push(format!("kubernetes.default.svc.{}", network::CLUSTER_DOMAIN));
        names.extend(self.network().0.api_address().map(|address| address.to_string()));
        pki::master_alt_names(&self.name, &names)
    }
}

impl WorkerConfig {
    pub fn key_file(&self) -> KeyFile {
        KeyFile::new(self.encryption.as_ref(), &self.data_dir)
    }

    /// The settings that apply with the containerd runtime.
    pub fn host(&self) -> Result<agent::HostOptions> {
        // `TimeoutStopSec` in balsa-worker.service allows for this.
        const SHUTDOWN_MAX_S: u32 = 600;
        // The sandbox and the runtime's own threads count too.
        const POD_PIDS_MIN: u32 = 32;
        let shutdown_seconds = self.shutdown_grace_seconds.unwrap_or(90);
        if shutdown_seconds > SHUTDOWN_MAX_S {
            bail!("shutdownGraceSeconds: {shutdown_seconds} must not exceed {SHUTDOWN_MAX_S}");
        }
        if let Some(limit @ ..POD_PIDS_MIN) = self.pod_pids_limit {
            bail!("podPidsLimit: {limit} must be at least {POD_PIDS_MIN}; remove the field for no limit");
        }
        if let Some(pattern) = self.allowed_unsafe_sysctls.iter().find(|one| !objects::sysctls::is_allowable(one)) {
            bail!(
                "allowedUnsafeSysctls: {pattern:?} does not belong to a pod's namespaces; use a name that starts with \
                 net., kernel.shm, kernel.msg, kernel.sem or fs.mqueue."
            );
        }
        let kubelet_dir = self.kubelet_dir.clone().unwrap_or_else(|| agent::KUBELET_DIR.into());
        if !kubelet_dir.is_absolute() {
            bail!("kubeletDir: {kubelet_dir:?} must be an absolute path");
        }
        Ok(agent::HostOptions {
            kubelet_dir: Some(kubelet_dir),
            drivers: Default::default(),
            pod_pids: self.pod_pids_limit.map(i64::from),
            allowed_sysctls: self.allowed_unsafe_sysctls.clone(),
            pods_may_swap: self.pod_swap,
            boot_wait: self.boot_wait_seconds.map(|seconds| Duration::from_secs(seconds.into())),
            reserved_pids: self.reserved.pids.unwrap_or(1_000).into(),
            shutdown_seconds,
            ..agent::HostOptions::default()
        })
    }

    pub fn load(path: &Path) -> Result<WorkerConfig> {
        let mut config: WorkerConfig = load(path)?;
        check_name(&config.name)?;
        config.encryption.as_ref().map_or(Ok(()), |section| section.check(&config.data_dir))?;
        config.address = bare_address("address", &config.address)?;
        let timeout = objects::kinds::node::TIMEOUT;
        if let Some(Err(why)) = config.labels.get(timeout).map(|text| objects::kinds::node::timeout_ms(text)) {
            bail!("labels: {timeout} {why}");
        }
        if let (Some(second), Ok(first)) = (config.secondary_address, config.address.parse::<IpAddr>())
            && first.is_ipv4() == second.is_ipv4()
        {
            bail!("secondaryAddress: {second} must be of the other IP family than address ({first})");
        }
        if let Some(public) = &config.public_address {
            if public.port.is_some() {
                bail!("publicAddress: a worker's public address has no port; specify {}", public.host);
            }
            if config.cloud_provider.is_some() {
                bail!(
                    "publicAddress: with cloudProvider, the cloud controller manager sets the Node's addresses; remove one"
                );
            }
        }
        if let Some(path) = config.resolv_conf.as_ref().filter(|path| !path.is_file()) {
            bail!("resolvConf: {} is not a file; remove the field to use /etc/resolv.conf", path.display());
        }
        if let Some(Err(why)) = config.registry_auth_file.as_deref().map(agent::read_auth_file) {
            bail!("registryAuthFile: {why}");
        }
        if config.runtime_socket.is_some() && config.oci_runtime.is_some() {
            bail!(
                "ociRuntime has no effect with runtimeSocket; set default_runtime_name in containerd's configuration"
            );
        }
        if config.runtime_socket.is_some() && config.registries.is_some() {
            tracing::warn!(
                "registries has no effect with runtimeSocket; set config_path in containerd's configuration"
            );
        }
        if config.ingress.http_port == config.ingress.https_port && config.ingress.http_port != 0 {
            bail!("ingress: httpPort and httpsPort must differ; 0 disables a port");
        }
        if config.masters.is_empty() {
            bail!("masters: specify at least one master as HOST:PORT");
        }
        if !["auto", "containerd", "process"].contains(&config.runtime.as_str()) {
            bail!("runtime: {:?} is unknown; use containerd, process, or auto", config.runtime);
        }
        if config.images.high_percent > 100 || config.images.low_percent > config.images.high_percent {
            bail!("images: lowPercent must not exceed highPercent, and highPercent must not exceed 100");
        }
        config.host()?;
        config.eviction.protection()?;
        config.logs.options()?;
        for taint in &config.taints {
            if !objects::kinds::node::EFFECTS.contains(&taint.effect.as_str()) {
                bail!("taints: effect {:?} is unknown; use {}", taint.effect, objects::kinds::node::EFFECTS.join(", "));
            }
        }
        for (field, text) in [("reserved.cpu", &config.reserved.cpu), ("reserved.memory", &config.reserved.memory)] {
            if !text.is_empty() && objects::Quantity::parse(text).is_none() {
                bail!("{field}: {text:?} is not a quantity such as 500m or 1Gi");
            }
        }
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Every file of `cluster-configs/` is a valid configuration (the examples are manifests).
    #[test]
    fn the_shipped_configurations_load() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../cluster-configs");
        for path in std::fs::read_dir(folder).unwrap().flatten().map(|entry| entry.path()).filter(|path| path.is_file())
        {
            match path.file_name().unwrap().to_string_lossy().contains("worker") {
                true => drop(WorkerConfig::load(&path).unwrap()),
                false => drop(MasterConfig::load(&path).unwrap()),
            }
        }
    }

    #[test]
    fn an_interval_has_a_unit() {
        let period = |interval: &str| {
            let backup = Backup {
                directory: "/b".into(),
                interval: interval.into(),
                keep: 1,
                recipients: Vec::new(),
                s3: None,
                images: false,
            };
            backup.period().map(|period| period.as_secs()).map_err(|error| error.to_string())
        };
        assert_eq!(
            (period("10s"), period("15m"), period("6h"), period("1d")),
            (Ok(10), Ok(900), Ok(21_600), Ok(86_400))
        );
        for wrong in ["", "6", "h", "6 h", "-1h", "1w", "9s", "0d", "99999999h", "5é"] {
            assert!(period(wrong).unwrap_err().starts_with("backup.interval: "), "{wrong}");
        }
    }

    #[test]
    fn a_wrong_field_is_named() {
        let path = std::env::temp_dir().join(format!("balsa-config-{}.yaml", std::process::id()));
        std::fs::write(&path, "name: a\ndataDir: /x\naddress: 1.2.3.4\nprot: 1\n").unwrap();
        let error = format!("{:#}", MasterConfig::load(&path).unwrap_err());
        std::fs::remove_file(&path).unwrap();
        assert!(error.contains("prot"), "{error}");
    }

    #[test]
    fn an_address_is_one_that_others_can_reach() {
        for good in ["10.0.0.1", "127.0.0.1", "fd00::1", "m1", "m1.example.com", "M1"] {
            assert_eq!(bare_address("address", good).unwrap(), good);
        }
        assert_eq!(bare_address("address", "[fd00::1]").unwrap(), "fd00::1");
        for wrong in [
            "",
            "0.0.0.0",
            "::",
            "224.0.0.1",
            "10.0.0.1:6443",
            "10.0.0.1/24",
            "m 1",
            "https://m1",
            "[m1]",
            "[::1",
            "a;b",
        ] {
            assert!(bare_address("address", wrong).unwrap_err().to_string().starts_with("address: "), "{wrong}");
        }
    }

    #[test]
    fn a_learner_that_is_to_replace_somebody_is_refused() {
        let join = |learner, replaces: &str| Join {
            learner,
            replaces: replaces.into(),
            ..Join::new("a:1".into(), "t".into())
        };
        assert!(join(true, "m2").check().unwrap_err().to_string().contains("members replace m2 NEW"));
        join(true, "").check().unwrap();
        join(false, "m2").check().unwrap();
    }

    #[test]
    fn an_ipv6_address_stands_in_brackets() {
        assert_eq!((host_port("10.0.0.1", 6443), host_port("m1", 1)), ("10.0.0.1:6443".into(), "m1:1".into()));
        assert_eq!(host_port("fd00::1", 6443), "[fd00::1]:6443");
        assert_eq!([host_of("[fd00::1]:6443"), host_of("10.0.0.1:6443"), host_of("m1")], ["fd00::1", "10.0.0.1", "m1"]);
    }

    #[test]
    fn a_vip_that_cannot_be_held_is_refused() {
        let check = |address: &str, prefix, interface: &str| {
            let vip = json!({"address": address, "prefix": prefix, "interface": interface});
            let vip = serde_json::from_value::<Vip>(vip).map_err(anyhow::Error::from);
            vip.and_then(|vip| vip.check("fd00::1")).map_or_else(|error| error.to_string(), |()| "good".into())
        };
        assert_eq!(check("10.0.0.100", 24, "eth0"), "good");
        assert_eq!(check("fd00::100", 64, "eth0"), "good");
        for (address, prefix, interface, field) in [
            ("fd00::g", 64, "eth0", "vip.address"),
            ("fe80::1", 64, "eth0", "vip.address"),
            ("ff02::1", 64, "eth0", "vip.address"),
            ("::1", 64, "eth0", "vip.address"),
            ("::ffff:10.0.0.1", 96, "eth0", "vip.address"),
            ("fd00::1", 64, "eth0", "own address"),
            ("fd00::100", 129, "eth0", "vip.prefix"),
            ("fd00::100", 0, "eth0", "vip.prefix"),
            ("10.0.0.100", 33, "eth0", "vip.prefix"),
            ("fd00::100", 64, "", "vip.interface"),
        ] {
            let told = check(address, prefix, interface);
            assert!(told.contains(field), "{address}/{prefix} {interface}: {told}");
        }
    }

    #[test]
    fn a_public_address_is_in_the_certificate_and_is_not_the_hosts_own_context() {
        let fields =
            json!({"name": "m", "dataDir": "/x", "address": "10.0.0.1", "publicAddress": "shop.example:16443"});
        let config: MasterConfig = serde_json::from_value(fields).unwrap();
        assert!(config.alt_names().contains(&"shop.example".into()));
        let expected = [("balsa", "10.0.0.1:6443"), (PUBLIC_CONTEXT, "shop.example:16443")];
        assert_eq!(config.contexts(), expected.map(|(name, server)| (name.into(), server.into())));
    }
}
