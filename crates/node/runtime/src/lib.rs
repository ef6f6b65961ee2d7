//! The container-runtime port and its implementations.
//!
//! `process` needs no root and no image: a container is the command as a child process group. It
//! isolates nothing, and says so. `containerd` speaks CRI. Both pass one contract test.

pub mod cgroup;
pub mod cgroup_tree;
pub mod containerd;
pub mod copy;
pub mod counters;
pub mod guard;
pub mod host_logs;
pub mod host_trials;
pub mod image;
pub mod inherited;
pub mod mounts;
mod process;
pub mod process_id;
mod records;
pub mod reference;
pub mod shim;
pub mod statistics;
#[cfg(test)]
mod tests;
pub mod tree;

pub use process::ProcessRuntime;
pub use records::unsynced_record;

pub use host_os::files;

use async_trait::async_trait;
use cgroup_tree::{Qos, Settings};
use objects::Timestamp;
use objects::resources::Limits;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Ten years: the longest grace period or timeout that is passed on. Go's durations overflow after 292 years, and a
/// longer gRPC deadline cannot be encoded.
pub const WAIT_MAX: std::time::Duration = std::time::Duration::from_secs(10 * 365 * 86_400);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The image is not here and could not be got.
    #[error("{0}")]
    Image(String),
    #[error("{0}")]
    NotFound(String),
    /// The runtime itself, or the way to it, is down.
    #[error("the container runtime cannot be reached: {0}")]
    Unreachable(String),
    /// The runtime responds, but not even an empty pod starts. Running pods are not affected.
    #[error("cannot start pods: {0}")]
    CannotStartPods(String),
    #[error("{0}")]
    Failed(String),
    #[error("{action} {path}")]
    Io { action: &'static str, path: String, source: std::io::Error },
}

impl Error {
    /// Adds to a failure what was being done, and where.
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Error + use<> {
        let path = path.display().to_string();
        move |source| Error::Io { action, path, source }
    }
}

/// A pod's sandbox as asked for.
#[derive(Clone, Debug, Default)]
pub struct SandboxSpec {
    pub uid: String,
    pub name: String,
    pub namespace: String,
    pub attempt: u32,
    pub hostname: String,
    pub host_network: bool,
    pub host_pid: bool,
    pub host_ipc: bool,
    /// All containers see each other's processes.
    pub share_pid: bool,
    /// Some container is privileged.
    pub privileged: bool,
    /// The pod may have the same shim as others of its namespace.
    pub shares_shim: bool,
    /// Holds the containers' log files.
    pub log_dir: PathBuf,
    pub dns: Dns,
    pub sysctls: BTreeMap<String, String>,
    pub qos: Qos,
    /// Of the pod's own cgroup.
    pub cgroup: Settings,
    /// Empty for the default runtime handler.
    pub handler: String,
    /// The host ID of root in the pod's user namespace, which has `USER_IDS` IDs. `None`: the host's namespace.
    pub first_host_id: Option<u32>,
    pub selinux: Option<SeLinux>,
}

/// The number of user and group IDs in the user namespace of a pod.
pub const USER_IDS: u32 = 65_536;

/// The parts of an SELinux label. The runtime chooses those that are empty.
#[derive(Clone, Debug, Default, PartialEq, serde::Deserialize)]
#[serde(default)]
pub struct SeLinux {
    pub user: String,
    pub role: String,
    pub r#type: String,
    pub level: String,
}

/// What one runtime handler supports.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Handler {
    pub recursive_read_only: bool,
    pub user_namespaces: bool,
}

/// What a runtime supports beyond running containers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Features {
    /// Pods have cgroups, and the limits of running containers can change.
    pub resizing: bool,
    pub stop_signals: bool,
    /// Files can be copied from images and into volumes.
    pub copies: bool,
    pub strict_groups: bool,
    pub image_volumes: bool,
    /// Older versions of containerd ignore the path and mount the whole image.
    pub image_sub_paths: bool,
    pub selinux: bool,
    /// The Container Device Interface.
    pub cdi: bool,
    /// By name. The default handler also has the empty name.
    pub handlers: BTreeMap<String, Handler>,
}

