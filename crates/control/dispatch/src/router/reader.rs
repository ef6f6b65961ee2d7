//! What one session has been sent of the feed.

use super::SessionId;
use super::log::{self, Cursor, Log};
use super::peers::{Interest, Peers, PodKey};
use objects::Revision;
use protos::dispatch as pb;
use state::View;
use std::collections::BTreeSet;

/// A session's buffers keep the size of its largest message, and grow by doubling. This fits in 16 KiB with its framing.
const PART_BYTES: usize = 12 << 10;

#[derive(Default)]
pub(super) struct Reader {
    /// Empty once the first snapshot has begun.
    known: pb::FeedDigests,
    /// `None` if a snapshot is due.
    cursor: Option<Cursor>,
    /// The last message was a part that others follow.
    is_unfinished: bool,
    pub(super) interest: Interest,
    /// The generation of the policies from which `interest` follows; `None` if the node's pods have changed since.
    pub(super) generation: Option<u64>,
    pub(super) due_pods: BTreeSet<PodKey>,
    /// The revision of the last change that concerns the worker.
    pub(super) newest: Revision,
    /// The revision that the worker has put into effect.
    pub(super) applied: Revision,
}

impl Reader {
    pub(super) fn new(known: pb::FeedDigests) -> Reader {
        Reader { known, ..Reader::default() }
    }

    pub(super) fn is_settled(&self, revision: Revision) -> bool {
        self.cursor.is_some() && self.applied >= revision.min(self.newest)
    }

    fn follow_policies(&mut self, id: &SessionId, peers: &mut Peers, view: &View) {
        if self.generation.replace(peers.generation) == Some(peers.generation) {
            return;
        }
        let pods = view.pods_of_node(&id.0).map(|pod| (pod.key.namespace.as_str(), &*pod.header.labels));
        let interest = peers.interest(pods);
        peers.subscribe(id, &self.interest, &interest);
        self.due_pods.extend(self.interest.symmetric_difference(&interest).flat_map(|group| peers.members(group)));
        self.interest = interest;
    }

    /// The next message, without its epoch and revision.
    pub(super) fn take(&mut self, id: &SessionId, log: &mut Log, peers: &mut Peers, view: &View) -> Option<pb::Feed> {
        let mut feed = pb::Feed::default();
        if self.cursor.as_ref().is_none_or(|cursor| log.has_lost(cursor)) {
            let cursor = log.snapshot(&std::mem::take(&mut self.known).by_shard);
            (feed.complete, feed.kept_shards) = (true, cursor.kept.iter().copied().map(u32::from).collect());
            peers.subscribe(id, &std::mem::take(&mut self.interest), &Interest::new());
            (self.cursor, self.generation, self.due_pods) = (Some(cursor), None, BTreeSet::new());
        }
        self.follow_policies(id, peers, view);
        let cursor = self.cursor.as_mut()?;
        let mut room = PART_BYTES;
        feed.entries = log.read(cursor, &mut room);
        while room > 0
            && let Some(key) = self.due_pods.pop_first()
        {
            let entry = peers.entry(&key, &self.interest);
            room = room.saturating_sub(log::size(&entry));
            feed.entries.push(entry);
        }
        feed.more = !log.is_read(cursor) || !self.due_pods.is_empty();
        let was_unfinished = std::mem::replace(&mut self.is_unfinished, feed.more);
        if !feed.more {
            let touched = std::mem::take(&mut cursor.touched);
            feed.digests = touched.into_iter().map(|shard| (shard.into(), log.digest(shard))).collect();
        }
        (feed.complete || was_unfinished || !feed.entries.is_empty()).then_some(feed)
    }
}
