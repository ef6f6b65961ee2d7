//! Replaces a leader whose process has exited, without waiting for the election timeout.
//!
//! The host of such a leader refuses connections, which that of a silent or slow leader does not. A firewall can refuse them
//! too, so a follower first asks the other voters to try. It stands for election only if a majority is refused.
//!
//! The question is a pre-vote with `leadership_transfer`, and the election is a transfer to the candidate itself. No voter
//! drops its lease, because openraft would not restore it for the rest of the term.

use super::Inner;
use crate::codec;
use crate::transport::{Lane, PeerReply, PeerRequest, TransportError};
use crate::types::{LogId, TypeConfig, Vote};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use protos::raft as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// A process closes its connections one after another, so the first calls can fail before one is refused.
const ATTEMPTS_MAX: u32 = 5;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(2);
/// The transport closes a connection whose greeting times out, so the caller gives up first.
const GREETING_TIMEOUT: Duration = Duration::from_secs(1);

/// Requests a check of the leader when it is dropped with the leader's stream of appends.
pub(super) struct CheckOnDrop(pub(super) Arc<Notify>);

impl Drop for CheckOnDrop {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

/// A voter's response to the question.
struct Ballot {
    is_granted: bool,
    last_log_id: Option<LogId>,
}

/// `configs` has two sets of voters during a membership change.
fn has_quorum(configs: &[BTreeSet<u64>], own: u64, ballots: &BTreeMap<u64, Ballot>) -> bool {
    let agrees = |id: &&u64| **id == own || ballots.get(id).is_some_and(|ballot| ballot.is_granted);
    configs.iter().all(|voters| 2 * voters.iter().filter(agrees).count() > voters.len())
}

/// Whether another voter goes first: the one with the longest log, and then with the highest ID.
fn has_better_candidate(own: u64, last_log_id: Option<LogId>, ballots: &BTreeMap<u64, Ballot>) -> bool {
    ballots.iter().any(|(id, ballot)| {
        ballot.last_log_id > last_log_id || ballot.is_granted && ballot.last_log_id == last_log_id && *id > own
    })
}

/// Checks the leader when its stream ends or it misses a heartbeat. After `silence_max`, the election timeout has taken over.
pub(super) async fn keep(inner: Weak<Inner>, requested: Arc<Notify>, heartbeat: Duration, silence_max: Duration) {
    loop {
        let Some(heard) = inner.upgrade().map(|inner| *inner.heard.lock()) else { return };
        let due = (heard + 2 * heartbeat).max(Instant::now() + heartbeat);
        let is_requested = timeout_at(due, requested.notified()).await.is_ok();
        let Some(inner) = inner.upgrade() else { return };
        let silence = inner.heard.lock().elapsed();
        if silence < silence_max && (is_requested || silence >= 2 * heartbeat) {
            inner.replace_exited_leader().await;
        }
    }
}

impl Inner {
    /// The vote of the leader that this master follows.
    fn followed(&self) -> Option<Vote> {
        self.log.promised().filter(|vote| vote.committed && vote.leader_id.node_id != self.id)
    }

    /// Whether the leader's host refuses a connection, and nothing has arrived from the leader since the attempt started.
    async fn is_refused_by(&self, leader: Vote) -> bool {
        let id = leader.leader_id.node_id;
        let Some(member) = self.members().remove(&id) else { return false };
        let attempts = async {
            for _ in 0..ATTEMPTS_MAX {
                let greeting = PeerRequest::Greet(pb::GreetRequest { to: Some(self.to(id)), applied: None });
                let started = Instant::now();
                match self.transport.call(Lane::Heartbeat, &member.peer_addr, greeting, GREETING_TIMEOUT).await {
                    Err(TransportError::Refused(_)) if *self.heard.lock() < started => return true,
                    Err(TransportError::Refused(_) | TransportError::Failed(_)) => sleep(ATTEMPT_PAUSE).await,
                    Ok(_) | Err(TransportError::Unreachable(_)) => return false,
                }
            }
            false
        };
        timeout(2 * self.heartbeat, attempts).await == Ok(true) && self.followed() == Some(leader)
    }

