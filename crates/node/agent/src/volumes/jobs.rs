//! Runs the volume jobs that the masters list for this node, each until they have recorded its result.

use super::State;
use super::calls::call;
use super::{backup, copies, drivers};
use anyhow::{Result, bail};
use disks::Store;
use disks::restic::Data;
use objects::volumes::SIZED_DRIVER;
use objects::volumes::protocol::{Call, Job, Outcome, Source, WITHDRAWN, Work};
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Duration;
use stdx::Backoff;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

const RETRY: Backoff = Backoff::new(1_000, 30_000);
/// While a pod still has the volume that is to be released.
const RELEASE_AGAIN: Duration = Duration::from_millis(200);
/// Also how soon a job notices that it was withdrawn while the worker had no session.
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// Restores the backup that a new volume names, if any.
async fn restore(state: &State, job: &Job, data: &Data, progress: &watch::Sender<u8>) -> Result<Outcome> {
    let Work::Create { source: Source::Backup { claim, id }, .. } = &job.work else { return Ok(Outcome::default()) };
    let report = |percent| progress.send_modify(|known| *known = percent);
    backup::repository(state, job).await?.restore(claim, id.as_deref(), data, &report).await
}

async fn create_local(state: &State, job: &Job, store: &Store, progress: &watch::Sender<u8>) -> Result<Outcome> {
    let path = store.path(&job.handle, "")?;
    if path.exists() {
        return Ok(Outcome::default());
    }
    let scratch = store.scratch(&job.handle).await?;
    tokio::fs::create_dir(&scratch).await?;
    tokio::fs::set_permissions(&scratch, std::fs::Permissions::from_mode(0o777)).await?;
    let outcome = restore(state, job, &Data::Directory(scratch.clone()), progress).await?;
    store.commit(&scratch, &path).await.map(|()| outcome)
}

async fn create_sized(state: &State, job: &Job, store: &Store, progress: &watch::Sender<u8>) -> Result<Outcome> {
    if let Some(existing) = store.find(&job.handle)? {
        return Ok(Outcome { bytes: existing.bytes()?, ..Outcome::default() });
    }
    let scratch = store.scratch(&job.handle).await?;
    let volume = match &job.work {
        Work::Snapshot { of } => copies::take(state, of, &scratch).await?,
        Work::Create { bytes, source: Source::Image(source), .. } => {
            let copy = copies::take(state, source, &scratch).await?;
            store.size_clone(&job.handle, &copy, *bytes).await?;
            copy
        }
        Work::Create { bytes, fs_type, is_block, .. } => {
            store.create(&scratch, *bytes, if *is_block { None } else { Some(fs_type) }).await?
        }
        _ => bail!("this job creates nothing"),
    };
    let outcome = Outcome { bytes: volume.bytes()?, ..restore(state, job, &volume.data(), progress).await? };
    store.finish(&job.handle, &volume).await.map(|()| outcome)
}

/// Creates a volume or a snapshot, which appears completely or not at all.
async fn create(state: &State, job: &Job, progress: &watch::Sender<u8>) -> Result<Outcome> {
    let store = Store::in_data_dir(&state.options.dir);
    let created = if job.driver == SIZED_DRIVER {
        create_sized(state, job, &store, progress).await
    } else {
        create_local(state, job, &store, progress).await
    };
    if created.is_err() {
        store.remove_scratch(&job.handle).await?;
    }
    created
}

async fn perform(state: &State, job: &Job, progress: &watch::Sender<u8>) -> Result<Outcome> {
    let volume = (job.driver.clone(), job.handle.clone());
    match job.work {
        Work::Release { .. } => loop {
            let locked = state.mounts.lock(&volume).await;
            if drivers::unstage_if_unused(state, &volume).await.map_err(anyhow::Error::msg)? {
                return Ok(Outcome::default());
            }
            drop(locked);
            tokio::time::sleep(RELEASE_AGAIN).await;
        },
        Work::Create { .. } | Work::Snapshot { .. } => create(state, job, progress).await,
        Work::Delete => {
            // A list from an earlier session may be out of date.
            call::<()>(state, Call::Progress(job.clone(), 0)).await.map_err(anyhow::Error::msg)?;
            let _locked = state.mounts.lock(&volume).await;
            Store::in_data_dir(&state.options.dir).delete(&job.handle).await.map(|()| Outcome::default())
        }
        Work::Backup { keep, .. } => backup::run(state, job, keep, progress).await,
    }
}

async fn is_withdrawn(state: &State, job: &Job, percent: u8) -> bool {
    call::<()>(state, Call::Progress(job.clone(), percent)).await.is_err_and(|why| why == WITHDRAWN)
}

/// Returns when the masters no longer ask for the job.
async fn report(state: &State, job: &Job, progress: &watch::Sender<u8>) {
    loop {
        tokio::time::sleep(REPORT_EVERY).await;
        let percent = *progress.borrow();
        if is_withdrawn(state, job, percent).await {
            return;
        }
    }
}

async fn attend(state: Arc<State>, job: Job) {
    for n_failures in 1.. {
        let progress = watch::Sender::new(0);
        let result = tokio::select! {
            biased;
            result = perform(&state, &job, &progress) => result.map_err(|error| format!("{error:#}")),
            () = report(&state, &job, &progress) => Err(WITHDRAWN.into()),
        };
        if let Work::Backup { .. } = job.work {
            backup::clean_up(&state, &job).await;
        }
        while call::<()>(&state, Call::Finished(job.clone(), result.clone())).await.is_err() {
            tokio::time::sleep(Duration::from_millis(RETRY.delay_ms(1))).await;
        }
        if result.is_ok() || result.is_err_and(|why| why == WITHDRAWN) || matches!(job.work, Work::Backup { .. }) {
            // A new session sends no list if it is empty.
            state.volume_jobs.send_modify(|jobs| jobs.retain(|listed| *listed != job));
            return;
        }
        tokio::time::sleep(Duration::from_millis(RETRY.delay_ms(n_failures))).await;
        // A job that fails at once never gets to report its progress.
        if is_withdrawn(&state, &job, 0).await {
            state.volume_jobs.send_modify(|jobs| jobs.retain(|listed| *listed != job));
            return;
        }
    }
}

pub(crate) async fn keep(state: &Arc<State>) {
    copies::thaw_all(state).await;
    backup::run_owed_hooks(state).await;
    let (mut listed, mut running) = (state.volume_jobs.subscribe(), Vec::<(Job, AbortOnDropHandle<()>)>::new());
    loop {
        let jobs = listed.borrow_and_update().clone();
        // A job ends by itself, so that it can clean up. A finished one is remembered while it is listed.
        running.retain(|(job, task)| !task.is_finished() || jobs.contains(job));
        for job in jobs.iter().cloned() {
            let conflicts = |(known, task): &(Job, AbortOnDropHandle<()>)| {
                *known == job || (known.subject == job.subject && !task.is_finished())
            };
            if !running.iter().any(conflicts) {
                running.push((job.clone(), AbortOnDropHandle::new(tokio::spawn(attend(state.clone(), job)))));
            }
        }
        let is_blocked = jobs.iter().any(|job| !running.iter().any(|(known, _)| known == job));
        tokio::select! {
            biased;
            _ = listed.changed() => {}
            () = tokio::time::sleep(RELEASE_AGAIN), if is_blocked => {}
        }
    }
}
