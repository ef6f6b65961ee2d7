//! What the jobs at the two ends of a move share: their link, their sandbox, and the running of their steps.

use super::journal::Journal;
use super::receive::Receiving;
use super::send::Sending;
use super::{turns, work};
use crate::volumes::{State, faults};
use anyhow::{Context, Result};
use disks::transfer::{Link, Sandbox};
use disks::{Cancel, Store};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use volume_moves::steps::{self, Flow, Operation, Step};
use volume_protocol::{Error, Job, Outcome, Request, Response, Transfer, Work};

/// The first failure that the masters record is the one that users see, so the worker that has the cause goes first.
const ECHO_AFTER: Duration = Duration::from_secs(2);

pub(super) struct Shared {
    pub(super) state: Arc<State>,
    pub(super) job: Job,
    pub(super) details: Transfer,
    pub(super) cancel: Cancel,
    pub(super) store: Store,
    pub(super) link: Option<Link>,
    is_withdrawn: bool,
}

/// The steps come in an order in which this does not fail.
pub(super) fn earlier<T>(made: &mut Option<T>) -> Result<&mut T> {
    made.as_mut().context("a step of the job is missing")
}

impl Shared {
    pub(super) fn new(state: Arc<State>, job: Job, details: Transfer, cancel: Cancel) -> Shared {
        let store = Store::in_data_dir(&state.options.dir);
        Shared { state, job, details, cancel, store, link: None, is_withdrawn: false }
    }

    /// Waits for a master, because the transfer itself needs none.
    pub(super) async fn request(&mut self, request: Request) -> Result<Response> {
        loop {
            let result = crate::volumes::calls::about_job(&self.state, &self.job, request.clone()).await;
            self.is_withdrawn |= matches!(result, Err(Error::Withdrawn));
            if !matches!(result, Err(Error::Unavailable(_))) {
                return Ok(result?);
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    pub(super) fn sandbox(&self) -> Result<Sandbox> {
        Ok(Sandbox {
            program: host_os::helpers::OWN_BINARY.into(),
            cgroup: work::cgroup(&self.state, &self.job.subject.uid).context("moves need a worker with containerd")?,
            memory_bytes: turns::memory_bytes(self.state.options.node.memory_for_pods()),
        })
    }

    pub(super) fn set_link(&mut self, (link, is_direct): (Link, bool)) {
        tracing::info!(volume = self.details.volume, is_direct, "connected to the other worker of a move");
        self.link = Some(link);
    }
}

/// Performs a step. One that only waits, or whose processes `CloseVolume` ends, is dropped when the job is cancelled.
pub(super) async fn perform(
    step: Step,
    cancel: &Cancel,
    work: impl Future<Output = Result<()>>,
) -> Result<Flow, String> {
    let checked = async {
        if !step.is_cleanup() {
            cancel.check()?;
        }
        let must_finish = step.is_cleanup()
            || matches!(step, Step::OpenSource | Step::OpenTarget | Step::CreateScratch | Step::Commit);
        let work = async { if must_finish { work.await } else { cancel.unless_cancelled(work).await? } };
        faults::around(step, cancel, work).await
    };
    checked.await.map(|()| Flow::Continue).map_err(|error| {
        tracing::info!(?step, "a step of a volume's move failed: {error:#}");
        format!("{error:#}")
    })
}

/// `None` if a master has said that the job is withdrawn.
pub(super) async fn run(
    shared: Shared,
    journal: Journal,
    progress: watch::Sender<u8>,
) -> Option<Result<Outcome, String>> {
    let (result, mut shared) = if let Work::Send(_) = shared.job.work {
        let mut sending = Sending::new(shared);
        (steps::run(&mut sending, Operation::Send.steps()).await, sending.end().await)
    } else {
        let mut receiving = Receiving::new(shared, journal, progress);
        (steps::run(&mut receiving, Operation::Receive.steps()).await, receiving.end().await)
    };
    let Err(failure) = result else { return Some(Ok(Outcome::default())) };
    let has_peer_failed = shared.link.as_ref().is_some_and(Link::has_peer_failed);
    if let Some(link) = shared.link.take() {
        link.fail(&failure.why);
    }
    if has_peer_failed {
        drop(shared.cancel.unless_cancelled(tokio::time::sleep(ECHO_AFTER)).await);
    }
    if shared.is_withdrawn { None } else { Some(Err(failure.why)) }
}
