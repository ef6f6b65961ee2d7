//! Performs the steps of one attempt at a job.

use super::destinations::Checked;
use super::journal::{Entry, Journal};
use super::mounted::{self, Mounted};
use super::turns::{self, Turn};
use super::{hooks, rename, sweep, transfer};
use crate::tasks::blocking;
use crate::volumes::copies::{self, Copying};
use crate::volumes::{State, drivers, faults};
use anyhow::{Context, Result, bail};
use disks::restic::{Data, Repository, Sandbox};
use disks::{Cancel, Children, Reservation, Store, Volume};
use objects::storage::LOCAL_DRIVER;
use objects::volumes::protocol::Source;
use objects::volumes::{SIZED_DRIVER, digest};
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
/// While another claim creates the repository.
const CREATE_AGAIN: Duration = Duration::from_secs(2);

/// An unfinished volume, or the copy that a backup reads.
enum Scratch {
    Local(PathBuf),
    Sized(Volume),
}

struct Attempt {
    state: Arc<State>,
    job: Job,
    store: Store,
    cancel: Cancel,
    progress: watch::Sender<u8>,
    journal: Journal,
    is_withdrawn: bool,
    outcome: Outcome,
    /// What earlier steps have made.
    turn: Option<Turn>,
    repository: Option<Repository>,
    is_check_due: bool,
    mounted: Option<Mounted>,
    scratch: Option<Scratch>,
    copying: Option<Copying>,
}

pub(super) fn restic_root(data: &Path) -> PathBuf {
    std::path::absolute(data).unwrap_or_else(|_| data.into()).join("restic")
}

pub(super) fn cgroup(state: &State, uid: &str) -> Option<String> {
    Some(format!("{}/{uid}", state.options.runtime.cgroup_of_jobs()?))
}

pub(super) fn scratch_handle(job: &Job) -> String {
    if let Work::Backup { .. } = job.work { format!("backup-{}", job.subject.uid) } else { job.handle.clone() }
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
        Work::Backup { .. } if job.driver == SIZED_DRIVER => Operation::BackUpCopy,
        Work::Backup { .. } if job.driver == LOCAL_DRIVER => Operation::BackUpDirectory,
        Work::Backup { .. } => Operation::BackUpMount,
        Work::Send(_) => Operation::Send,
        Work::Receive(_) => Operation::Receive,
        Work::Adopt { .. } | Work::SetAside { .. } => Operation::Rename,
    }
}

