//! Measures the node's disk and the mounted claims, for the reports and the pages.

use super::State;
use super::filesystems::{self, Space};
use super::measured::Claim;
use crate::Assignment;
use crate::assigned::paths;
use crate::tasks::off_thread;
use crate::volumes::{claims, usage};
use metering::{ClaimUsage, Report, Trend};
use objects::views::Pod;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

const MEASURE_EVERY: Duration = Duration::from_secs(5);
/// The size of a directory needs a walk of its tree. Those take at most a hundredth of the time.
const WALK_EVERY_MIN: Duration = Duration::from_secs(15);
const WALK_PAUSE_RATIO: u32 = 100;

#[derive(Default)]
pub(super) struct Measured {
    disk: Option<metering::Space>,
    claims: Vec<ClaimUsage>,
    /// The bytes in the directory of each mounted `local` volume.
    directories: BTreeMap<PathBuf, i64>,
    /// What the containers of each pod have written outside their volumes, by its UID.
    pub(super) written: BTreeMap<String, i64>,
}

fn reported(space: Space) -> metering::Space {
    let signed = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
    metering::Space {
        used: signed(space.used),
        available: signed(space.available),
        inodes: signed(space.inodes),
        inodes_free: signed(space.inodes_free),
        full_in_s: None,
    }
}

/// Of the file system that holds a path. This blocks for up to a second.
pub fn disk_space(path: &Path) -> Option<metering::Space> {
    filesystems::measure(path).map(reported)
}

/// The claims of a pod that can be measured. This blocks.
pub(super) fn claims(state: &State, assignment: &watch::Receiver<Assignment>) -> Vec<Claim> {
    let (uid, used, mut local) = {
        let assignment = assignment.borrow();
        let pod = Pod::of(&assignment.pod);
        (
            pod.uid().to_string(),
            objects::storage::claims_of(pod),
            claims::local_directories(&assignment, &state.options.dir),
        )
    };
    let volumes = paths::volumes_dir(&state.options.dir).join(&uid);
    let measure = |used: objects::storage::ClaimUse| {
        let volume = used.volume.to_string();
        let user = (uid.clone(), volume.clone());
        // Only the driver is asked, because its file system can hang.
        let mut space = if state.mounts.is_from_driver(&user) {
            filesystems::reported(state.mounts.usage.lock().get(&user)?)?
        } else {
            filesystems::measure(&volumes.join(&volume))?
        };
        let directory = local.remove(&volume);
        if let Some(directory) = &directory {
            space.used = state.storage.lock().directories.get(directory)?.unsigned_abs();
            space.capacity = space.used.saturating_add(space.available);
        }
        Some(Claim { name: used.claim.name.to_string(), volume, space, shares_disk: directory.is_some() })
    };
    used.into_iter().filter_map(measure).collect()
}

fn assignments(state: &State) -> Vec<watch::Receiver<Assignment>> {
    let mut all = Vec::from_iter(state.pods.lock().values().map(watch::Sender::subscribe));
    all.retain(|assignment| assignment.borrow().holds_its_place());
    all
}

fn measure(state: &State) -> (Option<metering::Space>, Vec<ClaimUsage>) {
    let disk = disk_space(&state.options.dir).map(|mut disk| {
        let reserved =
            state.options.protection.map_or(0, |limits| limits.disk.of(state.options.node.machine.disk_bytes));
        disk.available = (disk.available - reserved).max(0);
        disk
    });
    let mut by_name = BTreeMap::new();
    for assignment in assignments(state) {
        let namespace = Pod::of(&assignment.borrow().pod).namespace().to_string();
        for Claim { name, space, shares_disk, .. } in claims(state, &assignment) {
            let usage =
                ClaimUsage { namespace: namespace.clone(), name: name.clone(), space: reported(space), shares_disk };
            by_name.insert((namespace.clone(), name), usage);
        }
    }
    (disk, by_name.into_values().collect())
}

async fn keep_spaces(state: &Arc<State>) {
    let started = Instant::now();
    let mut disk_trend = Trend::default();
    let mut trends: BTreeMap<(String, String), Trend> = BTreeMap::new();
    loop {
        let own = state.clone();
        if let Some((disk, mut claims)) = off_thread(move || measure(&own)).await {
            let at_ms = started.elapsed().as_millis() as i64;
            let mut earlier = std::mem::take(&mut trends);
            for claim in claims.iter_mut().filter(|claim| !claim.shares_disk) {
                let key = (claim.namespace.clone(), claim.name.clone());
                let mut trend = earlier.remove(&key).unwrap_or_default();
                claim.space = trend.observe(claim.space, at_ms);
                trends.insert(key, trend);
            }
            let mut measured = state.storage.lock();
            measured.disk = disk.map(|disk| disk_trend.observe(disk, at_ms));
            measured.claims = claims;
        }
        tokio::time::sleep(MEASURE_EVERY).await;
    }
}

fn mounted_directories(state: &State) -> BTreeSet<PathBuf> {
    let of_pod =
        |pod: watch::Receiver<Assignment>| claims::local_directories(&pod.borrow(), &state.options.dir).into_values();
    assignments(state).into_iter().flat_map(of_pod).collect()
}

/// A new volume is measured at once, and the others when their pause has passed.
async fn keep_directories(state: &Arc<State>) {
    let mut due = Instant::now();
    loop {
        let mut wanted = mounted_directories(state);
        let started = Instant::now();
        let is_due = started >= due;
        {
            let known = &mut state.storage.lock().directories;
            known.retain(|directory, _| wanted.contains(directory));
            wanted.retain(|directory| is_due || !known.contains_key(directory));
        }
        for directory in wanted {
            let sized = off_thread(move || (usage::below(&directory), directory)).await;
            state.storage.lock().directories.extend(sized.map(|(bytes, directory)| (directory, bytes)));
        }
        if is_due {
            due = Instant::now() + WALK_EVERY_MIN.max(started.elapsed() * WALK_PAUSE_RATIO);
        }
        tokio::time::sleep(MEASURE_EVERY).await;
    }
}

async fn keep_written(state: &State) {
    const EVERY: Duration = Duration::from_secs(60);
    loop {
        tokio::time::sleep(EVERY).await;
        let sandboxes = state.worlds.borrow().clone();
        let read = if sandboxes.is_empty() { Ok(BTreeMap::new()) } else { state.options.runtime.usage().await };
        let usage = match read {
            Ok(usage) => usage,
            Err(error) => {
                tracing::warn!(%error, "cannot measure the files of containers; keeping the last sizes");
                continue;
            }
        };
        let mut written: BTreeMap<String, i64> = BTreeMap::new();
        for (sandbox, container) in super::running(&sandboxes) {
            let bytes = usage.get(&container.id).map_or(0, |usage| usage.writable_layer);
            *written.entry(sandbox.uid.clone()).or_default() += bytes;
        }
        state.storage.lock().written = written;
    }
}

pub(crate) async fn keep(state: &Arc<State>) {
    if !state.options.measures {
        return std::future::pending().await;
    }
    tokio::join!(keep_spaces(state), keep_directories(state), keep_written(state));
}

pub(super) fn add_to(state: &State, report: &mut Report) {
    let measured = state.storage.lock();
    report.disk = measured.disk;
    report.claims = measured.claims.clone();
}
