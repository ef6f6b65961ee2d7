//! Copies a `sized` volume at one moment, for a snapshot, a clone or a backup.
//!
//! A volume with a quota shares the node's file system, which cannot be frozen. Its pods are paused instead.

use super::State;
use super::drivers::VolumeId;
use crate::tasks::blocking;
use anyhow::{Context, Result, ensure};
use disks::{Cancel, Children, Freeze, Reservation, Store, Volume, Writers};
use objects::volumes::SIZED_DRIVER;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use tokio::sync::{OwnedMutexGuard, watch};

/// The running binary, also after an upgrade has replaced its file.
pub(super) const OWN_PROGRAM: &str = host_os::helpers::OWN_BINARY;

/// The UIDs of the pods that are paused for a copy.
#[derive(Default)]
pub(crate) struct Paused {
    uids: Mutex<BTreeSet<String>>,
    resumed: watch::Sender<()>,
}

/// Lists its pods as paused until it is dropped.
pub(super) struct Pause {
    paused: Arc<Paused>,
    pub(super) uids: BTreeSet<String>,
}

impl Paused {
    pub(crate) fn contains(&self, uid: &str) -> bool {
        self.uids.lock().contains(uid)
    }

    /// Waits until none of the pods is paused for another copy, whose end would resume it too early.
    pub(super) async fn add(self: &Arc<Self>, uids: BTreeSet<String>) -> Pause {
        let mut resumed = self.resumed.subscribe();
        loop {
            {
                let mut paused = self.uids.lock();
                if paused.is_disjoint(&uids) {
                    paused.extend(uids.iter().cloned());
                    return Pause { paused: self.clone(), uids };
                }
            }
            drop(resumed.changed().await);
        }
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        self.paused.uids.lock().retain(|uid| !self.uids.contains(uid));
        self.paused.resumed.send_replace(());
    }
}

/// The cgroups of the pods that have the volume and a process, by UID.
pub(super) fn users(state: &State, volume: &VolumeId) -> Result<BTreeMap<String, String>> {
    if volume.0 == SIZED_DRIVER {
        return with_processes(state, state.mounts.pods_with(volume).map_err(anyhow::Error::msg)?);
    }
    with_processes(state, blocking(|| super::jobs::rename::linked_pods(&state.options.dir, &volume.1))?)
}

fn with_processes(state: &State, uids: impl IntoIterator<Item = String>) -> Result<BTreeMap<String, String>> {
    let mut users = BTreeMap::new();
    for uid in uids {
        if let Some(group) = state.options.runtime.cgroup_of_pod(&uid)
            && blocking(|| runtime::cgroup::is_populated(&group))?
        {
            users.insert(uid, group);
        }
    }
    Ok(users)
}

/// A copy, from its preparation until its source is thawed. Meanwhile, the source is neither mounted nor unmounted.
pub(super) struct Copying {
    id: VolumeId,
    source: Volume,
    pub(super) target: Volume,
    freeze: Option<Freeze>,
    pause: Option<Pause>,
    _reservation: Reservation,
    _locked: OwnedMutexGuard<()>,
}

impl Copying {
    /// Prepares the copy of the volume or snapshot `handle` to an unfinished volume.
    pub(super) async fn prepare(
        state: &State,
        handle: &str,
        scratch: &Path,
        is_clone: bool,
        cancel: &Cancel,
    ) -> Result<Copying> {
        let (store, id) = (Store::in_data_dir(&state.options.dir), (SIZED_DRIVER.to_string(), handle.to_string()));
        let locked = cancel.unless_cancelled(state.mounts.lock(&id)).await?;
        let source = blocking(|| store.get(handle))?;
        let (target, reservation) = store.prepare_copy(&source, scratch, is_clone).await?;
        Ok(Copying { id, source, target, freeze: None, pause: None, _reservation: reservation, _locked: locked })
    }

    pub(super) fn may_be_frozen(&self) -> bool {
        self.freeze.is_some()
    }

    /// `thaw` must follow, also after an error.
    pub(super) async fn freeze(&mut self, state: &State, children: &Children) -> Result<()> {
        let writers = match &self.source {
            Volume::Image(image) => Writers::FileSystem(image.clone()),
            Volume::Quota(_) => {
                let users = users(state, &self.id)?;
                self.pause =
                    Some(children.cancel.unless_cancelled(state.paused.add(users.keys().cloned().collect())).await?);
                Writers::Cgroups(users.into_values().collect())
            }
        };
        let mut freeze = Freeze::new(writers);
        freeze.watch(Path::new(OWN_PROGRAM), children)?;
        self.freeze.insert(freeze).start().await
    }

    pub(super) async fn copy(&self, state: &State, children: &Children) -> Result<()> {
        let freeze = self.freeze.as_ref().context("the volume is not frozen")?;
        self.source.copy_to(&self.target, children).await?;
        freeze.check().await?;
        if let Some(pause) = &self.pause {
            let is_unchanged = users(state, &self.id)?.keys().all(|uid| pause.uids.contains(uid));
            ensure!(is_unchanged, "a pod that uses the volume started during the copy");
        }
        Ok(())
    }

    pub(super) async fn thaw(mut self) -> Result<()> {
        match self.freeze.take() {
            Some(freeze) => freeze.thaw().await,
            None => Ok(()),
        }
    }
}

/// Resumes every pod with a claim that no running copy has paused. A backup can pause those of several volumes.
pub(super) async fn resume_leftovers(state: &State) -> Result<()> {
    let has_claims = |assignment: &crate::Assignment| {
        !objects::storage::claims_of(objects::views::Pod::of(&assignment.pod)).is_empty()
    };
    let mut uids = Vec::from_iter(
        state.pods.lock().iter().filter(|(_, one)| has_claims(&one.borrow())).map(|(uid, _)| uid.clone()),
    );
    uids.retain(|uid| !state.paused.contains(uid));
    let users = with_processes(state, uids)?;
    let _pause = state.paused.add(users.keys().cloned().collect()).await;
    Writers::Cgroups(users.into_values().collect()).thaw().await
}

/// Ends a freeze that has outlived its job. It waits for the copies that are running.
pub(super) async fn thaw_leftover(state: &State, handle: &str) -> Result<()> {
    let (store, id) = (Store::in_data_dir(&state.options.dir), (SIZED_DRIVER.to_string(), handle.to_string()));
    let _locked = state.mounts.lock(&id).await;
    if let Some(Volume::Quota(_)) = blocking(|| store.find(handle))? {
        let users = users(state, &id)?;
        let _pause = state.paused.add(users.keys().cloned().collect()).await;
        return Writers::Cgroups(users.into_values().collect()).thaw().await;
    }
    store.thaw_image(handle).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn a_pod_is_paused_for_one_copy_at_a_time() {
        let (paused, uids) =
            (Arc::new(Paused::default()), |uids: &[&str]| uids.iter().map(ToString::to_string).collect());
        let first = paused.add(uids(&["a", "b"])).await;
        let mut second = Box::pin(paused.add(uids(&["b", "c"])));
        assert!((&mut second).now_or_never().is_none() && !paused.contains("c"));
        assert!(paused.add(uids(&["d"])).now_or_never().is_some() && !paused.contains("d"));
        drop(first);
        let _second = second.await;
        assert_eq!(["a", "b", "c"].map(|uid| paused.contains(uid)), [false, true, true]);
    }
}
