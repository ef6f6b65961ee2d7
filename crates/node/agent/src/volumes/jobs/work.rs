//! Performs the steps of one attempt at a job.

use super::journal::{Entry, Journal};
use super::moment::{Moment, Slot};
use super::mounted::{self, Mounted};
use super::turns::Turn;
use super::{hooks, rename, sweep, transfer};
use crate::tasks::blocking;
use crate::volumes::copies::{self, Copying};
use crate::volumes::{State, drivers, faults};
use anyhow::{Context, Result, bail};
use disks::mirror::NoMoment;
use disks::restic::Repository;
use disks::{Cancel, Children, Store, Volume};
use objects::storage::LOCAL_DRIVER;
use objects::volumes::protocol::Source;
use objects::volumes::{SIZED_DRIVER, is_built_in};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use volume_moves::steps::{self, Flow, Guard, Host, Operation, Step};
use volume_protocol::{Error, Job, Outcome, Request, Response, Work};

/// While a pod still has the volume that is to be released.
const RELEASE_AGAIN: Duration = Duration::from_millis(200);
/// A pod and its claim can be deleted before the volume is unmounted. Until then, that is no failure.
const UNMOUNT_WAIT: Duration = Duration::from_secs(30);

/// An unfinished volume, or the copy that a backup reads.
pub(super) enum Scratch {
    Local(PathBuf),
    Sized(Volume),
}

/// The copy that a finished backup has read. Deleting many files can take longer than their backup, so the result is
/// reported first. If this is dropped, the sweep deletes the copy.
pub(super) struct SpentCopy {
    store: Store,
    handle: String,
    /// The namespace's next backup may need the space.
    _turn: Option<Turn>,
}

/// The result of an attempt.
pub(super) struct Ended {
    pub(super) result: Result<Outcome, String>,
    pub(super) spent_copy: Option<SpentCopy>,
}

pub(super) struct Attempt {
    pub(super) state: Arc<State>,
    pub(super) job: Job,
    pub(super) store: Store,
    pub(super) cancel: Cancel,
    pub(super) progress: watch::Sender<u8>,
    journal: Journal,
    is_withdrawn: bool,
    pub(super) outcome: Outcome,
    /// What earlier steps have made.
    pub(super) turn: Option<Turn>,
    pub(super) repository: Option<Repository>,
    pub(super) is_check_due: bool,
    pub(super) mounted: Option<Mounted>,
    pub(super) scratch: Option<Scratch>,
    copying: Option<Copying>,
    pub(super) frozen_at: Option<Instant>,
    /// Only in the backup of a built-in volume from a copy.
    pub(super) slot: Option<Arc<Slot>>,
    pub(super) companions: Vec<Arc<Slot>>,
    pub(super) moment: Option<Moment>,
    /// Why that backup has no copy.
    pub(super) no_moment: Option<NoMoment>,
    has_spent_copy: bool,
}

impl SpentCopy {
    pub(super) async fn remove(self) {
        if let Err(error) = self.store.remove_scratch(&self.handle).await {
            tracing::warn!("cannot delete the copy of a backup: {error:#}");
        }
    }
}

impl From<Result<Outcome, String>> for Ended {
    fn from(result: Result<Outcome, String>) -> Ended {
        Ended { result, spent_copy: None }
    }
}

pub(super) fn restic_root(data: &Path) -> PathBuf {
    std::path::absolute(data).unwrap_or_else(|_| data.into()).join("restic")
}

pub(super) fn cgroup(state: &State, uid: &str) -> Option<String> {
    Some(format!("{}/{uid}", state.options.runtime.cgroup_of_jobs()?))
}

pub(super) fn scratch_handle(job: &Job) -> String {
    if let Work::Backup { .. } | Work::Verify { .. } = job.work {
        format!("backup-{}", job.subject.uid)
    } else {
        job.handle.clone()
    }
}

/// The handle of the volume that the job reads.
fn source_handle(job: &Job) -> &str {
    match &job.work {
        Work::Create { source: Source::Image(handle), .. } | Work::Snapshot { of: handle } => handle,
        _ => &job.handle,
    }
}

