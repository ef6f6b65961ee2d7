//! Keeps the logs of deleted pods for a while, and lists all logs of this node with the pods that wrote them.

use super::State;
use crate::assigned::paths;
use objects::views::Pod;
use objects::{Timestamp, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// In the log directory of a deleted pod: its name, namespace, labels, creation time and workload.
const MARKER: &str = "deleted.json";
/// Of all deleted pods together. The namespace that has the most loses its oldest.
const PODS_MAX: u64 = 2_000;
const BYTES_MAX: u64 = 1 << 30;
/// The logs also take at most this part of the disk.
const DISK_SHARE: u64 = 20;
/// A task that runs every minute must not push out the logs of the other workloads of its namespace.
const WORKLOAD_PODS_MAX: usize = 200;
/// Without a start time, a search or the shipping of logs includes the pods that were deleted this recently.
pub(super) const RECENT: Duration = Duration::from_secs(15 * 60);

/// What is known of a deleted pod's logs. They no longer change, so this is read once.
#[derive(Clone)]
pub(super) struct Retained {
    pod: Arc<Value>,
    deleted: SystemTime,
    bytes: u64,
}

impl Retained {
    fn age(&self) -> Duration {
        self.deleted.elapsed().unwrap_or_else(|early| early.duration())
    }

    fn namespace(&self) -> &str {
        Pod::of(&self.pod).namespace()
    }
}

fn identity(pod: Pod) -> Value {
    json!({"workload": objects::workload_name::of(pod).to_string(), "metadata": {
        "namespace": pod.namespace(),
        "name": pod.name(),
        "labels": pod.metadata().labels(),
        "creationTimestamp": pod.metadata().creation_timestamp().map(Timestamp::rfc3339),
    }})
}

pub(crate) fn is_retained(dir: &Path) -> bool {
    dir.join(MARKER).exists()
}

/// Marks the logs of a deleted pod. Returns `false` if they must be removed now.
pub(crate) fn retain(state: &State, pod: Pod) -> bool {
    let dir = paths::log_dir(&state.options.dir, pod.uid());
    !state.options.logs.retention.is_zero()
        && (is_retained(&dir) || runtime::files::replace(&dir.join(MARKER), identity(pod).to_string()).is_ok())
}

fn children(dir: &Path) -> impl Iterator<Item = (String, PathBuf)> + use<> {
    std::fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path())))
}

/// The log of one attempt at a container.
pub(super) struct Log {
    pub(super) pod: Arc<Value>,
    pub(super) container: String,
    pub(super) path: PathBuf,
}

/// `None` unless the pod's logs are marked.
fn retained(state: &State, uid: &str) -> Option<Retained> {
    if let Some(known) = state.retained.lock().get(uid) {
        return Some(known.clone());
    }
    let logs = paths::logs_dir(&state.options.dir);
    let marker = logs.join(uid).join(MARKER);
    let deleted = marker.metadata().ok()?.modified().ok()?;
    // A damaged marker selects nothing, and its logs still expire.
    let pod = serde_json::from_slice(&std::fs::read(marker).ok()?).unwrap_or_default();
    // The final dot follows the link to the host's log directory.
    let bytes = crate::volumes::usage::total(&logs, &[format!("{uid}/.")]).unsigned_abs();
    let found = Retained { pod: Arc::new(pod), deleted, bytes };
    state.retained.lock().insert(uid.into(), found.clone());
    Some(found)
}

/// Of the deleted pods, it includes those that are at most `age_max` gone.
pub(super) fn all(state: &State, age_max: Duration, is_wanted: impl Fn(&Value) -> bool) -> Vec<Log> {
    let mut logs = Vec::new();
    for (uid, dir) in children(&paths::logs_dir(&state.options.dir)) {
        let live = state.pods.lock().get(&uid).map(|pod| Arc::new(identity(Pod::of(&pod.borrow().pod))));
        let deleted = || Some(retained(state, &uid).filter(|one| one.age() <= age_max)?.pod);
        let Some(pod) = live.or_else(deleted).filter(|pod| is_wanted(pod)) else { continue };
        for (container, dir) in children(&dir) {
            // The current file is briefly absent during a rotation.
            let attempts: BTreeSet<u32> =
                children(&dir).filter_map(|(name, _)| name.split_once(".log")?.0.parse().ok()).collect();
            logs.extend(attempts.into_iter().map(|attempt| Log {
                pod: pod.clone(),
                container: container.clone(),
                path: dir.join(format!("{attempt}.log")),
            }));
        }
    }
    logs
}

