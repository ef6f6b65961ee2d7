//! Finds the entries of a repository that nothing needs.

use super::Contents;
use super::records::Name;
use objects::Timestamp;
use oci::Digest;
use std::collections::{BTreeMap, BTreeSet};

impl Contents {
    /// Tags, holds, and the entries for which `is_kept` is true keep what they refer to. Removing any prefix of the result
    /// leaves a consistent repository.
    pub(crate) fn unused(&self, is_kept: impl Fn(&Name) -> bool, now: Timestamp) -> Vec<Name> {
        let mut referrers: BTreeMap<Digest, Vec<Digest>> = BTreeMap::new();
        for (digest, stored) in &self.manifests {
            if let Some(subject) = stored.manifest.subject {
                referrers.entry(subject).or_default().push(*digest);
            }
        }
        let held = BTreeSet::from_iter(self.held(now));
        let kept =
            self.manifests.keys().copied().filter(|digest| held.contains(digest) || is_kept(&Name::Manifest(*digest)));
        let mut pending = Vec::from_iter(self.tags.values().map(|tag| tag.digest).chain(kept));
        let (mut manifests, mut layers) = (BTreeSet::new(), held.clone());
        while let Some(digest) = pending.pop() {
            if manifests.insert(digest)
                && let Some(stored) = self.manifests.get(&digest)
            {
                layers.extend(stored.manifest.blobs.iter().map(|blob| blob.digest));
                pending.extend(stored.manifest.children.iter().map(|child| child.digest));
                pending.extend(referrers.remove(&digest).unwrap_or_default());
            }
        }
        let newest_first = self.oldest_first().into_iter().rev().map(|(digest, _)| *digest);
        let manifests = newest_first.filter(|digest| !manifests.contains(digest)).map(Name::Manifest);
        let layers = self.layers.keys().copied().filter(|digest| !layers.contains(digest)).map(Name::Layer);
        let holds = self.holds.keys().copied().filter(|digest| !held.contains(digest)).map(Name::Hold);
        manifests.chain(layers.filter(|name| !is_kept(name))).chain(holds).collect()
    }
}
