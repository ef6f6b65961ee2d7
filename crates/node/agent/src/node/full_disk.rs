//! Follows one shortage of disk space or inodes, and keeps the pods that caused it from returning.

use objects::Value;
use objects::views::Pod;
use parking_lot::Mutex;
use podlife::full_disk::{Footprints, History, Shortage, Victim};
use podlife::pressure::{Resource, Usage};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

/// Reading large volumes is expensive, so a disk that does not shrink is measured only this often.
const MEASURE_EVERY: Duration = Duration::from_secs(30);

/// The revisions of workloads whose pods were evicted for filling a claim. A changed template is another revision, and
/// can be the fix.
pub(crate) struct Writers {
    held: Mutex<BTreeSet<(String, String)>>,
    path: PathBuf,
}

fn revision(pod: Pod) -> Option<(String, String)> {
    let owner = pod.metadata().owner_references().iter().find(|owner| owner.controller() == Some(true))?;
    Some((owner.uid().into(), objects::ValueExt::label(&*pod.tree(), "controller-revision-hash").unwrap_or("").into()))
}

impl Writers {
    /// Without the file, a writer starts once more, and is stopped again.
    pub(super) fn load(dir: &Path) -> Writers {
        let path = dir.join("disk-writers.json");
        let held = std::fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Writers { held: Mutex::new(held.unwrap_or_default()), path }
    }

    fn change(&self, change: impl FnOnce(&mut BTreeSet<(String, String)>)) {
        let mut held = self.held.lock();
        let n_before = held.len();
        change(&mut held);
        let save = || runtime::files::replace(&self.path, serde_json::to_vec(&*held)?);
        if held.len() != n_before
            && let Err(error) = crate::tasks::blocking(save)
        {
            tracing::warn!(%error, "cannot record which workloads have filled the disk");
        }
    }

    /// Why the pod must not start.
    pub(crate) fn obstacle(&self, pod: Pod) -> Option<String> {
        const WHY: &str = "An earlier pod of this workload filled the node's disk through its volume. It starts when \
            the disk has room again: remove files from the volume with another pod, or enlarge the disk";
        let held = self.held.lock();
        (!held.is_empty() && held.contains(&revision(pod)?)).then(|| WHY.into())
    }

    pub(super) fn release(&self) {
        self.change(BTreeSet::clear);
    }
}

pub(super) struct Episode {
    pub(super) resource: Resource,
    began: Instant,
    history: History,
    /// When the pods were last measured, and what was available then. `None` if another measurement is needed at once.
    measured: Option<(Instant, i64)>,
    n_measurements: u32,
    /// What the local volumes held, and when.
    stored: Option<(i64, Instant)>,
    has_stopped_writer: bool,
    /// Claims cause the shortage, so other pods may still be placed here.
    pub(super) is_of_claims: bool,
}

impl Episode {
    pub(super) fn new(resource: Resource) -> Episode {
        let (began, history) = (Instant::now(), History::default());
        Episode {
            resource,
            began,
            history,
            measured: None,
            n_measurements: 0,
            stored: None,
            has_stopped_writer: false,
            is_of_claims: false,
        }
    }

    pub(super) fn is_due(&self, shortage: Shortage) -> bool {
        self.measured.is_none_or(|(at, available)| {
            at.elapsed() >= MEASURE_EVERY || available - shortage.available >= shortage.significant() / 2
        })
    }

    pub(super) fn needs_store(&self) -> bool {
        self.stored.is_none_or(|(_, at)| at.elapsed() >= 10 * MEASURE_EVERY)
    }

    pub(super) fn set_store(&mut self, stored: i64) {
        self.stored = Some((stored, Instant::now()));
    }

    /// Returns the pod to evict.
    pub(super) fn judge<'a>(
        &mut self,
        pods: &'a [(Value, Usage)],
        shortage: Shortage,
        writers: &Writers,
    ) -> Option<Pod<'a>> {
        let footprint =
            |(pod, usage): &(Value, Usage)| (Pod::of(pod).uid().into(), usage.footprint(pod, self.resource));
        let footprints = Footprints::from_iter(pods.iter().map(footprint));
        let stored = self.stored.map_or(0, |(stored, _)| stored);
        let is_explained = self.has_stopped_writer || shortage.is_caused_by_claims(stored, &footprints);
        let victim = self.history.choose(&footprints, shortage, is_explained, self.began.elapsed().as_millis() as i64);
        // An eviction restarts the history, which needs two measurements.
        self.n_measurements = if victim.is_some() { 0 } else { self.n_measurements + 1 };
        self.measured = (self.n_measurements > 1).then(|| (Instant::now(), shortage.available));
        let fills_claim = matches!(victim, Some(Victim::FillsClaim(_)));
        self.has_stopped_writer |= fills_claim;
        self.is_of_claims = is_explained || fills_claim;
        let (Victim::FillsClaim(uid) | Victim::Other(uid)) = victim?;
        let pod = pods.iter().map(|(pod, _)| Pod::of(pod)).find(|pod| pod.uid() == uid)?;
        if fills_claim {
            writers.change(|held| held.extend(revision(pod)));
        }
        Some(pod)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[tokio::test]
    async fn only_the_replacement_of_a_writer_waits() {
        let pod = |uid: &str, owner: &str| json!({"metadata": {"uid": uid, "ownerReferences": [{"uid": owner, "controller": true}]}});
        let at = |bytes: i64| [(pod("a", "uploads"), Usage { claims: vec![(bytes, 0)], ..Usage::default() })];
        let dir = tempfile::tempdir().unwrap();
        let (mut episode, writers) = (Episode::new(Resource::Disk), Writers::load(dir.path()));
        episode.set_store(5_000);
        let shortage = Shortage { available: 900, threshold: 1_000 };
        assert!(episode.judge(&at(5_000), shortage, &writers).is_none() && episode.is_of_claims);
        assert!(episode.judge(&at(5_100), shortage, &writers).is_some());
        let writers = Writers::load(dir.path());
        let waits = |owner| writers.obstacle(Pod::of(&pod("b", owner))).is_some();
        assert!(waits("uploads") && !waits("clean-up"));
        writers.release();
        assert!(!waits("uploads"));
    }
}
