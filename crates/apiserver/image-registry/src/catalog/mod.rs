//! The replicated part of the registry: the tags, manifests and layers of each repository. Pure.
//!
//! A tag's manifest exists, and so does everything that a manifest names. Layers and manifests are never rewritten, so an
//! index has a higher revision than its manifests.

pub(crate) mod changes;
pub(crate) mod records;
pub(crate) mod references;
pub(crate) mod unused;

use crate::Error;
use objects::registry::IMAGE_RECORD;
use objects::{Record, Revision, Timestamp};
use oci::extension::ListedImage;
use oci::{Digest, Manifest, Reference, Repository};
use records::{Entry, Parsed};
use state::View;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Layer {
    pub(crate) size: u64,
    revision: Revision,
}

pub(crate) struct StoredManifest {
    pub(crate) manifest: Arc<Manifest>,
    pub(crate) size: u64,
    pushed: Timestamp,
    revision: Revision,
}

pub(crate) struct Tag {
    pub(crate) digest: Digest,
    pushed: Timestamp,
}

/// One repository.
#[derive(Default)]
pub(crate) struct Contents {
    pub(crate) layers: BTreeMap<Digest, Layer>,
    pub(crate) manifests: BTreeMap<Digest, StoredManifest>,
    pub(crate) tags: BTreeMap<String, Tag>,
    holds: BTreeMap<Digest, Timestamp>,
}

#[derive(Default)]
pub struct Catalog(pub(crate) BTreeMap<Repository, Contents>);

/// Of an image with all its platforms.
#[derive(Clone, Copy)]
struct Totals {
    bytes: u64,
    copies: usize,
}

impl Contents {
    pub(crate) fn of(view: &View, repository: &Repository) -> Result<Contents, Error> {
        let mut contents = Contents::default();
        for record in records::of_repository(view, repository) {
            contents.add(&*records::parse(record)?);
        }
        Ok(contents)
    }

    fn add(&mut self, parsed: &Parsed) {
        let revision = parsed.revision;
        match parsed.entry {
            Entry::Layer { digest, size } => _ = self.layers.insert(digest, Layer { size, revision }),
            Entry::Manifest { digest, ref content, pushed, .. } => {
                let stored =
                    |manifest| (digest, StoredManifest { manifest, size: content.len() as u64, pushed, revision });
                self.manifests.extend(parsed.manifest.clone().map(stored));
            }
            Entry::Tag { ref tag, digest, pushed } => _ = self.tags.insert(tag.clone(), Tag { digest, pushed }),
            Entry::Hold { digest, until } => _ = self.holds.insert(digest, until),
        }
    }

    /// Each manifest precedes the indexes that contain it.
    fn oldest_first(&self) -> Vec<(&Digest, &StoredManifest)> {
        let mut manifests = Vec::from_iter(&self.manifests);
        manifests.sort_by_key(|(_, stored)| stored.revision);
        manifests
    }

    fn images(&self, repository: &Repository, copies_of: &dyn Fn(Digest) -> usize) -> Vec<ListedImage> {
        let mut totals: BTreeMap<Digest, Totals> = BTreeMap::new();
        let mut named = BTreeSet::from_iter(self.tags.values().map(|tag| tag.digest));
        for (digest, StoredManifest { manifest, .. }) in self.oldest_first() {
            let layers = manifest.blobs.iter().map(|blob| Totals { bytes: blob.size, copies: copies_of(blob.digest) });
            let children = manifest.children.iter().filter_map(|child| totals.get(&child.digest).copied());
            let add = |a: Totals, b: Totals| Totals {
                bytes: a.bytes.saturating_add(b.bytes),
                copies: a.copies.min(b.copies),
            };
            let sum = layers.chain(children).reduce(add).unwrap_or(Totals { bytes: 0, copies: 1 });
            totals.insert(*digest, sum);
            named.extend(manifest.children.iter().map(|child| child.digest));
        }
        let listed = |reference: Reference, digest: Digest, pushed: Timestamp| {
            let (name, &Totals { bytes, copies }) = (repository.image(reference).to_string(), totals.get(&digest)?);
            Some(ListedImage { name, digest, bytes, pushed: pushed.rfc3339(), copies, kept_by: None })
        };
        let tagged = self.tags.iter().map(|(name, tag)| listed(Reference::Tag(name.clone()), tag.digest, tag.pushed));
        let untagged = self.manifests.iter().filter(|(digest, _)| !named.contains(digest));
        let untagged = untagged.map(|(digest, stored)| listed(Reference::Digest(*digest), *digest, stored.pushed));
        tagged.chain(untagged).flatten().collect()
    }
}

impl Catalog {
    /// An empty namespace stands for all.
    pub(crate) fn of(view: &View, namespace: &str) -> Result<Catalog, Error> {
        let mut catalog = Catalog::default();
        view.list(IMAGE_RECORD, namespace, None).try_for_each(|record| catalog.add(record))?;
        Ok(catalog)
    }

    /// Ignores the records of other kinds.
    pub fn add(&mut self, record: &Record) -> Result<(), Error> {
        if record.key.kind == IMAGE_RECORD
            && let Some(repository) = records::repository_of(&record.key)
        {
            self.0.entry(repository).or_default().add(&*records::parse(record)?);
        }
        Ok(())
    }

    /// The size of each layer.
    pub(crate) fn layers(&self) -> BTreeMap<Digest, u64> {
        self.0.values().flat_map(|contents| &contents.layers).map(|(digest, layer)| (*digest, layer.size)).collect()
    }

    /// Without the layers of unfinished pushes.
    pub(crate) fn layers_of_images(&self) -> BTreeSet<Digest> {
        let manifests = self.0.values().flat_map(|contents| contents.manifests.values());
        manifests.flat_map(|stored| &stored.manifest.blobs).map(|blob| blob.digest).collect()
    }

    /// Every tag, and every manifest that has neither a tag nor an index.
    pub(crate) fn images(&self, copies_of: &dyn Fn(Digest) -> usize) -> Vec<ListedImage> {
        self.0.iter().flat_map(|(repository, contents)| contents.images(repository, copies_of)).collect()
    }

    /// The names of the images that need such a layer.
    pub fn images_with(&self, is_affected: impl Fn(Digest) -> bool) -> Vec<String> {
        let images = self.images(&|digest| usize::from(!is_affected(digest)));
        images.into_iter().filter(|image| image.copies == 0).map(|image| image.name).collect()
    }
}