impl Features {
    pub fn handler(&self, name: &str) -> Handler {
        self.handlers.get(name).copied().unwrap_or_default()
    }
}

/// The limits of all pods together.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct NodeLimits {
    pub all: Settings,
    /// The sum of the CPU requests of the Burstable pods.
    pub burstable_cpu_milli: i64,
    pub may_swap: bool,
}

/// A device node of the host that a container gets.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Device {
    pub host: String,
    pub container: String,
    /// Some of `r`, `w` and `m`.
    pub permissions: String,
}

/// What a pod's resolv.conf says.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Dns {
    pub servers: Vec<String>,
    pub searches: Vec<String>,
    pub options: Vec<String>,
}

/// Who sees what is mounted later below a mount: nobody on the other side, the container, or both sides.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Propagation {
    #[default]
    Private,
    HostToContainer,
    Bidirectional,
}

#[derive(Clone, Debug, Default)]
pub struct Mount {
    pub host: PathBuf,
    pub container: String,
    pub read_only: bool,
    pub propagation: Propagation,
    /// Mounts below a read-only mount are read-only too.
    pub is_recursive: bool,
    /// The files are the pod's own, so the runtime may give them its SELinux label.
    pub may_relabel: bool,
    /// The image to mount in place of `host`, and the path inside it.
    pub image: Option<(String, String)>,
}

/// What a container asks of AppArmor. Where the node has none, only what was said makes a difference: a
/// container that asks for a profile does not start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AppArmor {
    /// The runtime's own profile where there is AppArmor, nothing where there is none.
    #[default]
    Unsaid,
    RuntimeDefault,
    Unconfined,
}

/// An empty volume that gets the image's files at `path` before its container starts.
#[derive(Clone, Debug)]
pub struct Fill {
    pub volume: copy::confined::Volume,
    pub path: String,
    /// `None` for the container's image.
    pub image: Option<String>,
}

/// The configuration of an image, as its builder wrote it.
#[derive(Clone, Debug, Default)]
pub struct ImageConfig {
    pub id: String,
    pub json: Vec<u8>,
}

#[derive(Clone, Debug, Default)]
pub struct ContainerSpec {
    pub name: String,
    pub attempt: u32,
    pub image: String,
    pub command: Vec<String>,
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
    pub working_dir: String,
    pub mounts: Vec<Mount>,
    pub fills: Vec<Fill>,
    /// Relative to the sandbox's log folder.
    pub log_file: String,
    pub limits: Limits,
    /// -1000 (never) to 1000 (first), when the machine is out of memory.
    pub oom_score_adj: i64,
    pub privileged: bool,
    pub run_as_user: Option<i64>,
    /// A user of the image, by name; used if `run_as_user` is not set.
    pub run_as_username: String,
    pub run_as_group: Option<i64>,
    pub groups: Vec<i64>,
    pub add_capabilities: Vec<String>,
    pub drop_capabilities: Vec<String>,
    pub no_new_privileges: bool,
    /// Empty for the runtime's default profile, `unconfined`, or the path of a profile.
    pub seccomp: String,
    /// The pod has a volume with a project quota, so the container may not move files to another project.
    pub keeps_projects: bool,
    pub app_armor: AppArmor,
    pub read_only_root: bool,
    pub tty: bool,
    pub stdin: bool,
    pub stdin_once: bool,
    /// The ID of a container whose processes this one sees.
    pub process_namespace_of: Option<String>,
    /// The groups of the image's user are left out.
    pub has_strict_groups: bool,
    /// Nothing in /proc is masked or read-only.
    pub has_unmasked_proc: bool,
    pub selinux: Option<SeLinux>,
    /// `None` for the image's stop signal.
    pub stop_signal: Option<u32>,
    pub devices: Vec<Device>,
    pub cdi_devices: Vec<String>,
    pub annotations: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum ContainerState {
    Created,
    Running {
        started: Timestamp,
    },
    Exited {
        started: Timestamp,
        finished: Timestamp,
        code: i32,
        reason: String,
        /// Why it could not be started; empty when it could.
        message: String,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub struct ContainerInfo {
    pub id: String,
    pub name: String,
    pub attempt: u32,
    pub image: String,
    /// What the image's name was resolved to: its digest. Empty where there is none.
    pub image_id: String,
    pub state: ContainerState,
}

#[derive(Clone, Debug, PartialEq)]
pub struct SandboxInfo {
    pub id: String,
    pub uid: String,
    pub name: String,
    pub namespace: String,
    pub attempt: u32,
    pub ready: bool,
    pub ips: Vec<String>,
    pub containers: Vec<ContainerInfo>,
}

/// An image that is here.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Image {
    /// Empty if the runtime has no images.
    pub id: String,
    /// Who its processes run as, unless the pod says otherwise: a number, or a name.
    pub user: String,
    /// Its tags and digests, in full.
    pub names: Vec<String>,
}

/// An image on the disk.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StoredImage {
    pub id: String,
    /// Its tags and digests, in full.
    pub names: Vec<String>,
    pub bytes: u64,
    /// The runtime needs it for itself.
    pub pinned: bool,
}

/// A file system's size, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Disk {
    pub capacity: u64,
    pub available: u64,
}

