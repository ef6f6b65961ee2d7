//! The manager's steps without its loops, for the cost gate and the golden record. The store must apply at once.

use crate::plans::Prepared;
use crate::proposals::propose_all;
use crate::{Meter, bootstrap, placements};
use controllers::Action;
use front::Front;
use objects::Key;
use state::LeaderId;

/// Creates the objects that a new cluster starts with. Returns whether all were stored.
pub async fn bootstrap(front: &Front, leader: LeaderId) -> bool {
    bootstrap::ensure(front, leader).await.is_ok()
}

/// Admits and proposes the actions of a plan. Returns whether all were applied.
pub async fn carry_out(front: &Front, leader: LeaderId, actions: Vec<Action>) -> bool {
    let (result, _) = Prepared::of(front, actions).carry_out(front, leader, (Meter::ThreadClock, None)).await;
    result.is_ok()
}

/// Binds each pod to its node. Returns whether all were bound.
pub async fn bind(front: &Front, leader: LeaderId, placements: &[(Key, String)]) -> bool {
    let view = front.store.view();
    let txns = placements.chunks(1).map(|one| placements::bindings(front, &view, one)).collect();
    drop(view);
    propose_all(front, leader, txns).await.iter().all(Result::is_ok)
}
