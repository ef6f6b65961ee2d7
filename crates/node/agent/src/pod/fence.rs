//! Keeps the leases of pods with `balsa.dev/fence-after`. `objects::fence` describes the protocol.

use crate::assigned::Pods;
use crate::assigned::assignment::Assignment;
use crate::{Base, Options, Worlds};
use objects::fence;
use objects::views::Pod;
use parking_lot::Mutex;
use protos::dispatch as pb;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The leases of the pods on this worker.
pub(crate) struct State {
    options: Arc<Options>,
    pods: Arc<Pods>,
    worlds: Worlds,
    /// The expiry time of each lease that the guard is known to enforce, by pod UID.
    pub(crate) leases: Mutex<BTreeMap<String, i64>>,
    /// Held while leases are read and written back.
    pub(crate) renewing: Mutex<()>,
    pub(crate) renewed: watch::Sender<()>,
}

impl State {
    pub(crate) fn new(Base { options, pods, worlds }: Base) -> State {
        State {
            leases: Mutex::default(),
            renewing: Mutex::default(),
            renewed: watch::Sender::default(),
            options,
            pods,
            worlds,
        }
    }
}

const CHECK_EVERY: Duration = Duration::from_secs(1);

/// A pod on a local volume is never moved, so killing it would gain nothing.
fn period_ms(assignment: &Assignment) -> Option<i64> {
    let period_ms = fence::period_ms(Pod::of(&assignment.pod))?;
    if assignment.is_pinned() { None } else { Some(period_ms) }
}

/// The lease period of each guarded pod, by UID.
fn periods(state: &State) -> BTreeMap<String, i64> {
    state.pods.lock().iter().filter_map(|(uid, pod)| Some((uid.clone(), period_ms(&pod.borrow())?))).collect()
}

fn set(state: &State, uid: &str, until_ms: i64) {
    let Some(guard) = &state.options.guard else { return };
    match guard.set(uid, until_ms) {
        Ok(()) => drop(state.leases.lock().insert(uid.into(), until_ms)),
        Err(error) => {
            state.leases.lock().remove(uid);
            tracing::warn!(%error, pod = uid, "failed to update the lease of a pod");
        }
    }
}

/// Whether the pod needs no lease, or has one that is valid.
pub(crate) fn may_start(state: &State, assignment: &Assignment) -> bool {
    let Some(guard) = &state.options.guard else { return true };
    if period_ms(assignment).is_none() {
        return true;
    }
    state.leases.lock().get(&assignment.uid()).is_some_and(|until_ms| guard.now_ms() < *until_ms)
}

/// The request to send with a heartbeat, if any pod is guarded.
pub(crate) fn request(state: &State) -> Option<pb::Renew> {
    let guard = state.options.guard.as_ref()?;
    if periods(state).is_empty() {
        return None;
    }
    Some(pb::Renew { sent_ms: guard.now_ms() })
}

pub(crate) fn renew(state: &State, renewal: &pb::Renewal) {
    let Some(guard) = &state.options.guard else { return };
    // The renewed time is valid even if the stored one is unknown.
    let (_writing, leases) = (state.renewing.lock(), guard.leases().unwrap_or_default());
    for (uid, period_ms) in periods(state).iter().filter(|(uid, _)| renewal.uids.contains(uid)) {
        set(state, uid, leases.get(uid).copied().unwrap_or(0).max(renewal.sent_ms + period_ms));
    }
    state.renewed.send_replace(());
}

/// Keeps the guard running, and removes the leases that are no longer needed. `started_ms` is when this worker started.
pub(crate) async fn keep(state: &State, started_ms: i64) {
    let Some(guard) = &state.options.guard else { return std::future::pending().await };
    loop {
        let periods = periods(state);
        let runs = |uid: &str| state.worlds.borrow().iter().any(|sandbox| sandbox.uid == uid);
        if let (_writing, Ok(leases)) = (state.renewing.lock(), guard.leases()) {
            for (uid, period_ms) in &periods {
                match leases.get(uid) {
                    Some(until_ms) => set(state, uid, *until_ms),
                    // A worker without a guard started this pod. No leader can have fenced it before this worker's hello.
                    None if runs(uid) => set(state, uid, started_ms + period_ms),
                    None => {}
                }
            }
            let is_pinned = |uid: &str| {
                state.pods.lock().get(uid).is_some_and(|pod| fence::period_ms(Pod::of(&pod.borrow().pod)).is_some())
            };
            for uid in leases.keys().filter(|uid| !periods.contains_key(*uid) && (is_pinned(uid) || !runs(uid))) {
                guard.clear(uid);
                state.leases.lock().remove(uid);
            }
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}
