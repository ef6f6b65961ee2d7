//! Notices that this master's log, or the leader's, has gone back in time.

use super::greetings::end_for_good;
use super::{Failure, Inner};
use crate::disk::REVERTED;
use crate::types::{LogId, TypeConfig};
use openraft::raft::AppendEntriesRequest;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Whether a log that holds `entry` has lost `committed`. Terms never fall along a log.
fn contradicts(entry: LogId, committed: LogId) -> bool {
    entry.index <= committed.index && entry.leader_id > committed.leader_id
}

impl Inner {
    fn end_reverted(self: &Arc<Self>, why: Failure) {
        if !self.outvoted.swap(true, Ordering::Relaxed) {
            tokio::spawn(end_for_good(self.clone(), REVERTED, why));
        }
    }

    /// A heartbeat names the last entry that this master has acknowledged, so a conflict proves that it was lost. A
    /// master that is still joining takes a new ID if its disk is empty, and is not marked.
    pub(super) fn heartbeat_conflicted(self: &Arc<Self>, acknowledged: Option<LogId>) {
        if let Some(entry) = acknowledged
            && self.told_level().is_some()
        {
            self.end_reverted(Failure::Reverted { index: entry.index });
        }
    }

    /// Ends this master if the leader lacks entries that were applied here, and returns whether it does. openraft would
    /// acknowledge the leader's entries in their place without reading them. A deposed leader can lack them anyway.
    pub(super) fn is_leader_reverted(self: &Arc<Self>, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        let Some(applied) = *self.machine.applied().borrow() else { return false };
        let mut entries = request.prev_log_id.into_iter().chain(request.entries.iter().map(|entry| entry.log_id));
        let is_reverted = entries.any(|entry| contradicts(entry, applied))
            && [self.log.promised(), self.log.vote()]
                .iter()
                .flatten()
                .all(|own| request.vote.leader_id >= own.leader_id);
        if is_reverted {
            self.end_reverted(Failure::GroupReverted { index: applied.index });
        }
        is_reverted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::impls::leader_id_adv::LeaderId;

    #[test]
    fn a_later_term_at_a_committed_index_is_a_contradiction() {
        let id = |term, index| LogId { leader_id: LeaderId { term, node_id: 1 }, index };
        let entries = [id(3, 80), id(3, 100), id(3, 101), id(2, 100), id(1, 80)];
        assert_eq!(entries.map(|entry| contradicts(entry, id(2, 100))), [true, true, false, false, false]);
    }
}
