//! Volumes that a driver mounts. They are published below the kubelet's directory, and a pod's own volume directory has
//! only links to them, so deleting it cannot delete their data.
//!
//! A pod holds its volumes from the creation of that directory until its removal. Each volume of each pod has a task
//! of its own, so a driver that hangs delays only the pods that use it.

mod ledger;
pub(crate) mod registration;
mod steps;
mod wanted;

pub(crate) use ledger::VolumeId;
pub(crate) use steps::{is_mounted, unstage_if_unused};

use crate::assigned::sources::{Missing, Sources};
use crate::tasks::blocking;
use crate::volumes::State;
use crate::{Options, assigned::paths};
use ledger::Ledger;
use objects::views::Pod;
use objects::volumes::SIZED_DRIVER;
use objects::{Event, Value};
use parking_lot::Mutex;
use plugins::api::csi::StatsResponse;
use runtime::ContainerState;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use stdx::Backoff;
use tokio::sync::{Notify, OwnedMutexGuard, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use wanted::Wanted;

const RETRY: Backoff = Backoff::new(500, 16_000);
/// How often a task looks for a change of its pod or claim.
const LOOK_EVERY: Duration = Duration::from_secs(1);
const REPUBLISH_EVERY: Duration = Duration::from_secs(10);
const MEASURE_EVERY: Duration = Duration::from_secs(10);

/// (pod UID, name of the pod's volume).
type User = (String, String);

pub(crate) struct Mounts {
    /// The kubelet's directory.
    root: PathBuf,
    data: PathBuf,
    /// Without its record, the worker neither publishes nor releases a volume.
    ledger: Mutex<Result<Ledger, String>>,
    /// The volumes that need a task.
    asked: Mutex<BTreeSet<User>>,
    asking: Notify,
    /// A pod has removed its volume directory.
    released: watch::Sender<()>,
    pub(crate) published: watch::Sender<()>,
    locks: Mutex<BTreeMap<VolumeId, Arc<tokio::sync::Mutex<()>>>>,
    /// The volumes that jobs are reading, by the job's name. `None` until the journals of an earlier worker are read.
    readers: Mutex<Option<BTreeMap<String, VolumeId>>>,
    pub(crate) usage: Mutex<BTreeMap<User, StatsResponse>>,
}

impl Mounts {
    pub(crate) fn load(options: &Options) -> Mounts {
        let root = options.host.kubelet_dir.clone().unwrap_or_else(|| options.dir.join("kubelet"));
        if options.host.kubelet_dir.is_some()
            && let Err(error) = registration::prepare(options, &root)
        {
            tracing::warn!(%error, path = %root.display(), "cannot prepare the directory for CSI drivers");
        }
        let root = root.canonicalize().unwrap_or(root);
        let mut ledger = Ledger::load(&options.dir);
        if let Ok(ledger) = &mut ledger {
            // If the table cannot be read, each volume is published again, which a driver must tolerate.
            let table = runtime::mounts::Table::read();
            ledger.withdraw_unmounted(|path| table.as_ref().is_ok_and(|table| table.at(&root.join(path)).is_some()));
        }
        Mounts {
            root,
            data: options.dir.clone(),
            ledger: Mutex::new(ledger),
            asked: Mutex::default(),
            asking: Notify::new(),
            released: watch::Sender::default(),
            published: watch::Sender::default(),
            locks: Mutex::default(),
            readers: Mutex::default(),
            usage: Mutex::default(),
        }
    }

    pub(crate) fn wake(&self) {
        self.released.send_replace(());
    }

    pub(crate) fn set_readers(&self, readers: BTreeMap<String, VolumeId>) {
        *self.readers.lock() = Some(readers);
        self.wake();
    }

    /// A job uses a publication as a pod does: the volume stays on this node until `remove_reader`.
    pub(crate) fn add_reader(&self, job: &str, volume: VolumeId) {
        self.readers.lock().get_or_insert_default().insert(job.into(), volume);
    }

    pub(crate) fn remove_reader(&self, job: &str) {
        self.readers.lock().get_or_insert_default().remove(job);
        self.wake();
    }

    fn may_have_reader(&self, volume: &VolumeId) -> bool {
        self.readers.lock().as_ref().is_none_or(|readers| readers.values().any(|read| read == volume))
    }

    fn read<T>(&self, look: impl FnOnce(&Ledger) -> T) -> Result<T, String> {
        self.ledger.lock().as_ref().map(look).map_err(Clone::clone)
    }

    /// Changes the ledger, but only if the change reaches the disk.
    fn record(&self, change: impl FnOnce(&mut Ledger)) -> Result<(), String> {
        blocking(|| {
            let mut current = self.ledger.lock();
            let mut ledger = current.clone()?;
            change(&mut ledger);
            if current.as_ref() != Ok(&ledger) {
                ledger.save(&self.data).map_err(|error| format!("cannot record the mount: {error}"))?;
                *current = Ok(ledger);
            }
            Ok(())
        })
    }

    pub(crate) async fn lock(&self, volume: &VolumeId) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.locks.lock();
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            locks.entry(volume.clone()).or_default().clone()
        };
        lock.lock_owned().await
    }

    /// A pod keeps the target path of its first publication, which an older worker named after the pod's volume.
    fn target_of(&self, wanted: &Wanted) -> Result<PathBuf, String> {
        let recorded = self.read(|ledger| ledger.publication(&wanted.key()).map(|one| one.path.clone()))?;
        Ok(recorded.unwrap_or_else(|| wanted.target_path()))
    }

    pub(crate) fn is_from_driver(&self, user: &User) -> bool {
        self.read(|ledger| ledger.publication(user).is_some()).unwrap_or(false)
    }

    /// The UIDs of the pods for which a volume may be published.
    pub(crate) fn pods_with(&self, volume: &VolumeId) -> Result<Vec<String>, String> {
        self.read(|ledger| {
            ledger.publications.iter().filter(|one| one.volume == *volume).map(|one| one.user.0.clone()).collect()
        })
    }

    /// The volumes that may be staged.
    pub(crate) fn staged(&self) -> Vec<VolumeId> {
        self.read(|ledger| ledger.stages.iter().map(|stage| stage.volume.clone()).collect()).unwrap_or_default()
    }
}

