//! A worker's private containerd: its configuration, its start, and its supervision.
//!
//! It is a process of its own that outlives the worker, so that a restart of the worker disturbs no
//! container; the next worker finds it by its process id. What the configuration says, and why, was
//! measured with containerd 1.6 and is noted beside each line that is not a default.

use super::channel;
use super::cri::VersionRequest;
use super::cri::runtime_service_client::RuntimeServiceClient;
use super::installed::{self, Choice, Tried};
use super::layers::Layers;
use super::leftovers;
use super::programs::{self, Helpers, SHIM_GROUP, quoted};
use super::trial::{Monitor, Trial};
use crate::image::{self, Recipe};
use crate::process_id::ProcessId;
use crate::{Error, cgroup};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use stdx::Backoff;

/// Answers within this after its start, cold disk included.
const START_MAX: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(50);
/// How often its life is looked at.
const WATCH_EVERY: Duration = Duration::from_millis(200);
/// How often the installed programs are compared with those in use.
const PROGRAMS_EVERY: Duration = Duration::from_secs(1);
/// The pause before programs that do not work are tried again.
const PROGRAMS_RETRY: Duration = Duration::from_secs(10);
/// A daemon that dies at once is started again later and later, up to half a minute.
const RESTART: Backoff = Backoff::new(200, 30_000);
/// One that lived this long starts over at the short end.
const STEADY_AFTER: Duration = Duration::from_secs(60);
const PING_EVERY: Duration = Duration::from_secs(5);
/// After this many unanswered pings in a row, containerd counts as frozen. A count ignores a pause of the whole host.
const FROZEN_AFTER: u32 = 6;
/// A container that was created this long ago and is not started has no caller left.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(20);
/// A larger log is moved to `containerd.log.1`.
const LOG_BYTES_MAX: u64 = 10 << 20;
/// The worker and containerd are killed last when the host runs out of memory. Guaranteed pods have -997.
const OOM_SCORE: i32 = -999;
/// The sandbox image; it holds only `PAUSE_PROGRAM`. The tag changes only with the behavior of that program,
/// because the configuration of an external containerd can name it.
pub const PAUSE_IMAGE: &str = "registry.local/balsa-pause:0.1.0";
const PAUSE_PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/balsa-pause"));

#[derive(Clone, Debug)]
pub struct DaemonOptions {
    /// Images and snapshots; survives a reboot.
    pub root: PathBuf,
    /// Sockets, mounts and process state; a short path on a file system that a reboot empties.
    pub state: PathBuf,
    /// Holds the one CNI configuration, which the worker's network writes.
    pub cni_conf: PathBuf,
    /// The socket on which the worker serves CNI requests.
    pub cni_socket: PathBuf,
    /// The parent of the pods' cgroups.
    pub cgroup_parent: String,
    /// `runc`, `crun` or `nvidia`. `None`: crun if it is installed and works.
    pub oci_runtime: Option<String>,
    /// Mirrors and credentials of registries, in containerd's `certs.d` layout.
    pub registries: Option<PathBuf>,
    /// Where exec and attach streams are served by containerd; never used from outside.
    pub stream_address: String,
    /// Containers get SELinux labels.
    pub selinux: bool,
}

/// Makes the OOM killer prefer any pod to this process and to those that it starts.
pub fn protect_from_oom_killer() {
    if may_lower_oom_scores()
        && let Err(error) = std::fs::write("/proc/self/oom_score_adj", OOM_SCORE.to_string())
    {
        tracing::warn!(%error, "failed to lower the OOM score");
    }
}

/// containerd and its shims keep the file open for appending, so it is copied and then emptied.
fn rotate_log(path: &Path) -> std::io::Result<()> {
    std::fs::copy(path, path.with_extension("log.1"))?;
    std::fs::OpenOptions::new().write(true).open(path)?.set_len(0)
}

pub struct Daemon {
    options: DaemonOptions,
    /// The `installed::fingerprint` of the programs that containerd was configured for.
    programs: String,
    /// The error of the trial, if no pod could be started with them.
    failure: Option<String>,
    /// A pod has started with them, and containerd has the resulting configuration.
    is_settled: bool,
    monitor: Option<Arc<Monitor>>,
    /// Set once the layers have been checked, which precedes the first pod.
    repaired: tokio::sync::OnceCell<()>,
}

