//! Starts the helper of a transfer, gives it commands, and ends it.
//!
//! It is the first process of a PID namespace, so its exit ends rsync too. It exits when its socket closes.

use super::helper::{self, Command, Mount, Reply, Setup, Size};
use super::{Link, Place};
use crate::images::{self, FileSystem};
use crate::restic::Progress;
use crate::{Children, Volume, namespace, off_thread, privileges, root};
use anyhow::{Context, Result, bail};
use nix::sched::CloneFlags;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, UnixStream};
use tokio::process::Child;

#[derive(Clone)]
pub struct Sandbox {
    /// The `balsa` binary.
    pub program: PathBuf,
    pub cgroup: String,
    pub memory_bytes: i64,
}

pub(super) struct Process {
    child: Child,
    control: Control,
    /// The only thing in the helper's network.
    listener: TcpListener,
    cgroup: String,
    file_system: Option<FileSystem>,
}

struct Control {
    socket: BufReader<UnixStream>,
    memory_bytes: i64,
}

impl Control {
    async fn run(&mut self, command: &Command, progress: &Progress<'_>) -> Result<Size> {
        let mut line = serde_json::to_string(command)? + "\n";
        let sent = self.socket.get_mut().write_all(line.as_bytes()).await;
        loop {
            line.clear();
            if sent.is_err() || !matches!(self.socket.read_line(&mut line).await, Ok(1..)) {
                bail!("the process of the transfer was killed; its memory limit is {} MiB", self.memory_bytes >> 20);
            }
            match serde_json::from_str(&line)? {
                Reply::Progress(percent) => progress(percent),
                Reply::Done(size) => return Ok(size),
                Reply::Failed(why) => bail!("{why}"),
            }
        }
    }
}

/// Runs on the thread whose namespaces the helper inherits.
fn spawn(sandbox: &Sandbox, lock: Stdio) -> Result<Process> {
    privileges::enable_loopback()?;
    let (listener, (own, theirs)) =
        (std::net::TcpListener::bind("127.0.0.1:0")?, std::os::unix::net::UnixStream::pair()?);
    listener.set_nonblocking(true)?;
    own.set_nonblocking(true)?;
    let mut command = std::process::Command::new(&sandbox.program);
    command.arg0("balsa").arg(helper::HELPER_COMMAND).stdin(OwnedFd::from(theirs)).stdout(lock).stderr(Stdio::null());
    Ok(Process {
        control: Control { socket: BufReader::new(UnixStream::from_std(own)?), memory_bytes: sandbox.memory_bytes },
        listener: TcpListener::from_std(listener)?,
        cgroup: sandbox.cgroup.clone(),
        file_system: None,
        child: tokio::process::Command::from(command)
            .kill_on_drop(true)
            .spawn()
            .context("cannot start the transfer")?,
    })
}

impl Process {
    /// The helper of a target has `writers`, and holds their lock.
    pub(super) async fn start(place: Place<'_>, sandbox: &Sandbox, writers: Option<&Children>) -> Result<Process> {
        let (lock, own) = (writers.unwrap_or(&Children::default()).stdin()?, sandbox.clone());
        let runtime = tokio::runtime::Handle::current();
        let spawning = move || {
            let _entered = runtime.enter();
            spawn(&own, lock)
        };
        let namespaces =
            CloneFlags::CLONE_NEWPID | CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWUTS | CloneFlags::CLONE_NEWIPC;
        let mut process = namespace::isolated(namespaces, spawning).await?;
        match process.confine(place, writers.is_some()).await {
            Ok(()) => Ok(process),
            Err(error) => process.end().await.and(Err(error)),
        }
    }

    async fn confine(&mut self, Place { store, handle, is_block }: Place<'_>, is_target: bool) -> Result<()> {
        let pid = self.child.id().context("the process of the transfer has exited")?;
        root::limit(&self.cgroup, self.control.memory_bytes, pid).await?;
        let port = self.listener.local_addr()?.port();
        let confine = |mount| Command::Confine(Setup { mount, is_target, port });
        let mount = match store.find(handle)? {
            Some(Volume::Image(image)) if is_block => Mount::Image(image),
            Some(Volume::Image(image)) => {
                let file_system = *self.file_system.insert(FileSystem::of(&image)?);
                let device = images::attach(&image).await?;
                let confined = self.run(confine(Mount::Device { device, file_system })).await;
                // The device stays until its last mount has ended.
                return confined.and(images::detach(&image).await);
            }
            Some(Volume::Quota(directory)) => Mount::Directory(directory.data()),
            None => {
                let path = store.locate(handle)?;
                Mount::Directory(path.with_context(|| format!("the data of {handle} is not in {}", store.0.display()))?)
            }
        };
        self.run(confine(mount)).await.map(drop)
    }

    pub(super) fn fs_type(&self) -> &'static str {
        self.file_system.map_or("", FileSystem::name)
    }

    pub(super) async fn run(&mut self, command: Command) -> Result<Size> {
        self.control.run(&command, &|_| ()).await
    }

    /// Runs a command that opens one connection, which leads to that of the other helper.
    pub(super) async fn exchange(&mut self, command: Command, link: &mut Link, progress: &Progress<'_>) -> Result<()> {
        let carrying = async { link.carry(self.listener.accept().await?.0).await };
        futures::future::try_join(carrying, self.control.run(&command, progress)).await.map(drop)
    }

    pub(super) async fn end(mut self) -> Result<()> {
        // It may have exited.
        drop(self.child.start_kill());
        self.child.wait().await?;
        off_thread(&self.cgroup, |group| {
            runtime::cgroup::remove(group);
            Ok(())
        })
        .await
    }
}
