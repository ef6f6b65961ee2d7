//! A worker's requests to its tunnel process: one JSON request and one response per connection.
//!
//! A worker replaces a process that runs another binary, so the messages can change between versions.

use crate::keys::PrivateKey;
use mesh::PublicKey;
use mesh::config::Config;
use mesh::status::{Backend, Status};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};

/// In the worker's run directory.
pub(crate) const SOCKET: &str = "tunnel.sock";
pub(crate) const EXCHANGE_MAX: Duration = Duration::from_secs(5);
/// A process that misses this limit is replaced, so it must suffice on an overloaded host.
const START_MAX: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(10);

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    pub key: PrivateKey,
    /// It has the worker's certificate.
    pub data_dir: PathBuf,
    pub backend: Backend,
    pub config: Config,
}

/// What the tunnel process has learned that changes the node's plan.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Findings {
    /// The peers whose paths have a smaller MTU than the device.
    pub mtus: BTreeMap<PublicKey, u16>,
    /// Those of the configuration's unproven addresses that lead to their peers, with the peers' names.
    pub proven: BTreeSet<(String, IpAddr)>,
    /// Those of the configuration's checked peers that receive this node's packets.
    pub verified: BTreeSet<PublicKey>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Apply(Box<Settings>),
    Findings,
    Status,
    /// Checks the paths to all peers, as if there were traffic.
    Activate,
}

pub(crate) async fn read<T: DeserializeOwned>(stream: &mut UnixStream) -> io::Result<T> {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).await?;
    Ok(serde_json::from_slice(&bytes)?)
}

pub(crate) async fn write(stream: &mut UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.write_all(&serde_json::to_vec(message)?).await?;
    stream.shutdown().await
}

/// The tunnel process of the worker with this run directory.
#[derive(Clone, Copy)]
pub struct Process<'a>(pub &'a Path);

impl Process<'_> {
    async fn call<T: DeserializeOwned>(self, request: Request) -> io::Result<T> {
        let exchange = async {
            let mut stream = UnixStream::connect(self.0.join(SOCKET)).await?;
            write(&mut stream, &request).await?;
            read::<Result<T, String>>(&mut stream).await?.map_err(io::Error::other)
        };
        timeout(EXCHANGE_MAX, exchange).await?
    }

    /// Returns a problem that does not affect this node's own traffic.
    pub async fn apply(self, settings: Settings) -> io::Result<Option<String>> {
        self.call(Request::Apply(Box::new(settings))).await
    }

    pub async fn findings(self) -> io::Result<Findings> {
        self.call(Request::Findings).await
    }

    pub async fn status(self) -> io::Result<Status> {
        self.call(Request::Status).await
    }

    /// Sends traffic to all peers, and returns the status once each path is verified or has had its time.
    pub async fn check(self) -> io::Result<Status> {
        /// Enough to open two NATs and to complete a handshake.
        const CHECK_MIN: Duration = Duration::from_millis(1_500);
        /// Enough to give up a path that drops WireGuard's packets.
        const CHECK_MAX: Duration = Duration::from_secs(5);
        let started = Instant::now();
        self.call::<()>(Request::Activate).await?;
        sleep(CHECK_MIN).await;
        loop {
            let status = self.status().await?;
            if status.peers.iter().all(|peer| peer.verified) || started.elapsed() >= CHECK_MAX {
                return Ok(status);
            }
            sleep(mesh::paths::POLL_EVERY * 5).await;
        }
    }

    /// The process that listens on the socket.
    async fn pid(self) -> io::Result<Option<Pid>> {
        match UnixStream::connect(self.0.join(SOCKET)).await {
            Ok(stream) => match stream.peer_cred()?.pid() {
                Some(pid @ 1..) => Ok(Some(Pid::from_raw(pid))),
                _ => Err(io::Error::other("the tunnel process runs in another PID namespace")),
            },
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns once the process has released its port and its device.
    pub async fn stop(self) -> io::Result<()> {
        let Some(pid) = self.pid().await? else { return Ok(()) };
        kill(pid, Signal::SIGKILL)?;
        let exited = async {
            while std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z ")) {
                sleep(POLL).await;
            }
        };
        Ok(timeout(EXCHANGE_MAX, exited).await?)
    }

    /// Starts the process, unless it already runs this binary.
    pub async fn start(self) -> io::Result<()> {
        let file = |path: &str| std::fs::metadata(path).map(|file| (file.dev(), file.ino())).ok();
        if self.pid().await?.is_some_and(|pid| file(&format!("/proc/{pid}/exe")) == file(host_os::helpers::OWN_BINARY))
        {
            return Ok(());
        }
        self.stop().await?;
        let mut command = tokio::process::Command::from(host_os::helpers::command("tunnel"));
        command.arg(self.0).stdin(Stdio::null()).stdout(Stdio::null()).process_group(0);
        let mut child = command.spawn()?;
        let listening = async {
            while self.pid().await?.is_none() {
                if let Some(status) = child.try_wait()? {
                    return Err(io::Error::other(format!("the tunnel process ended with {status}")));
                }
                sleep(POLL).await;
            }
            Ok(())
        };
        let Ok(result) = timeout(START_MAX, listening).await else {
            return child.start_kill().and(Err(ErrorKind::TimedOut.into()));
        };
        result
    }
}
