//! Copies a `sized` volume at one moment, for a snapshot, a clone or a backup.
//!
//! A volume with a quota shares the node's file system, which cannot be frozen. Its pods are paused instead.

use super::State;
use super::drivers::VolumeId;
use crate::tasks::blocking;
use anyhow::{Result, ensure};
use disks::{Store, Volume};
use objects::volumes::SIZED_DRIVER;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use tokio::sync::watch;

/// The UIDs of the pods that are paused for a copy.
#[derive(Default)]
pub(crate) struct Paused {
    uids: Mutex<BTreeSet<String>>,
    resumed: watch::Sender<()>,
}

/// Lists its pods as paused until it is dropped.
struct Pause<'a> {
    paused: &'a Paused,
    uids: BTreeSet<String>,
}

impl Paused {
    pub(crate) fn contains(&self, uid: &str) -> bool {
        self.uids.lock().contains(uid)
    }

    /// Waits until none of the pods is paused for another copy, whose end would resume it too early.
    async fn add(&self, uids: BTreeSet<String>) -> Pause<'_> {
        let mut resumed = self.resumed.subscribe();
        loop {
            {
                let mut paused = self.uids.lock();
                if paused.is_disjoint(&uids) {
                    paused.extend(uids.iter().cloned());
                    return Pause { paused: self, uids };
                }
            }
            drop(resumed.changed().await);
        }
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.paused.uids.lock().retain(|uid| !self.uids.contains(uid));
        self.paused.resumed.send_replace(());
    }
}

/// The cgroups of the pods that have the volume and a process, by UID.
fn users(state: &State, volume: &VolumeId) -> Result<BTreeMap<String, String>> {
    let mut users = BTreeMap::new();
    for uid in state.mounts.pods_with(volume).map_err(anyhow::Error::msg)? {
        if let Some(group) = state.options.runtime.cgroup_of_pod(&uid)
            && !blocking(|| runtime::cgroup::processes(&group)).is_empty()
        {
            users.insert(uid, group);
        }
    }
    Ok(users)
}

/// Copies the volume or snapshot `handle` to an unfinished volume.
pub(super) async fn take(state: &State, handle: &str, scratch: &Path) -> Result<Volume> {
    let (store, id) = (Store::in_data_dir(&state.options.dir), (SIZED_DRIVER.to_string(), handle.to_string()));
    let _locked = state.mounts.lock(&id).await;
    let source = store.get(handle)?;
    if let Volume::Image(_) = source {
        return store.copy(&source, scratch, &[]).await;
    }
    let before = users(state, &id)?;
    let _pause = state.paused.add(before.keys().cloned().collect()).await;
    let copy = store.copy(&source, scratch, &Vec::from_iter(before.values().cloned())).await?;
    ensure!(
        users(state, &id)?.keys().all(|uid| before.contains_key(uid)),
        "a pod that uses the volume started during the copy"
    );
    Ok(copy)
}

/// Ends the freezes that an earlier worker process has left.
pub(super) async fn thaw_all(state: &State) {
    let store = Store::in_data_dir(&state.options.dir);
    for id in state.mounts.staged().iter().filter(|(driver, _)| driver == SIZED_DRIVER) {
        let (_, handle) = id;
        let thaw = async {
            if let Volume::Image(_) = store.get(handle)? {
                return store.thaw(handle).await;
            }
            for group in users(state, id)?.values() {
                disks::thaw(group).await?;
            }
            Ok(())
        };
        if let Err(error) = thaw.await {
            tracing::warn!(%error, handle, "cannot check whether a volume is frozen");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn a_pod_is_paused_for_one_copy_at_a_time() {
        let (paused, uids) = (Paused::default(), |uids: &[&str]| uids.iter().map(ToString::to_string).collect());
        let first = paused.add(uids(&["a", "b"])).await;
        let mut second = Box::pin(paused.add(uids(&["b", "c"])));
        assert!((&mut second).now_or_never().is_none() && !paused.contains("c"));
        assert!(paused.add(uids(&["d"])).now_or_never().is_some() && !paused.contains("d"));
        drop(first);
        let _second = second.await;
        assert_eq!(["a", "b", "c"].map(|uid| paused.contains(uid)), [false, true, true]);
    }
}
