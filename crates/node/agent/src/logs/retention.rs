//! Keeps the logs of deleted pods for a while, and lists all logs of this node with the pods that wrote them.

use super::State;
use crate::assigned::paths;
use objects::views::Pod;
use objects::{Timestamp, Value, json};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// In the log directory of a deleted pod: its name, namespace, labels and creation time.
const MARKER: &str = "deleted.json";
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// Of all deleted pods together. The namespace that has the most loses its oldest.
const PODS_MAX: u64 = 200;
const BYTES_MAX: u64 = 256 << 20;

fn identity(pod: Pod) -> Value {
    json!({"metadata": {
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
    pub(super) pod: Value,
    pub(super) container: String,
    pub(super) path: PathBuf,
}

pub(super) fn all(state: &State, is_wanted: impl Fn(&Value) -> bool) -> Vec<Log> {
    let mut logs = Vec::new();
    for (uid, dir) in children(&paths::logs_dir(&state.options.dir)) {
        let live = state.pods.lock().get(&uid).map(|pod| identity(Pod::of(&pod.borrow().pod)));
        let Some(pod) =
            live.or_else(|| serde_json::from_slice(&std::fs::read(dir.join(MARKER)).ok()?).ok()).filter(&is_wanted)
        else {
            continue;
        };
        for (container, dir) in children(&dir) {
            // The current file is briefly absent during a rotation.
            let attempts: std::collections::BTreeSet<u32> =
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

fn remove_expired(state: &State, age_max: Duration) -> bool {
    let logs = paths::logs_dir(&state.options.dir);
    let age = |dir: &Path| {
        Some(dir.join(MARKER).metadata().ok()?.modified().ok()?.elapsed().unwrap_or_else(|early| early.duration()))
    };
    let mut retained: Vec<(Duration, String)> =
        children(&logs).filter_map(|(uid, dir)| Some((age(&dir)?, uid))).collect();
    // A pod can come back with a restored backup.
    retained.retain(|(_, uid)| state.pods.lock().get(uid).is_none_or(|pod| pod.borrow().stopped));
    retained.sort_by(|a, b| b.cmp(a));
    let (expired, young) = retained.split_at(retained.partition_point(|(age, _)| *age >= age_max));
    let namespace = |uid: &str| {
        let pod: Value = serde_json::from_slice(&std::fs::read(logs.join(uid).join(MARKER)).ok()?).ok()?;
        Some(Pod::of(&pod).namespace().to_string())
    };
    let namespaces = Vec::from_iter(young.iter().map(|(_, uid)| namespace(uid).unwrap_or_default()));
    // The final dot follows the link to the host's log directory.
    let sizes = young.iter().map(|(_, uid)| crate::volumes::usage::total(&logs, &[format!("{uid}/.")]));
    let sizes = sizes.map(|size| size.unsigned_abs().min(BYTES_MAX + 1));
    let too_many = stdx::excess::of_largest(namespaces.iter().map(|namespace| (namespace.as_str(), 1)), PODS_MAX);
    let too_large = stdx::excess::of_largest(namespaces.iter().map(String::as_str).zip(sizes), BYTES_MAX);
    let removed = expired.iter().chain(too_many.into_iter().chain(too_large).map(|position| &young[position]));
    removed.filter(|(_, uid)| runtime::host_logs::remove(&logs.join(uid)).is_ok()).count() > 0
}

pub(crate) async fn keep(state: &Arc<State>) {
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        expire(state, state.options.logs.retention).await;
    }
}
