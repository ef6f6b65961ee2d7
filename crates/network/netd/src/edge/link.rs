//! The worker's side of its edge process.

use super::{Outcome, SEND_COUNTS, Update, connect, read_message, write_message};
use crate::ingress::counts::Count;
use netplan::routes::{Origin, Routes};
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

/// The first update includes the wait for a previous process that does not respond.
const UPDATE_MAX: Duration = Duration::from_secs(30);
const COUNTS_MAX: Duration = Duration::from_secs(2);

pub(crate) struct Link {
    stream: UnixStream,
    /// What the process has.
    pub(crate) routes: Arc<Routes>,
}

impl Link {
    /// Starts an edge process, which does nothing before its first update.
    pub(crate) fn start(run_dir: &Path) -> io::Result<Link> {
        let (own, other) = std::os::unix::net::UnixStream::pair()?;
        // This path works even after the binary was replaced on disk.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("balsa").arg("edge").arg(run_dir).stdin(OwnedFd::from(other)).stdout(Stdio::null());
        let mut child = command.process_group(0).spawn()?;
        std::thread::Builder::new().spawn(move || child.wait())?;
        own.set_nonblocking(true)?;
        Ok(Link { stream: UnixStream::from_std(own)?, routes: Arc::default() })
    }

    /// Returns when the update is in effect.
    pub(crate) async fn send(&mut self, update: &Update) -> io::Result<Outcome> {
        let exchange = async {
            write_message(&mut self.stream, update).await?;
            read_message(&mut self.stream).await
        };
        tokio::time::timeout(UPDATE_MAX, exchange).await?
    }

    /// Returns when the process has exited. It sends nothing between updates.
    pub(crate) async fn closed(&mut self) {
        drop(self.stream.read(&mut [0]).await);
    }
}

/// The request counters of the ingress proxy of the worker with this run directory.
pub struct Counters(pub PathBuf);

impl Counters {
    /// Empty if the proxy does not respond. This blocks.
    pub fn all(&self) -> BTreeMap<Arc<Origin>, Count> {
        let read = || {
            let mut bytes = Vec::new();
            connect(&self.0, SEND_COUNTS, COUNTS_MAX).ok()?.read_to_end(&mut bytes).ok()?;
            postcard::from_bytes(&bytes).ok()
        };
        read().unwrap_or_default()
    }
}
