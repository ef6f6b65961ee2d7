//! A connection to containerd on which the start of a container outlives the worker.
//!
//! containerd cancels a call whose connection closes. A cancelled start fails the container permanently. A cancelled
//! creation can leave a container that cannot start. So a second process holds a copy of this connection's socket.

use super::programs::Helpers;
use super::{SLOW, channel_with};
use parking_lot::Mutex;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::net::UnixStream;
use tonic::transport::Channel;

/// The time for which new calls use a connection. Its holder stays until the last of them has timed out.
const USED_FOR: Duration = Duration::from_secs(60);

pub(super) struct Starts {
    socket: PathBuf,
    helpers: PathBuf,
    current: Mutex<Option<(Instant, Weak<Channel>)>>,
}

/// The holder exits when containerd closes the connection, or after its time.
fn hold(helpers: &Path, connection: &UnixStream) -> std::io::Result<()> {
    let mut command = Command::new(Helpers(helpers.into()).holder());
    command.arg((USED_FOR + SLOW).as_millis().to_string());
    command.stdin(connection.as_fd().try_clone_to_owned()?).stdout(Stdio::null()).stderr(Stdio::null());
    host_os::helpers::spawn_detached(&mut command)
}

impl Starts {
    pub(super) fn new(socket: &Path, helpers: &Path) -> Starts {
        Starts { socket: socket.into(), helpers: helpers.into(), current: Mutex::default() }
    }

    /// The connection closes, and its holder exits, when the last result is dropped.
    pub(super) fn channel(&self) -> Arc<Channel> {
        let mut current = self.current.lock();
        if let Some(channel) =
            current.as_ref().filter(|(opened, _)| opened.elapsed() < USED_FOR).and_then(|(_, weak)| weak.upgrade())
        {
            return channel;
        }
        let helpers = self.helpers.clone();
        let channel = Arc::new(channel_with(&self.socket, move |connection| {
            if let Err(error) = hold(&helpers, connection) {
                tracing::warn!(%error, "cannot protect the starts of containers from a restart of the worker");
            }
        }));
        *current = Some((Instant::now(), Arc::downgrade(&channel)));
        channel
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt;

    #[tokio::test]
    async fn a_held_connection_stays_open_without_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        crate::containerd::install_helper(dir.path()).unwrap();
        let (own, mut containerd) = UnixStream::pair().unwrap();
        hold(dir.path(), &own).unwrap();
        drop(own);
        tokio::time::timeout(Duration::from_millis(300), containerd.read(&mut [0])).await.unwrap_err();
    }
}
