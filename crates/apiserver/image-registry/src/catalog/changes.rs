//! What pushes and deletions change in a repository.

use super::records::{CHANGES_MAX, Changes, Entry, Name};
use super::{Catalog, Contents, Layer};
use crate::Error;
use objects::Timestamp;
use oci::{Digest, Image, Manifest, Reference, Repository};
use std::collections::{BTreeMap, BTreeSet};

/// How long a push can pause without losing what it has sent or found. A hold is renewed after half of this.
pub(crate) const HOLD_MS: i64 = 3_600_000;

/// Builders use up to three levels. A node walks every path through the levels when it pulls.
const NESTING_MAX: usize = 4;

/// A manifest that a client has sent.
pub(crate) struct Push {
    pub(crate) reference: Reference,
    pub(crate) digest: Digest,
    pub(crate) content: String,
    pub(crate) manifest: Manifest,
}

/// Everything that a manifest needs, also through other manifests.
#[derive(Default, PartialEq)]
pub(crate) struct Parts {
    pub(crate) layers: BTreeMap<Digest, Layer>,
    manifests: BTreeSet<Digest>,
}

impl Catalog {
    /// `self` is the catalog of the repository's namespace, in which a layer counts once.
    pub(crate) fn add_layer(
        &self,
        repository: &Repository,
        digest: Digest,
        size: u64,
        share: u64,
        now: Timestamp,
    ) -> Result<Changes, Error> {
        let (layers, empty) = (self.layers(), Contents::default());
        if !layers.contains_key(&digest) && layers.values().sum::<u64>().saturating_add(size) > share {
            return Err(Error::ShareFull);
        }
        let contents = self.0.get(repository).unwrap_or(&empty);
        let mut changes = contents.hold([digest], now);
        if !contents.layers.contains_key(&digest) {
            changes.put(Entry::Layer { digest, size });
        }
        Ok(changes)
    }
}

impl Contents {
    pub(crate) fn hold(&self, digests: impl IntoIterator<Item = Digest>, now: Timestamp) -> Changes {
        let is_due = |digest: &Digest| self.holds.get(digest).is_none_or(|until| until.since_ms(now) < HOLD_MS / 2);
        let mut changes = Changes::default();
        for digest in digests.into_iter().filter(is_due).take(CHANGES_MAX) {
            changes.put(Entry::Hold { digest, until: Timestamp(now.0.saturating_add(HOLD_MS)) });
        }
        changes
    }

    pub(crate) fn held(&self, now: Timestamp) -> impl Iterator<Item = Digest> {
        self.holds.iter().filter(move |(_, until)| **until > now).map(|(digest, _)| *digest)
    }

    /// Fails unless the repository has all of them, as the manifest describes them.
    pub(crate) fn parts_of(&self, manifest: &Manifest) -> Result<Parts, Error> {
        let differs = |digest: Digest| oci::Error::Manifest(format!("{digest} has another size or mediaType"));
        let (mut parts, mut level) = (Parts::default(), vec![manifest]);
        for _ in 0..NESTING_MAX {
            let mut children = BTreeMap::new();
            for manifest in level {
                for blob in &manifest.blobs {
                    let layer = self.layers.get(&blob.digest).ok_or(Error::Incomplete(blob.digest))?;
                    if layer.size != blob.size {
                        return Err(differs(blob.digest).into());
                    }
                    parts.layers.insert(blob.digest, *layer);
                }
                for child in &manifest.children {
                    let stored = self.manifests.get(&child.digest).ok_or(Error::Incomplete(child.digest))?;
                    if stored.size != child.size || stored.manifest.media_type != child.media_type {
                        return Err(differs(child.digest).into());
                    }
                    children.insert(child.digest, &*stored.manifest);
                }
            }
            if children.is_empty() {
                return Ok(parts);
            }
            parts.manifests.extend(children.keys());
            level = children.into_values().collect();
        }
        Err(oci::Error::Manifest(format!("manifests are nested more than {NESTING_MAX} deep; flatten the index"))
            .into())
    }

    /// A tag ends a push and releases its holds, unless another push to the repository may share them.
    pub(crate) fn add_manifest(&self, push: &Push, parts: &Parts, is_only_push: bool, now: Timestamp) -> Changes {
        let digest = push.digest;
        let mut changes = match &push.reference {
            Reference::Digest(_) => self.hold([digest], now),
            Reference::Tag(_) if is_only_push => {
                let own = parts.layers.keys().chain(&parts.manifests).chain([&digest]);
                let held = own.filter(|part| self.holds.contains_key(part)).take(CHANGES_MAX);
                Changes::removing(held.copied().map(Name::Hold))
            }
            Reference::Tag(_) => Changes::default(),
        };
        if !self.manifests.contains_key(&digest) {
            let (media_type, content) = (push.manifest.media_type.into(), push.content.clone());
            changes.put(Entry::Manifest { digest, media_type, content, pushed: now });
        }
        if let Reference::Tag(tag) = &push.reference
            && self.tags.get(tag).is_none_or(|old| old.digest != digest)
        {
            changes.put(Entry::Tag { tag: tag.clone(), digest, pushed: now });
        }
        changes
    }

    /// The references that a deletion removes: a tag, or a manifest with its tags.
    pub(crate) fn deleted_with(&self, image: &Image) -> Result<Vec<Reference>, Error> {
        let digest = match &image.reference {
            Reference::Tag(tag) if self.tags.contains_key(tag) => return Ok(vec![image.reference.clone()]),
            Reference::Digest(digest) if self.manifests.contains_key(digest) => *digest,
            _ => return Err(Error::NoManifest(image.clone())),
        };
        self.require_unreferenced(digest, |manifest| &manifest.children)?;
        let tags =
            self.tags.iter().filter(|(_, tag)| tag.digest == digest).map(|(name, _)| Reference::Tag(name.clone()));
        let references = Vec::from_iter(tags.chain([Reference::Digest(digest)]));
        if references.len() > CHANGES_MAX {
            return Err(Error::InUse(format!("{image} has {CHANGES_MAX} tags or more; delete those first")));
        }
        Ok(references)
    }

    pub(crate) fn delete_layer(&self, digest: Digest) -> Result<Changes, Error> {
        if !self.layers.contains_key(&digest) {
            return Err(Error::NoLayer(digest));
        }
        self.require_unreferenced(digest, |manifest| &manifest.blobs)?;
        Ok(Changes::removing([Name::Layer(digest), Name::Hold(digest)]))
    }

    fn require_unreferenced(&self, digest: Digest, list: fn(&Manifest) -> &[oci::Descriptor]) -> Result<(), Error> {
        let mut manifests = self.manifests.iter();
        match manifests.find(|(_, stored)| list(&stored.manifest).iter().any(|part| part.digest == digest)) {
            Some((user, _)) => Err(Error::InUse(format!("{digest} is part of {user}; delete that image first"))),
            None => Ok(()),
        }
    }
}
