//! Starts restic on data that a tenant chose, with nothing of the node that it does not need.
//!
//! It has a read-only root with the system's libraries, the volume as `/data`, a network with only the proxy, a host
//! name of its own, and a cgroup. It cannot send signals.

use crate::images::FileSystem;
use crate::root::{self, bind, enter, mount_memory, restrict};
use crate::{namespace, privileges};
use anyhow::{Context, Result, ensure};
use nix::mount::MsFlags;
use nix::sched::CloneFlags;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::net::TcpListener;
use tokio::process::{Child, Command};

const CA_FILE: &str = "ca.pem";
/// For the packs that wait for their upload. The cgroup pays for it.
const TMP_OPTIONS: &str = "size=512m,mode=700";
/// The same for all processes of one job.
#[derive(Clone)]
pub struct Sandbox {
    /// An empty directory, on which the root is built.
    pub root: PathBuf,
    /// restic takes a lock with its own host name for stale, because it cannot signal the holder. So only this job,
    /// on this node, may have the name.
    pub hostname: String,
    pub cgroup: String,
    pub memory_bytes: i64,
}

/// What is mounted as `/data`.
pub(super) enum Source {
    Directory { path: PathBuf, identity: (u64, u64) },
    Device { device: String, file_system: FileSystem },
}

pub(super) struct Launch {
    pub(super) source: Option<Source>,
    /// `/data` is writable, and nothing else is.
    pub(super) is_restore: bool,
    pub(super) arguments: Vec<String>,
    pub(super) environment: Vec<(String, String)>,
    pub(super) ca_bundle: Option<String>,
    /// The path of the repository, if the proxy is itself a REST server.
    pub(super) rest_path: Option<String>,
    pub(super) stdin: Stdio,
}

pub(super) struct Started {
    pub(super) child: Child,
    /// restic can do nothing until this is served.
    pub(super) proxy: TcpListener,
    /// The root of `/data`. It keeps the mount, so it must be closed where that may block.
    pub(super) data: Option<File>,
}

fn mount_data(source: &Source, at: &Path, is_restore: bool) -> Result<File> {
    std::fs::create_dir(at)?;
    match source {
        Source::Directory { path, identity } => {
            bind(path, at)?;
            let found = at.metadata()?;
            ensure!((found.dev(), found.ino()) == *identity, "the volume is no longer mounted");
        }
        // A copy is as after a power failure, so the kernel must be able to replay its journal.
        Source::Device { device, file_system } => {
            file_system.mount(device, at, MsFlags::empty()).context("cannot mount the volume")?;
        }
    }
    restrict(at, if is_restore { MsFlags::MS_NOEXEC } else { MsFlags::MS_NOEXEC | MsFlags::MS_RDONLY })?;
    Ok(File::open(at)?)
}

fn build_root(root: &Path, launch: &Launch) -> Result<Option<File>> {
    root::build(root, "restic")?;
    if let Some(bundle) = &launch.ca_bundle {
        std::fs::write(root.join(CA_FILE), bundle)?;
    }
    std::fs::create_dir(root.join("tmp"))?;
    if !launch.is_restore {
        mount_memory(&root.join("tmp"), TMP_OPTIONS)?;
    }
    let data = launch.source.as_ref().map(|source| mount_data(source, &root.join("data"), launch.is_restore));
    restrict(root, MsFlags::MS_RDONLY)?;
    data.transpose()
}

impl Sandbox {
    /// Runs on the thread whose namespaces, root and privileges restic inherits.
    fn spawn(&self, launch: Launch) -> Result<Started> {
        nix::unistd::sethostname(&self.hostname)?;
        privileges::enable_loopback()?;
        let proxy = std::net::TcpListener::bind("127.0.0.1:0")?;
        proxy.set_nonblocking(true)?;
        let url = format!("socks5://{}", proxy.local_addr()?);
        std::fs::create_dir_all(&self.root)?;
        let data = build_root(&self.root, &launch)?;
        enter(&self.root)?;
        privileges::restrict()?;

        let mut command = Command::new("/restic");
        command.arg("--no-cache");
        if launch.ca_bundle.is_some() {
            command.args(["--cacert", CA_FILE]);
        }
        command.args(launch.arguments).env_clear().envs(launch.environment);
        command.envs([("HTTP_PROXY", &url), ("HTTPS_PROXY", &url)]).env("RESTIC_PROGRESS_FPS", "1");
        if let Some(path) = &launch.rest_path {
            command.env("RESTIC_REPOSITORY", format!("rest:http://{}{path}", proxy.local_addr()?));
        }
        command.env("GOMEMLIMIT", (self.memory_bytes / 4 * 3).to_string());
        command.stdin(launch.stdin).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        Ok(Started {
            proxy: TcpListener::from_std(proxy)?,
            data,
            child: command.spawn().context("cannot start restic")?,
        })
    }

    pub(super) async fn start(&self, launch: Launch) -> Result<Started> {
        let (sandbox, runtime) = (self.clone(), tokio::runtime::Handle::current());
        let namespaces = CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWUTS | CloneFlags::CLONE_NEWIPC;
        let spawn = move || {
            let _entered = runtime.enter();
            sandbox.spawn(launch)
        };
        let mut started = namespace::isolated(namespaces, spawn).await?;
        let pid = started.child.id().context("restic has exited")?;
        if let Err(error) = root::limit(&self.cgroup, self.memory_bytes, pid).await {
            started.child.kill().await?;
            return Err(error);
        }
        Ok(started)
    }
}