/// The images that are this worker's to remove.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ImageStore {
    pub images: Vec<StoredImage>,
    pub disk: Disk,
}

/// What a command run in a container said.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ExecOutput {
    pub code: i32,
    pub output: Vec<u8>,
}

/// A command attached to streams: frames of (channel, bytes), channels as in `v5.channel.k8s.io`.
pub struct ExecStream {
    pub input: tokio::sync::mpsc::Sender<(u32, bytes::Bytes)>,
    pub output: tokio::sync::mpsc::Receiver<(u32, bytes::Bytes)>,
    /// The exit code, once the command has ended.
    pub exit: tokio::sync::oneshot::Receiver<Result<i32, Error>>,
}

/// The size of a terminal, in characters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Terminal {
    pub width: u16,
    pub height: u16,
}

impl Terminal {
    /// From a resize frame, as in `v5.channel.k8s.io`; 0 where it says nothing.
    pub fn parse(frame: &[u8]) -> Terminal {
        let size: serde_json::Value = serde_json::from_slice(frame).unwrap_or_default();
        let side = |name: &str| size[name].as_u64().and_then(|n| u16::try_from(n).ok()).unwrap_or(0);
        Terminal { width: side("Width"), height: side("Height") }
    }
}

/// What one container uses, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ContainerUsage {
    /// CPU time in nanoseconds.
    pub cpu_ns: i64,
    /// The working set.
    pub memory: i64,
    pub writable_layer: i64,
    /// The number of files in the writable layer.
    pub inodes: i64,
}

/// Credentials for an image registry.
#[derive(Clone, Default, PartialEq)]
pub struct Login {
    pub username: String,
    pub password: String,
    pub identity_token: String,
}

