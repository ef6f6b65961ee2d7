//! Copies directory trees as tar streams, with their owners, modes, times, links and extended attributes.
//!
//! A pod can change either tree at any time. Each name is therefore opened relative to its open directory, and no link
//! is followed. Devices and sockets are left out.

mod attributes;
pub mod confined;
mod directory;
mod pack;
mod staging;
#[cfg(test)]
mod tests;
mod unpack;

pub use pack::pack;
pub use staging::{Staging, has_data};
pub use unpack::{Restrictions, unpack};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::io::{self, Read, Write};
use std::path::Path;

const BUFFER_BYTES: usize = 64 << 10;

/// What one end of a copy has seen.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    pub n_files: u64,
    pub n_bytes: u64,
    /// Devices and sockets.
    pub n_skipped: u64,
    /// Entries that lack their owner, a set-ID bit or an extended attribute.
    pub n_inexact: u64,
    /// The SHA-256 of the stream.
    pub digest: String,
}

/// Computes the digest of the bytes that pass through a reader or a writer.
pub struct Digesting<T> {
    inner: T,
    hasher: Sha256,
    has_ended: bool,
}

impl<T> Digesting<T> {
    pub fn new(inner: T) -> Digesting<T> {
        Digesting { inner, hasher: Sha256::new(), has_ended: false }
    }

    pub fn digest(&self) -> String {
        hex::encode(self.hasher.clone().finalize())
    }
}

impl<T: Read> Read for Digesting<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let size = self.inner.read(buffer)?;
        self.has_ended |= size == 0 && !buffer.is_empty();
        self.hasher.update(&buffer[..size]);
        Ok(size)
    }
}

impl<T: Write> Write for Digesting<T> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        let size = self.inner.write(buffer)?;
        self.hasher.update(&buffer[..size]);
        Ok(size)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

fn about(path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{path:?}: {error}"))
}
