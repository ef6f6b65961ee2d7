//! The entries that all workers receive, in the order of their last change. A session reads on from its position, so
//! a slow one skips the values that were replaced meanwhile, and costs no memory.

use bytes::Bytes;
use netplan::Cluster;
use protos::dispatch as pb;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::OnceLock;

/// Removals that are remembered. A session that misses an older one gets a snapshot.
pub(super) const REMOVALS_MAX: usize = 4_096;
const DIGEST_BYTES: usize = 16;

#[derive(Default)]
struct Shard {
    /// The hash of each entry that exists.
    hashes: BTreeMap<String, [u8; 32]>,
    /// `None` after a change.
    digest: Option<Bytes>,
}

struct Logged {
    shard: u8,
    entry: pb::FeedEntry,
    /// The value is compressed once, for all sessions.
    packed: OnceLock<Bytes>,
}

#[derive(Default)]
pub(super) struct Log {
    entries: BTreeMap<u64, Logged>,
    positions: HashMap<String, u64>,
    removals: BTreeSet<u64>,
    shards: BTreeMap<u8, Shard>,
    head: u64,
    /// The position of the newest removal that was forgotten.
    forgotten: u64,
}

/// How far a session has read.
pub(super) struct Cursor {
    position: u64,
    /// The head when the snapshot began. Up to there, removals and the shards in `kept` are skipped.
    start: u64,
    pub(super) kept: BTreeSet<u8>,
    /// The shards whose digests are due.
    pub(super) touched: BTreeSet<u8>,
}

/// What an entry adds to a message.
pub(super) fn size(entry: &pb::FeedEntry) -> usize {
    entry.key.len() + entry.value.len()
}

impl Log {
    pub(super) fn push(&mut self, entry: pb::FeedEntry) {
        let Some(id) = Cluster::shard_of(&entry.key) else { return };
        self.head += 1;
        if let Some(old) = self.positions.insert(entry.key.clone(), self.head) {
            self.entries.remove(&old);
            self.removals.remove(&old);
        }
        let shard = self.shards.entry(id).or_default();
        shard.digest = None;
        if entry.value.is_empty() {
            shard.hashes.remove(&entry.key);
            self.removals.insert(self.head);
        } else {
            let hash = Sha256::new().chain_update(&entry.key).chain_update([0]).chain_update(&entry.value);
            shard.hashes.insert(entry.key.clone(), hash.finalize().into());
        }
        self.entries.insert(self.head, Logged { shard: id, entry, packed: OnceLock::new() });
        if self.removals.len() > REMOVALS_MAX
            && let Some(oldest) = self.removals.pop_first()
            && let Some(removed) = self.entries.remove(&oldest)
        {
            self.positions.remove(&removed.entry.key);
            self.forgotten = oldest;
        }
    }

    pub(super) fn digest(&mut self, id: u8) -> Bytes {
        let Shard { hashes, digest } = self.shards.entry(id).or_default();
        let compute = || {
            let all = hashes.values().fold(Sha256::new(), |all, hash| all.chain_update(hash));
            Bytes::copy_from_slice(&all.finalize()[..DIGEST_BYTES])
        };
        digest.get_or_insert_with(compute).clone()
    }

    /// Begins a snapshot for a worker that has the shards with these digests.
    pub(super) fn snapshot(&mut self, known: &HashMap<u32, Bytes>) -> Cursor {
        let is_current = |id: &u8| known.get(&u32::from(*id)).is_some_and(|digest| *digest == self.digest(*id));
        let (kept, touched) = (0..=u8::MAX).partition(is_current);
        Cursor { position: 0, start: self.head, kept, touched }
    }

    pub(super) fn has_lost(&self, cursor: &Cursor) -> bool {
        self.forgotten > cursor.position.max(cursor.start)
    }

    pub(super) fn is_read(&self, cursor: &Cursor) -> bool {
        cursor.position == self.head
    }

    /// Reads until the head, or until `room` bytes are used up.
    pub(super) fn read(&self, cursor: &mut Cursor, room: &mut usize) -> Vec<pb::FeedEntry> {
        let mut read = Vec::new();
        for (position, Logged { shard, entry, packed }) in self.entries.range(cursor.position + 1..) {
            if *room == 0 {
                return read;
            }
            cursor.position = *position;
            if *position > cursor.start || !(entry.value.is_empty() || cursor.kept.contains(shard)) {
                let value = packed.get_or_init(|| protos::packing::pack(&entry.value));
                let sent = pb::FeedEntry { key: entry.key.clone(), value: value.clone() };
                *room = room.saturating_sub(size(&sent));
                cursor.touched.insert(*shard);
                read.push(sent);
            }
        }
        cursor.position = self.head;
        read
    }
}
