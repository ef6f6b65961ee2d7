//! Real containers: a containerd (or another CRI runtime) over its socket.
//!
//! Only what this worker made is looked at: a socket may be shared with others. The labels are those
//! that CRI tools know (`io.kubernetes.pod.uid`, …) and one that names the worker.

pub mod archives;
mod attach;
mod daemon;
mod exec;
mod external;
mod features;
mod image_contents;
mod installed;
mod layers;
mod leftovers;
mod limits;
mod log_ends;
mod programs;
mod project_quota;
mod spec;
mod starts;
mod stops;
pub mod store;
mod trial;

pub use daemon::{Daemon, DaemonOptions, clean_up, image_names, import, protect_from_oom_killer};
pub use external::External;
pub use installed::{crun_failure, install_advice, missing_programs};
pub use programs::install_helper;

use crate::cgroup_tree::{self, Settings};
use crate::{
    ContainerInfo, ContainerSpec, ContainerState, Disk, Error, ExecOutput, ExecStream, Features, Image, ImageStore,
    Login, NodeLimits, Runtime, SandboxInfo, SandboxSpec, StoredImage, Terminal,
};
use async_trait::async_trait;
use cri::image_service_client::ImageServiceClient;
use cri::runtime_service_client::RuntimeServiceClient;
use objects::Timestamp;
use objects::resources::Limits;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

/// Messages and clients generated from `proto/cri.proto`.
mod cri {
    #![allow(clippy::all, missing_docs)]
    tonic::include_proto!("runtime.v1");
}

mod content {
    #![allow(clippy::all, missing_docs)]
    tonic::include_proto!("containerd.services.content.v1");
}

mod snapshots {
    #![allow(clippy::all, missing_docs)]
    tonic::include_proto!("containerd.services.snapshots.v1");
}

const POD_UID: &str = "io.kubernetes.pod.uid";
const POD_NAME: &str = "io.kubernetes.pod.name";
const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
const CONTAINER_NAME: &str = "io.kubernetes.container.name";
/// Whose containers these are; anything else on the socket is left alone.
const WORKER: &str = "balsa.dev/worker";
/// The image as the pod names it: the runtime tells only what it resolved that to.
const IMAGE: &str = "balsa.dev/image";
/// On a sandbox: the cgroup of its pod.
const CGROUP: &str = "balsa.dev/cgroup";
/// On a container: the number of the signal that stops it.
const STOP_SIGNAL: &str = "balsa.dev/stop-signal";
/// The host's containerd can be reconfigured at any time.
const FEATURES_EVERY: Duration = Duration::from_secs(30);

/// Answers from memory.
const QUICK: Duration = Duration::from_secs(5);
/// Answers after work: network set-up, mounts, starting a process. A cold disk takes seconds.
const SLOW: Duration = Duration::from_secs(60);
/// Bytes that `exec_sync` keeps of each output stream.
const EXEC_OUTPUT_MAX: usize = 1 << 20;

pub struct ContainerdOptions {
    pub socket: PathBuf,
    /// The worker's name: labels what is ours.
    pub worker: String,
    /// The control group under which pods get theirs, such as `/balsa/1a2b/worker-1`.
    pub cgroup_parent: String,
    /// Holds the named pipes of running `exec`s; a short path.
    pub pipes: PathBuf,
    /// The directory of `install_helper`.
    pub helpers: PathBuf,
    /// The address of pods on the host's network.
    pub host_ip: String,
    /// Nobody else uses this runtime: images that our pods do not use are nobody's.
    pub is_private: bool,
    /// Images that are never garbage collected.
    pub pinned: std::collections::BTreeSet<String>,
    /// The directory of the CNI configuration, if other programs can write to it.
    pub shared_cni_conf: Option<PathBuf>,
}

pub struct ContainerdRuntime {
    options: ContainerdOptions,
    channel: Channel,
    version: Mutex<String>,
    /// What does not change any more, so that a look at a hundred pods asks two questions: addresses
    /// of sandboxes and ends of containers, by id.
    addresses: Mutex<HashMap<String, Vec<String>>>,
    states: Mutex<HashMap<String, (i32, Told)>>,
    /// The cgroup of each pod, by UID.
    cgroups: Mutex<HashMap<String, String>>,
    /// The containers that have their own stop signal, by ID.
    signals: Mutex<HashMap<String, u32>>,
    /// Set if this version of containerd needs it.
    log_ends: std::sync::OnceLock<log_ends::LogEnds>,
    starts: starts::Starts,
    stops: stops::Stops,
    /// The namespace of each sandbox and container, by ID.
    namespaces: Mutex<HashMap<String, String>>,
    /// By the name of each shared shim.
    shims: Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>,
    features: Mutex<Features>,
    features_read: Mutex<Option<std::time::Instant>>,
    trials: Arc<trial::Monitor>,
}

/// What a container's status tells beyond the list.
#[derive(Clone)]
struct Told {
    state: ContainerState,
    image_id: String,
}

