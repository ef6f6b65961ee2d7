//! A layer that is being written. Dropping it removes its file.

use super::{CHUNK_BYTES, Files, PARTIAL_PREFIX, Pin, Version};
use crate::{Error, blocking};
use axum::body::Body;
use http_body_util::BodyExt;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use oci::{Digest, Hasher};
use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tempfile::NamedTempFile;

/// A sync of the Raft log can have to wait for the dirty pages of other files. Writeback starts after the first amount,
/// and a sync after the second. The writer is at most one sync ahead of the disk.
const WRITEBACK_BYTES: u64 = 1 << 20;
const SYNC_BYTES: u64 = 8 << 20;
/// A sender that is silent for this long has failed.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The limits of a write.
#[derive(Clone, Copy)]
pub(crate) struct Room {
    /// For all unfinished files of the namespace.
    pub(crate) share_left: u64,
    /// For all files.
    pub(crate) total: u64,
    /// `None` for the default.
    pub(crate) keep_free: Option<u64>,
    /// What Raft needs in addition.
    pub(crate) for_raft: u64,
}

impl Room {
    /// A worker on the same disk evicts pods below 10 %.
    fn reserve(&self, disk_bytes: u64) -> u64 {
        self.keep_free.unwrap_or((disk_bytes / 100 * 12).max(1 << 30)).saturating_add(self.for_raft)
    }
}

/// Counts the bytes of an unfinished file.
struct Charge {
    files: Arc<Files>,
    namespace: String,
    bytes: u64,
}

impl Drop for Charge {
    fn drop(&mut self) {
        let partial = &mut self.files.state.lock().partial;
        partial.entry(self.namespace.clone()).and_modify(|bytes| *bytes -= self.bytes);
        partial.retain(|_, bytes| *bytes > 0);
    }
}

pub(crate) struct Partial {
    file: NamedTempFile,
    hasher: Hasher,
    charge: Charge,
    syncing: Option<JoinHandle<io::Result<()>>>,
}

/// How a body has ended.
pub(crate) enum End {
    Complete,
    Interrupted(String),
}

/// Reads about one chunk.
async fn gather(body: &mut Body) -> (Vec<u8>, Option<End>) {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 4);
    while chunk.len() < CHUNK_BYTES {
        match tokio::time::timeout(SILENCE_MAX, body.frame()).await {
            Ok(Some(Ok(frame))) => chunk.extend_from_slice(&frame.into_data().unwrap_or_default()),
            Ok(None) => return (chunk, Some(End::Complete)),
            Ok(Some(Err(error))) => return (chunk, Some(End::Interrupted(error.to_string()))),
            Err(_) => return (chunk, Some(End::Interrupted(format!("no data for {} s", SILENCE_MAX.as_secs())))),
        }
    }
    (chunk, None)
}

impl Partial {
    /// This blocks. The namespace is empty for a copy of a layer that was already accepted.
    pub(crate) fn create(files: &Arc<Files>, namespace: &str) -> io::Result<Partial> {
        match std::fs::create_dir(&files.dir) {
            Ok(()) => File::open(files.dir.join(".."))?.sync_all()?,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
        let file = NamedTempFile::with_prefix_in(PARTIAL_PREFIX, &files.dir)?;
        Ok(Partial {
            file,
            hasher: Hasher::default(),
            syncing: None,
            charge: Charge { files: files.clone(), namespace: namespace.into(), bytes: 0 },
        })
    }

    pub(crate) fn size(&self) -> u64 {
        self.charge.bytes
    }

    /// Whether `more` bytes fit. This blocks.
    pub(crate) fn check(&self, more: u64, room: &Room) -> Result<(), Error> {
        let disk = nix::sys::statvfs::fstatvfs(self.file.as_file()).map_err(io::Error::from)?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
        let available = bytes(disk.blocks_available());
        let reserve = room.reserve(bytes(disk.blocks().saturating_sub(disk.blocks_free())) + available);
        let state = self.charge.files.state.lock();
        if state.partial.get(&self.charge.namespace).unwrap_or(&0).saturating_add(more) > room.share_left {
            return Err(Error::ShareFull);
        }
        if (state.bytes + state.partial.values().sum::<u64>()).saturating_add(more) > room.total {
            return Err(Error::RegistryFull);
        }
        if available < reserve.saturating_add(more) { Err(Error::DiskFull(reserve)) } else { Ok(()) }
    }

    /// Linux reports a failed write to only one sync of an open file, so no result may be dropped.
    fn finish_sync(&mut self) -> io::Result<()> {
        self.syncing.take().map_or(Ok(()), |sync| sync.join().expect("a sync does not panic"))
    }

    /// This blocks.
    pub(crate) fn write(mut self, bytes: &[u8], room: &Room) -> Result<Partial, Error> {
        let (before, more) = (self.size(), bytes.len() as u64);
        self.check(more, room)?;
        *self.charge.files.state.lock().partial.entry(self.charge.namespace.clone()).or_default() += more;
        self.charge.bytes += more;
        self.hasher.update(bytes);
        self.file.write_all(bytes)?;
        if before / SYNC_BYTES != self.size() / SYNC_BYTES {
            self.finish_sync()?;
            let file = self.file.as_file().try_clone()?;
            self.syncing = Some(std::thread::Builder::new().spawn(move || file.sync_data())?);
        } else if before / WRITEBACK_BYTES != self.size() / WRITEBACK_BYTES {
            // Linux starts to write the dirty pages of the range, and keeps them in its cache. It is only a hint.
            let (start, length) = (before - before % WRITEBACK_BYTES, WRITEBACK_BYTES);
            _ = posix_fadvise(
                self.file.as_file(),
                start as i64,
                length as i64,
                PosixFadviseAdvice::POSIX_FADV_DONTNEED,
            );
        }
        Ok(self)
    }

    /// Appends a body whose `announced` length is checked first. What arrived before an interruption is kept.
    pub(crate) async fn receive(
        mut self,
        body: &mut Body,
        announced: u64,
        room: Room,
    ) -> Result<(Partial, End), Error> {
        self = blocking(move || self.check(announced, &room).map(|()| self)).await?;
        let (mut chunk, mut end) = gather(body).await;
        loop {
            let written = blocking(move || self.write(&chunk, &room));
            if let Some(end) = end {
                return Ok((written.await?, end));
            }
            (self, (chunk, end)) = tokio::try_join!(written, async { Ok(gather(body).await) })?;
        }
    }

    /// This blocks.
    pub(crate) fn commit(mut self, stated: Digest) -> Result<Pin, Error> {
        self.finish_sync()?;
        let (files, found) = (&self.charge.files, self.hasher.digest());
        if found != stated {
            return Err(Error::WrongDigest { stated, found });
        }
        self.file.as_file().sync_all()?;
        let (pin, _naming) = (files.pin(found), files.naming.lock());
        let file = self.file.persist(files.path(found)).map_err(io::Error::from)?;
        File::open(&files.dir)?.sync_all()?;
        let version = Version::of(&file.metadata()?);
        files.state.lock().insert(found, version.size, Some(version));
        Ok(pin)
    }
}
