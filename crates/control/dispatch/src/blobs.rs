//! The feed's entries for blobs. A certificate or password file has one, whatever number of routes refer to it.

use edge_config::blob::Blob;
use netplan::Cluster;
use protos::dispatch as pb;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct Blobs {
    /// By the key of the entry that refers to them.
    held: BTreeMap<String, BTreeSet<Blob>>,
    n_holders: BTreeMap<Blob, usize>,
    /// The blobs whose holders have changed since `add_entries`, each with whether it had an entry then.
    touched: BTreeMap<Blob, bool>,
}

impl Blobs {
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
