//! The pipe of one leader's appends to one peer: what is on its way, and when the next request leaves.
//!
//! A request that carries entries leaves when no other does: what is appended meanwhile shares the next one
//! and its fsync. One that only tells a newer commit index holds nobody up, or a lone client's next write
//! would wait for its round trip; and it waits a moment for entries that take the index along.

use crate::network::{Peer, append_response, rpc_error};
use crate::transport::{TransportError, append_timeout};
use crate::types::{LogId, TypeConfig};
use futures::StreamExt;
use futures::channel::mpsc;
use futures::stream::{self, BoxStream};
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, StreamAppendResult};
use prost::Message;
use protos::raft as pb;
use std::collections::VecDeque;
use std::pin::Pin;
use std::time::Duration;
use tokio::time::Instant;

/// Requests on their way, at most: one with entries, and commit indexes that were told before and after it.
pub(crate) const IN_FLIGHT_MAX: usize = 8;

/// A commit index is told so much later when no entries come: to tell it by itself is as much work for a follower as to
/// take an entry, in the way of a lone client's next write. So much later do followers show what was written, and a read
/// there waits as long for the write before it.
const TOLD_AFTER: Duration = Duration::from_millis(1);

type Answer = Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>;
/// What openraft is given: answers to come, which can be had at once.
pub(crate) type Opening<'a> =
    Pin<Box<dyn Future<Output = Result<BoxStream<'a, Answer>, RPCError<TypeConfig>>> + Send + 'a>>;

/// A request on its way: the log ids before and at the end of its entries, and until when it is to be answered.
struct Sent {
    prev: Option<LogId>,
    last: Option<LogId>,
    until: Instant,
}

impl Sent {
    fn carries(&self) -> bool {
        self.prev != self.last
    }
}

/// Whether another request may leave beside these.
fn may_send(sent: &VecDeque<Sent>) -> bool {
    sent.len() < IN_FLIGHT_MAX && !sent.iter().any(Sent::carries)
}

pub(crate) struct Pipe<'a> {
    peer: &'a Peer,
    /// None once it has ended.
    requests: Option<BoxStream<'static, AppendEntriesRequest<TypeConfig>>>,
    sender: mpsc::Sender<pb::AppendRequest>,
    answers: BoxStream<'a, Result<pb::AppendResponse, TransportError>>,
    sent: VecDeque<Sent>,
    /// A request that only tells a commit index, and when it leaves.
    held: Option<(AppendEntriesRequest<TypeConfig>, Instant)>,
}