impl Daemon {
    /// Starts containerd, or finds the one an earlier worker started, and gives it the sandbox image.
    pub async fn start(options: DaemonOptions) -> Result<Daemon, Error> {
        let missing = installed::missing_programs();
        if !missing.is_empty() {
            return Err(Error::Failed(format!(
                "the containerd runtime needs {}; {}, or set runtime: process",
                missing.join(", "),
                installed::install_advice(&missing)
            )));
        }
        let layout = cgroup::layout(cgroup::root());
        if layout == cgroup::Layout::Absent {
            return Err(Error::Failed("no cgroups are mounted at /sys/fs/cgroup; containers require them".into()));
        }
        tracing::info!(cgroups = layout.name(), "starting the container runtime");
        for dir in [&options.root, &options.state, &options.cni_conf] {
            std::fs::create_dir_all(dir).map_err(Error::io("creating", dir))?;
        }
        let mut daemon = Daemon {
            options,
            programs: installed::fingerprint(),
            failure: None,
            is_settled: false,
            monitor: None,
            repaired: Default::default(),
        };
        daemon.adapt_to_programs().await?;
        Ok(daemon)
    }

    /// Makes `runtime` unhealthy if no pod starts with the programs of this containerd, now or after they change.
    pub fn report_to(&mut self, runtime: &super::ContainerdRuntime) {
        if let Some(why) = self.failure.take() {
            runtime.trials.record_failure(why);
        }
        self.monitor = Some(runtime.trials.clone());
    }

    /// Runs containerd with the installed programs. If they are new, this tries them, and drops a crun that fails.
    async fn adapt_to_programs(&mut self) -> Result<(), Error> {
        self.is_settled = false;
        helpers(&self.options).install(&self.options.cni_socket)?;
        helpers(&self.options).use_crun(installed::working("crun").await.as_deref())?;
        let tried = match Tried::read(&self.options.state, &self.programs) {
            Some(tried) => tried,
            None if let Some(tried) = self.try_programs().await? => tried,
            None => return Ok(()),
        };
        self.run(tried.crun_failure.as_deref()).await?;
        self.is_settled = true;
        Ok(())
    }

    /// `None` if no pod has started.
    async fn try_programs(&mut self) -> Result<Option<Tried>, Error> {
        let has_crun = programs::find("crun").is_some();
        // The helper would run its copy of an earlier crun.
        let known_failure =
            if has_crun && installed::working("crun").await.is_none() { Some("`crun --version` fails") } else { None };
        self.run(known_failure).await?;
        let default = programs::default_handler(self.options.oci_runtime.as_deref(), programs::find, known_failure)?;
        let socket = Daemon::socket(&self.options.state);
        let trial = Trial { channel: channel(&socket), cgroup_parent: self.options.cgroup_parent.clone() };
        let crun_failure = match installed::choose(&trial, default, has_crun && known_failure.is_none()).await {
            Choice::Works { crun_failure } => crun_failure.or(known_failure.map(String::from)),
            Choice::Fails(why) => {
                self.failure = Some(why);
                return Ok(None);
            }
            Choice::Unknown => return Ok(None),
        };
        if let Some(why) = &crun_failure {
            tracing::warn!(why, "crun cannot start a pod, so it is not used");
        }
        let tried = Tried { fingerprint: self.programs.clone(), crun_failure };
        tried.write(&self.options.state).map_err(Error::io("writing to", &self.options.state))?;
        Ok(Some(tried))
    }