fn operation(job: &Job) -> Operation {
    match &job.work {
        Work::Release { .. } => Operation::Release,
        Work::Create { source: Source::Empty, .. } => Operation::Provision,
        Work::Create { source: Source::Image(_), .. } => Operation::Clone,
        Work::Create { source: Source::Backup { .. }, .. } => Operation::Restore,
        Work::Snapshot { .. } => Operation::Snapshot,
        Work::Delete => Operation::Delete,
        Work::Backup { .. } if is_built_in(&job.driver) => Operation::BackUpCopy,
        Work::Verify { .. } => Operation::Verify,
        Work::Backup { .. } => Operation::BackUpMount,
        Work::Send(_) => Operation::Send,
        Work::Receive(_) => Operation::Receive,
        Work::Adopt { .. } | Work::SetAside { .. } => Operation::Rename,
    }
}

/// `None` if a master has said that the job is withdrawn.
pub(super) async fn run(state: Arc<State>, job: Job, cancel: Cancel, progress: watch::Sender<u8>) -> Option<Ended> {
    let recovered = sweep::recover(&state, &job.subject.uid).await;
    let journal = match recovered.and_then(|()| Journal::new(&state.options.dir, &job.subject.uid)) {
        Ok(journal) => journal,
        Err(error) => return Some(Err(format!("{error:#}")).into()),
    };
    if let Work::Send(details) | Work::Receive(details) = job.work.clone() {
        return transfer::run(transfer::Shared::new(state, job, details, cancel), journal, progress)
            .await
            .map(Ended::from);
    }
    let operation = operation(&job);
    let store = Store::in_data_dir(&state.options.dir);
    let mut attempt = Attempt {
        slot: (operation == Operation::BackUpCopy).then(|| state.jobs.waiting.add(&job)),
        state,
        job,
        store,
        cancel,
        progress,
        journal,
        is_withdrawn: false,
        outcome: Outcome::default(),
        turn: None,
        repository: None,
        is_check_due: false,
        mounted: None,
        scratch: None,
        copying: None,
        frozen_at: None,
        companions: Vec::new(),
        moment: None,
        no_moment: None,
        has_spent_copy: false,
    };
    let mut result = attempt.run(operation).await;
    if result.is_err() && attempt.can_read_without_copy() {
        attempt.slot = None;
        attempt.scratch = None;
        let is_local = attempt.job.driver == LOCAL_DRIVER;
        result = attempt.run(if is_local { Operation::BackUpDirectory } else { Operation::BackUpMount }).await;
    }
    match result {
        Ok(warnings) => {
            for warning in warnings {
                let what = match warning.step {
                    Some(Step::Prune) => "Older backups were not deleted",
                    Some(Step::Check) => "The repository was not checked",
                    Some(Step::List) => "The backups were not listed",
                    _ => "The cleanup is incomplete",
                };
                attempt.outcome.warning += &format!("{what}: {}. ", warning.why);
            }
            let spent_copy = attempt.has_spent_copy.then(|| SpentCopy {
                store: attempt.store,
                handle: scratch_handle(&attempt.job),
                _turn: attempt.turn,
            });
            Some(Ended { result: Ok(attempt.outcome), spent_copy })
        }
        Err(_) if attempt.is_withdrawn => None,
        Err(failure) => Some(Err(failure.why).into()),
    }
}

impl Host for Attempt {
    async fn perform(&mut self, step: Step) -> Result<Flow, String> {
        let (subject, cancel) = (self.job.subject.name.clone(), self.cancel.clone());
        tracing::debug!(?step, subject, "starting a step of a volume job");
        let checked = async {
            if !step.is_cleanup() {
                cancel.check()?;
            }
            faults::around(step, &cancel, self.step(step)).await
        };
        checked.await.map_err(|error| {
            self.no_moment = self.no_moment.take().or(error.downcast_ref().cloned());
            tracing::info!(?step, subject, "a step of a volume job failed: {error:#}");
            format!("{error:#}")
        })
    }

    async fn record(&mut self, guards: &[Guard]) -> Result<(), String> {
        let source = (self.job.driver.clone(), source_handle(&self.job).into());
        let entry = Entry { guards: guards.to_vec(), scratch: scratch_handle(&self.job), source };
        self.journal.write(&entry).await.map_err(|error| format!("{error:#}"))
    }
}

