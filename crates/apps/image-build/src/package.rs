//! Turns built images into blobs, manifests and an index, and pushes them.
//!
//! A layer that the tag's last image had is neither compressed nor sent again, so the same image keeps its digest.

use crate::saved::Config;
use crate::{Remote, Saved};
use anyhow::{Context, Result};
use oci::manifest::{IMAGE, INDEX};
use oci::{Descriptor, Digest, Hasher, Image, Reference, Repository};
use serde_json::json;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};

const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const GZIP_LAYER: &str = "application/vnd.oci.image.layer.v1.tar+gzip";
const ZSTD_LAYER: &str = "application/vnd.oci.image.layer.v1.tar+zstd";

/// An image with all its platforms, ready to be pushed.
pub struct Package {
    tag: Image,
    blobs: Vec<Descriptor>,
    manifests: Vec<String>,
    index: String,
}

impl Package {
    pub fn tag(&self) -> &Image {
        &self.tag
    }

    /// Its name by digest.
    pub fn image(&self) -> Image {
        self.tag.repository.image(Reference::Digest(Digest::of(self.index.as_bytes())))
    }
}

/// The images of one project share their layers.
pub struct Packer<'a> {
    remote: &'a Remote,
    /// By the digest of the uncompressed layer.
    layers: BTreeMap<Digest, Descriptor>,
    /// A repository that has the blob.
    stored: BTreeMap<Digest, Repository>,
    /// The blobs that were made here, in unnamed files.
    made: BTreeMap<Digest, File>,
}

struct Blob {
    file: File,
    hasher: Hasher,
}

impl Write for Blob {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.hasher.update(bytes);
        self.file.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the media type. With containerd's image store, Docker saves layers that are already compressed.
fn compress(layer: impl Read, out: &mut impl Write) -> io::Result<&'static str> {
    let mut layer = BufReader::with_capacity(256 << 10, layer);
    match layer.fill_buf()? {
        [0x1f, 0x8b, ..] => io::copy(&mut layer, out).map(|_| GZIP_LAYER),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => io::copy(&mut layer, out).map(|_| ZSTD_LAYER),
        _ => {
            let mut encoder = flate2::write::GzEncoder::new(out, flate2::Compression::new(2));
            io::copy(&mut layer, &mut encoder)?;
            encoder.finish().map(|_| GZIP_LAYER)
        }
    }
}

impl<'a> Packer<'a> {
    pub fn new(remote: &'a Remote) -> Packer<'a> {
        Packer { remote, layers: BTreeMap::new(), stored: BTreeMap::new(), made: BTreeMap::new() }
    }

    /// Finds the layers of the tag's current image that `wanted` has too.
    async fn recall(&mut self, tag: &Image, wanted: &[Saved]) -> Result<()> {
        let repository = &tag.repository;
        for child in self.remote.manifest(tag).await?.map(|index| index.children).unwrap_or_default() {
            let Some(manifest) = self.remote.manifest(&repository.image(Reference::Digest(child.digest))).await? else {
                continue;
            };
            let Some((config, layers)) = manifest.blobs.split_first() else { continue };
            let Some(config) = self.remote.small_blob(repository, config.digest).await? else { continue };
            let config: Config =
                serde_json::from_slice(&config).with_context(|| format!("the configuration of {tag}"))?;
            for (diff_id, layer) in config.diff_ids().iter().zip(layers) {
                let is_wanted = wanted.iter().any(|saved| saved.config.diff_ids().contains(diff_id));
                if is_wanted && self.remote.has_blob(repository, layer.digest).await? {
                    self.layers.insert(*diff_id, layer.clone());
                    self.stored.insert(layer.digest, repository.clone());
                }
            }
        }
        Ok(())
    }

    /// `write` returns the media type.
    fn make(&mut self, write: impl FnOnce(&mut Blob) -> io::Result<&'static str>) -> Result<Descriptor> {
        let mut blob = Blob { file: tempfile::tempfile_in(crate::scratch_directory())?, hasher: Hasher::default() };
        let media_type = write(&mut blob).context("cannot write a temporary file; free space, or set TMPDIR")?.into();
        let (digest, size) = (blob.hasher.digest(), blob.file.metadata()?.len());
        self.made.insert(digest, blob.file);
        Ok(Descriptor { media_type, digest, size })
    }

    fn layers_of(&mut self, saved: &Saved) -> Result<Vec<Descriptor>> {
        let mut layers = Vec::new();
        for (diff_id, place) in saved.config.diff_ids().iter().zip(&saved.layers) {
            let layer = match self.layers.get(diff_id) {
                Some(known) => known.clone(),
                None => self.make(|blob| compress(saved.layer(place)?, blob))?,
            };
            self.layers.insert(*diff_id, layer.clone());
            layers.push(layer);
        }
        Ok(layers)
    }

    /// `platforms` has one image for each. This sends no content.
    pub async fn pack(&mut self, tag: Image, platforms: &[Saved]) -> Result<Package> {
        self.recall(&tag, platforms).await?;
        let (mut blobs, mut manifests, mut children) = (Vec::new(), Vec::new(), Vec::new());
        for saved in platforms {
            let config = self.make(|blob| blob.write_all(&saved.config_bytes).map(|()| CONFIG))?;
            let layers = self.layers_of(saved)?;
            let manifest =
                json!({"schemaVersion": 2, "mediaType": IMAGE, "config": config, "layers": layers}).to_string();
            let mut platform = BTreeMap::from([("os", "linux"), ("architecture", &saved.config.architecture)]);
            platform.extend(saved.config.variant.as_deref().map(|variant| ("variant", variant)));
            let digest = Digest::of(manifest.as_bytes());
            children.push(json!({"mediaType": IMAGE, "digest": digest, "size": manifest.len(), "platform": platform}));
            blobs.extend(layers.into_iter().chain([config]));
            manifests.push(manifest);
        }
        let index = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": children}).to_string();
        Ok(Package { tag, blobs, manifests, index })
    }

    /// Returns the number of bytes that were sent. It can be repeated after a failure.
    pub async fn push(&mut self, package: &Package) -> Result<u64> {
        let (repository, mut n_bytes) = (&package.tag.repository, 0);
        for blob in &package.blobs {
            let is_stored = self.remote.has_blob(repository, blob.digest).await?
                || match self.stored.get(&blob.digest) {
                    Some(other) => self.remote.mount(repository, blob.digest, other).await?,
                    None => false,
                };
            if !is_stored {
                let file =
                    self.made.get(&blob.digest).context("the registry has lost a layer; run the command again")?;
                self.remote.upload(repository, blob, file).await?;
                n_bytes += blob.size;
            }
            self.stored.insert(blob.digest, repository.clone());
        }
        for manifest in &package.manifests {
            let image = repository.image(Reference::Digest(Digest::of(manifest.as_bytes())));
            self.remote.put_manifest(&image, manifest).await?;
        }
        self.remote.put_manifest(&package.tag, &package.index).await.map(|()| n_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_layer_is_compressed_once() {
        let compressed = |layer: &[u8]| {
            let mut out = Vec::new();
            assert_eq!(compress(layer, &mut out).unwrap(), GZIP_LAYER);
            out
        };
        let once = compressed(b"layer");
        assert_eq!(io::read_to_string(flate2::read::GzDecoder::new(&once[..])).unwrap(), "layer");
        assert_eq!(compressed(&once), once);
    }
}