    /// Starts containerd, or restarts it if its configuration or its programs have changed. An older containerd cannot
    /// use a newer shim.
    async fn run(&self, crun_failure: Option<&str>) -> Result<(), Error> {
        let config = format!("# {}\n{}", installed::fingerprint_of_containerd(), config(&self.options, crun_failure)?);
        let has_crun = crun_failure.is_none() && programs::find("crun").is_some();
        let substitute = if has_crun { None } else { programs::find("runc") };
        helpers(&self.options).substitute_for_crun(substitute.as_deref())?;
        let path = self.config_file();
        if std::fs::read_to_string(&path).is_ok_and(|old| old != config) && self.is_alive() {
            // When containerd 2 starts, it discards each container whose runtime fails.
            for name in ["containerd", "runc"] {
                if installed::working(name).await.is_none() {
                    return Err(Error::Failed(format!(
                        "`{name} --version` fails, so containerd is not restarted; install it again"
                    )));
                }
            }
            self.stop().await?;
        }
        std::fs::write(&path, config).map_err(Error::io("writing", &path))?;
        if self.is_alive() {
            self.wait_ready().await?;
        } else {
            self.start_again().await?;
        }
        self.repaired.get_or_init(|| self.repair_layers()).await;
        self.import_pause().await
    }

    fn layers(&self) -> Layers {
        Layers::new(&self.options.root, &self.options.state)
    }

    /// A failure, as on a full disk, must not keep the other images from running.
    async fn repair_layers(&self) {
        let mounted = crate::mounts::any_below(&self.options.state.join("containerd"));
        if mounted.is_ok_and(|any| !any)
            && let Err(error) = self.layers().repair().await
        {
            tracing::warn!(%error, "cannot check which layers of images have reached the disk");
        }
    }

    /// Adapts to new programs once two checks agree on them, because a package manager replaces one file at a time.
    /// Returns the time until the next check.
    async fn follow_programs(&mut self, seen: &mut String) -> Duration {
        let before = std::mem::replace(seen, installed::fingerprint());
        let is_known = *seen == self.programs && self.is_settled;
        if is_known || *seen != before || !installed::missing_programs().is_empty() {
            return PROGRAMS_EVERY;
        }
        tracing::info!("trying the host's container programs");
        self.programs = before;
        if let Err(error) = self.adapt_to_programs().await {
            tracing::error!(%error, "cannot run containerd with the installed programs");
        }
        if self.is_settled {
            return PROGRAMS_EVERY;
        }
        self.monitor.iter().for_each(|monitor| monitor.suspect());
        PROGRAMS_RETRY
    }

    pub fn socket(state: &Path) -> PathBuf {
        state.join("containerd.sock")
    }

    pub fn helpers(root: &Path) -> PathBuf {
        root.join("bin")
    }

    fn pid_file(&self) -> PathBuf {
        self.options.state.join("containerd.pid")
    }

    fn log_file(&self) -> PathBuf {
        self.options.root.join("containerd.log")
    }

    fn is_alive(&self) -> bool {
        match ProcessId::read(&self.pid_file()) {
            Some(id) => id.is_alive(),
            // An unreadable file does not prove that no containerd runs.
            None => std::os::unix::net::UnixStream::connect(Daemon::socket(&self.options.state)).is_ok(),
        }
    }

    fn config_file(&self) -> PathBuf {
        self.options.state.join("config.toml")
    }

    /// Stops containerd, which reads its configuration only when it starts. Containers keep running.
    async fn stop(&self) -> Result<(), Error> {
        let Some(id) = ProcessId::read(&self.pid_file()).filter(ProcessId::is_alive) else { return Ok(()) };
        tracing::info!("restarting containerd, because its configuration or its programs have changed");
        let began = tokio::time::Instant::now();
        for (signal, until) in [(Signal::SIGTERM, START_MAX / 3), (Signal::SIGKILL, START_MAX)] {
            if id.is_alive() && kill(Pid::from_raw(id.pid), signal).is_ok() {
                while id.is_alive() && began.elapsed() < until {
                    tokio::time::sleep(POLL).await;
                }
            }
        }
        match id.is_alive() {
            true => Err(Error::Failed(format!(
                "containerd (process {}) did not stop; kill it and restart the worker",
                id.pid
            ))),
            false => Ok(()),
        }
    }

    /// Returns when the new containerd is ready.
    async fn start_again(&self) -> Result<(), Error> {
        let dir = self.options.state.join("containerd").join(leftovers::NAMESPACES);
        tidy(move || leftovers::remove_empty_namespaces(&dir)).await;
        self.spawn()?;
        self.wait_ready().await
    }

