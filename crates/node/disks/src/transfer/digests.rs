//! Hashes the contents of a volume's files. A digest is kept for as long as the file's `ctime` proves it, so the
//! verification reads only what has changed since the last pass before the pause.

use super::tree::{self, Entry, Id, shortened};
use anyhow::{Context, Result, ensure};
use rustix::fs::SeekFrom;
use rustix::io::Errno;
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

const CHUNK_BYTES: u64 = 64 << 10;
static ZEROS: [u8; CHUNK_BYTES as usize] = [0; CHUNK_BYTES as usize];

/// The device, the inode number and the `ctime`.
type Version = (u64, u64, i64, i64);

#[derive(Default)]
pub(super) struct Digests {
    known: HashMap<Version, Id>,
    buffer: Vec<u8>,
}

fn version(meta: &Metadata) -> Version {
    (meta.dev(), meta.ino(), meta.ctime(), meta.ctime_nsec())
}

/// Chunks of zeros are left out, so the result does not depend on where the holes are, and a hole is not read.
fn hash(file: &File, meta: &Metadata, buffer: &mut [u8]) -> io::Result<Id> {
    let size = meta.size();
    let has_holes = meta.blocks().saturating_mul(512) < size;
    let mut digest = Sha256::new();
    let mut offset = 0;
    while offset < size {
        if has_holes {
            offset = match rustix::fs::seek(file, SeekFrom::Data(offset)) {
                Err(Errno::NXIO) => break,
                data => data? / CHUNK_BYTES * CHUNK_BYTES,
            };
        }
        let chunk = &mut buffer[..size.saturating_sub(offset).min(CHUNK_BYTES) as usize];
        file.read_exact_at(chunk, offset)?;
        if *chunk != ZEROS[..chunk.len()] {
            digest.update(offset.to_le_bytes());
            digest.update(chunk);
        }
        offset += CHUNK_BYTES;
    }
    Ok(shortened(digest))
}

impl Digests {
    /// Of a regular file. The result is kept, so nothing may write to the file without changing its `ctime`.
    pub(super) fn of(&mut self, path: &Path, meta: &Metadata) -> Result<Id> {
        if let Some(known) = self.known.get(&version(meta)) {
            return Ok(*known);
        }
        // A pod may have put a pipe there.
        let flags = nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK;
        let file = File::options().read(true).custom_flags(flags).open(path)?;
        ensure!(version(&file.metadata()?) == version(meta), "it was modified");
        self.buffer.resize(ZEROS.len(), 0);
        let digest = hash(&file, meta, &mut self.buffer).context("cannot read it")?;
        self.known.insert(version(meta), digest);
        Ok(digest)
    }

    /// Hashes the files for which `is_proven` holds, and forgets all others.
    pub(super) fn prepare(&mut self, root: &Path, is_proven: impl Fn(&Entry) -> bool) -> Result<()> {
        let mut kept = HashMap::with_capacity(self.known.len());
        tree::walk(root, |entry| {
            // The verification reports a file that still cannot be read then.
            if entry.meta.is_file()
                && is_proven(&entry)
                && let Ok(digest) = self.of(entry.path, entry.meta)
            {
                kept.insert(version(entry.meta), digest);
            }
            Ok(())
        })?;
        self.known = kept;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_depends_on_the_bytes_and_their_place_but_not_on_the_holes() {
        let directory = tempfile::tempdir().unwrap();
        let digest = |name: &str, n_zeros: usize, offset: u64| {
            let path = directory.path().join(name);
            let file = File::create(&path).unwrap();
            file.write_all_at(&vec![0; n_zeros], 0).unwrap();
            file.write_all_at(b"x", offset).unwrap();
            file.set_len(1 << 20).unwrap();
            Digests::default().of(&path, &file.metadata().unwrap()).unwrap()
        };
        assert_eq!(digest("sparse", 0, 300_000), digest("full", 1 << 20, 300_000));
        assert_ne!(digest("here", 0, 300_000), digest("there", 0, 300_000 + CHUNK_BYTES));
    }
}
