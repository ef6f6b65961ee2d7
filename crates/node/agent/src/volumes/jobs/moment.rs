//! Copies built-in volumes at one moment for their backups, with a short pause of their pods.
//!
//! The backups of a namespace take turns. The first of a pod's claims to get its turn also copies those that wait for theirs.

use super::{hooks, work};
use crate::tasks::{blocking, off_thread};
use crate::volumes::State;
use crate::volumes::copies::{self, OWN_PROGRAM, Pause};
use crate::volumes::drivers::VolumeId;
use anyhow::{Context, Result, ensure};
use disks::mirror::{self, Mirror, PAUSE_MAX};
use disks::{Cancel, Children, Freeze, Store, Volume, Writers};
use objects::views::Pod;
use objects::volumes::SIZED_DRIVER;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Instant;
use tokio::sync::OwnedMutexGuard;
use volume_protocol::Job;

/// The backups that have not had their turn yet.
#[derive(Default)]
pub(crate) struct Waiting(Mutex<Vec<Weak<Slot>>>);

/// Receives the copy for one attempt at a backup.
pub(super) struct Slot {
    pub(super) job: Job,
    copy: Mutex<Option<(PathBuf, Instant)>>,
}

/// The copies, from their first pass until their pods are resumed.
pub(super) struct Moment {
    slots: Vec<(Arc<Slot>, PathBuf)>,
    mirrors: Vec<Mirror>,
    /// No `sized` volume is mounted or unmounted meanwhile.
    _locks: Vec<OwnedMutexGuard<()>>,
    paused: Option<(Freeze, Pause, Instant)>,
}

impl Slot {
    fn volume(&self) -> VolumeId {
        (self.job.driver.clone(), self.job.handle.clone())
    }

    /// The finished copy, and its moment.
    pub(super) fn copy(&self) -> Option<(PathBuf, Instant)> {
        self.copy.lock().clone()
    }
}

impl Waiting {
    pub(super) fn add(&self, job: &Job) -> Arc<Slot> {
        let slot = Arc::new(Slot { job: job.clone(), copy: Mutex::default() });
        self.0.lock().push(Arc::downgrade(&slot));
        slot
    }

    pub(super) fn remove(&self, slot: &Arc<Slot>) {
        self.0.lock().retain(|other| other.upgrade().is_some_and(|other| !Arc::ptr_eq(&other, slot)));
    }
}

/// The waiting backups of the claims that share a pod with this one, also through each other.
pub(super) fn companions(state: &State, job: &Job) -> Vec<Arc<Slot>> {
    let mut waiting = Vec::from_iter(state.jobs.waiting.0.lock().iter().filter_map(Weak::upgrade));
    waiting.retain(|slot| slot.job.subject.namespace == job.subject.namespace && slot.copy().is_none());
    let mut found: Vec<Arc<Slot>> = Vec::new();
    let mut unvisited = vec![job.subject.clone()];
    while let Some(claim) = unvisited.pop() {
        let pods = hooks::users(state, &claim);
        let used = pods.iter().flat_map(|(pod, _)| objects::storage::claims_of(Pod::of(pod)));
        let names = BTreeSet::from_iter(used.map(|used| used.claim.name.to_string()));
        for slot in waiting.extract_if(.., |slot| names.contains(&slot.job.subject.name)) {
            unvisited.push(slot.job.subject.clone());
            found.push(slot);
        }
    }
    found
}

/// Whether a copy of the volume's whole image pauses nothing for long.
pub(super) fn is_image_quick(state: &State, job: &Job) -> Result<bool> {
    let store = Store::in_data_dir(&state.options.dir);
    let Some(Volume::Image(_)) = blocking(|| store.find(&job.handle))? else { return Ok(false) };
    Ok(copies::users(state, &(job.driver.clone(), job.handle.clone()))?.is_empty() || blocking(|| store.has_reflinks()))
}