    fn spawn(&self) -> Result<(), Error> {
        let path = self.log_file();
        let log =
            std::fs::OpenOptions::new().create(true).append(true).open(&path).map_err(Error::io("opening", &path))?;
        let again = log.try_clone().map_err(Error::io("opening", &path))?;
        let mut command = Command::new("containerd");
        command.arg("--config").arg(self.config_file()).stdin(Stdio::null()).stdout(again).stderr(log);
        // A group of its own: a signal to the worker's terminal is not for it.
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        let mut child = command.spawn().map_err(Error::io("starting", Path::new("containerd")))?;
        ProcessId::of(child.id()).write(&self.pid_file()).map_err(Error::io("writing", &self.pid_file()))?;
        // It outlives this process; while we live, somebody must reap it.
        std::thread::spawn(move || drop(child.wait()));
        Ok(())
    }

    async fn wait_ready(&self) -> Result<(), Error> {
        let mut client = RuntimeServiceClient::new(channel(&Daemon::socket(&self.options.state)));
        let deadline = tokio::time::Instant::now() + START_MAX;
        loop {
            let asked = client.version(VersionRequest { version: "v1".into() });
            if let Ok(Ok(_)) = tokio::time::timeout(Duration::from_secs(2), asked).await {
                return Ok(());
            }
            if !self.is_alive() || tokio::time::Instant::now() > deadline {
                let log = std::fs::read_to_string(self.log_file()).unwrap_or_default();
                let last: Vec<&str> = log.lines().rev().take(3).collect();
                let last: Vec<&str> = last.into_iter().rev().collect();
                return Err(Error::Failed(format!(
                    "containerd is not responding; last lines of its log:\n{}",
                    last.join("\n")
                )));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Imports the image that holds a pod's namespaces, unless it is here.
    async fn import_pause(&self) -> Result<(), Error> {
        let socket = Daemon::socket(&self.options.state);
        if image_names(&socket).await?.iter().any(|name| name == PAUSE_IMAGE) {
            return Ok(());
        }
        let recipe = Recipe {
            reference: PAUSE_IMAGE.into(),
            entrypoint: vec!["/pause".into()],
            entries: vec![image::Entry::Embedded { bytes: PAUSE_PROGRAM, to: "pause".into() }],
            ..Recipe::default()
        };
        let path = self.options.state.join("pause.tar");
        image::write(&recipe, &path)?;
        let imported = import(&socket, &path).await;
        std::fs::remove_file(&path).map_err(Error::io("removing", &path))?;
        imported
    }

    /// Starts it again whenever it has died, hangs or was upgraded. Runs for as long as the worker does.
    pub async fn supervise(self) {
        let (socket, pid_file) = (Daemon::socket(&self.options.state), self.pid_file());
        let layers = self.layers();
        tokio::join!(
            self.keep_running(),
            kill_when_frozen(&socket, &pid_file),
            layers.keep_synced(),
            kill_forgotten(&socket, &pid_file)
        );
    }

    async fn keep_running(mut self) {
        let (mut n_failures, mut since) = (0, tokio::time::Instant::now());
        let (mut seen, mut check_at) = (self.programs.clone(), since + PROGRAMS_EVERY);
        loop {
            tokio::time::sleep(WATCH_EVERY).await;
            if tokio::time::Instant::now() >= check_at {
                let pause = self.follow_programs(&mut seen).await;
                check_at = tokio::time::Instant::now() + pause;
            }
            let log = self.log_file();
            if std::fs::metadata(&log).is_ok_and(|meta| meta.len() > LOG_BYTES_MAX)
                && let Ok(Err(error)) = tokio::task::spawn_blocking(move || rotate_log(&log)).await
            {
                tracing::debug!(%error, "failed to rotate the log of containerd");
            }
            if self.is_alive() {
                if since.elapsed() > STEADY_AFTER {
                    n_failures = 0;
                }
                continue;
            }
            tokio::time::sleep(Duration::from_millis(RESTART.delay_ms(n_failures))).await;
            tracing::warn!(n_failures, "containerd exited; restarting it");
            n_failures += 1;
            since = tokio::time::Instant::now();
            if let Err(error) = self.start_again().await {
                tracing::error!(%error, "failed to restart containerd");
            }
        }
    }
}

/// Runs a clean-up whose failure must not keep containerd from starting.
async fn tidy<T: Default + Send + 'static>(work: impl FnOnce() -> std::io::Result<T> + Send + 'static) -> T {
    let done = tokio::task::spawn_blocking(work).await.map_err(std::io::Error::other).flatten();
    done.inspect_err(|error| tracing::warn!(%error, "cannot remove what an earlier containerd has left"))
        .unwrap_or_default()
}

/// Runs once for this worker, and again for each new containerd.
async fn kill_forgotten(socket: &Path, pid_file: &Path) {
    let (mut client, mut checked) = (RuntimeServiceClient::new(channel(socket)), None);
    let mut responds =
        async || super::within(PING_EVERY, client.version(VersionRequest { version: "v1".into() })).await.is_ok();
    loop {
        let daemon = ProcessId::read(pid_file);
        if daemon == checked || !responds().await {
            tokio::time::sleep(PING_EVERY).await;
            continue;
        }
        let path = socket.to_path_buf();
        let suspects = tidy(move || leftovers::suspects(&path)).await;
        tokio::time::sleep(FORGOTTEN_AFTER).await;
        if responds().await && ProcessId::read(pid_file) == daemon {
            let path = socket.to_path_buf();
            tidy(move || leftovers::kill_forgotten(&suspects, &path)).await;
            checked = daemon;
        }
    }
}

/// containerd copies the output of containers, so they block when it hangs. They keep running when it is killed.
async fn kill_when_frozen(socket: &Path, pid_file: &Path) {
    let (mut client, mut n_missed) = (RuntimeServiceClient::new(channel(socket)), 0);
    loop {
        let (asked, next) = (ProcessId::read(pid_file), tokio::time::Instant::now() + PING_EVERY);
        let is_missed =
            tokio::time::timeout_at(next, client.version(VersionRequest { version: "v1".into() })).await.is_err();
        let frozen = asked.filter(|id| is_missed && id.is_alive());
        n_missed = if frozen.is_some() { n_missed + 1 } else { 0 };
        if let Some(id) = frozen.filter(|_| n_missed >= FROZEN_AFTER) {
            tracing::error!(pid = id.pid, "containerd does not respond; killing it");
            kill(Pid::from_raw(id.pid), Signal::SIGKILL).ok();
            n_missed = 0;
        }
        tokio::time::sleep_until(next).await;
    }
}

/// Ends a private containerd and everything that runs in it, and lets go of its mounts and control
/// groups: for a worker that is not to come back. Works on what is left after any crash.
pub fn clean_up(state: &Path, cgroup_parent: &str) {
    use nix::sys::signal::{Signal, kill};
    let end = |pid: i32| {
        if let Err(error) = kill(nix::unistd::Pid::from_raw(pid), Signal::SIGKILL) {
            tracing::debug!(%error, pid, "process has already exited");
        }
    };
    // The daemon first, so that nothing new starts; then its shims; then what ran in them.
    if let Some(daemon) = ProcessId::read(&state.join("containerd.pid")).filter(ProcessId::is_alive) {
        end(daemon.pid);
    }
    let listed = host_os::processes::all().inspect_err(|error| tracing::warn!(%error, "failed to list the shims"));
    for process in listed.unwrap_or_default() {
        if serves(&ProcessId::of(process.id.unsigned_abs()).command(), state) {
            end(process.id);
        }
    }
    let deadline = std::time::Instant::now() + Duration::from_secs(10);
    loop {
        let left = cgroup::processes(cgroup_parent);
        if left.is_empty() {
            break;
        }
        left.into_iter().for_each(end);
        if std::time::Instant::now() > deadline {
            tracing::warn!(group = cgroup_parent, "timed out waiting for the processes of stopped containers to exit");
            break;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    if let Err(error) = crate::mounts::unmount_below(state) {
        tracing::warn!(%error, "failed to unmount the runtime's state");
    }
    cgroup::remove(cgroup_parent);
    forget_networks(state);
}

/// Whether a command line is that of the edge or tunnel process, or of a shim, with this run directory, and not one that mentions them.
fn serves(command: &[String], state: &Path) -> bool {
    match command {
        [_, verb, dir] if verb == "edge" || verb == "tunnel" => Path::new(dir) == state,
        _ => leftovers::is_shim(command, &Daemon::socket(state)),
    }
}

/// Removes what CNI remembers of sandboxes in network namespaces under `state`: nobody will ask it to
/// take them down any more.
fn forget_networks(state: &Path) {
    let below = format!("{}/", state.display());
    for entry in std::fs::read_dir("/var/lib/cni/results").into_iter().flatten().flatten() {
        let told = std::fs::read_to_string(entry.path()).unwrap_or_default();
        if told.contains(&below)
            && let Err(error) = std::fs::remove_file(entry.path())
        {
            tracing::warn!(%error, path = %entry.path().display(), "failed to remove a CNI file");
        }
    }
}

/// The time limit of a `ctr` command that reads so many bytes: two minutes, and a second for each MiB.
fn time_limit(n_bytes: u64) -> Duration {
    Duration::from_secs(120 + (n_bytes >> 20))
}

pub(super) async fn ctr(socket: &Path, words: &[&str], limit: Duration) -> Result<String, Error> {
    let mut command = tokio::process::Command::new("ctr");
    command.arg("--address").arg(socket).args(["--namespace", "k8s.io"]).args(words).stdin(Stdio::null());
    let output = command.kill_on_drop(true).output();
    let output = match tokio::time::timeout(limit, output).await {
        Ok(output) => output.map_err(Error::io("starting", Path::new("ctr")))?,
        Err(_) => return Err(Error::Failed(format!("ctr {} took longer than {} s", words.join(" "), limit.as_secs()))),
    };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_string();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(Error::Failed(format!("ctr {}: {}", words.join(" "), text(&output.stderr)))),
    }
}

/// The names of the images that a containerd has.
pub async fn image_names(socket: &Path) -> Result<Vec<String>, Error> {
    Ok(ctr(socket, &["images", "list", "--quiet"], time_limit(0)).await?.lines().map(ToString::to_string).collect())
}

/// Imports every image of a tar: an OCI layout, or what `docker save` writes.
pub async fn import(socket: &Path, tar: &Path) -> Result<(), Error> {
    let limit = time_limit(tar.metadata().map_or(0, |meta| meta.len()));
    ctr(socket, &["images", "import", &tar.display().to_string()], limit).await.map(drop)
}

/// Lowering an OOM score needs CAP_SYS_RESOURCE in the initial user namespace.
fn may_lower_oom_scores() -> bool {
    const CAP_SYS_RESOURCE: u64 = 1 << 24;
    let read = |name: &str| std::fs::read_to_string(format!("/proc/self/{name}")).unwrap_or_default();
    let effective = |line: &str| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok();
    read("status").lines().find_map(effective).is_some_and(|set| set & CAP_SYS_RESOURCE != 0)
        && read("uid_map").split_whitespace().eq(["0", "0", "4294967295"])
}

fn helpers(options: &DaemonOptions) -> Helpers {
    Helpers(Daemon::helpers(&options.root))
}

fn config(options: &DaemonOptions, crun_failure: Option<&str>) -> Result<String, Error> {
    let state = &options.state;
    let registries = match &options.registries {
        Some(dir) => format!("  [plugins.\"io.containerd.grpc.v1.cri\".registry]\n    config_path = {}\n", quoted(dir)),
        None => String::new(),
    };
    let usable =
        |name: &str| if name == "crun" && crun_failure.is_some() { None } else { helpers(options).usable(name) };
    // oom_score and restrict_oom_score_adj: a machine that withholds CAP_SYS_RESOURCE refuses scores
    // below our own, and would start no sandbox at all.
    // netns_mounts_under_state_dir and runc's Root: their defaults are shared with other containerds.
    // nri: containerd 2 enables it, and would replace the NRI socket of the host's own containerd.
    // stream_server: CRI's own streams are not used, so they listen where nobody else reaches them.
    Ok(format!(
        r#"version = 2
root = {root}
state = {own_state}
oom_score = {oom_score}
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.zfs", "io.containerd.snapshotter.v1.devmapper"]

[grpc]
  address = {socket}

[plugins."io.containerd.nri.v1.nri"]
  disable = true

[plugins."io.containerd.grpc.v1.cri"]
  restrict_oom_score_adj = {restrict}
  enable_cdi = true
  enable_unprivileged_ports = true
  enable_unprivileged_icmp = true
  enable_selinux = {selinux}
  sandbox_image = "{PAUSE_IMAGE}"
  netns_mounts_under_state_dir = true
  stream_server_address = "{stream}"
  stream_server_port = "0"
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = {cni_bin}
    conf_dir = {cni_conf}
{registries}  [plugins."io.containerd.grpc.v1.cri".containerd]
    default_runtime_name = "{default_handler}"
    [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
      runtime_type = "io.containerd.runc.v2"
      pod_annotations = ["{SHIM_GROUP}"]
      [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
        Root = {runc}
        SystemdCgroup = false
{handlers}"#,
        handlers = programs::handlers(state, usable),
        default_handler = programs::default_handler(options.oci_runtime.as_deref(), programs::find, crun_failure)?,
        oom_score = if may_lower_oom_scores() { OOM_SCORE } else { 0 },
        selinux = options.selinux,
        restrict = !may_lower_oom_scores(),
        root = quoted(&options.root.join("data")),
        own_state = quoted(&state.join("containerd")),
        socket = quoted(&Daemon::socket(state)),
        stream = options.stream_address,
        cni_bin = quoted(&helpers(options).0),
        cni_conf = quoted(&options.cni_conf),
        runc = quoted(&state.join("runc")),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_image_gets_more_time() {
        assert_eq!([0, 2 << 30].map(|n_bytes| time_limit(n_bytes).as_secs()), [120, 2_168]);
    }

    #[test]
    fn a_rotated_log_is_continued_by_its_open_writer() {
        use std::io::Write;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("containerd.log");
        let mut log = std::fs::OpenOptions::new().create(true).append(true).open(&path).unwrap();
        log.write_all(b"old").unwrap();
        rotate_log(&path).unwrap();
        log.write_all(b"new").unwrap();
        let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap();
        assert_eq!([read("containerd.log.1"), read("containerd.log")], ["old", "new"]);
    }

    #[test]
    fn a_process_that_mentions_the_runtime_is_not_part_of_it() {
        let is = |line: &str| serves(&line.split(' ').map(String::from).collect::<Vec<_>>(), Path::new("/run/balsa/a"));
        assert!(is("balsa edge /run/balsa/a") && !is("balsa edge /run/balsa/b") && !is("grep -r edge /run/balsa/a"));
        assert!(is("/usr/bin/containerd-shim-runc-v2 -id 1 -address /run/balsa/a/containerd.sock"));
        assert!(!is("pgrep -f containerd-shim -address /run/balsa/a/containerd.sock"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_daemon_that_stops_responding_is_killed_after_half_a_minute() {
        let dir = tempfile::tempdir().unwrap();
        let (socket, pid_file) = (dir.path().join("socket"), dir.path().join("pid"));
        let _never_accepts = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        let mut daemon = Command::new("sleep").arg("20").spawn().unwrap();
        ProcessId::of(daemon.id()).write(&pid_file).unwrap();
        let watch = |seconds| tokio::time::timeout(Duration::from_secs(seconds), kill_when_frozen(&socket, &pid_file));
        watch(29).await.unwrap_err();
        assert_eq!(daemon.try_wait().unwrap(), None);
        watch(31).await.unwrap_err();
        assert_eq!(daemon.wait().unwrap().code(), None);
    }

    #[test]
    fn the_sandbox_and_the_helper_need_no_loader() {
        let dir = tempfile::tempdir().unwrap();
        programs::install_helper(dir.path()).unwrap();
        for program in [PAUSE_PROGRAM, &std::fs::read(dir.path().join("balsa")).unwrap()] {
            assert!(!program[..1_024].windows(8).any(|bytes| bytes == b"ld-linux"));
        }
    }
}