#[async_trait]
pub trait Runtime: Send + Sync + 'static {
    /// For `nodeInfo.containerRuntimeVersion`.
    fn version(&self) -> String;
    /// The node's conditions depend on it.
    async fn healthy(&self) -> Result<(), Error>;
    /// Every sandbox with its containers.
    async fn list(&self) -> Result<Vec<SandboxInfo>, Error>;
    async fn start_sandbox(&self, spec: &SandboxSpec) -> Result<String, Error>;
    /// Ends everything in a sandbox; its containers stay known. Unknown ids are fine.
    async fn stop_sandbox(&self, id: &str) -> Result<(), Error>;
    /// Ends and forgets a sandbox and its containers. Unknown ids are fine.
    async fn remove_sandbox(&self, id: &str) -> Result<(), Error>;
    /// What is known of an image that is here.
    async fn image(&self, image: &str) -> Result<Option<Image>, Error>;
    /// The path of each `VOLUME` of an image that is present.
    async fn declared_volumes(&self, _image: &str) -> Result<Vec<String>, Error> {
        Ok(Vec::new())
    }
    /// Of an image that is present.
    async fn image_config(&self, _image: &str) -> Result<ImageConfig, Error> {
        Err(Error::Failed("this runtime has no images".into()))
    }
    async fn pull_image(&self, image: &str, login: Option<&Login>) -> Result<(), Error>;
    /// A number that changes while any download makes progress.
    async fn pull_progress(&self) -> u64 {
        0
    }
    /// Every image that the runtime has.
    async fn images(&self) -> Result<Vec<StoredImage>, Error> {
        Ok(Vec::new())
    }
    /// The images on the disk; `None` where there are none, or they are not this worker's alone.
    async fn stored_images(&self) -> Result<Option<ImageStore>, Error> {
        Ok(None)
    }
    /// Forgets an image by its id. Unknown ids are fine.
    async fn remove_image(&self, _id: &str) -> Result<(), Error> {
        Ok(())
    }
    async fn start_container(&self, sandbox: &str, pod: &SandboxSpec, spec: &ContainerSpec) -> Result<String, Error>;
    /// TERM, then KILL after `grace`. Returns when it has ended. Unknown ids are fine.
    async fn stop_container(&self, id: &str, grace: Duration) -> Result<(), Error>;
    async fn remove_container(&self, id: &str) -> Result<(), Error>;
    /// Runs a command to its end, at most `timeout`.
    async fn exec_sync(&self, id: &str, command: &[String], timeout: Duration) -> Result<ExecOutput, Error>;
    /// The same, but first waits at most `timeout` for the container's earlier hooks, also those of an earlier worker.
    async fn exec_hook(&self, id: &str, command: &[String], timeout: Duration) -> Result<ExecOutput, Error> {
        self.exec_sync(id, command, timeout).await
    }
    /// Starts a command; with a terminal it starts at that size. If the stream is dropped, the command receives the queued
    /// input and then its end, and runs until it exits.
    async fn exec(
        &self,
        id: &str,
        command: &[String],
        terminal: Option<Terminal>,
        stdin: bool,
    ) -> Result<ExecStream, Error>;
    /// The file of a sandbox's network namespace; `None` where pods share the worker's network.
    async fn network_namespace(&self, _sandbox: &str) -> Result<Option<std::path::PathBuf>, Error> {
        Ok(None)
    }
    /// By container ID; empty if the runtime does not measure usage.
    async fn usage(&self) -> Result<BTreeMap<String, ContainerUsage>, Error> {
        Ok(BTreeMap::new())
    }
    /// The cgroup of a container of the pod `uid`; `None` if containers have none.
    fn cgroup(&self, _uid: &str, _id: &str) -> Option<String> {
        None
    }
    /// The cgroup that holds the pod `uid` and nothing else; `None` if it has none.
    fn cgroup_of_pod(&self, _uid: &str) -> Option<String> {
        None
    }
    /// The parent of the cgroups of the worker's volume jobs; `None` if pods have no cgroups.
    fn cgroup_of_jobs(&self) -> Option<String> {
        None
    }
    /// The working set of all pods together, in bytes; `None` if pods have no cgroups.
    fn memory_of_pods(&self) -> Option<i64> {
        None
    }
    /// The result is up to date after `healthy`.
    fn features(&self) -> Features {
        Features::default()
    }
    /// Limits all pods together. A runtime without cgroups does nothing.
    async fn limit_node(&self, _limits: NodeLimits) -> Result<(), Error> {
        Ok(())
    }
    /// Changes the limits of a pod and of some of its running containers, by ID. It fails without lowering a memory limit
    /// if more than that is in use.
    async fn resize(&self, _uid: &str, _pod: Settings, _containers: &[(String, Limits)]) -> Result<(), Error> {
        Err(Error::Failed("this runtime cannot resize containers; use the containerd runtime".into()))
    }
    /// Connects to the standard streams of a running container. Its exit code is not reported.
    async fn attach(&self, _id: &str, _tty: bool, _stdin: bool) -> Result<ExecStream, Error> {
        Err(Error::Failed("this runtime cannot attach to containers; use the containerd runtime".into()))
    }
    /// The log file was renamed: go on in a new one.
    async fn reopen_log(&self, id: &str) -> Result<(), Error>;
}

/// Environment variables as a map, the last of a name winning.
pub(crate) fn env_map(env: &[(String, String)]) -> BTreeMap<String, String> {
    env.iter().cloned().collect()
}