impl<'a> Pipe<'a> {
    pub(crate) fn open(peer: &'a Peer, requests: BoxStream<'static, AppendEntriesRequest<TypeConfig>>) -> Pipe<'a> {
        let (sender, sending) = mpsc::channel(IN_FLIGHT_MAX);
        let answers = peer.network.transport.appends(&peer.addr, sending);
        Pipe { peer, requests: Some(requests), sender, answers, sent: VecDeque::new(), held: None }
    }

    /// The answers, in the order of the requests. What is no success is the last.
    pub(crate) fn answers(self) -> BoxStream<'a, Answer> {
        let next = |pipe: Option<Pipe<'a>>| async move {
            let mut pipe = pipe?;
            let answer = pipe.next().await?;
            let goes_on = matches!(&answer, Ok((Ok(matching), last)) if matching == last);
            Some((answer.map(|(result, _)| result), goes_on.then_some(pipe)))
        };
        stream::unfold(Some(self), next).boxed()
    }

    /// The next answer and the last log id of its request; `None` when all are answered and no more will come.
    async fn next(&mut self) -> Option<Result<(StreamAppendResult<TypeConfig>, Option<LogId>), RPCError<TypeConfig>>> {
        loop {
            let until = self.sent.front().map(|sent| sent.until);
            if until.is_none() && self.requests.is_none() {
                return None;
            }
            let may_send = may_send(&self.sent);
            let request = async {
                match &mut self.requests {
                    Some(requests) if may_send => requests.next().await,
                    Some(_) | None => std::future::pending().await,
                }
            };
            let due = self.held.as_ref().filter(|_| may_send).map(|(_, due)| *due);
            tokio::select! {
                biased;
                answer = self.answers.next(), if until.is_some() => match self.answered(answer) {
                    Ok((Ok(matching), last)) if matching == last && self.was_asked_since() => {}
                    answer => return Some(answer),
                },
                request = request => match request {
                    Some(request) if self.is_overdue(&request) => {
                        return Some(Err(failed("these entries are overdue for purging; the peer needs a snapshot")));
                    }
                    Some(request) => match self.known(&request) {
                        Some(answer) => return Some(Ok(answer)),
                        None if self.peer.only_tells(&request) => {
                            let due = self.held.take().map_or_else(|| Instant::now() + TOLD_AFTER, |(_, due)| due);
                            self.held = Some((request, due));
                        }
                        None => {
                            self.held = None;
                            self.send(request);
                        }
                    },
                    None => {
                        self.requests = None;
                        self.send_held();
                    }
                },
                () = reached(due) => self.send_held(),
                () = reached(until) => return Some(Err(failed("timed out waiting for a response"))),
            }
        }
    }

    /// Whether openraft has given a request since. It would take the answer for one to that, too, if it begins or ends at
    /// the same entry, also to one that was never sent: as word from the peer since then that this master leads still. A
    /// read would not wait for what a later leader has written. The later request's own answer says as much as this one.
    fn was_asked_since(&self) -> bool {
        self.held.is_some() || !self.sent.is_empty()
    }

    fn is_overdue(&self, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        request.entries.first().is_some_and(|entry| self.peer.network.log.is_overdue(entry.log_id.index))
    }

    /// The answer that is known without asking the peer. In their order, so none while others are to come.
    fn known(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Option<(StreamAppendResult<TypeConfig>, Option<LogId>)> {
        let is_next = self.sent.is_empty() && self.held.is_none();
        let matching = is_next.then(|| self.peer.known(request))??;
        let last = request.entries.last().map(|entry| entry.log_id);
        Some((Ok(Some(matching)), last))
    }

    fn send_held(&mut self) {
        if let Some((request, _)) = self.held.take() {
            self.send(request);
        }
    }

    fn send(&mut self, request: AppendEntriesRequest<TypeConfig>) {
        let last = request.entries.last().map(|entry| entry.log_id);
        let message = self.peer.append_request(&request);
        // Also for one without entries: its lateness would take the entries behind it down. That a peer is dead,
        // heartbeats tell, on a connection of their own.
        let until = Instant::now() + append_timeout(message.encoded_len());
        let sent = Sent { prev: request.prev_log_id, last: last.or(request.prev_log_id), until };
        self.sent.push_back(sent);
        // Full it cannot be; closed it is when the peer has hung up, which its answers say.
        drop(self.sender.try_send(message));
    }

    fn answered(
        &mut self,
        answer: Option<Result<pb::AppendResponse, TransportError>>,
    ) -> Result<(StreamAppendResult<TypeConfig>, Option<LogId>), RPCError<TypeConfig>> {
        let answer = append_response(answer.ok_or_else(|| failed("the peer closed the stream"))?.map_err(rpc_error)?);
        let Sent { prev, last, .. } =
            self.sent.pop_front().ok_or_else(|| failed("received a response without a matching request"))?;
        if prev.is_none() && matches!(answer, AppendEntriesResponse::Conflict) {
            return Err(failed("the peer reported a conflict before the first entry"));
        }
        let result = answer.into_stream_result(prev, last);
        if let Ok(Some(matching)) = &result {
            self.peer.note_matched(*matching);
        }
        Ok((result, last))
    }
}

/// Never, where there is no such moment.
async fn reached(moment: Option<Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment).await,
        None => std::future::pending().await,
    }
}