/// A channel to a Unix socket, connected when it is first used and again after it broke.
fn channel(socket: &Path) -> Channel {
    channel_with(socket, |_| ())
}

fn channel_with(socket: &Path, on_connect: impl Fn(&tokio::net::UnixStream) + Clone + Send + 'static) -> Channel {
    let socket = socket.to_path_buf();
    let connector = tower::service_fn(move |_| {
        let (socket, on_connect) = (socket.clone(), on_connect.clone());
        async move { tokio::net::UnixStream::connect(socket).await.inspect(on_connect).map(hyper_util::rt::TokioIo::new) }
    });
    Endpoint::from_static("http://containerd").connect_with_connector_lazy(connector)
}

/// The exit code of what a SIGKILL has ended.
const KILLED: i32 = 128 + 9;

fn failed(status: Status) -> Error {
    match status.code() {
        Code::NotFound => Error::NotFound(status.message().to_string()),
        Code::DeadlineExceeded | Code::Cancelled => Error::Failed("timed out waiting for the container runtime".into()),
        // With a source it is none of the runtime's own words.
        Code::Unavailable => Error::Unreachable(status.message().to_string()),
        _ if std::error::Error::source(&status).is_some() => Error::Unreachable(status.message().to_string()),
        _ => Error::Failed(status.message().to_string()),
    }
}

fn request<T>(message: T, deadline: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(deadline);
    request
}

/// Waits for a call at most `deadline`: a frozen runtime ignores the deadline it was sent.
async fn within<T>(
    deadline: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(deadline, call).await {
        Ok(result) => result.map(tonic::Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded("")),
    }
}

fn gone_is_fine(result: Result<(), Status>) -> Result<(), Error> {
    match result {
        Err(status) if status.code() != Code::NotFound => Err(failed(status)),
        _ => Ok(()),
    }
}

