//! Sends this master's proposals to the log, or to the leader, in batches. A round costs as much CPU as several writes.
//!
//! Proposals keep their order, and an abandoned one is either dropped or appended before any later one. The manager
//! relies on that when it settles its unknown outcomes with a no-op entry.

use super::{Attempt, Inner};
use crate::types::Command;
use fairness::Batcher;
use futures::StreamExt;
use std::sync::{Arc, Weak};
use tokio::sync::oneshot;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Source {
    /// A request to this master. A follower forwards it.
    Request,
    /// A follower has forwarded it.
    Peer,
    /// The leader's own plans are few, so a backlog does not reject them.
    Manager,
}

pub(super) struct Proposal {
    pub(super) command: Command,
    pub(super) source: Source,
    pub(super) result: oneshot::Sender<Attempt>,
}

impl Proposal {
    fn reject(self, why: &str) {
        // The caller may have given up.
        drop(self.result.send(Attempt::NotAppended(why.into())));
    }
}

pub(super) async fn result_of(receiver: oneshot::Receiver<Attempt>) -> Attempt {
    receiver.await.unwrap_or_else(|_| Attempt::Unknown("this master is stopping".into()))
}

/// Runs until the task is aborted.
pub(super) async fn run(inner: Weak<Inner>, batcher: Arc<Batcher<Proposal>>) {
    loop {
        let mut batch = batcher.next().await;
        let Some(inner) = inner.upgrade() else { return };
        batch.retain(|proposal| !proposal.result.is_closed());
        match inner.leader() {
            None => batch.into_iter().for_each(|proposal| proposal.reject(inner.leaderless())),
            Some((id, _)) if id == inner.id => inner.append(batch).await,
            Some((id, leader)) => {
                for proposal in batch.extract_if(.., |proposal| proposal.source != Source::Request) {
                    proposal.reject("this master is not the leader");
                }
                let batch = batch.into_iter().map(|proposal| (proposal.command.forwarded(), proposal.result));
                inner.forwarder.propose(id, leader.peer_addr, batch.collect());
            }
        }
    }
}

impl Inner {
    /// Makes one attempt, with the next batch.
    pub(super) async fn propose_paced(&self, command: Command, source: Source) -> Attempt {
        let ((result, receiver), n_bytes) = (oneshot::channel(), command.size());
        let _outstanding = self.batcher.push(Proposal { command, source, result }, n_bytes);
        result_of(receiver).await
    }

    /// Appends the proposals that the backlog has room for. It does not wait for their results.
    pub(super) async fn append(&self, batch: Vec<Proposal>) {
        let applied = self.machine.applied().borrow().map_or(0, |log_id| log_id.index);
        let (mut backlog, mut commands, mut results) = (self.log.n_bytes_open(applied), Vec::new(), Vec::new());
        for proposal in batch {
            let n_bytes = proposal.command.size();
            let limit = self.backlog_limit.lock().for_write(n_bytes);
            if backlog > limit && proposal.source != Source::Manager {
                proposal.reject(&format!(
                    "the leader already has more than {} KiB waiting to be written or committed; send fewer writes at a time",
                    limit >> 10
                ));
                continue;
            }
            backlog += n_bytes as u64;
            commands.push(proposal.command);
            results.push(proposal.result);
        }
        if commands.is_empty() {
            return;
        }
        // Consensus has stopped if this fails, which the dropped senders report.
        let Ok(written) = self.raft.client_write_many(commands).await else { return };
        let (limit, appended) = (self.backlog_limit.clone(), tokio::time::Instant::now());
        tokio::spawn(async move {
            let mut written = written.zip(futures::stream::iter(results));
            while let Some((written, result)) = written.next().await {
                drop(result.send(Attempt::of_many(written)));
            }
            limit.lock().observe(backlog, appended.elapsed());
        });
    }
}
