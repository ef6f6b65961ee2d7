//! From actions to proposals: many operations in each, fenced with the leader id they were made under.

use api::{Context as ApiContext, Responses, Stop};
use controllers::Action;
use front::Front;
use front::protection::{Writer, check_size};
use futures::StreamExt;
use futures::future::join_all;
use objects::{Key, Timestamp};
use state::{LeaderId, Outcome, Refusal, Txn};
use std::collections::BTreeSet;
use stdx::contain::{self, Unit};

/// Operations in one proposal, and their bytes: 1 MiB is appended and replicated in a few ms.
const OPS_MAX: usize = 128;
const BYTES_MAX: usize = 1 << 20;
/// Proposals in flight at once; group commit makes them share syncs.
const IN_FLIGHT_MAX: usize = 16;

#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The world had changed, or the leader has: look again.
    #[error("the plan was rejected: {0:?}")]
    Refused(Refusal),
    #[error(transparent)]
    Store(#[from] store::Error),
    #[error("the API rejected the request: {0}")]
    Admission(#[from] objects::Status),
}

/// Why the manager puts all its work down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// Another leader is in office: nothing of this one's holds any more.
    Deposed,
    /// Something was proposed that may be applied yet: whoever looks before it is would do it twice.
    Unsure,
}

impl Failure {
    /// Whether all work ends with it.
    pub(crate) fn end(&self) -> Option<End> {
        match self {
            Failure::Refused(Refusal::Fenced) => Some(End::Deposed),
            Failure::Store(store::Error::Unknown(_)) => Some(End::Unsure),
            Failure::Refused(_) | Failure::Store(store::Error::Unavailable(_)) | Failure::Admission(_) => None,
        }
    }

    /// Another leader is in office: nothing of this one's holds any more.
    pub(crate) fn is_fence(&self) -> bool {
        matches!(self, Failure::Refused(Refusal::Fenced))
    }
}

pub(crate) async fn propose(front: &Front, leader: LeaderId, txn: Txn) -> Result<(), Failure> {
    applied(front.store.propose_as(leader, txn).await?)
}

pub(crate) fn applied(outcome: Outcome) -> Result<(), Failure> {
    match outcome {
        Outcome::Applied(_) => Ok(()),
        Outcome::Refused(refusal) => Err(Failure::Refused(refusal)),
    }
}

/// Packs transactions that may share a proposal: no key twice, and not too much.
fn pack(txns: Vec<Txn>) -> Vec<Vec<Txn>> {
    let mut batches: Vec<Vec<Txn>> = Vec::new();
    let (mut keys, mut ops, mut bytes): (BTreeSet<Key>, usize, usize) = Default::default();
    for txn in txns {
        let (n_ops, size) = (txn.ops.len(), txn.object_bytes());
        let clashes = txn.ops.iter().any(|op| keys.contains(op.key()));
        if batches.is_empty() || clashes || ops + n_ops > OPS_MAX || bytes + size > BYTES_MAX {
            batches.push(Vec::new());
            (keys, ops, bytes) = Default::default();
        }
        keys.extend(txn.ops.iter().map(|op| op.key().clone()));
        (ops, bytes) = (ops + n_ops, bytes + size);
        batches.last_mut().expect("one was just made").push(txn);
    }
    batches
}

/// Proposes several as one; when that is refused, each for itself, so that one stale one does not
/// hold the others up.
async fn propose_batch(front: &Front, leader: LeaderId, txns: Vec<Txn>) -> Vec<Result<(), Failure>> {
    let together = Txn {
        ops: txns.iter().flat_map(|txn| txn.ops.clone()).collect(),
        checks: txns.iter().flat_map(|txn| txn.checks.clone()).collect(),
        ..Txn::default()
    };
    let result = propose(front, leader, together).await;
    match result {
        Err(Failure::Refused(refusal)) if txns.len() > 1 && refusal != Refusal::Fenced => {
            join_all(txns.into_iter().map(|txn| propose(front, leader, txn))).await
        }
        result => vec![result; txns.len()],
    }
}

/// Proposes all of them; the answers are in their order.
pub(crate) async fn propose_all(front: &Front, leader: LeaderId, txns: Vec<Txn>) -> Vec<Result<(), Failure>> {
    let batches = pack(txns).into_iter().map(|batch| propose_batch(front, leader, batch));
    let answers: Vec<Vec<_>> = futures::stream::iter(batches).buffered(IN_FLIGHT_MAX).collect().await;
    answers.into_iter().flatten().collect()
}

/// The transaction of an action, decided on the newest view with this time and seed; `None` when nothing is left to do.
pub(crate) fn decide(
    front: &Front,
    action: Action,
    (now, seed): (Timestamp, u64),
    responses: &Responses,
) -> Result<Option<Txn>, Stop> {
    let view = front.store.view();
    let context = &mut ApiContext { now, rng: &mut stdx::Rng::new(seed) };
    let decided = contain::run(Unit::Reconcile, || controllers::transaction(action, &view, context, responses));
    let txn = decided.map_err(|panic| objects::Status::internal(panic.to_string()))??;
    if let Some(txn) = &txn {
        check_size(txn, &view, front.services.limits.state_bytes, Writer::Controller)?;
    }
    Ok(txn)
}

/// The same for an action that calls no webhook.
pub(crate) fn transaction(front: &Front, action: Action) -> Result<Option<Txn>, Failure> {
    decide(front, action, front.draw(), &Responses::default()).map_err(|stop| match stop {
        Stop::Fail(status) => status.into(),
        Stop::Call(_) => objects::Status::internal("the action needs a webhook").into(),
    })
}
