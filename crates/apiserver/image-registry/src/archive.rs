//! The layers in a backup, after the trailer of the state. Everything here blocks.
//!
//! Each layer is its size, its digest and its bytes. The end is a size of all ones, and the number of layers. Numbers are
//! 8 bytes, little-endian.

use crate::files::{CHUNK_BYTES, Files, LayerFile, Partial, Pin, Room};
use crate::{Catalog, DIRECTORY, Error, Registry};
use oci::{Digest, Hasher};
use state::View;
use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const END: u64 = u64::MAX;
/// A restore leaves this much space for the master to start.
const KEEP_FREE_BYTES: u64 = 256 << 20;

/// The pieces of an archive. A layer that no reachable master has is left out.
pub struct Pieces {
    registry: Arc<Registry>,
    /// `None` after the end.
    pending: Option<Vec<Pin>>,
    current: Option<LayerFile>,
    offset: u64,
    n_layers: u64,
}

/// The layers of all images.
pub fn layers(view: &View) -> Result<BTreeSet<Digest>, Error> {
    Ok(Catalog::of(view, "")?.layers_of_images())
}

impl Pieces {
    pub fn of(registry: &Arc<Registry>, view: &View) -> Result<Pieces, Error> {
        Ok(Pieces::of_layers(registry, layers(view)?))
    }

    pub fn of_layers(registry: &Arc<Registry>, digests: impl IntoIterator<Item = Digest>) -> Pieces {
        let pins = digests.into_iter().map(|digest| registry.files.pin(digest));
        Pieces { registry: registry.clone(), pending: Some(pins.collect()), current: None, offset: 0, n_layers: 0 }
    }

    /// The layers that the pieces so far have begun.
    pub fn n_layers(&self) -> u64 {
        self.n_layers
    }

    fn open(&self, digest: Digest) -> Result<LayerFile, Error> {
        let registry = &self.registry;
        registry.runtime.block_on(async {
            if let Some(layer) = registry.open_layer(digest, Duration::ZERO).await {
                return Ok(layer);
            }
            registry.fetch(digest).await?;
            registry.open_layer(digest, Duration::MAX).await.ok_or(Error::NoCopy(digest))
        })
    }
}

impl Iterator for Pieces {
    type Item = Result<Vec<u8>, Error>;

    fn next(&mut self) -> Option<Result<Vec<u8>, Error>> {
        if let Some(layer) = self.current.as_ref().filter(|layer| self.offset < layer.size) {
            let chunk = layer.chunk(self.offset, layer.size);
            self.offset += CHUNK_BYTES as u64;
            return Some(chunk.map_err(Error::from));
        }
        while let Some(pin) = self.pending.as_mut()?.pop() {
            match self.open(pin.digest) {
                Ok(layer) => {
                    let head = [&layer.size.to_le_bytes()[..], &pin.digest.0].concat();
                    (self.current, self.offset, self.n_layers) = (Some(layer), 0, self.n_layers + 1);
                    return Some(Ok(head));
                }
                Err(Error::NoCopy(digest)) => {
                    tracing::warn!(%digest, "the backup lacks a layer that no reachable master has")
                }
                Err(error) => return Some(Err(error)),
            }
        }
        self.pending = None;
        Some(Ok([END.to_le_bytes(), self.n_layers.to_le_bytes()].concat()))
    }
}

fn damaged(why: impl std::fmt::Display) -> Error {
    Error::BadRequest(format!("its image layers are truncated or damaged: {why}"))
}

fn read_array<const N: usize>(source: &mut impl Read) -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    source.read_exact(&mut bytes).map(|()| bytes).map_err(damaged)
}

/// Verifies an archive, and returns its digests. With `data_dir`, it also stores the layers for that master, including those
/// after a damaged one.
pub fn read(source: &mut impl Read, data_dir: Option<&Path>) -> Result<BTreeSet<Digest>, Error> {
    let room = Room { share_left: u64::MAX, total: u64::MAX, keep_free: Some(KEEP_FREE_BYTES), for_raft: 0 };
    let files = data_dir.map(|dir| Files::new(&dir.join(DIRECTORY)));
    let (mut digests, mut buffer) = (BTreeSet::new(), vec![0; CHUNK_BYTES]);
    let mut wrong = None;
    loop {
        let size = u64::from_le_bytes(read_array(source)?);
        if size == END {
            break;
        }
        let (digest, mut hasher) = (Digest(read_array(source)?), Hasher::default());
        let mut partial = files.as_ref().map(|files| Partial::create(files, "")).transpose()?;
        for offset in (0..size).step_by(CHUNK_BYTES) {
            let chunk = &mut buffer[..(size - offset).min(CHUNK_BYTES as u64) as usize];
            source.read_exact(chunk).map_err(damaged)?;
            match partial.take() {
                Some(file) => partial = Some(file.write(chunk, &room)?),
                None => hasher.update(chunk),
            }
        }
        match partial.map(|file| file.commit(digest)) {
            Some(Ok(_)) => {}
            None if hasher.digest() == digest => {}
            None | Some(Err(Error::WrongDigest { .. })) => wrong = Some(digest),
            Some(Err(error)) => return Err(error),
        }
        digests.insert(digest);
    }
    if let Some(digest) = wrong {
        return Err(damaged(format!("{digest} has another digest")));
    }
    if u64::from_le_bytes(read_array(source)?) != digests.len() as u64 || source.read(&mut [0]).map_err(damaged)? != 0 {
        return Err(damaged("the end does not match"));
    }
    Ok(digests)
}

/// The layers in a master's data directory.
pub fn stored_in(data_dir: &Path) -> Result<BTreeSet<Digest>, Error> {
    let files = Files::new(&data_dir.join(DIRECTORY));
    files.scan()?;
    Ok(files.digests())
}
