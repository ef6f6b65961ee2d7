//! The read index (Raft thesis, 6.4): a reader sees all that was acknowledged before it asked. Callers share a round.

use super::Inner;
use crate::transport::{Lane, PeerReply, PeerRequest};
use crate::types::Member;
use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use protos::raft as pb;
use std::sync::Arc;
use std::time::Duration;

impl Inner {
    /// Confirms leadership with a quorum, in a round shared by all who ask meanwhile, and returns the index
    /// a reader must have applied.
    pub(super) async fn read_index_here(&self) -> Result<u64, String> {
        self.confirmed.join(self.confirm()).await
    }

    async fn confirm(&self) -> Result<u64, String> {
        match self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
            Ok(linearizer) => Ok(linearizer.read_log_id().log_id().index),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(why))) => {
                Err(format!("not the leader ({:?})", why.reason))
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err("the leader cannot reach a quorum".into())
            }
            Err(RaftError::Fatal(error)) => Err(error.to_string()),
        }
    }

    pub(super) async fn read_index_once(&self, patience: Duration) -> Result<u64, String> {
        match self.leader() {
            None => Err(self.leaderless().into()),
            Some((id, _)) if id == self.id => self.read_index_here().await,
            Some((id, member)) => {
                let rounds = {
                    let mut fetched = self.fetched.lock();
                    if fetched.0 != id {
                        *fetched = (id, Arc::default());
                    }
                    fetched.1.clone()
                };
                rounds.join(self.fetch_read_index(id, &member, patience)).await
            }
        }
    }

    async fn fetch_read_index(&self, id: u64, leader: &Member, patience: Duration) -> Result<u64, String> {
        let request = PeerRequest::ReadIndex(pb::ReadIndexRequest { to: Some(self.to(id)) });
        match self.transport.call(Lane::Client, &leader.peer_addr, request, patience).await {
            Ok(PeerReply::ReadIndex(reply)) if reply.not_leader.is_empty() => Ok(reply.index),
            Ok(PeerReply::ReadIndex(reply)) => Err(reply.not_leader),
            Ok(_) => Err("unexpected response from the leader".into()),
            Err(error) => Err(error.to_string()),
        }
    }
}