/// Other conditions, such as containerd's deprecation notices, say nothing about whether pods can run.
fn readiness(conditions: &[cri::RuntimeCondition]) -> Result<(), Error> {
    let mut required = conditions.iter().filter(|one| ["RuntimeReady", "NetworkReady"].contains(&one.r#type.as_str()));
    match required.find(|condition| !condition.status) {
        None => Ok(()),
        Some(bad) => Err(Error::Failed(format!("{}: {} {}", bad.r#type, bad.reason, bad.message))),
    }
}

/// A shared shim exits with its last container, also if a new pod has just connected to it.
fn has_lost_shim(status: &Status) -> bool {
    ["ttrpc: closed", "failed to start shim"].iter().any(|cause| status.message().contains(cause))
}

fn time(nanos: i64) -> Timestamp {
    Timestamp(nanos / 1_000_000)
}

impl ContainerdRuntime {
    pub fn new(options: ContainerdOptions) -> ContainerdRuntime {
        let channel = channel(&options.socket);
        let trial = trial::Trial { channel: channel.clone(), cgroup_parent: options.cgroup_parent.clone() };
        ContainerdRuntime {
            trials: trial::Monitor::new(trial),
            starts: starts::Starts::new(&options.socket, &options.helpers),
            options,
            channel,
            version: Mutex::new("containerd://".into()),
            addresses: Mutex::default(),
            states: Mutex::default(),
            cgroups: Mutex::default(),
            signals: Mutex::default(),
            log_ends: std::sync::OnceLock::new(),
            stops: stops::Stops::default(),
            namespaces: Mutex::default(),
            shims: Mutex::default(),
            features: Mutex::default(),
            features_read: Mutex::default(),
        }
    }

    /// A pod in another plugin's network would be ready without DNS, Services and policies.
    fn check_pod_network(&self) -> Result<(), Error> {
        let Some(directory) = &self.options.shared_cni_conf else { return Ok(()) };
        external::check_cni_order(directory).map_err(Error::CannotStartPods)
    }

    fn client(&self) -> RuntimeServiceClient<Channel> {
        RuntimeServiceClient::new(self.channel.clone()).max_decoding_message_size(64 << 20)
    }

    fn image_client(&self) -> ImageServiceClient<Channel> {
        ImageServiceClient::new(self.channel.clone()).max_decoding_message_size(64 << 20)
    }

    async fn sandboxes(&self) -> Result<Vec<cri::PodSandbox>, Error> {
        self.sandboxes_where(None).await
    }

    async fn sandboxes_of(&self, uid: &str) -> Result<Vec<cri::PodSandbox>, Error> {
        let label_selector = [(POD_UID.to_string(), uid.to_string())].into();
        self.sandboxes_where(Some(cri::PodSandboxFilter { label_selector, ..Default::default() })).await
    }

    async fn sandboxes_where(&self, filter: Option<cri::PodSandboxFilter>) -> Result<Vec<cri::PodSandbox>, Error> {
        let call = request(cri::ListPodSandboxRequest { filter }, QUICK);
        let list = within(QUICK, self.client().list_pod_sandbox(call)).await.map_err(failed)?;
        let mut own = list.items;
        own.retain(|item| item.labels.get(WORKER) == Some(&self.options.worker));
        let cgroup = |sandbox: &cri::PodSandbox| {
            let uid = sandbox.labels.get(POD_UID)?;
            Some((uid.clone(), sandbox.annotations.get(CGROUP).cloned().unwrap_or_else(|| self.tree().older_pod(uid))))
        };
        // Entries are only added here, because this list may be older than another caller's.
        self.cgroups.lock().extend(own.iter().filter_map(cgroup));
        Ok(own)
    }

    async fn containers(&self) -> Result<Vec<cri::Container>, Error> {
        self.containers_where(None).await
    }

    async fn containers_where(&self, filter: Option<cri::ContainerFilter>) -> Result<Vec<cri::Container>, Error> {
        let call = request(cri::ListContainersRequest { filter }, QUICK);
        let list = within(QUICK, self.client().list_containers(call)).await.map_err(failed)?;
        Ok(list.containers.into_iter().filter(|item| item.labels.get(WORKER) == Some(&self.options.worker)).collect())
    }

    async fn addresses(&self, sandbox: &str) -> Result<Vec<String>, Error> {
        if let Some(known) = self.addresses.lock().get(sandbox) {
            return Ok(known.clone());
        }
        let call = request(cri::PodSandboxStatusRequest { pod_sandbox_id: sandbox.into(), verbose: false }, QUICK);
        let network = match within(QUICK, self.client().pod_sandbox_status(call)).await {
            Ok(response) => response.status.and_then(|status| status.network).unwrap_or_default(),
            Err(status) if status.code() == Code::NotFound => return Ok(Vec::new()),
            Err(status) => return Err(failed(status)),
        };
        let all = std::iter::once(network.ip).chain(network.additional_ips.into_iter().map(|more| more.ip));
        let mut ips: Vec<String> = all.filter(|ip| !ip.is_empty()).collect();
        if ips.is_empty() {
            ips.push(self.options.host_ip.clone());
        }
        self.addresses.lock().insert(sandbox.into(), ips.clone());
        Ok(ips)
    }

    /// A container's state with its times; asked once per change, as the list does not tell them.
    async fn told(&self, container: &cri::Container) -> Result<Option<Told>, Error> {
        if container.state() == cri::ContainerState::ContainerCreated {
            return Ok(Some(Told { state: ContainerState::Created, image_id: String::new() }));
        }
        if let Some((state, known)) = self.states.lock().get(&container.id)
            && *state == container.state
        {
            return Ok(Some(known.clone()));
        }
        let ask = async || {
            let call =
                request(cri::ContainerStatusRequest { container_id: container.id.clone(), verbose: false }, QUICK);
            match within(QUICK, self.client().container_status(call)).await {
                Ok(response) => Ok(Some(response.status.unwrap_or_default())),
                Err(status) if status.code() == Code::NotFound => Ok(None),
                Err(status) => Err(failed(status)),
            }
        };
        let Some(mut status) = ask().await? else { return Ok(None) };
        if status.state() == cri::ContainerState::ContainerUnknown {
            // After its own restart the runtime has lost sight of it, and it may run still: another one would run beside it.
            if let Err(error) = self.stop_container(&container.id, Duration::ZERO).await {
                tracing::warn!(container = container.id, %error, "failed to stop a container in unknown state");
            }
            let Some(now) = ask().await? else { return Ok(None) };
            status = now;
            if status.exit_code == 0 {
                status.exit_code = KILLED;
            }
        }
        match (status.state(), self.log_ends.get()) {
            (cri::ContainerState::ContainerExited, Some(ends)) => ends.complete(&container.id).await,
            _ => self.hold_output(&container.id, Path::new(&status.log_path)),
        }
        let told = Told { state: state_of(&status), image_id: status.image_ref };
        self.states.lock().insert(container.id.clone(), (status.state, told.clone()));
        Ok(Some(told))
    }

    fn hold_output(&self, id: &str, log: &Path) {
        if let Some(Err(error)) = self.log_ends.get().map(|ends| ends.hold(id, log)) {
            tracing::debug!(container = id, %error, "cannot open the pipes of a container");
        }
    }

    async fn exec_to_end(
        &self,
        id: &str,
        command: &[String],
        timeout: Duration,
        abandon: exec::Abandon,
    ) -> Result<ExecOutput, Error> {
        let timeout = timeout.min(crate::WAIT_MAX);
        // CRI's ExecSync kills only the command when it times out, and leaves its children running.
        let (channel, pipes, id, words) =
            (self.channel.clone(), self.options.pipes.clone(), bare(id).to_string(), command.to_vec());
        // In a task of its own: a command that starts after the timeout is then killed, and not left behind.
        let starting =
            tokio::spawn(async move { exec::start(channel, &pipes, &id, &words, None, false, abandon).await });
        let timed_out = |_| Error::Failed(format!("command timed out after {} s", timeout.as_secs()));
        // A command that was never started says nothing about the container's health.
        let stalled = |_| Error::Unreachable("the container runtime did not start the command in time".into());
        let started = tokio::time::timeout(timeout + Duration::from_secs(2), starting).await.map_err(stalled)?;
        let mut stream = started.map_err(|error| Error::Failed(error.to_string()))??;
        let mut outputs = [Vec::new(), Vec::new()];
        let collect = async {
            while let Some((channel, data)) = stream.output.recv().await {
                let output = &mut outputs[usize::from(channel != 1)];
                output.extend_from_slice(&data[..data.len().min(EXEC_OUTPUT_MAX - output.len())]);
            }
            (&mut stream.exit).await.map_err(|error| Error::Failed(error.to_string()))?
        };
        let code = tokio::time::timeout(timeout, collect).await.map_err(timed_out)??;
        Ok(ExecOutput { code, output: outputs.concat() })
    }

    /// A shim answers nothing while it has containers to create, and containerd fails a start after waiting 2 s for the
    /// state of the sandbox. So the pods of a shared shim wait here instead.
    async fn turn_of(&self, pod: &SandboxSpec) -> Option<tokio::sync::OwnedMutexGuard<()>> {
        let turn = {
            let (group, mut shims) = (self.shim_group(pod)?, self.shims.lock());
            shims.retain(|_, turn| turn.strong_count() > 0);
            let turn = shims.get(&group).and_then(Weak::upgrade).unwrap_or_default();
            shims.insert(group, Arc::downgrade(&turn));
            turn
        };
        Some(turn.lock_owned().await)
    }

    /// Ends what an earlier try at this very sandbox left half made: the runtime keeps its name taken.
    async fn clear_half_made(&self, spec: &SandboxSpec) -> Result<(), Error> {
        for sandbox in self.sandboxes_of(&spec.uid).await? {
            let same = sandbox.metadata.as_ref().is_some_and(|m| m.uid == spec.uid && m.attempt == spec.attempt);
            if same {
                self.remove_sandbox(&sandbox.id).await?;
            }
        }
        Ok(())
    }

    /// The result of a stop. An OCI runtime freezes a container while it kills its processes, and leaves it frozen if it is
    /// killed itself. So after a timeout the container is thawed, for the next attempt.
    async fn stopped<T>(&self, id: &str, result: Result<T, Status>) -> Result<(), Error> {
        if result.as_ref().is_err_and(|status| [Code::DeadlineExceeded, Code::Cancelled].contains(&status.code())) {
            let groups = Vec::from_iter(self.cgroups.lock().values().map(|pod| cgroup_tree::container(pod, bare(id))));
            limits::off_thread(move || groups.iter().try_for_each(|group| crate::cgroup::thaw_v1(group))).await?;
        }
        gone_is_fine(result.map(drop))
    }

    fn namespace_of(&self, id: &str) -> String {
        self.namespaces.lock().get(id).cloned().unwrap_or_default()
    }
}

#[async_trait]
impl Runtime for ContainerdRuntime {
    fn version(&self) -> String {
        self.version.lock().clone()
    }

    async fn healthy(&self) -> Result<(), Error> {
        let call = request(cri::VersionRequest { version: "v1".into() }, QUICK);
        let version = within(QUICK, self.client().version(call)).await.map_err(failed)?;
        *self.version.lock() = format!("{}://{}", version.runtime_name, version.runtime_version);
        let verbose = self.features_read.lock().is_none_or(|at| at.elapsed() > FEATURES_EVERY);
        let call = request(cri::StatusRequest { verbose }, QUICK);
        let response = within(QUICK, self.client().status(call)).await.map_err(failed)?;
        if verbose {
            *self.features.lock() = features::of(&version.runtime_version, &response);
            *self.features_read.lock() = Some(std::time::Instant::now());
            if self.log_ends.get().is_none()
                && let Some(state) = features::lossy_state_dir(&version.runtime_version, &response)
            {
                match log_ends::LogEnds::start(&state) {
                    Ok(ends) => drop(self.log_ends.set(ends)),
                    Err(error) => {
                        tracing::warn!(%error, "cannot watch the pipes of containers; their last output can be lost")
                    }
                }
            }
        }
        readiness(&response.status.unwrap_or_default().conditions)?;
        self.check_pod_network()?;
        self.trials.try_first().await?;
        self.trials.check()
    }

    fn features(&self) -> Features {
        self.features.lock().clone()
    }

    async fn limit_node(&self, limits: NodeLimits) -> Result<(), Error> {
        self.limit_classes(limits).await
    }

    async fn resize(&self, uid: &str, pod: Settings, containers: &[(String, Limits)]) -> Result<(), Error> {
        self.resize_pod(uid, pod, containers).await
    }

    async fn list(&self) -> Result<Vec<SandboxInfo>, Error> {
        let (sandboxes, containers) = tokio::try_join!(self.sandboxes(), self.containers())?;
        let mut of: BTreeMap<String, Vec<ContainerInfo>> = BTreeMap::new();
        for container in &containers {
            let Some(Told { state, image_id }) = self.told(container).await? else { continue };
            let metadata = container.metadata.clone().unwrap_or_default();
            of.entry(container.pod_sandbox_id.clone()).or_default().push(ContainerInfo {
                id: format!("containerd://{}", container.id),
                name: metadata.name,
                attempt: metadata.attempt,
                image: container.annotations.get(IMAGE).cloned().unwrap_or_default(),
                image_id,
                state,
            });
        }
        let ids: std::collections::HashSet<&String> =
            containers.iter().map(|one| &one.id).chain(sandboxes.iter().map(|one| &one.id)).collect();
        self.states.lock().retain(|id, _| ids.contains(id));
        let signal = |one: &cri::Container| Some((one.id.clone(), one.annotations.get(STOP_SIGNAL)?.parse().ok()?));
        *self.signals.lock() = containers.iter().filter_map(signal).collect();
        let uids: std::collections::HashSet<&String> =
            sandboxes.iter().filter_map(|one| one.labels.get(POD_UID)).collect();
        self.cgroups.lock().retain(|uid, _| uids.contains(uid));
        self.addresses.lock().retain(|id, _| ids.contains(id));
        let mut list = Vec::new();
        for sandbox in sandboxes {
            let metadata = sandbox.metadata.clone().unwrap_or_default();
            let ready = sandbox.state() == cri::PodSandboxState::SandboxReady;
            let mut containers = of.remove(&sandbox.id).unwrap_or_default();
            containers.sort_by(|a, b| (&a.name, a.attempt).cmp(&(&b.name, b.attempt)));
            list.push(SandboxInfo {
                ips: if ready { self.addresses(&sandbox.id).await? } else { Vec::new() },
                id: sandbox.id,
                uid: metadata.uid,
                name: metadata.name,
                namespace: metadata.namespace,
                attempt: metadata.attempt,
                ready,
                containers,
            });
        }
        list.sort_by(|a, b| (&a.uid, a.attempt).cmp(&(&b.uid, b.attempt)));
        let namespaces = list.iter().flat_map(|sandbox| {
            let ids = sandbox.containers.iter().map(|container| &container.id).chain([&sandbox.id]);
            ids.map(|id| (id.clone(), sandbox.namespace.clone()))
        });
        *self.namespaces.lock() = namespaces.collect();
        Ok(list)
    }

    async fn start_sandbox(&self, spec: &SandboxSpec) -> Result<String, Error> {
        self.check_pod_network()?;
        std::fs::create_dir_all(&spec.log_dir).map_err(|source| Error::Io {
            action: "creating",
            path: spec.log_dir.display().to_string(),
            source,
        })?;
        let group = self.cgroup_for(spec);
        self.limit_pod(group.clone(), spec.cgroup).await?;
        let call = cri::RunPodSandboxRequest {
            config: Some(self.sandbox_config(spec)),
            runtime_handler: spec.handler.clone(),
        };
        let _turn = self.turn_of(spec).await;
        let run = async || within(SLOW, self.client().run_pod_sandbox(request(call.clone(), SLOW))).await;
        let mut result = run().await;
        if spec.shares_shim && result.as_ref().is_err_and(has_lost_shim) {
            self.clear_half_made(spec).await?;
            self.limit_pod(group.clone(), spec.cgroup).await?;
            result = run().await;
        }
        match result {
            Ok(response) => Ok(response.pod_sandbox_id),
            Err(status) => {
                self.trials.suspect();
                self.clear_half_made(spec).await?;
                self.remove_cgroup(group).await;
                Err(failed(status))
            }
        }
    }

    async fn stop_sandbox(&self, id: &str) -> Result<(), Error> {
        let call = request(cri::StopPodSandboxRequest { pod_sandbox_id: id.into() }, SLOW);
        let stop = async { within(SLOW, self.client().stop_pod_sandbox(call)).await };
        self.stopped(id, self.stops.in_turn(&self.namespace_of(id), Duration::ZERO, stop).await).await
    }

    async fn remove_sandbox(&self, id: &str) -> Result<(), Error> {
        self.stop_sandbox(id).await?;
        let known = self.sandboxes_where(Some(cri::PodSandboxFilter { id: id.into(), ..Default::default() })).await?;
        let uid = known.iter().find(|sandbox| sandbox.id == id).and_then(|sandbox| sandbox.labels.get(POD_UID));
        let is_last = match uid {
            Some(uid) => self.sandboxes_of(uid).await?.len() == 1,
            None => false,
        };
        let group = uid.and_then(|uid| self.pod_cgroup(uid));
        let call = request(cri::RemovePodSandboxRequest { pod_sandbox_id: id.into() }, SLOW);
        gone_is_fine(within(SLOW, self.client().remove_pod_sandbox(call)).await.map(drop))?;
        if is_last && let Some(group) = group {
            self.remove_cgroup(group).await;
        }
        Ok(())
    }

    async fn image(&self, image: &str) -> Result<Option<Image>, Error> {
        let call = cri::ImageStatusRequest { image: Some(cri::ImageSpec { image: image.into() }), verbose: false };
        let status = within(QUICK, self.image_client().image_status(request(call, QUICK))).await.map_err(failed)?;
        Ok(status.image.map(|image| Image {
            id: image.id,
            user: match (image.uid, image.username.as_str()) {
                (Some(uid), _) => uid.value.to_string(),
                (None, "") => "0".into(),
                (None, name) => name.into(),
            },
            names: [image.repo_tags, image.repo_digests].concat(),
        }))
    }

    async fn declared_volumes(&self, image: &str) -> Result<Vec<String>, Error> {
        self.volumes_of_image(image).await
    }

    async fn image_config(&self, image: &str) -> Result<crate::ImageConfig, Error> {
        self.config_of_image(image).await
    }

    async fn pull_image(&self, image: &str, login: Option<&Login>) -> Result<(), Error> {
        let auth = login.map(|login| cri::AuthConfig {
            username: login.username.clone(),
            password: login.password.clone(),
            identity_token: login.identity_token.clone(),
        });
        let call = cri::PullImageRequest { image: Some(cri::ImageSpec { image: image.into() }), auth };
        // The caller says how long a pull may take.
        match self.image_client().pull_image(Request::new(call)).await {
            Ok(_) => Ok(()),
            Err(status) => Err(Error::Image(status.message().to_string())),
        }
    }

    async fn pull_progress(&self) -> u64 {
        let mut client = content::content_client::ContentClient::new(self.channel.clone());
        let downloads = within(QUICK, client.list_statuses(exec::scoped(content::ListStatusesRequest {}))).await;
        downloads.map_or(0, |list| list.statuses.iter().map(|status| status.offset.unsigned_abs()).sum())
    }

    async fn images(&self) -> Result<Vec<StoredImage>, Error> {
        let call = request(cri::ListImagesRequest {}, QUICK);
        let list = within(QUICK, self.image_client().list_images(call)).await.map_err(failed)?.images;
        let image = |image: cri::Image| {
            let names: Vec<String> = image.repo_tags.into_iter().chain(image.repo_digests).collect();
            // Runtimes before containerd 1.7 do not say what they need.
            let pinned = image.pinned
                || names.iter().any(|name| name == daemon::PAUSE_IMAGE || self.options.pinned.contains(name));
            StoredImage { id: image.id, names, bytes: image.size, pinned }
        };
        Ok(list.into_iter().map(image).collect())
    }

    async fn stored_images(&self) -> Result<Option<ImageStore>, Error> {
        if !self.options.is_private {
            return Ok(None);
        }
        let images = self.images().await?;
        let call = request(cri::ImageFsInfoRequest {}, QUICK);
        let told = within(QUICK, self.image_client().image_fs_info(call)).await.map_err(failed)?.image_filesystems;
        let mount = told.into_iter().find_map(|usage| usage.fs_id).map(|id| id.mountpoint);
        let path = PathBuf::from(
            mount.ok_or_else(|| Error::Failed("the runtime does not report its image file system".into()))?,
        );
        let stat = nix::sys::statvfs::statvfs(&path).map_err(std::io::Error::from);
        let stat = stat.map_err(Error::io("inspecting the file system of", &path))?;
        let bytes = |blocks: u64| blocks.saturating_mul(stat.fragment_size());
        // As `df` counts: what the file system keeps back is neither full nor free.
        let (used, available) = (bytes(stat.blocks() - stat.blocks_free()), bytes(stat.blocks_available()));
        let disk = Disk { capacity: used + available, available };
        Ok(Some(ImageStore { images, disk }))
    }

    async fn usage(&self) -> Result<std::collections::BTreeMap<String, crate::ContainerUsage>, Error> {
        let call = request(cri::ListContainerStatsRequest {}, QUICK);
        let stats = within(QUICK, self.client().list_container_stats(call)).await.map_err(failed)?.stats;
        let bytes =
            |value: Option<cri::UInt64Value>| value.map_or(0, |bytes| i64::try_from(bytes.value).unwrap_or(i64::MAX));
        let usage = |one: cri::ContainerStats| {
            let memory = bytes(one.memory.and_then(|memory| memory.working_set_bytes));
            let cpu_ns = bytes(one.cpu.and_then(|cpu| cpu.usage_core_nano_seconds));
            let layer = one.writable_layer.unwrap_or_default();
            let (writable_layer, inodes) = (bytes(layer.used_bytes), bytes(layer.inodes_used));
            Some((
                format!("containerd://{}", one.attributes?.id),
                crate::ContainerUsage { cpu_ns, memory, writable_layer, inodes },
            ))
        };
        Ok(stats.into_iter().filter_map(usage).collect())
    }

    fn cgroup(&self, uid: &str, id: &str) -> Option<String> {
        Some(cgroup_tree::container(&self.pod_cgroup(uid)?, bare(id)))
    }

    fn cgroup_of_pod(&self, uid: &str) -> Option<String> {
        self.pod_cgroup(uid).filter(|group| *group != self.options.cgroup_parent)
    }

    fn cgroup_of_jobs(&self) -> Option<String> {
        Some(cgroup_tree::Tree { node: self.options.cgroup_parent.clone() }.jobs())
    }

    fn memory_of_pods(&self) -> Option<i64> {
        let root = crate::cgroup::root();
        Some(crate::counters::of_cgroup(root, crate::cgroup::layout(root), &self.options.cgroup_parent)?.working_set)
    }

    async fn attach(&self, id: &str, tty: bool, stdin: bool) -> Result<ExecStream, Error> {
        let url = async |is_input: bool| {
            let call = cri::AttachRequest {
                container_id: bare(id).into(),
                tty,
                // containerd takes a connection without standard input for one whose input has ended.
                stdin: true,
                stdout: !is_input,
                stderr: !is_input && !tty,
            };
            within(QUICK, self.client().attach(request(call, QUICK))).await.map(|response| response.url).map_err(failed)
        };
        let input = if stdin { Some(url(true).await?) } else { None };
        attach::open(&url(false).await?, input.as_deref()).await
    }

    async fn remove_image(&self, id: &str) -> Result<(), Error> {
        let call = cri::RemoveImageRequest { image: Some(cri::ImageSpec { image: id.into() }) };
        gone_is_fine(within(SLOW, self.image_client().remove_image(request(call, SLOW))).await.map(drop))
    }

    async fn start_container(&self, sandbox: &str, pod: &SandboxSpec, spec: &ContainerSpec) -> Result<String, Error> {
        let same = |container: &cri::Container| {
            let metadata = container.metadata.clone().unwrap_or_default();
            container.pod_sandbox_id == sandbox && metadata.name == spec.name && metadata.attempt == spec.attempt
        };
        let _turn = self.turn_of(pod).await;
        // The creation and the start share a connection.
        let _open = self.starts.channel();
        let filter = cri::ContainerFilter { pod_sandbox_id: sandbox.into() };
        let made = self.containers_where(Some(filter)).await?.into_iter().find(same);
        let made = self.fill_from_other_images(sandbox, pod, spec, made).await?;
        let id = match made {
            // One that is only created was made by an earlier try; anything further along is this very attempt.
            Some(container) if container.state() != cri::ContainerState::ContainerCreated => {
                return Ok(format!("containerd://{}", container.id));
            }
            made if spec.keeps_projects && !spec.privileged => {
                // It may be the first of the two that are created.
                if let Some(container) = made {
                    self.remove_container(&container.id).await?;
                }
                self.create_within_quota(sandbox, pod, spec).await?
            }
            Some(container) => container.id,
            None => self.create_container(sandbox, pod, spec).await?,
        };
        for fill in spec.fills.iter().filter(|fill| fill.image.is_none()) {
            if let Err(error) = self.fill(&pod.namespace, &id, fill).await {
                self.remove_container(&id).await?;
                return Err(error);
            }
        }
        self.hold_output(&id, &pod.log_dir.join(&spec.log_file));
        self.start_created(&id).await?;
        Ok(format!("containerd://{id}"))
    }

    async fn stop_container(&self, id: &str, grace: Duration) -> Result<(), Error> {
        let mut grace = grace.min(crate::WAIT_MAX);
        let signal = self.signals.lock().get(bare(id)).copied();
        // containerd ignores the stop signal of CRI, and would send the image's.
        if let Some(signal) = signal
            && !grace.is_zero()
        {
            let stop = exec::signal_and_wait(self.channel.clone(), bare(id), signal, grace);
            gone_is_fine(self.stops.in_turn(&self.namespace_of(id), grace, stop).await)?;
            grace = Duration::ZERO;
        }
        let deadline = grace + SLOW;
        let timeout = i64::try_from(grace.as_secs()).unwrap_or(i64::MAX);
        let call = request(cri::StopContainerRequest { container_id: bare(id).into(), timeout }, deadline);
        let stop = async { within(deadline, self.client().stop_container(call)).await };
        self.stopped(id, self.stops.in_turn(&self.namespace_of(id), grace, stop).await).await
    }

    async fn remove_container(&self, id: &str) -> Result<(), Error> {
        let call = request(cri::RemoveContainerRequest { container_id: bare(id).into() }, SLOW);
        gone_is_fine(within(SLOW, self.client().remove_container(call)).await.map(drop))
    }

    async fn exec_sync(&self, id: &str, command: &[String], timeout: Duration) -> Result<ExecOutput, Error> {
        self.exec_to_end(id, command, timeout, exec::Abandon::Kill).await
    }

    async fn exec_hook(&self, id: &str, command: &[String], timeout: Duration) -> Result<ExecOutput, Error> {
        if let Err(error) = exec::await_hooks(self.channel.clone(), bare(id), timeout).await {
            // An application may stay locked without this hook, so it runs anyway.
            tracing::warn!(container = id, %error, "cannot wait for earlier hooks");
        }
        self.exec_to_end(id, command, timeout, exec::Abandon::KillHook).await
    }

    async fn exec(
        &self,
        id: &str,
        command: &[String],
        terminal: Option<Terminal>,
        stdin: bool,
    ) -> Result<ExecStream, Error> {
        exec::start(
            self.channel.clone(),
            &self.options.pipes,
            bare(id),
            command,
            terminal,
            stdin,
            exec::Abandon::Finish,
        )
        .await
    }

    async fn network_namespace(&self, sandbox: &str) -> Result<Option<PathBuf>, Error> {
        let call = request(cri::PodSandboxStatusRequest { pod_sandbox_id: sandbox.into(), verbose: true }, QUICK);
        let info = within(QUICK, self.client().pod_sandbox_status(call)).await.map_err(failed)?.info;
        let info: Option<serde_json::Value> = info.get("info").and_then(|json| serde_json::from_str(json).ok());
        let pid = info.and_then(|info| info["pid"].as_u64()).filter(|pid| *pid > 0);
        let pid = pid.ok_or_else(|| Error::Failed("the runtime does not report the sandbox's process".into()))?;
        Ok(Some(format!("/proc/{pid}/ns/net").into()))
    }

    async fn reopen_log(&self, id: &str) -> Result<(), Error> {
        let call = request(cri::ReopenContainerLogRequest { container_id: bare(id).into() }, QUICK);
        within(QUICK, self.client().reopen_container_log(call)).await.map(drop).map_err(failed)
    }
}

impl ContainerdRuntime {
    /// Makes a call that continues if its future is dropped, or the worker exits.
    async fn uncancelled<T: Send + 'static, F: Future<Output = Result<tonic::Response<T>, Status>> + Send + 'static>(
        &self,
        call: impl FnOnce(RuntimeServiceClient<Channel>) -> F,
    ) -> Result<T, Status> {
        let channel = self.starts.channel();
        let call = call(RuntimeServiceClient::new(Channel::clone(&channel)));
        let task = tokio::spawn(async move {
            let _open = channel;
            within(SLOW, call).await
        });
        task.await.map_err(|error| Status::internal(error.to_string()))?
    }

    async fn start_created(&self, id: &str) -> Result<(), Error> {
        let call = request(cri::StartContainerRequest { container_id: id.into() }, SLOW);
        match self.uncancelled(|mut client| async move { client.start_container(call).await }).await {
            // The call of an earlier worker is still in progress, or has just finished. The next list shows its result.
            Err(status) if status.message().contains("failed to set starting state") => Ok(()),
            result => result.map(drop).map_err(failed),
        }
    }

    /// Returns the ID of a container that has not started.
    async fn create_container(&self, sandbox: &str, pod: &SandboxSpec, spec: &ContainerSpec) -> Result<String, Error> {
        if let Some(dir) = pod.log_dir.join(&spec.log_file).parent() {
            let failed = |source| Error::Io { action: "creating", path: dir.display().to_string(), source };
            std::fs::create_dir_all(dir).map_err(failed)?;
        }
        let call = cri::CreateContainerRequest {
            pod_sandbox_id: sandbox.into(),
            config: Some(self.container_config(pod, spec)),
            sandbox_config: Some(self.sandbox_config(pod)),
        };
        let made =
            self.uncancelled(|mut client| async move { client.create_container(request(call, SLOW)).await }).await;
        if made.as_ref().is_err_and(layers::lacks_archive) {
            // The next attempt then pulls it.
            self.remove_image(&spec.image).await?;
        }
        Ok(made.map_err(failed)?.container_id)
    }
}

/// The runtime's own id of `containerd://ID`, the form in which statuses name containers.
fn bare(id: &str) -> &str {
    id.rsplit_once("://").map_or(id, |(_, id)| id)
}

fn state_of(status: &cri::ContainerStatus) -> ContainerState {
    match status.state() {
        cri::ContainerState::ContainerCreated => ContainerState::Created,
        cri::ContainerState::ContainerRunning => ContainerState::Running { started: time(status.started_at) },
        // It could not be stopped, so no other may start in its place.
        cri::ContainerState::ContainerUnknown => {
            ContainerState::Running { started: time(status.started_at.max(status.created_at)) }
        }
        cri::ContainerState::ContainerExited => ContainerState::Exited {
            started: time(if status.started_at > 0 { status.started_at } else { status.created_at }),
            finished: time(status.finished_at.max(status.created_at)),
            code: status.exit_code,
            reason: if status.reason.is_empty() { "Unknown".into() } else { status.reason.clone() },
            message: status.message.clone(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_two_conditions_make_the_runtime_unready() {
        let is_ready =
            |ty: &str| readiness(&[cri::RuntimeCondition { r#type: ty.into(), ..Default::default() }]).is_ok();
        assert!(is_ready("ContainerdHasNoDeprecationWarnings"));
        assert!(!is_ready("RuntimeReady") && !is_ready("NetworkReady"));
    }

    #[test]
    fn a_container_in_an_unknown_state_counts_as_running() {
        let status = cri::ContainerStatus { state: cri::ContainerState::ContainerUnknown.into(), ..Default::default() };
        assert!(matches!(state_of(&status), ContainerState::Running { .. }));
    }
}
