//! Proposals and linearizable reads: tried with one leader after the other until one answers or the time is over.

use super::backlog::{COMMIT_TIME, is_large};
use super::pacing::{Proposal, Source, result_of};
use super::{Attempt, Inner, attempt};
use crate::types::{Command, LogId};
use async_trait::async_trait;
use futures::StreamExt;
use state::{Outcome, Refusal, RequestId, Txn};
use std::sync::atomic::Ordering;
use std::time::Duration;
use store::{Error as StoreError, Leadership, Proposer, Route};
use tokio::sync::{oneshot, watch};

/// A write or read that has not been answered by then fails: a healthy failover takes 0.35 s, and a
/// cluster without a quorum must say so within 2 s.
pub(super) const DEADLINE: Duration = Duration::from_millis(1800);
/// Proposals in flight from this master; well inside the deduplication window.
pub(super) const IN_FLIGHT_MAX: usize = 1024;
/// One try is given up after this, so that a leader that died with our request does not hold it for
/// the whole deadline: the next leader answers the retry.
pub(crate) const TRY: Duration = Duration::from_millis(600);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
const REPLACED: &str = "the leader was replaced before it responded";

impl Inner {
    fn encode(&self, txn: Txn, route: Route) -> Command {
        if route == Route::Here { Command::compact(&txn) } else { Command::new(&txn) }
    }

    /// Appends a follower's batch at once, and returns its results within `DEADLINE`. An unreadable transaction is
    /// rejected alone.
    pub(super) async fn propose_batch_here(&self, txns: &[bytes::Bytes]) -> Vec<Attempt> {
        let until = tokio::time::Instant::now() + DEADLINE;
        let (mut batch, mut receivers) = (Vec::new(), Vec::new());
        for txn in txns {
            let (result, receiver) = oneshot::channel();
            receivers.push(receiver);
            match Command::from_peer(txn) {
                Ok(command) => batch.push(Proposal { command, source: Source::Peer, result }),
                Err(error) => drop(result.send(Attempt::Done(Outcome::Refused(Refusal::Malformed(error.to_string()))))),
            }
        }
        self.append(batch).await;
        attempt::in_time(futures::stream::iter(receivers).then(result_of).boxed(), txns.len(), until).await
    }

    /// Makes one attempt within `left`. It keeps waiting for the same leader, at which a second entry would commit later.
    async fn attempt(&self, command: &Command, source: Source, mut left: Duration) -> Attempt {
        let leadership = self.leadership.borrow().clone();
        let mut attempt = std::pin::pin!(async {
            tokio::select! {
                biased;
                attempt = self.propose_paced(command.clone(), source) => attempt,
                () = self.replaced(&leadership), if source == Source::Request => Attempt::Unknown(REPLACED.into()),
            }
        });
        loop {
            if let Ok(attempt) = tokio::time::timeout(left.min(TRY), &mut attempt).await {
                return attempt;
            }
            left = left.saturating_sub(TRY);
            if left.is_zero() || *self.leadership.borrow() != leadership {
                return Attempt::Unknown("the leader did not respond in time".into());
            }
        }
    }

    /// Returns a moment after another master than that of `before` has become leader. One that has handed over responds
    /// within that moment, and one whose host is dead never does.
    async fn replaced(&self, before: &Leadership) {
        let is_another =
            |now: &Leadership| now.term > before.term && now.leader.is_some() && now.leader != before.leader;
        drop(self.leadership.subscribe().wait_for(is_another).await);
        tokio::time::sleep(RETRY_PAUSE).await;
    }

    /// Makes one attempt, which ends when its leader is replaced.
    async fn read_index(&self, patience: Duration) -> Result<u64, String> {
        let leadership = self.leadership.borrow().clone();
        tokio::select! {
            biased;
            index = self.read_index_once(patience) => index,
            () = self.replaced(&leadership) => Err(REPLACED.into()),
        }
    }

    /// Waits for news of a leader, or a moment: whichever comes first.
    async fn settle(&self, pause: Duration) {
        let mut leadership = self.leadership.subscribe();
        leadership.mark_unchanged();
        let news = tokio::time::timeout(pause, leadership.changed());
        let _: Result<_, tokio::time::error::Elapsed> = news.await;
    }
}

#[async_trait]
impl Proposer for Inner {
    async fn propose(&self, txn: Txn, route: Route) -> Result<Outcome, StoreError> {
        let started = tokio::time::Instant::now();
        let _permit = self.in_flight.acquire().await.expect("the semaphore is never closed");
        let seq = self.next_seq.fetch_add(1, Ordering::Relaxed);
        let request = Some(RequestId { incarnation: self.incarnation, seq });
        let command = self.encode(Txn { request, stamp: (self.clock)(), ..txn }, route);
        if let Err(error) = command.fits() {
            return Ok(Outcome::Refused(Refusal::Malformed(error.to_string())));
        }
        let source = if route == Route::Here { Source::Manager } else { Source::Request };
        // A large write that is appended too late only delays the others.
        let time_needed = if is_large(command.size()) { COMMIT_TIME } else { Duration::ZERO };
        let mut ambiguous = None;
        let mut why = String::from("timed out before the first attempt");
        loop {
            let left = DEADLINE.saturating_sub(started.elapsed());
            if left <= time_needed {
                return Err(match ambiguous {
                    Some(why) => StoreError::Unknown(why),
                    None => StoreError::Unavailable(why),
                });
            }
            match self.attempt(&command, source, left).await {
                Attempt::Done(outcome) => return Ok(outcome),
                Attempt::NotAppended(reason) if route == Route::Here && ambiguous.is_none() => {
                    return Err(StoreError::Unavailable(reason));
                }
                Attempt::NotAppended(reason) => why = reason,
                Attempt::Unknown(reason) => ambiguous = Some(reason),
            }
            // Forwarding a large write again takes the leader's time, even if it is rejected.
            let pause = RETRY_PAUSE * (1 + command.size() as u32 / (32 << 10)).min(10);
            self.settle(pause.min(DEADLINE.saturating_sub(started.elapsed()))).await;
        }
    }

    async fn read_barrier(&self) -> Result<(), StoreError> {
        let started = tokio::time::Instant::now();
        let mut why = String::new();
        // Any index that was confirmed since the read began will do. One may never come: that of a new leader's first
        // entry, when the leader died before anybody else had it.
        let mut needed = u64::MAX;
        loop {
            let left = DEADLINE.saturating_sub(started.elapsed());
            if left.is_zero() {
                return Err(StoreError::Unavailable(why));
            }
            let patience = left.min(TRY);
            match tokio::time::timeout(patience, self.read_index(patience)).await {
                Ok(Ok(index)) => {
                    needed = needed.min(index);
                    let mut applied = self.machine.applied();
                    let reached =
                        applied.wait_for(|log_id: &Option<LogId>| log_id.is_some_and(|id| id.index >= needed));
                    let left = DEADLINE.saturating_sub(started.elapsed()).min(TRY);
                    match tokio::time::timeout(left, reached).await {
                        Ok(Ok(_)) => return Ok(()),
                        Ok(Err(_)) => return Err(StoreError::Unavailable("this master is stopping".into())),
                        Err(_) => why = "this master lags behind the leader".into(),
                    }
                }
                Ok(Err(reason)) => why = reason,
                Err(_) => why = "the leader did not respond in time".into(),
            }
            self.settle(RETRY_PAUSE).await;
        }
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }
}