/// The steps of every operation come in an order in which this does not fail.
pub(super) fn earlier<T>(made: Option<T>) -> Result<T> {
    made.context("a step of the job is missing")
}

impl Attempt {
    async fn run(&mut self, operation: Operation) -> Result<Vec<steps::Failure>, steps::Failure> {
        let result = steps::run(self, operation.steps()).await;
        // If even the undoing has failed, the watchdog must not outlive the lock of the source.
        if let Some(copying) = self.copying.take() {
            drop(copying.thaw().await);
        }
        if let Some(moment) = self.moment.take() {
            drop(moment.thaw().await);
        }
        result
    }

    /// A backup that may be inconsistent is better than none. The failed run must have left no guard.
    fn can_read_without_copy(&self) -> bool {
        let is_readable = self.job.driver == LOCAL_DRIVER || !hooks::users(&self.state, &self.job.subject).is_empty();
        self.no_moment.is_some() && self.journal.lock.is_none() && is_readable
    }

    async fn thaw(&mut self) -> Result<()> {
        match (self.moment.take(), self.copying.take()) {
            (Some(moment), _) => moment.thaw().await,
            (_, Some(copying)) => copying.thaw().await,
            // The first attempt to thaw has failed, or another backup has made the copy.
            (None, None) => {
                copies::thaw_leftover(&self.state, source_handle(&self.job)).await?;
                copies::resume_leftovers(&self.state).await
            }
        }
    }

    fn children(&self) -> Children {
        Children { lock: self.journal.lock.clone(), cancel: self.cancel.clone() }
    }

    pub(super) async fn request(&mut self, request: Request) -> Result<Response> {
        let result =
            self.cancel.unless_cancelled(crate::volumes::calls::about_job(&self.state, &self.job, request)).await?;
        self.is_withdrawn |= matches!(result, Err(Error::Withdrawn));
        Ok(result?)
    }

    async fn step(&mut self, step: Step) -> Result<Flow> {
        let (state, children) = (self.state.clone(), self.children());
        match step {
            Step::Confirm => drop(self.request(Request::Progress(0)).await?),
            Step::FindExisting => return self.find_existing().await,
            Step::TakeTurn => self.take_turn().await?,
            Step::OpenRepository => self.open_repository().await?,
            Step::PrepareRepository => self.prepare_repository(&children).await?,
            Step::UseMount => self.mounted = Some(mounted::acquire(&state, &self.job, &self.cancel).await?),
            Step::RunBeforeHooks | Step::PrepareCopy | Step::Freeze | Step::Copy if self.has_copy() => {}
            Step::RunBeforeHooks => self.run_before_hooks().await?,
            Step::CreateScratch => self.create_scratch(&children).await?,
            Step::PrepareCopy => self.prepare_copy().await?,
            Step::Freeze if let Some(moment) = &mut self.moment => moment.freeze(&state, &children).await?,
            Step::Freeze => {
                earlier(self.copying.as_mut())?.freeze(&state, &children).await?;
                self.frozen_at = Some(Instant::now());
            }
            Step::Copy if let Some(moment) = &mut self.moment => moment.copy(&state, &self.cancel).await?,
            Step::Copy => earlier(self.copying.as_ref())?.copy(&state, &children).await?,
            Step::Thaw => self.thaw().await?,
            Step::RunAfterHooks => hooks::run_after(&state, &self.job.subject.uid).await?,
            Step::Upload => {
                self.upload(&children).await?;
                // A worker prunes and checks only the repository of a Secret. That can take hours, so its copy goes first.
                self.has_spent_copy =
                    self.has_copy() && self.repository.as_ref().is_some_and(Repository::is_of_cluster);
            }
            Step::ReleaseMount => mounted::release(&state, &self.job.subject.uid),
            Step::RemoveScratch if self.has_spent_copy => {}
            Step::RemoveScratch => {
                // This unlocks the source of a copy that has not started.
                self.copying.take_if(|copying| !copying.may_be_frozen());
                self.moment.take_if(|moment| !moment.may_be_frozen());
                self.store.remove_scratch(&scratch_handle(&self.job)).await?;
            }
            Step::Prune | Step::Check | Step::List | Step::Unlock => self.maintain_repository(step, &children).await?,
            Step::Download => self.download(&children).await?,
            Step::Grow => self.grow(&children).await?,
            Step::Commit => self.commit().await?,
            Step::Delete => self.delete().await?,
            Step::Unstage => self.unstage().await?,
            Step::Rename => rename::perform(&state, &self.job, &self.cancel).await?,
            _ => bail!("{step:?} is not a step of a job"),
        }
        Ok(Flow::Continue)
    }