    /// Whether this master grants a candidate's question, to which openraft has given `response`.
    pub(super) async fn confirms_exit(
        &self,
        request: &VoteRequest<TypeConfig>,
        response: &VoteResponse<TypeConfig>,
    ) -> bool {
        // This master can be the better candidate.
        self.leader_check.notify_one();
        let Some(leader) = self.followed() else { return false };
        request.vote.leader_id.term == leader.leader_id.term + 1
            && request.last_log_id >= response.last_log_id
            && self.is_refused_by(leader).await
    }

    /// The responses of the other voters, if a quorum has granted the question.
    async fn ask_voters(&self, leader: Vote, last_log_id: Option<LogId>) -> Option<BTreeMap<u64, Ballot>> {
        let configs = self.raft.metrics().borrow_watched().membership_config.membership().get_joint_config().clone();
        let is_voter = |id: &u64| configs.iter().any(|voters| voters.contains(id));
        if !is_voter(&self.id) {
            return None;
        }
        let mut others = self.members();
        others.retain(|id, _| is_voter(id) && ![self.id, leader.leader_id.node_id].contains(id));
        let (vote, limit) = (Vote::new(leader.leader_id.term + 1, self.id), 4 * self.heartbeat);
        let ask = async |id: u64, address: String| {
            let request = pb::VoteRequest {
                to: Some(self.to(id)),
                vote: Some(codec::vote_to_pb(&vote)),
                last_log_id: last_log_id.as_ref().map(codec::log_id_to_pb),
                leadership_transfer: true,
            };
            (id, self.transport.call(Lane::Replication, &address, PeerRequest::PreVote(request), limit).await)
        };
        let mut calls = FuturesUnordered::from_iter(others.into_iter().map(|(id, one)| ask(id, one.peer_addr)));
        let (mut ballots, mut deadline) = (BTreeMap::new(), Instant::now() + limit);
        while let Ok(Some((id, reply))) = timeout_at(deadline, calls.next()).await {
            if let Ok(PeerReply::Vote(reply)) = reply {
                let last_log_id = reply.last_log_id.map(codec::log_id_from_pb);
                ballots.insert(id, Ballot { is_granted: reply.granted, last_log_id });
            }
            if has_quorum(&configs, self.id, &ballots) {
                // The remaining responses only decide which voter goes first.
                deadline = deadline.min(Instant::now() + self.heartbeat / 3);
            }
        }
        has_quorum(&configs, self.id, &ballots).then_some(ballots)
    }

    async fn replace_exited_leader(&self) {
        let Some(leader) = self.followed() else { return };
        for may_defer in [true, false] {
            if self.is_stalled.load(Ordering::Relaxed) || !self.is_refused_by(leader).await {
                return;
            }
            let (asked, last_log_id) = (Instant::now(), self.raft.data_metrics().borrow_watched().last_log);
            let Some(ballots) = self.ask_voters(leader, last_log_id).await else {
                // Two voters that each wake the other must not ask without a pause.
                return sleep(self.heartbeat / 3).await;
            };
            if may_defer && has_better_candidate(self.id, last_log_id, &ballots) {
                sleep(2 * self.heartbeat).await;
                continue;
            }
            if *self.heard.lock() < asked {
                tracing::info!("the leader's host refuses connections from a majority; starting an election");
                // It has no effect if the vote has changed meanwhile.
                drop(self.raft.handle_transfer_leader(TransferLeaderRequest::new(leader, self.id, None)).await);
            }
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::id;

    /// Each voter's ID, whether it grants, and the end of its log.
    fn ballots(all: &[(u64, bool, u64)]) -> BTreeMap<u64, Ballot> {
        all.iter().map(|&(voter, is_granted, end)| (voter, Ballot { is_granted, last_log_id: Some(id(end)) })).collect()
    }

    #[test]
    fn a_membership_change_needs_both_majorities() {
        let configs = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 2, 4])];
        assert!(has_quorum(&configs[..1], 2, &ballots(&[(3, true, 9)])));
        assert!(!has_quorum(&configs, 2, &ballots(&[(3, true, 9), (4, false, 9)])));
        assert!(has_quorum(&configs, 2, &ballots(&[(3, true, 9), (4, true, 9)])));
    }

    #[test]
    fn the_longest_log_goes_first_and_then_the_highest_id() {
        let others = [(1, false, 10), (3, true, 9), (1, true, 9), (3, true, 8), (3, false, 9)];
        let defers = others.map(|other| has_better_candidate(2, Some(id(9)), &ballots(&[other])));
        assert_eq!(defers, [true, true, false, false, false]);
    }
}
