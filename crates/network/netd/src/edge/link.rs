//! The worker's side of its edge process.

use super::{Outcome, SEND_COUNTS, Update, connect, read_message, write_message};
use crate::Task;
use host_os::helpers;
use netplan::routes::{Origin, Routes};
use proxy::counts::Count;
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::sync::mpsc;

/// The first update has all certificates, and includes the wait for a previous process that does not respond.
const FIRST_UPDATE_MAX: Duration = Duration::from_secs(30);
/// A process that takes longer to respond is replaced.
const RESPONSE_MAX: Duration = Duration::from_secs(5);
const PING_EVERY: Duration = Duration::from_secs(2);
const COUNTS_MAX: Duration = Duration::from_secs(2);

pub(crate) struct Link {
    updates: mpsc::UnboundedSender<Update>,
    outcomes: mpsc::UnboundedReceiver<Outcome>,
    /// The number of updates whose outcome has not been received.
    pub(crate) n_pending: usize,
    _exchanges: Task,
    /// What the process has.
    pub(crate) routes: Arc<Routes>,
}

/// Sends the updates in order, and pings between them. Returns when the process has exited or does not respond.
async fn exchange(
    mut stream: UnixStream,
    mut updates: mpsc::UnboundedReceiver<Update>,
    outcomes: mpsc::UnboundedSender<Outcome>,
) {
    let (mut message, mut limit) = (updates.recv().await, FIRST_UPDATE_MAX);
    loop {
        let response = async {
            write_message(&mut stream, &message).await?;
            read_message::<Option<Outcome>>(&mut stream).await
        };
        let Ok(Ok(outcome)) = tokio::time::timeout(limit, response).await else { return };
        drop(outcome.map(|outcome| outcomes.send(outcome)));
        let mut unexpected = [0];
        message = tokio::select! {
            update = updates.recv() => update,
            () = tokio::time::sleep(PING_EVERY) => None,
            _ = stream.read(&mut unexpected) => return,
        };
        limit = RESPONSE_MAX;
    }
}

impl Link {
    /// Starts an edge process, which does nothing before its first update.
    pub(crate) fn start(run_dir: &Path) -> io::Result<Link> {
        let (own, other) = std::os::unix::net::UnixStream::pair()?;
        let mut command = helpers::command("edge");
        helpers::spawn_detached(command.arg(run_dir).stdin(OwnedFd::from(other)).stdout(Stdio::null()))?;
        own.set_nonblocking(true)?;
        Ok(Link::over(UnixStream::from_std(own)?))
    }

    fn over(stream: UnixStream) -> Link {
        let ((updates, queued), (received, outcomes)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let _exchanges = Task::spawn(exchange(stream, queued, received));
        Link { updates, outcomes, n_pending: 0, _exchanges, routes: Arc::default() }
    }

    /// Queues an update.
    pub(crate) fn send(&mut self, update: Update) {
        self.n_pending += 1;
        // `next` reports a process that is gone.
        drop(self.updates.send(update));
    }

    /// The outcome of the oldest pending update, once it is in effect. `None` if the process has exited or hangs.
    pub(crate) async fn next(&mut self) -> Option<Outcome> {
        let outcome = self.outcomes.recv().await?;
        self.n_pending -= 1;
        Some(outcome)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_process_that_stops_responding_is_given_up_without_an_update() {
        let (own, mut other) = UnixStream::pair().unwrap();
        let mut link = Link::over(own);
        link.send(Update {
            settings: Default::default(),
            records: Default::default(),
            health: Default::default(),
            routes: None,
        });
        assert!(read_message::<Option<Update>>(&mut other).await.unwrap().is_some());
        write_message(&mut other, &Some(Outcome { problems: Vec::new(), open_ports: [80].into() })).await.unwrap();
        assert_eq!((link.next().await.unwrap().open_ports, link.n_pending), ([80].into(), 0));
        tokio::time::pause();
        assert!(link.next().await.is_none());
        assert!(read_message::<Option<Update>>(&mut other).await.unwrap().is_none(), "a ping");
    }
}
