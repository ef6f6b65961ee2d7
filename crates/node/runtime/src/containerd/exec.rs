//! `exec` with streams, through containerd's tasks and named pipes.
//!
//! CRI's own streaming ends in a WebSocket protocol that cannot close standard input, so that
//! `echo hi | kubectl exec -i POD -- cat` would never end. containerd's task service can.

use super::failed;
use crate::{Error, ExecStream, Terminal};
use bytes::Bytes;
use nix::sys::signal::{Signal, killpg};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, mkfifo};
use serde_json::{Value, json};
use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::sync::{mpsc, oneshot, watch};
use tonic::Request;
use tonic::transport::Channel;

mod tasks {
    #![allow(clippy::all, missing_docs)]
    tonic::include_proto!("containerd.services.tasks.v1");
}
pub(super) mod containers {
    #![allow(clippy::all, missing_docs)]
    tonic::include_proto!("containerd.services.containers.v1");
}

use tasks::tasks_client::TasksClient;

/// Where CRI keeps its containers within containerd.
const NAMESPACE: &str = "k8s.io";
const PROCESS_TYPE: &str = "types.containerd.io/opencontainers/runtime-spec/1/Process";
/// Starts the exec ID of a hook.
const HOOK_PREFIX: &str = "balsa-hook-";
/// Frames waiting in each direction.
const FRAMES_MAX: usize = 16;
/// After a command has exited, its output is copied until the pipe is closed. A process that it left behind may keep the
/// pipe open, so copying also ends after waiting this long for the pipe. Waiting for the client does not count.
const DRAIN_MAX: Duration = Duration::from_secs(2);
/// Or after this many bytes, which is more than the pipes between the command and the worker can hold.
const DRAIN_BYTES_MAX: usize = 4 << 20;

const STDIN: u32 = 0;
const STDOUT: u32 = 1;
const STDERR: u32 = 2;
const RESIZE: u32 = 4;
const CLOSE: u32 = 255;
/// Ctrl-D.
const END_OF_TRANSMISSION: u8 = 4;

pub(super) fn scoped<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("containerd-namespace", NAMESPACE.parse().expect("it is a valid header"));
    request
}

/// The named pipes of one command, removed with this value.
struct Pipes {
    dir: PathBuf,
}

impl Pipes {
    fn make(dir: PathBuf, names: &[&str]) -> std::io::Result<Pipes> {
        std::fs::create_dir_all(&dir)?;
        let pipes = Pipes { dir };
        for name in names {
            mkfifo(&pipes.path(name), Mode::from_bits_truncate(0o600))?;
        }
        Ok(pipes)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Opens one end; returns once somebody has the other, or `release` was called.
    fn open(&self, name: &str, write: bool) -> tokio::task::JoinHandle<std::io::Result<File>> {
        let path = self.path(name);
        tokio::task::spawn_blocking(move || OpenOptions::new().read(!write).write(write).open(path))
    }

    /// Lets go of opens that wait for an end that will never come.
    fn release(&self) {
        for entry in std::fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let both = OpenOptions::new().read(true).write(true).custom_flags(nix::libc::O_NONBLOCK).open(entry.path());
            drop(both);
        }
    }
}

impl Drop for Pipes {
    fn drop(&mut self) {
        self.release();
        if let Err(error) = crate::tree::remove(&self.dir) {
            tracing::debug!(%error, "failed to remove the exec pipes");
        }
    }
}

/// The container's own process as a template for the command.
async fn process(channel: Channel, id: &str, command: &[String], terminal: Option<Terminal>) -> Result<Vec<u8>, Error> {
    let mut client = containers::containers_client::ContainersClient::new(channel);
    let call = scoped(containers::GetContainerRequest { id: id.into() });
    let container = client.get(call).await.map_err(failed)?.into_inner().container.unwrap_or_default();
    let spec: Value = serde_json::from_slice(&container.spec.unwrap_or_default().value)
        .map_err(|error| Error::Failed(format!("the container's spec is not JSON: {error}")))?;
    let mut process =
        spec.get("process").cloned().ok_or_else(|| Error::Failed("the container has no process".into()))?;
    process["args"] = command.into();
    process["terminal"] = terminal.is_some().into();
    if let Some(Terminal { width, height }) = terminal {
        if let Some(env) = process.get_mut("env").and_then(Value::as_array_mut) {
            env.push("TERM=xterm".into());
        }
        if width > 0 && height > 0 {
            process["consoleSize"] = json!({"width": width, "height": height});
        }
    }
    Ok(process.to_string().into_bytes())
}

