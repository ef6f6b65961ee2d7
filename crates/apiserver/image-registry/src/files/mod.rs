//! The layers on one master: a directory of files that are named by their digests.
//!
//! A file gets its name only after it was verified and synced. Functions that return `io::Result` block.

mod partial;

pub(crate) use partial::{End, Partial, Room, SILENCE_MAX};

use oci::{Digest, Hasher};
use parking_lot::Mutex;
use rustix::io::{ReadWriteFlags, preadv2};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Read or written at once.
pub(crate) const CHUNK_BYTES: usize = 256 << 10;
const PARTIAL_PREFIX: &str = "partial-layer-";

pub(crate) struct Files {
    dir: PathBuf,
    /// Held while names in the directory change. Async code takes only `state`, which is never held during I/O.
    naming: Mutex<()>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    known: BTreeMap<Digest, Known>,
    bytes: u64,
    /// Rises with each change of `known`.
    generation: u64,
    pins: BTreeMap<Digest, usize>,
    /// The bytes of unfinished files, by namespace.
    partial: BTreeMap<String, u64>,
}

struct Known {
    size: u64,
    last_needed: Instant,
    verified: Option<(Instant, Version)>,
}

/// Changes when a program writes or replaces a file.
#[derive(Clone, Copy, PartialEq)]
struct Version {
    inode: u64,
    size: u64,
    changed: (i64, i64),
}

impl Version {
    fn of(metadata: &Metadata) -> Version {
        Version { inode: metadata.ino(), size: metadata.len(), changed: (metadata.ctime(), metadata.ctime_nsec()) }
    }
}

/// Keeps a layer from being swept.
pub(crate) struct Pin {
    files: Arc<Files>,
    pub(crate) digest: Digest,
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut state = self.files.state.lock();
        match state.pins.get_mut(&self.digest) {
            Some(n_pins @ 2..) => *n_pins -= 1,
            _ => _ = state.pins.remove(&self.digest),
        }
        if let Some(known) = state.known.get_mut(&self.digest) {
            known.last_needed = Instant::now();
        }
    }
}

impl State {
    fn insert(&mut self, digest: Digest, size: u64, verified: Option<Version>) {
        self.forget(digest);
        let now = Instant::now();
        self.known.insert(digest, Known { size, last_needed: now, verified: verified.map(|version| (now, version)) });
        self.bytes += size;
    }

    fn forget(&mut self, digest: Digest) {
        self.bytes -= self.known.remove(&digest).map_or(0, |known| known.size);
        self.generation += 1;
    }
}

/// An open layer.
pub(crate) struct LayerFile {
    file: File,
    pub(crate) size: u64,
}

impl LayerFile {
    /// Reads from `offset`, up to `end` or the size of a chunk.
    pub(crate) fn chunk(&self, offset: u64, end: u64) -> io::Result<Vec<u8>> {
        let mut chunk = vec![0; (end - offset).min(CHUNK_BYTES as u64) as usize];
        self.file.read_exact_at(&mut chunk, offset).map(|()| chunk)
    }

    /// Like `chunk`, if all of it is in the page cache. This does not block.
    pub(crate) fn cached_chunk(&self, offset: u64, end: u64) -> Option<Vec<u8>> {
        let mut chunk = vec![0; (end - offset).min(CHUNK_BYTES as u64) as usize];
        let read = preadv2(&self.file, &mut [io::IoSliceMut::new(&mut chunk)], offset, ReadWriteFlags::NOWAIT);
        if read == Ok(chunk.len()) { Some(chunk) } else { None }
    }

    fn digest(&self) -> io::Result<Digest> {
        let mut hasher = Hasher::default();
        for offset in (0..self.size).step_by(CHUNK_BYTES) {
            hasher.update(&self.chunk(offset, self.size)?);
        }
        Ok(hasher.digest())
    }
}

impl Files {
    /// The directory is created with its first file.
    pub(crate) fn new(dir: &Path) -> Arc<Files> {
        Arc::new(Files { dir: dir.into(), naming: Mutex::default(), state: Mutex::default() })
    }

    fn path(&self, digest: Digest) -> PathBuf {
        self.dir.join(digest.hex())
    }

    fn entries(&self) -> io::Result<Vec<std::fs::DirEntry>> {
        match std::fs::read_dir(&self.dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            entries => entries?.collect(),
        }
    }

    /// Removes what an earlier process left unfinished.
    pub(crate) fn remove_partial(&self) -> io::Result<()> {
        let is_partial = |entry: &std::fs::DirEntry| entry.file_name().to_string_lossy().starts_with(PARTIAL_PREFIX);
        self.entries()?.into_iter().filter(is_partial).try_for_each(|entry| std::fs::remove_file(entry.path()))
    }

