//! Runs the volume jobs that the masters list for this node, each until they have recorded its result.
//!
//! `volume_steps` decides the order of a job's steps, and `work` performs them. One task at a time acts for an object.

mod backup;
mod destinations;
mod hooks;
mod journal;
pub(crate) mod masters;
mod moment;
mod mounted;
mod receive;
pub(super) mod rename;
mod send;
mod sweep;
mod transfer;
mod turns;
mod work;

use super::State;
use disks::Cancel;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use stdx::Backoff;
use stdx::contain::{self, Unit};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use volume_protocol::{Error, Job, Request, Work};

const RETRY: Backoff = Backoff::new(1_000, 30_000);
/// Also how soon a job notices that it was withdrawn while the worker had no session.
const REPORT_EVERY: Duration = Duration::from_secs(5);
/// A job that has ended starts again after this, if it is still listed.
const RESTART_AFTER: Duration = Duration::from_secs(1);
const SWEEP_EVERY: Duration = Duration::from_secs(15);

/// The running tasks, by the UID of their object. The sweep's own tasks have other names.
#[derive(Default)]
struct Tasks {
    /// With the handle of the unfinished volume that the task may have.
    running: BTreeMap<String, String>,
    set: JoinSet<String>,
}

impl Tasks {
    /// Does nothing while a task of this name is running.
    fn start(&mut self, name: &str, scratch: &str, work: impl Future<Output = ()> + Send + 'static) {
        if self.running.contains_key(name) {
            return;
        }
        self.running.insert(name.into(), scratch.into());
        let name = name.to_string();
        self.set.spawn(async move {
            // The boundary reports a panic, and the journal has what the task has left.
            if contain::future(Unit::Task, Box::pin(work)).await.is_err() {
                tokio::time::sleep(REPORT_EVERY).await;
            }
            name
        });
    }
}

async fn until_unlisted(state: &State, job: &Job) {
    drop(state.jobs.listed.subscribe().wait_for(|listed| !listed.contains(job)).await);
}

/// Reports the progress of a job. Returns when the masters no longer ask for it.
async fn until_withdrawn(state: &State, job: &Job, progress: &watch::Sender<u8>) {
    let mut is_listed = true;
    loop {
        tokio::select! {
            biased;
            () = until_unlisted(state, job), if is_listed => is_listed = false,
            () = tokio::time::sleep(REPORT_EVERY) => is_listed = state.jobs.listed.borrow().contains(job),
        }
        let percent = *progress.borrow();
        if let Err(Error::Withdrawn) = crate::volumes::calls::about_job(state, job, Request::Progress(percent)).await {
            return;
        }
    }
}

/// `None` if the job was withdrawn. Its steps are never dropped: they end their own processes.
async fn attempt(state: &Arc<State>, job: &Job) -> Option<work::Ended> {
    let (cancel, progress) = (Cancel::default(), watch::Sender::new(0));
    let mut running = Box::pin(work::run(state.clone(), job.clone(), cancel.clone(), progress.clone()));
    tokio::select! {
        biased;
        result = &mut running => return result,
        () = until_withdrawn(state, job, &progress) => cancel.cancel(Error::Withdrawn.to_string()),
    }
    running.await;
    None
}

async fn attend(state: Arc<State>, job: Job) {
    for n_failures in 1.. {
        let Some(work::Ended { result, spent_copy }) = attempt(&state, &job).await else { break };
        while let Err(Error::Unavailable(_)) =
            crate::volumes::calls::about_job(&state, &job, Request::Finished(result.clone())).await
        {
            tokio::time::sleep(RESTART_AFTER).await;
        }
        if let Some(copy) = spent_copy {
            copy.remove().await;
        }
        // The masters start the next attempt at a backup or a transfer.
        if result.is_ok()
            || matches!(job.work, Work::Backup { .. } | Work::Verify { .. } | Work::Send(_) | Work::Receive(_))
        {
            break;
        }
        let pause = Duration::from_millis(RETRY.delay_ms(n_failures));
        if tokio::time::timeout(pause, until_unlisted(&state, &job)).await.is_ok() {
            break;
        }
    }
    drop(tokio::time::timeout(RESTART_AFTER, until_unlisted(&state, &job)).await);
}

pub(crate) async fn keep(state: &Arc<State>) {
    let (mut listed, mut tasks) = (state.jobs.listed.subscribe(), Tasks::default());
    sweep::at_startup(state, &mut tasks).await;
    let mut sweep_at = Instant::now();
    loop {
        for job in listed.borrow_and_update().iter() {
            tasks.start(&job.subject.uid, &work::scratch_handle(job), attend(state.clone(), job.clone()));
        }
        tokio::select! {
            biased;
            Some(Ok(name)) = tasks.set.join_next() => drop(tasks.running.remove(&name)),
            _ = listed.changed() => {}
            () = tokio::time::sleep_until(sweep_at), if state.options.can_mount => {
                sweep::start(state, &mut tasks).await;
                sweep_at = Instant::now() + SWEEP_EVERY;
            }
        }
    }
}
