//! Proposes the writes that draw on a namespace's quotas, one batch at a time.

use crate::protection::Gates;
use crate::{Front, REVISION_PATIENCE};
use api::quota::{Batch, Charged, Specs};
use fairness::Batcher;
use futures::future::{Either, join_all};
use objects::registry;
use parking_lot::Mutex;
use state::{LeaderId, Outcome, Refusal, Txn, View};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot::{self, error::TryRecvError};

/// A batch that conflicts with another master's is built again this often, before its writes are admitted again.
const CONFLICTS_MAX: usize = 8;

type Proposed = Result<Outcome, store::Error>;

/// By namespace.
pub(crate) struct Quotas {
    turns: Gates,
    batchers: Mutex<BTreeMap<String, Arc<Batcher<Write>>>>,
}

/// An admitted write. One that draws on quotas holds no copy of them while it waits.
pub(crate) enum Proposal {
    Plain(Txn),
    Charged(Charged),
}

struct Write {
    charged: Charged,
    result: oneshot::Sender<Proposed>,
}

impl Quotas {
    pub(crate) fn new() -> Quotas {
        Quotas { turns: Gates::new(1), batchers: Mutex::default() }
    }

    fn batcher(&self, namespace: &str) -> Arc<Batcher<Write>> {
        let mut batchers = self.batchers.lock();
        if let Some(batcher) = batchers.get(namespace) {
            return batcher.clone();
        }
        batchers.retain(|_, batcher| Arc::strong_count(batcher) > 1 || !batcher.is_idle());
        batchers.entry(namespace.into()).or_default().clone()
    }
}

impl Proposal {
    /// `view` is the one that admitted the transaction.
    pub(crate) fn of(txn: Txn, view: &View) -> Proposal {
        Charged::of(&txn, view).map_or(Proposal::Plain(txn), Proposal::Charged)
    }
}

impl Write {
    fn finish(self, result: Proposed) {
        // The request may have been cancelled.
        drop(self.result.send(result));
    }

    fn causes(&self, refusal: &Refusal) -> bool {
        let (Refusal::AlreadyExists(key) | Refusal::NotFound(key) | Refusal::Conflict(key)) = refusal else {
            return false;
        };
        self.charged.txn.ops.iter().any(|op| op.key() == key)
    }
}

fn interrupted<E>(_: E) -> Proposed {
    Err(store::Error::Unknown("the request that carried its batch was cancelled".into()))
}

impl Front {
    /// Proposes a request's write. If it draws on quotas, the first waiting request of the namespace proposes for all.
    pub(crate) async fn propose(&self, proposal: Proposal) -> Proposed {
        match proposal {
            Proposal::Charged(charged) => Box::pin(self.propose_in_batch(charged)).await,
            Proposal::Plain(txn) => self.store.propose(txn).await,
        }
    }

    async fn propose_in_batch(&self, charged: Charged) -> Proposed {
        let (namespace, n_bytes) = (charged.quota().namespace.clone(), charged.txn.object_bytes());
        let (batcher, (result, mut receiver)) = (self.services.quotas.batcher(&namespace), oneshot::channel());
        let _outstanding = batcher.push(Write { charged, result }, n_bytes);
        let _turn = tokio::select! {
            biased;
            result = &mut receiver => return result.unwrap_or_else(interrupted),
            turn = self.services.quotas.turns.wait(&namespace) => turn,
        };
        loop {
            match receiver.try_recv() {
                Err(TryRecvError::Empty) => self.commit(batcher.next().await, None).await,
                result => return result.unwrap_or_else(interrupted),
            }
        }
    }

    /// Proposes the writes of a controller's plan, which can draw on quotas. The results are in their order.
    /// `specs` are the namespace's quotas from before the admission of the first.
    pub async fn propose_charged_as(&self, leader: LeaderId, txns: Vec<Txn>, specs: &Specs) -> Vec<Proposed> {
        let view = self.store.view();
        if let Some(quota) = specs.changed(&view) {
            return vec![Ok(Outcome::Refused(Refusal::Conflict(quota.clone()))); txns.len()];
        }
        let (mut writes, mut results) = (Vec::new(), Vec::new());
        for txn in txns {
            let Some(charged) = Charged::of(&txn, &view) else {
                results.push(Either::Left(self.store.propose_as(leader, txn)));
                continue;
            };
            let (result, receiver) = oneshot::channel();
            writes.push(Write { charged, result });
            results.push(Either::Right(async { receiver.await.unwrap_or_else(interrupted) }));
        }
        drop(view);
        if let Some(first) = writes.first() {
            let _turn = self.services.quotas.turns.wait(&first.charged.quota().namespace).await;
            self.commit(writes, Some(leader)).await;
        }
        join_all(results).await
    }

    /// Takes the writes of the next transaction out of `waiting`.
    fn next_batch(&self, waiting: &mut Vec<Write>) -> (Txn, Vec<Write>) {
        let view = self.store.view();
        let (mut batch, mut members) = (Batch::new(&view), Vec::new());
        for write in std::mem::take(waiting) {
            if batch.add(&write.charged) {
                members.push(write);
            } else if members.is_empty() {
                let conflict = Refusal::Conflict(write.charged.quota().clone());
                write.finish(Ok(Outcome::Refused(conflict)));
            } else {
                waiting.push(write);
            }
        }
        (batch.into_txn(), members)
    }

    /// Gives each write its result. The caller holds the namespace's turn.
    async fn commit(&self, mut waiting: Vec<Write>, leader: Option<LeaderId>) {
        let mut n_conflicts = 0;
        loop {
            let (txn, mut members) = self.next_batch(&mut waiting);
            let proposed = match leader {
                _ if members.is_empty() => return,
                Some(leader) => self.store.propose_as(leader, txn).await,
                None => self.store.propose(txn).await,
            };
            // The next batch needs a view that has the result of this one.
            let caught_up = match proposed {
                Ok(Outcome::Applied(revisions)) => {
                    let mut own = revisions.iter().copied();
                    for write in members {
                        let outcome = Outcome::Applied(own.by_ref().take(write.charged.txn.ops.len()).collect());
                        write.finish(Ok(outcome));
                    }
                    self.store
                        .view_since(revisions.last().copied().unwrap_or_default(), REVISION_PATIENCE)
                        .await
                        .map(drop)
                }
                Ok(Outcome::Refused(Refusal::Conflict(key)))
                    if key.kind == registry::RESOURCE_QUOTA && n_conflicts < CONFLICTS_MAX =>
                {
                    n_conflicts += 1;
                    waiting.splice(..0, members);
                    self.store.read().await.map(drop)
                }
                Ok(Outcome::Refused(refusal))
                    if let Some(cause) = members.iter().position(|write| write.causes(&refusal)) =>
                {
                    members.remove(cause).finish(Ok(Outcome::Refused(refusal)));
                    waiting.splice(..0, members);
                    Ok(())
                }
                failed => {
                    members.into_iter().for_each(|write| write.finish(failed.clone()));
                    failed.map(drop)
                }
            };
            if let Err(store::Error::Unavailable(why) | store::Error::Unknown(why)) = caught_up {
                return waiting.into_iter().for_each(|write| write.finish(Err(store::Error::Unavailable(why.clone()))));
            }
        }
    }
}