/// What happens to a command when its client disconnects or times out.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Abandon {
    /// It receives the queued input and then the end of its input. Its further output is discarded.
    Finish,
    /// It is killed with its children. runc makes the command the leader of a process group.
    Kill,
    /// The same, and `await_hooks` finds it if its worker has died.
    KillHook,
}

pub(super) async fn start(
    channel: Channel,
    pipes_dir: &Path,
    id: &str,
    command: &[String],
    terminal: Option<Terminal>,
    stdin: bool,
    abandon: Abandon,
) -> Result<ExecStream, Error> {
    let tty = terminal.is_some();
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let prefix = if abandon == Abandon::KillHook { HOOK_PREFIX } else { "balsa-" };
    let exec_id = format!("{prefix}{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
    let spec = process(channel.clone(), id, command, terminal).await?;
    let mut names = vec!["out"];
    names.extend((!tty).then_some("err"));
    names.extend(stdin.then_some("in"));
    let failed_pipes =
        |source| Error::Io { action: "creating pipes in", path: pipes_dir.display().to_string(), source };
    let pipes = Pipes::make(pipes_dir.join(&exec_id), &names).map_err(failed_pipes)?;
    let named = |name: &str| match names.contains(&name) {
        true => pipes.path(name).display().to_string(),
        false => String::new(),
    };
    // Both ends must open for either to: ours wait while containerd opens its own.
    let open_out = pipes.open("out", false);
    let open_err = (!tty).then(|| pipes.open("err", false));
    let open_in = stdin.then(|| pipes.open("in", true));
    let mut client = TasksClient::new(channel);
    let call = tasks::ExecProcessRequest {
        container_id: id.into(),
        stdin: named("in"),
        stdout: named("out"),
        stderr: named("err"),
        terminal: tty,
        spec: Some(prost_types::Any { type_url: PROCESS_TYPE.into(), value: spec }),
        exec_id: exec_id.clone(),
    };
    client.exec(scoped(call)).await.map_err(failed)?;
    let mut command = Command { client, container: id.into(), exec: exec_id, pipes, group: None, has_terminal: tty };
    let mut waiting = command.client.clone();
    let call = scoped(tasks::WaitRequest { container_id: id.into(), exec_id: command.exec.clone() });
    let end = tokio::spawn(async move { waiting.wait(call).await });
    let call = scoped(tasks::StartRequest { container_id: id.into(), exec_id: command.exec.clone() });
    match command.client.start(call).await {
        Ok(started) => command.group = (abandon != Abandon::Finish).then(|| started.into_inner().pid),
        Err(status) => {
            command.pipes.release();
            command.forget().await;
            end.abort();
            return Err(failed(status));
        }
    }
    let out = opened(open_out).await?;
    let err = match open_err {
        Some(open) => Some(opened(open).await?),
        None => None,
    };
    let input_end = match open_in {
        Some(open) => Some(opened(open).await?),
        None => None,
    };
    Ok(command.carry(out, err, input_end, end))
}

async fn opened(open: tokio::task::JoinHandle<std::io::Result<File>>) -> Result<File, Error> {
    let file = open.await.map_err(|error| Error::Failed(error.to_string()))?;
    file.map_err(|error| Error::Failed(format!("opening a pipe: {error}")))
}

/// Sends a signal to the first process of a container, and waits at most `grace` for it to exit.
pub(super) async fn signal_and_wait(
    channel: Channel,
    id: &str,
    signal: u32,
    grace: Duration,
) -> Result<(), tonic::Status> {
    let mut client = TasksClient::new(channel);
    let kill = tasks::KillRequest { container_id: id.into(), exec_id: String::new(), signal, all: false };
    super::within(super::SLOW, client.kill(scoped(kill))).await?;
    let wait = tasks::WaitRequest { container_id: id.into(), exec_id: String::new() };
    match tokio::time::timeout(grace, client.wait(scoped(wait))).await {
        Ok(exited) => exited.map(drop),
        Err(_) => Ok(()),
    }
}

/// Waits for the hooks that run in a container, and kills each that takes longer than `limit`.
pub(super) async fn await_hooks(channel: Channel, id: &str, limit: Duration) -> Result<(), tonic::Status> {
    let mut client = TasksClient::new(channel);
    let list = tasks::ListPidsRequest { container_id: id.into() };
    for process in super::within(super::SLOW, client.list_pids(scoped(list))).await?.processes {
        let details = process.info.and_then(|info| prost::Message::decode(&*info.value).ok());
        let Some(tasks::ProcessDetails { exec_id }) = details else { continue };
        if !exec_id.starts_with(HOOK_PREFIX) {
            continue;
        }
        let wait = tasks::WaitRequest { container_id: id.into(), exec_id: exec_id.clone() };
        if tokio::time::timeout(limit, client.wait(scoped(wait))).await.is_err() {
            let signal = Signal::SIGKILL as u32;
            let kill = tasks::KillRequest { container_id: id.into(), exec_id, signal, all: false };
            super::within(super::SLOW, client.kill(scoped(kill))).await?;
        }
    }
    Ok(())
}

/// Kills the youngest generation first, so that each parent can reap its children. The first process of a container
/// often reaps no orphans, and every probe timeout would leave a zombie.
async fn kill_descendants(root: u32) {
    const GENERATIONS_MAX: usize = 8;
    const REAP_TIME: Duration = Duration::from_millis(20);
    let children = |pid: &u32| -> Vec<u32> {
        let listed = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
        listed.split_whitespace().filter_map(|child| child.parse().ok()).collect()
    };
    let next = |parents: &Vec<u32>| {
        Some(parents.iter().flat_map(children).collect::<Vec<u32>>()).filter(|pids| !pids.is_empty())
    };
    let generations: Vec<Vec<u32>> =
        std::iter::successors(Some(vec![root]), next).skip(1).take(GENERATIONS_MAX).collect();
    for generation in generations.into_iter().rev() {
        for pid in generation {
            nix::sys::signal::kill(Pid::from_raw(pid as i32), Signal::SIGKILL).ok();
        }
        tokio::time::sleep(REAP_TIME).await;
    }
}

struct Command {
    client: TasksClient<Channel>,
    container: String,
    exec: String,
    pipes: Pipes,
    /// The process group to kill if the client leaves. Without one, the command is left to finish.
    group: Option<u32>,
    has_terminal: bool,
}

type End = tokio::task::JoinHandle<Result<tonic::Response<tasks::WaitResponse>, tonic::Status>>;

impl Command {
    /// Carries bytes until the command has ended; the pipes go with it.
    fn carry(mut self, out: File, err: Option<File>, input_end: Option<File>, end: End) -> ExecStream {
        let (input, from_client) = mpsc::channel::<(u32, Bytes)>(FRAMES_MAX);
        let (to_client, output) = mpsc::channel(FRAMES_MAX);
        let (done, exit) = oneshot::channel();
        let (container, exec) = (self.container.clone(), self.exec.clone());
        let feeder =
            tokio::spawn(feed(self.client.clone(), container, exec, input_end, self.has_terminal, from_client));
        tokio::spawn(async move {
            let (exited, has_exited) = watch::channel(false);
            let mut pumps = vec![tokio::spawn(pump(out, STDOUT, to_client.clone(), has_exited.clone()))];
            pumps.extend(err.map(|err| tokio::spawn(pump(err, STDERR, to_client.clone(), has_exited))));
            let ended = tokio::select! {
                ended = end => ended,
                () = to_client.closed(), if self.group.is_some() => {
                    self.kill().await;
                    pumps.iter().for_each(tokio::task::JoinHandle::abort);
                    self.forget().await;
                    feeder.abort();
                    return;
                }
            };
            drop(to_client);
            exited.send_replace(true);
            futures::future::join_all(pumps).await;
            let code = match ended {
                Ok(Ok(response)) => Ok(i32::try_from(response.into_inner().exit_status).unwrap_or(255)),
                Ok(Err(status)) => Err(failed(status)),
                Err(error) => Err(Error::Failed(error.to_string())),
            };
            drop(done.send(code));
            self.forget().await;
            feeder.abort();
        });
        ExecStream { input, output, exit }
    }

    async fn kill(&mut self) {
        // The control group shows that the number still means the command, and in this worker's PID namespace.
        let is_ours = |pid: &u32| {
            std::fs::read_to_string(format!("/proc/{pid}/cgroup")).is_ok_and(|groups| groups.contains(&self.container))
        };
        if let Some(pid) = self.group.filter(is_ours) {
            kill_descendants(pid).await;
            if let Err(error) = killpg(Pid::from_raw(pid as i32), Signal::SIGKILL) {
                tracing::debug!(%error, "failed to kill the process group of an abandoned command");
            }
        }
        let call = tasks::KillRequest {
            container_id: self.container.clone(),
            exec_id: self.exec.clone(),
            signal: nix::libc::SIGKILL as u32,
            all: false,
        };
        if let Err(status) = self.client.kill(scoped(call)).await {
            tracing::debug!(%status, "abandoned command has already exited");
        }
        let call = scoped(tasks::WaitRequest { container_id: self.container.clone(), exec_id: self.exec.clone() });
        drop(tokio::time::timeout(DRAIN_MAX, self.client.wait(call)).await);
    }

    /// containerd keeps an ended command until it is told that nobody asks any more.
    async fn forget(&mut self) {
        let call = tasks::DeleteProcessRequest { container_id: self.container.clone(), exec_id: self.exec.clone() };
        if let Err(status) = self.client.delete_process(scoped(call)).await {
            tracing::debug!(%status, "failed to delete the exec process in containerd");
        }
    }
}

async fn pump(file: File, channel: u32, to_client: mpsc::Sender<(u32, Bytes)>, mut has_exited: watch::Receiver<bool>) {
    let Ok(mut pipe) = pipe::Receiver::from_file(file) else { return };
    let mut buffer = vec![0; 16 * 1024];
    let (mut time_left, mut bytes_left) = (DRAIN_MAX, DRAIN_BYTES_MAX);
    while bytes_left > 0 {
        let is_draining = *has_exited.borrow_and_update();
        let began = tokio::time::Instant::now();
        let n = tokio::select! {
            biased;
            Ok(()) = has_exited.changed(), if !is_draining => continue,
            read = pipe.read(&mut buffer) => read.unwrap_or(0),
            () = tokio::time::sleep(time_left), if is_draining => 0,
        };
        if is_draining {
            (time_left, bytes_left) = (time_left.saturating_sub(began.elapsed()), bytes_left.saturating_sub(n));
        }
        if n == 0 {
            return;
        }
        // Without a client the pipe is still emptied, so that the command does not block on it.
        to_client.send((channel, Bytes::copy_from_slice(&buffer[..n]))).await.ok();
    }
}

/// Carries the client's frames in: standard input, its end, and the terminal's size.
async fn feed(
    mut client: TasksClient<Channel>,
    container_id: String,
    exec_id: String,
    input_end: Option<File>,
    has_terminal: bool,
    mut from_client: mpsc::Receiver<(u32, Bytes)>,
) {
    let mut stdin = input_end.and_then(|file| pipe::Sender::from_file(file).ok());
    while let Some((channel, data)) = from_client.recv().await {
        let mut close = false;
        match channel {
            STDIN => match stdin.as_mut() {
                Some(pipe) => close = pipe.write_all(&data).await.is_err(),
                None => tracing::debug!("dropping input because stdin is not open"),
            },
            CLOSE => close = data.first().is_none_or(|channel| u32::from(*channel) == STDIN),
            RESIZE => {
                let Terminal { width, height } = Terminal::parse(&data);
                let call = tasks::ResizePtyRequest {
                    container_id: container_id.clone(),
                    exec_id: exec_id.clone(),
                    width: width.into(),
                    height: height.into(),
                };
                if let Err(status) = client.resize_pty(scoped(call)).await {
                    tracing::debug!(%status, "failed to resize the terminal");
                }
            }
            other => tracing::debug!(channel = other, "dropping a frame on an unknown channel"),
        }
        if close && stdin.take().is_some() {
            close_stdin(&mut client, &container_id, &exec_id).await;
        }
    }
    let Some(mut pipe) = stdin else { return };
    if has_terminal {
        // A terminal has no end of input. These make an idle shell exit, and leave a running command alone.
        pipe.write_all(&[END_OF_TRANSMISSION; 2]).await.ok();
    }
    drop(pipe);
    close_stdin(&mut client, &container_id, &exec_id).await;
}

async fn close_stdin(client: &mut TasksClient<Channel>, container_id: &str, exec_id: &str) {
    let call = tasks::CloseIoRequest { container_id: container_id.into(), exec_id: exec_id.into(), stdin: true };
    if let Err(status) = client.close_io(scoped(call)).await {
        tracing::debug!(%status, "failed to close stdin");
    }
}
