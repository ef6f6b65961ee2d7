//! Runs only on the leader: feeds the scheduler and the controllers, and carries their plans to the
//! store.
//!
//! Active while this master leads, has applied everything of earlier terms and hears from a quorum.
//! Every proposal is fenced with the leader id it was made under, so a stale leader's plans die with
//! it, however late they arrive. A proposal is answered once it is applied here: the next look at its
//! key sees it.

mod bootstrap;
pub mod control_plane;
mod lane;
mod meter;
mod moving;
mod panics;
mod placements;
mod placing;
mod plans;
mod proposals;
mod queue;
mod rations;
pub mod rehearsal;
mod slow;

#[cfg(test)]
mod tests;

pub use meter::Meter;
pub use placing::schedule;

use controllers::{Facts, Lane};
use front::Front;
use proposals::{End, propose};
use state::{LeaderId, Txn};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

/// Where the leader's facts come from: the sessions' heartbeats.
pub trait FactSource: Send + Sync + 'static {
    fn facts(&self) -> Facts;
    /// A new leader gives every node a full window.
    fn took_office(&self);
}

/// Where the controllers run, and how their cost is measured.
#[derive(Clone)]
pub struct Options {
    pub meter: Meter,
    /// The thread of the reserved lane.
    pub reserved: Handle,
}

/// Between two tries to make the cluster's own namespaces.
const BOOTSTRAP_PAUSE: Duration = Duration::from_millis(200);

/// Runs the controllers for ever: waits for leadership, works while it lasts.
pub async fn run(front: Front, facts: Arc<dyn FactSource>, options: Options) {
    let mut leadership = front.store.leadership();
    loop {
        let active = match leadership.wait_for(|now| now.active.is_some()).await {
            Ok(now) => now.active,
            Err(_) => return,
        };
        let Some(leader) = active else { continue };
        tracing::info!(term = leader.term, "became leader; starting the scheduler and controllers");
        facts.took_office();
        let mut watched = leadership.clone();
        let deposed = async { drop(watched.wait_for(|now| now.active != Some(leader)).await) };
        let work = async {
            lead(&front, &facts, leader, &options).await;
            // Another leader was met before it was heard of: nothing is left to do in this office.
            std::future::pending().await
        };
        tokio::select! {
            () = work => {}
            () = deposed => {}
        }
        tracing::info!(term = leader.term, "lost leadership; stopping the scheduler and controllers");
    }
}

/// Works until another leader is known to be in office.
async fn lead(front: &Front, facts: &Arc<dyn FactSource>, leader: LeaderId, options: &Options) {
    if settle(front, leader).await.is_err() {
        return;
    }
    while let Err(error) = bootstrap::ensure(front, leader).await {
        if error.is_fence() {
            return;
        }
        tracing::warn!(%error, "failed to create the system namespaces; retrying");
        tokio::time::sleep(BOOTSTRAP_PAUSE).await;
    }
    let work = |lane| keep_lane(front.clone(), facts.clone(), leader, lane, options.meter);
    // The task ends when the set is dropped.
    let mut reserved = JoinSet::new();
    reserved.spawn_on(work(Lane::Reserved), &options.reserved);
    tokio::select! {
        biased;
        ended = reserved.join_next() => {
            if let Some(Err(Ok(panic))) = ended.map(|ended| ended.map_err(|error| error.try_into_panic())) {
                std::panic::resume_unwind(panic);
            }
        }
        () = work(Lane::General) => {}
        () = moving::run(front, leader, options.meter) => {}
    }
}

/// A key belongs to one lane, so an unknown outcome does not concern the other lane.
async fn keep_lane(front: Front, facts: Arc<dyn FactSource>, leader: LeaderId, lane: Lane, meter: Meter) {
    while lane::run(&front, &*facts, leader, lane, meter).await == End::Unsure {
        tracing::info!(
            ?lane,
            "the outcome of a plan is unknown; all objects will be reconciled again once it is resolved"
        );
        if settle(&front, leader).await.is_err() {
            return;
        }
    }
}

/// Waits until all that this leader has proposed before is applied or void. It may have: this master
/// can lose sight of its quorum and find it again in the same term, and a proposal can outlive
/// its deadline. Entries are applied in their order, so that one of no effect answers for those before it.
async fn settle(front: &Front, leader: LeaderId) -> Result<(), End> {
    loop {
        match propose(front, leader, Txn::default()).await {
            Ok(()) => return Ok(()),
            Err(error) if error.is_fence() => return Err(End::Deposed),
            Err(error) => tracing::debug!(%error, "earlier plans are still pending"),
        }
        tokio::time::sleep(BOOTSTRAP_PAUSE).await;
    }
}