fn failed(why: &str) -> RPCError<TypeConfig> {
    rpc_error(TransportError::Failed(why.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::{Lane, PeerReply, PeerRequest, Transport};
    use crate::types::{Entry, Member, Vote};
    use async_trait::async_trait;
    use openraft::EntryPayload;
    use openraft::impls::leader_id_adv::LeaderId;
    use openraft::network::RaftNetworkFactory;
    use parking_lot::Mutex;
    use std::sync::Arc;

    /// A peer that takes everything, each request after so long; how many entries came, with which commit index, and
    /// after how many ms.
    struct Taking {
        takes: Duration,
        began: Instant,
        came: Mutex<Vec<(usize, u64, u128)>>,
    }

    #[async_trait]
    impl Transport for Taking {
        async fn call(&self, _: Lane, _: &str, request: PeerRequest, _: Duration) -> Result<PeerReply, TransportError> {
            let PeerRequest::Append(request) = request else { unreachable!("only appends are sent") };
            let commit = request.leader_commit.map_or(0, |commit| commit.index);
            self.came.lock().push((request.entries.len(), commit, self.began.elapsed().as_millis()));
            tokio::time::sleep(self.takes).await;
            Ok(PeerReply::Append(pb::AppendResponse::default()))
        }
    }

    async fn peer(takes: Duration) -> (Arc<Taking>, Peer) {
        let taking = Arc::new(Taking { takes, began: Instant::now(), came: Mutex::default() });
        let peer = crate::tests::network(taking.clone()).new_client(2, &Member::default()).await;
        (taking, peer)
    }

    fn log_id(index: u64) -> LogId {
        LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index }
    }

    fn request(prev: u64, n_entries: u64, commit: u64) -> AppendEntriesRequest<TypeConfig> {
        let entry = |i| Entry { log_id: log_id(prev + 1 + i), payload: EntryPayload::Blank };
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(log_id(prev)),
            entries: (0..n_entries).map(entry).collect(),
            leader_commit: Some(log_id(commit)),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_index_goes_with_the_next_entries_or_by_itself_a_moment_later() {
        let (taking, peer) = peer(Duration::ZERO).await;
        let (mut requests, asked) = mpsc::unbounded();
        let mut answers = Pipe::open(&peer, asked.boxed()).answers();
        let mut send = |prev, n_entries, commit| requests.start_send(request(prev, n_entries, commit)).unwrap();
        // Whether the peer holds entry 7 is not known yet: no moment is to be lost.
        send(7, 0, 7);
        answers.next().await.unwrap().unwrap().unwrap();
        send(7, 1, 7);
        answers.next().await.unwrap().unwrap().unwrap();
        send(8, 0, 8);
        send(8, 2, 8);
        answers.next().await.unwrap().unwrap().unwrap();
        send(10, 0, 9);
        send(10, 0, 10);
        answers.next().await.unwrap().unwrap().unwrap();
        send(10, 0, 11);
        drop(requests);
        assert!(answers.next().await.unwrap().is_ok() && answers.next().await.is_none());
        assert_eq!(*taking.came.lock(), [(0, 7, 0), (1, 7, 0), (2, 8, 0), (0, 10, 1), (0, 11, 1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_is_not_given_for_one_to_a_later_request() {
        // The second time one is held back and never sent, as entries take its place.
        for (later, last) in [(&[(8, 0, 8)][..], (0, 8, 11)), (&[(8, 0, 8), (8, 1, 8)], (1, 8, 11))] {
            let (taking, peer) = peer(Duration::from_millis(5)).await;
            let (mut requests, asked) = mpsc::unbounded();
            let mut answers = Pipe::open(&peer, asked.boxed()).answers();
            requests.start_send(request(7, 1, 7)).unwrap();
            answers.next().await.unwrap().unwrap().unwrap();
            requests.start_send(request(8, 0, 7)).unwrap();
            tokio::time::timeout(Duration::from_millis(3), answers.next()).await.expect_err("it is on its way");
            later.iter().for_each(|(prev, n, commit)| requests.start_send(request(*prev, *n, *commit)).unwrap());
            answers.next().await.unwrap().unwrap().unwrap();
            assert_eq!(taking.began.elapsed().as_millis(), 16, "when the last was answered");
            drop(requests);
            assert!(answers.next().await.is_none());
            assert_eq!(*taking.came.lock(), [(1, 7, 0), (0, 7, 6), last]);
        }
    }

    fn sent(prev: u64, last: u64) -> Sent {
        Sent { prev: Some(log_id(prev)), last: Some(log_id(last)), until: Instant::now() }
    }

    #[test]
    fn entries_wait_for_entries_and_for_nothing_else() {
        let may = |pairs: &[(u64, u64)]| may_send(&pairs.iter().map(|(prev, last)| sent(*prev, *last)).collect());
        assert!(may(&[]));
        assert!(may(&[(5, 5)]));
        assert!(!may(&[(5, 6)]));
        assert!(!may(&[(5, 5), (5, 6)]));
        assert!(!may(&[(5, 5); IN_FLIGHT_MAX]), "a peer that takes no commit index is not told more");
    }
}