    /// Notices the files that were added or removed by hand, and returns those that changed after their last check.
    pub(crate) fn scan(&self) -> io::Result<Vec<Digest>> {
        let _naming = self.naming.lock();
        let mut found = BTreeMap::new();
        for entry in self.entries()? {
            if let Ok(digest) = Digest::from_hex(&entry.file_name().to_string_lossy())
                && entry.file_type()?.is_file()
            {
                found.insert(digest, Version::of(&entry.metadata()?));
            }
        }
        let mut state = self.state.lock();
        let checked = state.known.iter().filter_map(|(digest, known)| Some((*digest, known.verified?.1)));
        let changed = checked
            .filter(|(digest, old)| found.get(digest).is_some_and(|new| new != old))
            .map(|(digest, _)| digest)
            .collect();
        let gone = Vec::from_iter(state.known.keys().copied().filter(|digest| found.remove(digest).is_none()));
        gone.into_iter().for_each(|digest| state.forget(digest));
        found.into_iter().for_each(|(digest, version)| state.insert(digest, version.size, None));
        Ok(changed)
    }

    pub(crate) fn has(&self, digest: Digest) -> bool {
        self.state.lock().known.contains_key(&digest)
    }

    pub(crate) fn generation(&self) -> u64 {
        self.state.lock().generation
    }

    pub(crate) fn digests(&self) -> BTreeSet<Digest> {
        self.state.lock().known.keys().copied().collect()
    }

    pub(crate) fn pin(self: &Arc<Files>, digest: Digest) -> Pin {
        *self.state.lock().pins.entry(digest).or_default() += 1;
        Pin { files: self.clone(), digest }
    }

    /// Opens a layer whose digest was checked after its last change, and within `age_max`. A damaged file is removed.
    pub(crate) fn open(&self, digest: Digest, age_max: Duration) -> io::Result<Option<LayerFile>> {
        let Some(verified) = self.state.lock().known.get(&digest).map(|known| known.verified) else { return Ok(None) };
        let file = match File::open(self.path(digest)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return self.scan().map(|_| None),
            opened => opened?,
        };
        let version = Version::of(&file.metadata()?);
        let layer = LayerFile { file, size: version.size };
        if verified.is_some_and(|(at, checked)| checked == version && at.elapsed() < age_max) {
            return Ok(Some(layer));
        }
        // An unreadable file stays, but it counts as missing, so that another master's copy replaces it.
        if layer.digest().inspect_err(|_| self.state.lock().forget(digest))? == digest {
            // A file that was copied here by hand may not be on the disk yet.
            layer.file.sync_data()?;
            if let Some(known) = self.state.lock().known.get_mut(&digest) {
                known.verified = Some((Instant::now(), version));
            }
            return Ok(Some(layer));
        }
        let _naming = self.naming.lock();
        // An upload can have replaced it meanwhile.
        if Version::of(&self.path(digest).symlink_metadata()?) == version {
            tracing::error!(%digest, "removing a layer that does not match its digest");
            self.state.lock().forget(digest);
            std::fs::remove_file(self.path(digest))?;
        }
        Ok(None)
    }

    /// Removes the layers that are not `listed`. That must come from a linearizable read that started after `read_at`.
    pub(crate) fn sweep(&self, listed: &BTreeMap<Digest, u64>, read_at: Instant) -> io::Result<()> {
        for digest in self.digests().into_iter().filter(|digest| !listed.contains_key(digest)) {
            let _naming = self.naming.lock();
            let mut state = self.state.lock();
            if !state.pins.contains_key(&digest)
                && state.known.get(&digest).is_some_and(|known| known.last_needed < read_at)
            {
                state.forget(digest);
                drop(state);
                std::fs::remove_file(self.path(digest))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sweep_spares_what_was_needed_after_its_read_and_other_files() {
        let dir = tempfile::tempdir().unwrap();
        let (files, digest) = (Files::new(dir.path()), Digest::of(b""));
        std::fs::write(dir.path().join("notes"), "").unwrap();
        let pin = Partial::create(&files, "").unwrap().commit(digest).unwrap();
        let read_at = Instant::now();
        files.sweep(&BTreeMap::new(), read_at).unwrap();
        drop(pin);
        files.sweep(&BTreeMap::new(), read_at).unwrap();
        assert!(files.path(digest).exists());
        files.scan().and_then(|_| files.sweep(&BTreeMap::new(), Instant::now() + Duration::from_secs(1))).unwrap();
        assert_eq!(Vec::from_iter(files.entries().unwrap().iter().map(|entry| entry.file_name())), ["notes"]);
    }
}