pub(super) fn is_complete(state: &State, user: &User) -> Result<bool, String> {
    let boot_id = &state.options.node.machine.boot_id;
    state.mounts.read(|ledger| ledger.publication(user).is_some_and(|one| one.completed_in.as_ref() == Some(boot_id)))
}

/// Links the published volumes of a pod into its directory `dir`. Returns `false` while one is not published.
pub(crate) fn link(state: &State, sources: &Sources, dir: &Path) -> Result<bool, Missing> {
    let (mounts, mut are_all_published) = (&state.mounts, true);
    for wanted in wanted::of(sources) {
        let failed = |error: std::io::Error| format!("failed to attach volume {:?}: {error}", wanted.user.volume);
        // First, so that the volume is not unpublished after the check below.
        super::create_dir(dir, 0o700).map_err(failed)?;
        mounts.asked.lock().insert(wanted.key());
        mounts.asking.notify_one();
        let at = dir.join(&wanted.user.volume);
        if !is_complete(state, &wanted.key())? {
            are_all_published = false;
        } else if !at.is_symlink() {
            std::os::unix::fs::symlink(mounts.root.join(mounts.target_of(&wanted)?), at).map_err(failed)?;
        }
    }
    Ok(are_all_published)
}

/// Whether one of a pod's published volumes is a directory with a project quota.
pub(crate) fn has_project_quota(state: &State, uid: &str) -> Result<bool, String> {
    // With an unreadable ledger, `link` has failed for every pod with a driver's volume.
    let handles = state.mounts.read(|ledger| {
        let own = ledger.publications.iter().filter(|one| one.user.0 == uid && one.volume.0 == SIZED_DRIVER);
        Vec::from_iter(own.map(|one| one.volume.1.clone()))
    });
    for handle in handles.unwrap_or_default() {
        let found = blocking(|| disks::Store::in_data_dir(&state.options.dir).get(&handle));
        if let disks::Volume::Quota(_) = found.map_err(|error| format!("{error:#}"))? {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn is_held(state: &State, uid: &str) -> bool {
    let is_running = |container: &runtime::ContainerInfo| matches!(container.state, ContainerState::Running { .. });
    paths::volumes_dir(&state.options.dir).join(uid).try_exists().unwrap_or(true)
        || state.worlds.borrow().iter().any(|sandbox| sandbox.uid == uid && sandbox.containers.iter().any(is_running))
}

/// The volume as its pod wants it now, and the pod's metadata.
fn wanted_by(state: &State, (uid, name): &User) -> Option<(Wanted, Value)> {
    let assignment = state.pods.lock().get(uid)?.subscribe();
    let assignment = assignment.borrow();
    let sources = Sources { assignment: &assignment, host_ip: "", pod_ip: "", allocatable: &Value::Null };
    let wanted = wanted::of(&sources).into_iter().find(|wanted| wanted.user.volume == *name && !assignment.removed)?;
    Some((wanted, objects::json!({"metadata": Pod::of(&assignment.pod).metadata()})))
}

/// The life of one volume of one pod.
struct Attendant {
    state: Arc<State>,
    user: User,
    republished: Instant,
    measured: Option<Instant>,
    grown_to: Option<String>,
}

impl Attendant {
    /// An error has the reason of its event.
    async fn maintain(&mut self, wanted: &Wanted) -> Result<(), (&'static str, String)> {
        let (state, not_mounted) = (&*self.state, |why| ("FailedMount", why));
        if !is_complete(state, &self.user).map_err(not_mounted)? {
            let _locked = state.mounts.lock(&wanted.id).await;
            steps::publish(state, wanted).await.map_err(not_mounted)?;
            self.republished = Instant::now();
        }
        let is_repeated = state.mounts.read(|ledger| ledger.publication(&self.user).is_some_and(|one| one.is_repeated));
        if is_repeated == Ok(true) && self.republished.elapsed() >= REPUBLISH_EVERY {
            let _locked = state.mounts.lock(&wanted.id).await;
            steps::republish(state, wanted).await.map_err(not_mounted)?;
            self.republished = Instant::now();
        }
        if state.options.measures && !wanted.is_block() && self.measured.is_none_or(|at| at.elapsed() >= MEASURE_EVERY)
        {
            steps::measure(state, wanted).await;
            self.measured = Some(Instant::now());
        }
        if let Some(size) =
            wanted.grows_to.as_ref().filter(|size| self.grown_to.as_ref() != Some(size) && !wanted.is_read_only)
        {
            let _locked = state.mounts.lock(&wanted.id).await;
            steps::expand(state, wanted, size).await.map_err(|why| ("FileSystemResizeFailed", why))?;
            self.grown_to = Some(size.clone());
        }
        Ok(())
    }

    /// Returns whether the volume is gone.
    async fn release(&self) -> Result<bool, String> {
        let (state, mut withdrawn) = (&*self.state, None);
        // Under the ledger's lock, so that `link` and a backup either prevent this or see it.
        state.mounts.record(|ledger| {
            if let Some(publication) = ledger.publications.iter_mut().find(|one| one.user == self.user)
                && !is_held(state, &self.user.0)
                && !state.mounts.may_have_reader(&publication.volume)
            {
                publication.completed_in = None;
                withdrawn = Some(publication.clone());
            }
        })?;
        let Some(publication) = withdrawn else { return Ok(!state.mounts.is_from_driver(&self.user)) };
        let _locked = state.mounts.lock(&publication.volume).await;
        steps::unpublish(state, &publication).await.map(|()| true)
    }

    async fn run(mut self) -> User {
        let (state, mut n_failures) = (self.state.clone(), 0);
        let (mut released, mut drivers) = (state.mounts.released.subscribe(), state.options.host.drivers.0.subscribe());
        let mut ended = released.clone();
        loop {
            let was_held = is_held(&state, &self.user.0);
            let has_failed = if !was_held {
                match self.release().await {
                    Ok(true) => return self.user,
                    Ok(false) => false,
                    Err(why) => {
                        let message = format!("Volume {:?} of the pod with UID {}: {why}", self.user.1, self.user.0);
                        state.events.about_node(Event::warning("FailedUnmount", &message));
                        true
                    }
                }
            } else if let Some((wanted, pod)) = wanted_by(&state, &self.user)
                && let Err((reason, why)) = self.maintain(&wanted).await
            {
                state.events.about_pod(&pod, Event::warning(reason, format!("Volume {:?}: {why}", self.user.1)), "");
                true
            } else {
                false
            };
            n_failures = if has_failed { n_failures + 1 } else { 0 };
            let pause = if has_failed { Duration::from_millis(RETRY.delay_ms(n_failures)) } else { LOOK_EVERY };
            tokio::select! {
                biased;
                _ = drivers.changed() => {}
                _ = released.changed(), if !has_failed => {}
                // The pause after a failure must not keep the volume of a pod that has ended.
                _ = ended.wait_for(|_| !is_held(&state, &self.user.0)), if has_failed && was_held => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }
}

/// Unstages a volume after its last pod, unless another has come.
async fn unstage(state: Arc<State>, volume: VolumeId) -> VolumeId {
    for n_failures in 1.. {
        let locked = state.mounts.lock(&volume).await;
        let unstaged = unstage_if_unused(&state, &volume).await;
        drop(locked);
        let why = match unstaged {
            Ok(true) => break,
            Ok(false) => {
                // `keep` starts this again at once if only a job has the volume.
                tokio::time::sleep(LOOK_EVERY).await;
                break;
            }
            Err(why) => why,
        };
        state.events.about_node(Event::warning("FailedUnmount", format!("Volume {} of {}: {why}", volume.1, volume.0)));
        tokio::time::sleep(Duration::from_millis(RETRY.delay_ms(n_failures))).await;
    }
    volume
}

pub(crate) async fn keep(state: &Arc<State>) {
    let (mut attended, mut attendants) = (BTreeSet::new(), JoinSet::new());
    let (mut unstaging, mut unstagers) = (BTreeSet::new(), JoinSet::new());
    loop {
        let mut asked = std::mem::take(&mut *state.mounts.asked.lock());
        let ledger = state.mounts.read(Ledger::clone).unwrap_or_default();
        asked.extend(ledger.publications.iter().map(|publication| publication.user.clone()));
        for user in asked.into_iter().filter(|user| attended.insert(user.clone())) {
            let attendant =
                Attendant { state: state.clone(), user, republished: Instant::now(), measured: None, grown_to: None };
            attendants.spawn(attendant.run());
        }
        for stage in ledger.stages.iter().filter(|stage| !ledger.is_published(&stage.volume)) {
            if unstaging.insert(stage.volume.clone()) {
                unstagers.spawn(unstage(state.clone(), stage.volume.clone()));
            }
        }
        tokio::select! {
            biased;
            Some(ended) = attendants.join_next() => {
                // After a panic, the supervisor starts this loop again.
                let user = match ended.map_err(tokio::task::JoinError::try_into_panic) {
                    Ok(user) => user,
                    Err(Ok(panic)) => std::panic::resume_unwind(panic),
                    Err(Err(_)) => return,
                };
                attended.remove(&user);
                if is_held(state, &user.0) {
                    state.mounts.asked.lock().insert(user);
                }
            }
            Some(Ok(volume)) = unstagers.join_next() => drop(unstaging.remove(&volume)),
            () = state.mounts.asking.notified() => {}
        }
    }
}
