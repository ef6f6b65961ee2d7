//! The feed's entries for blobs. A certificate or password file has one, whatever number of routes refer to it.
//!
//! All workers read the same feed, so references are used only while every worker accepts them.

use edge_config::blob::{self, Blob};
use netplan::Cluster;
use objects::kinds::node::{CAPABILITY_DETACHED, CAPABILITY_FEED, CAPABILITY_SHARING, Summary};
use objects::{Key, Record, registry};
use protos::dispatch as pb;
use state::View;
use std::collections::{BTreeMap, BTreeSet};

/// A worker stores its feed, so references belong to this feature level.
const SINCE: u32 = 4;

#[derive(Default)]
pub(crate) struct Blobs {
    are_referenced: bool,
    older_workers: BTreeSet<Key>,
    /// By the key of the entry that refers to them.
    held: BTreeMap<String, BTreeSet<Blob>>,
    n_holders: BTreeMap<Blob, usize>,
    /// The blobs whose holders have changed since `add_entries`, each with whether it had an entry then.
    touched: BTreeMap<Blob, bool>,
}

fn is_older(node: &Record) -> bool {
    let node = Summary::of(node);
    node.has_capability(CAPABILITY_FEED)
        && !node.has_capability(CAPABILITY_SHARING)
        && !node.has_capability(CAPABILITY_DETACHED)
}

impl Blobs {
    /// Follows the workers. Returns whether all entries must be encoded again.
    pub(crate) fn update(&mut self, view: &View, changed: Option<&BTreeSet<Key>>) -> bool {
        let nodes: Vec<&Key> = match changed {
            Some(keys) => keys.iter().filter(|key| key.kind == registry::NODE).collect(),
            None => {
                self.older_workers.clear();
                view.list(registry::NODE, "", None).map(|node| &node.key).collect()
            }
        };
        for key in nodes {
            if view.get(key).is_some_and(|node| is_older(node)) {
                self.older_workers.insert(key.clone());
            } else {
                self.older_workers.remove(key);
            }
        }
        let are_referenced = self.older_workers.is_empty() && view.state().feature_level() >= SINCE;
        std::mem::replace(&mut self.are_referenced, are_referenced) != are_referenced
    }

    /// Runs the encoding of an entry, and returns the blobs that it refers to.
    pub(crate) fn collect<T>(&self, encode: impl FnOnce() -> T) -> (T, BTreeSet<Blob>) {
        if self.are_referenced { blob::by_reference(encode) } else { (encode(), BTreeSet::new()) }
    }

    /// Replaces the blobs that an entry refers to.
    pub(crate) fn hold(&mut self, entry: String, blobs: BTreeSet<Blob>) {
        for blob in self.held.remove(&entry).unwrap_or_default() {
            self.n_holders.entry(blob.clone()).and_modify(|n| *n -= 1);
            self.touched.entry(blob).or_insert(true);
        }
        for blob in &blobs {
            let n_holders = self.n_holders.entry(blob.clone()).or_default();
            self.touched.entry(blob.clone()).or_insert(*n_holders > 0);
            *n_holders += 1;
        }
        if !blobs.is_empty() {
            self.held.insert(entry, blobs);
        }
    }

    /// Puts the entries of new blobs before the changes, and the removals of unused ones after them.
    pub(crate) fn add_entries(&mut self, changes: &mut Vec<pb::FeedEntry>) {
        let mut added = Vec::new();
        for (blob, had_entry) in std::mem::take(&mut self.touched) {
            let key = format!("{}{}", Cluster::BLOB_PREFIX, blob.id());
            if self.n_holders.get(&blob) == Some(&0) {
                self.n_holders.remove(&blob);
                changes.push(pb::FeedEntry { key, ..Default::default() });
            } else if !had_entry {
                added.push(pb::FeedEntry { key, value: serde_json::to_vec(&*blob).unwrap_or_default().into() });
            }
        }
        changes.splice(..0, added);
    }
}
