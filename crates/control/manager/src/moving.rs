//! Runs the mover of volumes on the leader, and performs the evictions and the pulls that it asks for.

use crate::Meter;
use crate::plans::Prepared;
use crate::proposals::{End, propose, transaction};
use front::Front;
use front::image_trials::{self, Image};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use objects::views::Pod;
use objects::{Event, json};
use state::LeaderId;
use std::collections::BTreeSet;
use std::time::Duration;
use stdx::contain::{self, Unit};
use tokio::task::JoinSet;
use tokio::time::Instant;
use volume_mover::{Eviction, Mover, Pull, Round};

/// For changes of pods, nodes and budgets, and for time itself.
const TICK: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// The rounds take at most a fifth of a core.
const PAUSE_PER_WORK: u32 = 4;

/// Returns the pod's UID once it may be tried again.
async fn evict(front: &Front, leader: LeaderId, Eviction { pod, claim }: Eviction) -> String {
    if let Err(status) = crate::placements::evict(front, &pod).await
        && ![404, 409].contains(&status.code)
    {
        let event = Event::warning("FailedEviction", format!("Pod {}: {}", pod.key.name, status.message));
        let event = {
            let view = front.store.view();
            view.get(&claim).map(|claim| controllers::event(&view, claim, volume_mover::COMPONENT, event, front.now()))
        };
        if let Some(txn) = event.and_then(|event| transaction(front, event).ok().flatten()) {
            drop(propose(front, leader, txn).await);
        }
        tokio::time::sleep(TICK).await;
    }
    pod.header.uid.to_string()
}

/// The worker's trial reads the first container of a pod.
async fn pull_image(front: &Front, pull: &Pull) -> Result<(), String> {
    let order = {
        let view = front.store.view();
        let pushed = objects::images::by_pushed_name(&pull.image, &pull.pod.key.namespace, &view);
        let image = pushed.map_err(|error| error.to_string())?.unwrap_or_else(|| pull.image.clone());
        let mut pod = pull.pod.value();
        Pod::edit(&mut pod).spec().containers().set(json!([{"image": image, "imagePullPolicy": pull.policy}]));
        image_trials::order(&pod, &view)
    };
    match image_trials::ask_worker(front, &pull.node, order).await? {
        Image::Failure(why) | Image::Unchecked(why) => Err(why),
        Image::Pulled(_) | Image::BuiltIn(_) => Ok(()),
    }
}

/// A model of a large cluster takes seconds, so this does not run on the controllers' thread.
async fn decide(front: &Front, mut mover: Mover) -> (Mover, Round) {
    let (view, now) = (front.store.view(), front.now());
    let deciding = move || {
        let round = mover.round(&view, now);
        (mover, round)
    };
    let decided = tokio::task::spawn_blocking(|| contain::run(Unit::Reconcile, deciding)).await;
    decided.ok().and_then(Result::ok).unwrap_or_default()
}

/// Returns when another leader is in office. Every write has its preconditions, so an unknown outcome needs no care.
pub(crate) async fn run(front: &Front, leader: LeaderId, meter: Meter) {
    let (mut mover, mut watched) = (Mover::default(), volume_mover::KINDS.map(|kind| front.store.watch(kind)));
    let (mut evicting, mut evictions) = (BTreeSet::new(), FuturesUnordered::<BoxFuture<String>>::new());
    let mut pulls = JoinSet::new();
    loop {
        while let Some(Ok((pull, result))) = pulls.try_join_next() {
            mover.record_pull(pull, result, front.now());
        }
        watched.iter_mut().for_each(|changes| changes.mark_unchanged());
        let (has_work, mut pause) = (mover.sync(&front.store.view()), PAUSE_MIN);
        if has_work {
            let started = Instant::now();
            let round;
            (mover, round) = decide(front, mover).await;
            pause = pause.max(started.elapsed() * PAUSE_PER_WORK);
            let due = round.evictions.into_iter().filter(|one| evicting.insert(one.pod.header.uid.to_string()));
            evictions.extend(due.map(|eviction| evict(front, leader, eviction).boxed()));
            for pull in round.pulls {
                let front = front.clone();
                pulls.spawn(async move {
                    let result = contain::future(Unit::Task, Box::pin(pull_image(&front, &pull))).await;
                    (pull, result.unwrap_or_else(|panic| Err(panic.to_string())))
                });
            }
            let writing = Prepared::of(front, round.actions).carry_out(front, leader, (meter, None));
            match while_evicting(writing, &mut evictions, &mut evicting).await.0 {
                Err(error) if error.end() == Some(End::Deposed) => return,
                Err(error) => tracing::debug!(%error, "a step of a move was not written"),
                Ok(()) => {}
            }
        }
        let waiting = async {
            tokio::time::sleep(pause).await;
            tokio::select! {
                biased;
                is_open = crate::placing::changed(&mut watched) => is_open,
                () = tokio::time::sleep(TICK), if has_work => true,
            }
        };
        if !while_evicting(waiting, &mut evictions, &mut evicting).await {
            return;
        }
    }
}

async fn while_evicting<T>(
    work: impl Future<Output = T>,
    evictions: &mut FuturesUnordered<BoxFuture<'_, String>>,
    evicting: &mut BTreeSet<String>,
) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            biased;
            Some(uid) = evictions.next() => drop(evicting.remove(&uid)),
            value = &mut work => return value,
        }
    }
}
