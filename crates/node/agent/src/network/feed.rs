//! This worker's copy of the feed of cluster-wide objects, in memory and on disk.
//!
//! The file is a snapshot followed by the increments since, each a length-delimited `Feed` message. A worker that
//! restarts without a master replays it. It is not synced: after a power loss a damaged tail is ignored.

use at_rest::{Keyring, frames};
use bytes::Bytes;
use netplan::{Cluster, Dirty, model};
use prost::Message;
use protos::dispatch as pb;
use runtime::files::{self, Owned};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

pub(crate) const FILE: &str = "feed";
/// The file is rewritten once its increments exceed the snapshot's size by this much.
const SLACK_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct Feed {
    pub(crate) cluster: Cluster,
    /// What changed since the network last looked.
    pub(crate) dirty: Dirty,
    /// Of the last message from a master; 0 before the first.
    pub(crate) revision: u64,
    /// The stored feed could not be read, and no master has sent one since. Any policy may exist.
    pub(crate) is_unknown: bool,
    entries: BTreeMap<String, Bytes>,
    /// What the masters said of `entries`. They are not stored, so a new process gets a whole snapshot.
    digests: pb::FeedDigests,
    /// The parts of a message that has not ended.
    unfinished: Option<pb::Feed>,
    path: PathBuf,
    keys: Keyring,
    /// Bytes that may be appended before the file is rewritten.
    room: usize,
}

