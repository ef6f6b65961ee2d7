//! Streams encrypted files to and from the bucket, with one part in memory. Everything here blocks.

use crate::Store;
use anyhow::{Context, Result};
use bytes::{Buf, Bytes};
use s3_client::{PART_BYTES, Upload};
use sha2::{Digest, Sha256};
use std::io::{self, Read, Write};
use tokio::runtime::Handle;

struct Sink<'a> {
    runtime: &'a Handle,
    upload: Upload<'a>,
    part: Vec<u8>,
    hash: Sha256,
    n_bytes: u64,
}

struct Source<'a> {
    runtime: &'a Handle,
    store: &'a Store,
    name: &'a str,
    part: Bytes,
    offset: u64,
    size: u64,
}

impl Write for Sink<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = &bytes[..bytes.len().min(PART_BYTES as usize - self.part.len())];
        self.part.extend_from_slice(taken);
        self.hash.update(taken);
        self.n_bytes += taken.len() as u64;
        if self.part.len() == PART_BYTES as usize {
            let part = std::mem::take(&mut self.part).into();
            self.runtime.block_on(self.upload.add_part(part)).map_err(io::Error::other)?;
        }
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for Source<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.part.is_empty() && self.offset < self.size {
            let range = self.store.bucket.get_range(self.name, self.offset, self.offset + PART_BYTES - 1);
            let range = self.runtime.block_on(range).map_err(io::Error::other)?;
            (self.part, self.size) =
                range.ok_or_else(|| io::Error::other(format!("the bucket lacks {}", self.name)))?;
            self.offset += self.part.len() as u64;
        }
        let n_bytes = into.len().min(self.part.len());
        self.part.copy_to_slice(&mut into[..n_bytes]);
        Ok(n_bytes)
    }
}

impl Store {
    /// Encrypts and uploads a file. Returns the size and the SHA-256 of what the bucket has.
    pub fn upload(
        &self,
        runtime: &Handle,
        name: &str,
        pieces: impl Iterator<Item = Result<Vec<u8>>>,
    ) -> Result<(u64, String)> {
        let upload = self.bucket.start_upload(name);
        let mut sink = Sink { runtime, upload, part: Vec::new(), hash: Sha256::new(), n_bytes: 0 };
        let send = || {
            let mut encrypted = self.key.encrypt(&mut sink)?;
            for piece in pieces {
                encrypted.write_all(&piece?)?;
            }
            encrypted.finish()?;
            anyhow::Ok(runtime.block_on(sink.upload.finish(std::mem::take(&mut sink.part).into()))?)
        };
        if let Err(error) = send() {
            runtime.block_on(sink.upload.abort());
            return Err(error).with_context(|| format!("cannot upload {name}"));
        }
        Ok((sink.n_bytes, hex::encode(sink.hash.finalize())))
    }

    /// The file as the bucket has it.
    pub fn download<'a>(&'a self, runtime: &'a Handle, name: &'a str) -> impl Read + 'a {
        Source { runtime, store: self, name, part: Bytes::new(), offset: 0, size: u64::MAX }
    }
}