/// `None` if a master has said that the job is withdrawn.
pub(super) async fn run(
    state: Arc<State>,
    job: Job,
    cancel: Cancel,
    progress: watch::Sender<u8>,
) -> Option<Result<Outcome, String>> {
    let recovered = sweep::recover(&state, &job.subject.uid).await;
    let journal = match recovered.and_then(|()| Journal::new(&state.options.dir, &job.subject.uid)) {
        Ok(journal) => journal,
        Err(error) => return Some(Err(format!("{error:#}"))),
    };
    if let Work::Send(details) | Work::Receive(details) = job.work.clone() {
        return transfer::run(transfer::Shared::new(state, job, details, cancel), journal, progress).await;
    }
    let (steps, store) = (operation(&job).steps(), Store::in_data_dir(&state.options.dir));
    let mut attempt = Attempt {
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
    };
    let result = steps::run(&mut attempt, steps).await;
    // If even the undoing has failed, the watchdog must not outlive the lock of the source.
    if let Some(copying) = attempt.copying.take() {
        drop(copying.thaw().await);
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
            Some(Ok(attempt.outcome))
        }
        Err(_) if attempt.is_withdrawn => None,
        Err(failure) => Some(Err(failure.why)),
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
fn earlier<T>(made: Option<T>) -> Result<T> {
    made.context("a step of the job is missing")
}

impl Attempt {
    fn children(&self) -> Children {
        Children { lock: self.journal.lock.clone(), cancel: self.cancel.clone() }
    }

    /// The name under which a claim's backups are filed.
    fn claim(&self) -> String {
        format!("{}/{}", self.job.subject.namespace, self.job.subject.name)
    }

    async fn request(&mut self, request: Request) -> Result<Response> {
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
            Step::RunBeforeHooks => {
                self.cancel.unless_cancelled(hooks::run_before(&state, &self.job.subject)).await??
            }
            Step::CreateScratch => self.create_scratch(&children).await?,
            Step::PrepareCopy => self.prepare_copy().await?,
            Step::Freeze => earlier(self.copying.as_mut())?.freeze(&state, &children).await?,
            Step::Copy => earlier(self.copying.as_ref())?.copy(&state, &children).await?,
            Step::Thaw => {
                match self.copying.take() {
                    Some(copying) => copying.thaw().await?,
                    // The first attempt to thaw has failed.
                    None => copies::thaw_leftover(&state, source_handle(&self.job)).await?,
                }
            }
            Step::RunAfterHooks => hooks::run_after(&state, &self.job.subject.uid).await?,
            Step::Upload => self.upload(&children).await?,
            Step::ReleaseMount => mounted::release(&state, &self.job.subject.uid),
            Step::RemoveScratch => {
                // This unlocks the source of a copy that has not started.
                self.copying.take_if(|copying| !copying.may_be_frozen());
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
                bail!("the snapshot {handle} is not on this node");
            }
            return Ok(Flow::Continue);
        };
        self.outcome.bytes = bytes;
        // The earlier attempt may have ended just after the rename.
        self.store.sync().await.map(|()| Flow::Finished)
    }

    async fn take_turn(&mut self) -> Result<()> {
        let namespace = match &self.job.work {
            Work::Backup { .. } => self.job.subject.namespace.clone(),
            // The subject of a restore is a PersistentVolume, so only a master knows the namespace.
            _ => match self.request(Request::Repository).await? {
                Response::Repository { namespace, .. } => namespace,
                _ => bail!("the master's response is invalid"),
            },
        };
        let job_bytes = turns::memory_bytes(self.state.options.node.memory_for_pods());
        self.turn = Some(self.cancel.unless_cancelled(turns::take(&namespace, job_bytes)).await?);
        Ok(())
    }

    async fn open_repository(&mut self) -> Result<()> {
        let Response::Repository { credentials, is_check_due, .. } = self.request(Request::Repository).await? else {
            bail!("the master's response is invalid");
        };
        let (options, uid) = (&self.state.options, &self.job.subject.uid);
        let sandbox = Sandbox {
            root: restic_root(&options.dir),
            hostname: format!("balsa-{:.32}", digest(&format!("{}/{uid}", options.node.name))),
            cgroup: cgroup(&self.state, uid).context("backups need a worker with containerd")?,
            memory_bytes: turns::memory_bytes(options.node.memory_for_pods()),
        };
        let destinations = Arc::new(Checked::new(self.state.clone(), self.job.clone()));
        self.repository =
            Some(self.cancel.unless_cancelled(Repository::open(credentials, sandbox, destinations)).await??);
        self.is_check_due = is_check_due;
        Ok(())
    }

    async fn prepare_repository(&mut self, children: &Children) -> Result<()> {
        while !earlier(self.repository.as_ref())?.exists(children).await? {
            if self.request(Request::CreateRepository).await? != Response::Turn(true) {
                self.cancel.unless_cancelled(tokio::time::sleep(CREATE_AGAIN)).await?;
                continue;
            }
            let repository = earlier(self.repository.as_ref())?;
            if !repository.exists(children).await? {
                return repository.create(children).await;
            }
        }
        earlier(self.repository.as_ref())?.remove_stale_locks(children).await
    }

    async fn maintain_repository(&mut self, step: Step, children: &Children) -> Result<()> {
        let (repository, claim) = (earlier(self.repository.as_ref())?, self.claim());
        match (step, &self.job.work) {
            (Step::Prune, Work::Backup { keep, .. }) => repository.keep_last(&claim, *keep, children).await?,
            (Step::Check, _) if self.is_check_due => self.outcome.check = Some(repository.check(children).await?),
            (Step::List, _) => self.outcome.backups = repository.list(&claim, children).await?,
            (Step::Unlock, _) => {
                // The lock also expires.
                if let Err(error) = repository.remove_own_lock(children).await {
                    tracing::warn!(claim, "cannot remove the lock of a failed backup: {error:#}");
                }
            }
            _ => {}
        }
        Ok(())
    }

    async fn create_scratch(&mut self, children: &Children) -> Result<()> {
        let Work::Create { bytes, fs_type, is_block, .. } = &self.job.work else { bail!("this job creates nothing") };
        let path = self.store.scratch(&self.job.handle).await?;
        self.scratch = Some(if self.job.driver == SIZED_DRIVER {
            let fs_type = if *is_block { None } else { Some(fs_type.as_str()) };
            Scratch::Sized(self.store.create(&path, *bytes, fs_type, children).await?)
        } else {
            tokio::fs::create_dir(&path).await?;
            tokio::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o777)).await?;
            Scratch::Local(path)
        });
        Ok(())
    }

    async fn prepare_copy(&mut self) -> Result<()> {
        let (path, is_clone) =
            (self.store.scratch(&scratch_handle(&self.job)).await?, operation(&self.job) == Operation::Clone);
        let copying = Copying::prepare(&self.state, source_handle(&self.job), &path, is_clone, &self.cancel).await?;
        self.scratch = Some(Scratch::Sized(copying.target.clone()));
        self.copying = Some(copying);
        Ok(())
    }

    /// What restic reads or writes.
    fn data(&self) -> Result<Data> {
        blocking(|| match (&self.mounted, &self.scratch) {
            (Some(mounted), _) => Ok(mounted.data.clone()),
            (_, Some(Scratch::Sized(volume))) => volume.data(),
            (_, Some(Scratch::Local(path))) => Data::directory(path.clone()),
            (None, None) => Data::directory(self.store.path(&self.job.handle, "")?),
        })
    }

    async fn upload(&mut self, children: &Children) -> Result<()> {
        let (claim, data) = (self.claim(), self.data()?);
        let report = |percent| self.progress.send_modify(|known| *known = percent);
        let uploading = earlier(self.repository.as_ref())?.back_up(&claim, &data, &report, children);
        let outcome = match &self.mounted {
            Some(mounted) => mounted.while_held(&self.state, &self.cancel, uploading).await?,
            None => uploading.await?,
        };
        self.outcome = outcome;
        Ok(())
    }

    /// A `sized` volume already has its space, and a `local` one takes it from the node's disk.
    async fn make_room(&self, needed: u64) -> Result<Option<Reservation>> {
        let Scratch::Sized(volume) = earlier(self.scratch.as_ref())? else {
            return self.store.reserve(needed).await.context("the backup does not fit").map(Some);
        };
        let bytes = blocking(|| volume.bytes())?;
        if needed > bytes {
            bail!(
                "the backup has {} MiB, and the claim {} MiB; create a larger claim",
                needed.div_ceil(1 << 20),
                bytes >> 20
            );
        }
        Ok(None)
    }

    async fn download(&mut self, children: &Children) -> Result<()> {
        let Work::Create { source: Source::Backup { claim, id }, .. } = &self.job.work else {
            bail!("this job restores nothing")
        };
        let report = |percent| self.progress.send_modify(|known| *known = percent);
        let (repository, data) = (earlier(self.repository.as_ref())?, self.data()?);
        let backup = repository.choose(claim, id.as_deref(), children).await?;
        let _reservation = self.make_room(backup.bytes).await?;
        let restored = repository.restore(&backup, &data, &report, children).await?;
        self.outcome.id = restored;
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