    async fn find_existing(&mut self) -> Result<Flow> {
        let (store, handle) = (&self.store, &self.job.handle);
        let bytes = blocking(|| match self.job.driver.as_str() {
            SIZED_DRIVER => store.find(handle)?.map(|volume| volume.bytes()).transpose(),
            _ => Ok(store.path(handle, "")?.try_exists()?.then_some(0)),
        })?;
        let Some(bytes) = bytes else {
            if source_handle(&self.job).is_empty() {
                bail!("the snapshot or copy {handle} is not on this node");
            }
            return Ok(Flow::Continue);
        };
        self.outcome.bytes = bytes;
        // The earlier attempt may have ended just after the rename.
        self.store.sync().await.map(|()| Flow::Finished)
    }

    async fn create_scratch(&mut self, children: &Children) -> Result<()> {
        let path = self.store.scratch(&scratch_handle(&self.job)).await?;
        self.scratch = Some(
            if let Work::Create { bytes, fs_type, is_block, .. } = &self.job.work
                && self.job.driver == SIZED_DRIVER
            {
                let fs_type = if *is_block { None } else { Some(fs_type.as_str()) };
                Scratch::Sized(self.store.create(&path, *bytes, fs_type, children).await?)
            } else {
                tokio::fs::create_dir(&path).await?;
                tokio::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o777)).await?;
                Scratch::Local(path)
            },
        );
        Ok(())
    }

    async fn prepare_copy(&mut self) -> Result<()> {
        if self.prepare_moment().await? {
            return Ok(());
        }
        let (path, is_clone) =
            (self.store.scratch(&scratch_handle(&self.job)).await?, operation(&self.job) == Operation::Clone);
        let copying = Copying::prepare(&self.state, source_handle(&self.job), &path, is_clone, &self.cancel).await?;
        self.scratch = Some(Scratch::Sized(copying.target.clone()));
        self.copying = Some(copying);
        Ok(())
    }

    async fn grow(&self, children: &Children) -> Result<()> {
        let (Work::Create { bytes, .. }, Some(Scratch::Sized(copy))) = (&self.job.work, &self.scratch) else {
            bail!("this job clones nothing");
        };
        self.store.size_clone(&self.job.handle, copy, *bytes, children).await
    }

    async fn commit(&mut self) -> Result<()> {
        match earlier(self.scratch.as_ref())? {
            Scratch::Local(path) => self.store.commit(path, &self.store.path(&self.job.handle, "")?).await,
            Scratch::Sized(volume) => {
                self.outcome.bytes = blocking(|| volume.bytes())?;
                self.store.finish(&self.job.handle, volume).await
            }
        }
    }

    async fn delete(&self) -> Result<()> {
        let (volume, started) = ((self.job.driver.clone(), self.job.handle.clone()), Instant::now());
        while started.elapsed() < UNMOUNT_WAIT && drivers::is_mounted(&self.state, &volume) == Ok(true) {
            self.cancel.unless_cancelled(tokio::time::sleep(RELEASE_AGAIN)).await?;
        }
        let _locked = self.cancel.unless_cancelled(self.state.mounts.lock(&volume)).await?;
        self.store.delete(&self.job.handle).await
    }

    async fn unstage(&self) -> Result<()> {
        let volume = (self.job.driver.clone(), self.job.handle.clone());
        loop {
            let locked = self.cancel.unless_cancelled(self.state.mounts.lock(&volume)).await?;
            if drivers::unstage_if_unused(&self.state, &volume).await.map_err(anyhow::Error::msg)? {
                return Ok(());
            }
            drop(locked);
            self.cancel.unless_cancelled(tokio::time::sleep(RELEASE_AGAIN)).await?;
        }
    }
}