/// Removes retained logs that are older than `age_max` or beyond the bounds. Returns whether there were any.
pub(crate) async fn expire(state: &Arc<State>, age_max: Duration) -> bool {
    let state = state.clone();
    crate::tasks::off_thread(move || remove_expired(&state, age_max)).await.unwrap_or(false)
}

/// The positions of the logs to remove. `all` has the oldest first.
fn surplus(all: &[&Retained], age_max: Duration, bytes_max: u64) -> Vec<usize> {
    let mut n_newer: BTreeMap<&str, usize> = BTreeMap::new();
    let mut removed = Vec::new();
    let mut kept = Vec::new();
    for (position, one) in all.iter().enumerate().rev() {
        let workload = one.pod.get("workload").and_then(Value::as_str);
        let n_of_workload = n_newer.entry(workload.unwrap_or(one.namespace())).or_default();
        *n_of_workload += 1;
        let is_surplus = one.age() >= age_max || *n_of_workload > WORKLOAD_PODS_MAX;
        if is_surplus { &mut removed } else { &mut kept }.push(position);
    }
    kept.reverse();
    let weighed = |weigh: &dyn Fn(&Retained) -> u64, limit| {
        stdx::excess::of_largest(kept.iter().map(|position| (all[*position].namespace(), weigh(all[*position]))), limit)
    };
    let excess = [weighed(&|_| 1, PODS_MAX), weighed(&|one| one.bytes.min(bytes_max + 1), bytes_max)].concat();
    removed.extend(excess.into_iter().map(|position| kept[position]));
    removed
}

fn remove_expired(state: &State, age_max: Duration) -> bool {
    let logs = paths::logs_dir(&state.options.dir);
    // A pod can come back with a restored backup.
    let is_over =
        |uid: &str| state.pods.lock().get(uid).is_none_or(|pod| pod.borrow().stopped || pod.borrow().evicted.is_some());
    let uids = BTreeSet::from_iter(children(&logs).map(|(uid, _)| uid).filter(|uid| is_over(uid)));
    state.retained.lock().retain(|uid, _| uids.contains(uid));
    let mut all = Vec::from_iter(uids.iter().filter_map(|uid| Some((uid, retained(state, uid)?))));
    all.sort_by_cached_key(|(_, one)| std::cmp::Reverse(one.age()));
    let bytes_max = match state.options.node.machine.disk_bytes.unsigned_abs() / DISK_SHARE {
        0 => BYTES_MAX,
        share => share.min(BYTES_MAX),
    };
    let removed = surplus(&Vec::from_iter(all.iter().map(|(_, one)| one)), age_max, bytes_max);
    removed.into_iter().filter(|position| runtime::host_logs::remove(&logs.join(all[*position].0)).is_ok()).count() > 0
}

pub(crate) async fn keep(state: &Arc<State>) {
    const CHECK_EVERY: Duration = Duration::from_secs(10);
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        expire(state, state.options.logs.retention).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frequent_task_or_a_large_log_displaces_only_its_own() {
        let pod = |namespace: &str, workload: &str, bytes: u64, age_s: u64| Retained {
            pod: Arc::new(json!({"workload": workload, "metadata": {"namespace": namespace}})),
            deleted: SystemTime::now() - Duration::from_secs(age_s),
            bytes,
        };
        let mut all = vec![pod("a", "expired", 1, 9_000), pod("a", "web", 1, 900), pod("b", "loud", 5_000, 800)];
        all.extend((0..=WORKLOAD_PODS_MAX).map(|_| pod("a", "task", 1, 10)));
        let mut removed = surplus(&Vec::from_iter(&all), Duration::from_secs(3_600), 1_000);
        removed.sort_unstable();
        assert_eq!(removed, [0, 2, 3]);
    }
}