impl Moment {
    /// Makes the passes while the pods run.
    pub(super) async fn prepare(state: &State, mut slots: Vec<Arc<Slot>>, cancel: &Cancel) -> Result<Moment> {
        let store = Store::in_data_dir(&state.options.dir);
        let mut moment = Moment { slots: Vec::new(), mirrors: Vec::new(), _locks: Vec::new(), paused: None };
        slots.sort_by_key(|slot| slot.volume());
        for slot in slots {
            if slot.job.driver == SIZED_DRIVER {
                moment._locks.push(cancel.unless_cancelled(state.mounts.lock(&slot.volume())).await?);
            }
            let root = store.open_tree(&slot.job.handle).await?.context("the volume is no longer mounted")?;
            let _reservation = store.reserve_mirror(&root).await?;
            let path = store.scratch(&work::scratch_handle(&slot.job)).await?;
            moment.mirrors.push(blocking(|| Mirror::new(root, &path))?);
            moment.slots.push((slot, path));
            moment
                .with_mirrors(cancel, |mirrors, cancel| mirrors.last_mut().map_or(Ok(()), |new| new.pass(None, cancel)))
                .await?;
        }
        moment.with_mirrors(cancel, mirror::converge).await?;
        Ok(moment)
    }

    async fn with_mirrors(
        &mut self,
        cancel: &Cancel,
        work: impl FnOnce(&mut [Mirror], &Cancel) -> Result<()> + Send + 'static,
    ) -> Result<()> {
        let mut mirrors = std::mem::take(&mut self.mirrors);
        let cancel = cancel.clone();
        self.mirrors = off_thread(move || work(&mut mirrors, &cancel).map(|()| mirrors)).await.context("a panic")??;
        Ok(())
    }

    fn users(&self, state: &State) -> Result<BTreeMap<String, String>> {
        let mut users = BTreeMap::new();
        for (slot, _) in &self.slots {
            users.extend(copies::users(state, &slot.volume())?);
        }
        Ok(users)
    }

    pub(super) fn may_be_frozen(&self) -> bool {
        self.paused.is_some()
    }

    /// `thaw` must follow, also after an error.
    pub(super) async fn freeze(&mut self, state: &State, children: &Children) -> Result<()> {
        let users = self.users(state)?;
        let pause = children.cancel.unless_cancelled(state.paused.add(users.keys().cloned().collect())).await?;
        let mut freeze = Freeze::new(Writers::Cgroups(users.into_values().collect()));
        freeze.watch(Path::new(OWN_PROGRAM), children)?;
        self.paused.insert((freeze, pause, Instant::now())).0.start().await
    }

    /// Makes the last pass, and hands each copy to its backup.
    pub(super) async fn copy(&mut self, state: &State, cancel: &Cancel) -> Result<()> {
        let deadline = self.paused.as_ref().map(|(_, _, since)| *since + PAUSE_MAX);
        self.with_mirrors(cancel, move |mirrors, cancel| {
            mirrors.iter_mut().try_for_each(|one| one.pass(deadline, cancel))
        })
        .await?;
        let (freeze, pause, since) = self.paused.as_ref().context("the pods are not paused")?;
        freeze.check().await?;
        let is_unchanged = self.users(state)?.keys().all(|uid| pause.uids.contains(uid));
        ensure!(is_unchanged, "a pod that uses the volume started during the copy");
        for (slot, path) in &self.slots {
            *slot.copy.lock() = Some((path.clone(), *since));
        }
        Ok(())
    }

    pub(super) async fn thaw(mut self) -> Result<()> {
        let Some((freeze, pause, since)) = self.paused.take() else { return Ok(()) };
        let thawed = freeze.thaw().await;
        let pause_ms = since.elapsed().as_millis() as u64;
        tracing::info!(n_pods = pause.uids.len(), n_volumes = self.slots.len(), pause_ms, "paused pods for a backup");
        blocking(|| drop(self.mirrors));
        thawed
    }
}