impl Feed {
    /// Reads what an earlier process of this worker stored in `dir`.
    pub(crate) fn load(dir: &Path, keys: Keyring) -> Feed {
        let mut feed = Feed { path: dir.join(FILE), keys, ..Feed::default() };
        let read = std::fs::read(&feed.path);
        if let Err(error) = &read
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!(%error, path = %feed.path.display(), "cannot read the stored feed; no container starts until a master sends it");
            feed.is_unknown = true;
        }
        let (stored, is_whole) = frames::decode(&feed.keys, read.unwrap_or_default());
        if !is_whole {
            tracing::warn!(path = %feed.path.display(), "the end of the stored feed cannot be decrypted and is ignored");
        }
        let mut rest = &stored[..];
        while !rest.is_empty() {
            match pb::Feed::decode_length_delimited(&mut rest) {
                Ok(message) => feed.merge(&message),
                Err(error) => {
                    tracing::warn!(%error, path = %feed.path.display(), "the end of the stored feed is damaged and is ignored");
                    break;
                }
            }
        }
        feed
    }

    pub(crate) fn digests(&self) -> pb::FeedDigests {
        self.digests.clone()
    }

    /// Returns the message that a part ends, with the entries that it keeps. Every session begins with a snapshot.
    pub(crate) fn join(&mut self, mut part: pb::Feed) -> Option<pb::Feed> {
        for entry in &mut part.entries {
            entry.value = protos::packing::unpack(&entry.value);
        }
        if let Some(mut first) = self.unfinished.take()
            && !part.complete
        {
            first.entries.append(&mut part.entries);
            part =
                pb::Feed { complete: first.complete, entries: first.entries, kept_shards: first.kept_shards, ..part };
        }
        if part.more {
            self.unfinished = Some(part);
            return None;
        }
        let kept: std::collections::BTreeSet<u32> = part.kept_shards.drain(..).collect();
        if part.complete {
            self.digests.by_shard.retain(|shard, _| kept.contains(shard));
            let is_kept = |key: &str| Cluster::shard_of(key).is_some_and(|shard| kept.contains(&shard.into()));
            let entries = self.entries.iter().filter(|(key, _)| is_kept(key));
            part.entries
                .splice(..0, entries.map(|(key, value)| pb::FeedEntry { key: key.clone(), value: value.clone() }));
        }
        // Copies, so that a digest does not keep its whole message in memory.
        self.digests
            .by_shard
            .extend(part.digests.drain().map(|(shard, digest)| (shard, Bytes::copy_from_slice(&digest))));
        Some(part)
    }

    pub(crate) fn accept(&mut self, message: pb::Feed) {
        let keys_before = self.gateway_keys(&message);
        self.merge(&message);
        self.revision = message.revision;
        self.is_unknown = false;
        if self.gateway_keys(&message) != keys_before {
            // A private key that was replaced must not stay in the file.
            self.room = 0;
        }
        if let Err(error) = self.store(&message) {
            self.room = 0;
            tracing::warn!(%error, path = %self.path.display(), "cannot store the feed");
        }
    }

    /// The certificates of all Gateways, if the message is about one.
    fn gateway_keys(&self, message: &pb::Feed) -> Vec<model::Certificate> {
        if !message.entries.iter().any(|entry| entry.key.starts_with("gateway/")) {
            return Vec::new();
        }
        let listeners = self.cluster.gateways.values().flat_map(|gateway| &gateway.listeners);
        listeners.filter_map(|listener| listener.certificate.clone()).collect()
    }

    fn merge(&mut self, message: &pb::Feed) {
        let mut before = if message.complete { std::mem::take(&mut self.entries) } else { BTreeMap::new() };
        let (blobs, others): (Vec<_>, Vec<_>) =
            message.entries.iter().partition(|entry| entry.key.starts_with(Cluster::BLOB_PREFIX));
        for pb::FeedEntry { key, value } in blobs.into_iter().chain(others) {
            let value = Some(value).filter(|value| !value.is_empty());
            if before.remove(key).is_none_or(|known| Some(&known) != value) {
                self.set(key, value.map(|value| &value[..]));
            }
            match value {
                // A copy, so that an entry does not keep its whole message in memory.
                Some(value) => drop(self.entries.insert(key.clone(), Bytes::copy_from_slice(value))),
                None => drop(self.entries.remove(key)),
            }
        }
        before.keys().for_each(|key| self.set(key, None));
    }

    fn set(&mut self, key: &str, json: Option<&[u8]>) {
        if let Err(error) = self.cluster.set(key, json, &mut self.dirty) {
            tracing::error!(%error, key, "cannot read an entry of the feed; its previous version stays in effect");
        }
    }

    fn store(&mut self, message: &pb::Feed) -> io::Result<()> {
        // A private key that was replaced or removed must not stay in the file.
        let has_secret = message
            .entries
            .iter()
            .any(|entry| ["secret/", Cluster::BLOB_PREFIX].iter().any(|kind| entry.key.starts_with(kind)));
        if let Some(room) = self.room.checked_sub(message.encoded_len()).filter(|_| !message.complete && !has_secret) {
            self.room = room;
            return std::fs::File::options()
                .append(true)
                .open(&self.path)?
                .write_all(&frames::encode(&self.keys, message.encode_length_delimited_to_vec()));
        }
        let entries = self.entries.iter().map(|(key, value)| pb::FeedEntry { key: key.clone(), value: value.clone() });
        let snapshot = pb::Feed { complete: true, entries: entries.collect(), ..pb::Feed::default() };
        let bytes = frames::encode(&self.keys, snapshot.encode_length_delimited_to_vec());
        self.room = bytes.len() + SLACK_BYTES;
        files::replace_as(&self.path, bytes, Owned { mode: 0o600, group: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(complete: bool, entries: &[(&str, &'static str)]) -> pb::Feed {
        let entries = entries.iter().map(|(key, value)| pb::FeedEntry { key: key.to_string(), value: (*value).into() });
        pb::Feed { complete, entries: entries.collect(), ..pb::Feed::default() }
    }

    fn services(feed: &Feed) -> Vec<&str> {
        feed.cluster.services.keys().map(|(_, name)| name.as_str()).collect()
    }

    #[test]
    fn a_restart_replays_the_file_up_to_a_damaged_tail() {
        let dir = tempfile::tempdir().unwrap();
        let mut feed = Feed::load(dir.path(), Keyring::default());
        feed.accept(message(true, &[("service/n/a", "{}"), ("service/n/b", "{}"), ("later-kind/n/x", "7")]));
        feed.accept(message(false, &[("service/n/a", ""), ("service/n/c", "{}")]));
        assert_eq!(services(&Feed::load(dir.path(), Keyring::default())), ["b", "c"]);
        let whole = std::fs::read(&feed.path).unwrap();
        std::fs::write(&feed.path, &whole[..whole.len() - 1]).unwrap();
        assert_eq!(services(&Feed::load(dir.path(), Keyring::default())), ["a", "b"]);
    }

    #[test]
    fn a_snapshot_removes_what_it_lacks_and_dirties_only_what_changed() {
        let dir = tempfile::tempdir().unwrap();
        let mut feed = Feed::load(dir.path(), Keyring::default());
        feed.accept(message(true, &[("service/n/a", "{}"), ("service/n/b", "{}")]));
        feed.dirty = Dirty::default();
        feed.accept(message(true, &[("service/n/b", "{}")]));
        assert_eq!(services(&feed), ["b"]);
        assert_eq!(feed.dirty.services, [("n".into(), "a".into())].into());
    }

    #[test]
    fn parts_apply_together_and_keep_the_named_shards() {
        let dir = tempfile::tempdir().unwrap();
        let mut feed = Feed::load(dir.path(), Keyring::default());
        feed.accept(message(true, &[("service/n/a", "{}"), ("service/n/b", "{}")]));
        assert!(feed.join(pb::Feed { more: true, ..message(false, &[("service/n/abandoned", "{}")]) }).is_none());
        let kept_shards = vec![Cluster::shard_of("service/n/a").unwrap().into()];
        assert!(feed.join(pb::Feed { more: true, kept_shards, ..message(true, &[("service/n/c", "{}")]) }).is_none());
        let digests = [(7, Bytes::from("digest"))].into();
        let whole = feed.join(pb::Feed { digests, ..message(false, &[("service/n/d", "{}")]) }).unwrap();
        feed.accept(whole);
        assert_eq!(services(&Feed::load(dir.path(), Keyring::default())), ["a", "c", "d"]);
        assert_eq!(feed.digests().by_shard[&7], "digest");
        feed.join(message(true, &[]));
        assert!(feed.digests().by_shard.is_empty());
    }

    #[test]
    fn a_removed_key_leaves_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let mut feed = Feed::load(dir.path(), Keyring::default());
        feed.accept(message(true, &[("secret/n/tls", r#"{"key":"PRIVATE"}"#)]));
        feed.accept(message(false, &[("secret/n/tls", "")]));
        assert!(!String::from_utf8_lossy(&std::fs::read(&feed.path).unwrap()).contains("PRIVATE"));
    }

    #[test]
    fn a_replaced_key_of_a_gateway_leaves_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let mut feed = Feed::load(dir.path(), Keyring::default());
        for (key, complete) in [("FIRST-KEY", true), ("SECOND-KEY", false)] {
            let value = objects::json!({"listeners": [{"certificate": {"key": key}}]}).to_string().into();
            feed.accept(pb::Feed {
                complete,
                entries: vec![pb::FeedEntry { key: "gateway/n/g".into(), value }],
                ..Default::default()
            });
        }
        let stored = String::from_utf8_lossy(&std::fs::read(dir.path().join(FILE)).unwrap()).into_owned();
        assert!(stored.contains("SECOND-KEY") && !stored.contains("FIRST-KEY"));
    }

    #[test]
    fn a_feed_that_cannot_be_read_is_unknown_until_a_master_sends_it() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!Feed::load(dir.path(), Keyring::default()).is_unknown);
        std::fs::create_dir(dir.path().join(FILE)).unwrap();
        let mut feed = Feed::load(dir.path(), Keyring::default());
        assert!(feed.is_unknown);
        feed.accept(pb::Feed { complete: true, ..pb::Feed::default() });
        assert!(!feed.is_unknown);
    }
}
