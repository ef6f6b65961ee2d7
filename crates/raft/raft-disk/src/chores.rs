//! What is done to the log's tables by and by, on a thread of its own, as the log's next entries would wait for it.
//!
//! Those that hold only what was forgotten are unlinked: that writes RocksDB's manifest, which is synced, and ends files
//! of many megabytes. New ones are evicted from the page cache: only a start, the scrub and a follower far behind read
//! them, and the pages that one gives back are those that the next is written to. Pages that have not been used for a
//! while cost more, on a virtual machine whose host takes them back.

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use rocksdb::DB;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

pub(crate) enum Chore {
    /// End the tables that hold nothing after this key.
    Unlink(Vec<u8>),
    /// Evict the tables that were finished since the last time.
    Evict,
}

pub(crate) struct Chores {
    /// Dropped, it ends the thread. Without a bound, as the log's writer must not wait: it holds some bytes for each few
    /// megabytes logged, and a disk that keeps the thread from them keeps the log from growing.
    queue: Option<mpsc::Sender<Chore>>,
    thread: Option<JoinHandle<()>>,
}

/// Has the operating system let go of what it keeps in memory of a table, as far as that is on the disk.
pub(crate) fn evict(table: &Path) -> io::Result<()> {
    match std::fs::File::open(table) {
        Ok(file) => Ok(posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?),
        // Merged meanwhile.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// The finished tables that are not among `known`, which then holds those there are.
pub(crate) fn new_tables(log: &DB, known: &mut BTreeSet<PathBuf>) -> io::Result<Vec<PathBuf>> {
    let tables = log.live_files().map_err(io::Error::other)?;
    let paths = tables.iter().map(|table| log.path().join(table.name.trim_start_matches('/')));
    let before = std::mem::replace(known, paths.collect());
    Ok(known.difference(&before).cloned().collect())
}

fn do_all(log: &DB, queue: &mpsc::Receiver<Chore>) {
    let mut evicted = BTreeSet::new();
    // RocksDB lets no write pass any more after an error that would lose something: these are about room alone.
    for chore in queue {
        match chore {
            Chore::Unlink(last) => {
                if let Err(error) = log.delete_file_in_range(&b""[..], &last) {
                    tracing::warn!(%error, "failed to delete obsolete log tables; they use disk space until the next checkpoint");
                }
            }
            Chore::Evict => {
                // Each once: what is read of it later is read ahead, for a follower that needs the rest, too.
                let tables = new_tables(log, &mut evicted);
                if let Err(error) = tables.and_then(|tables| tables.iter().try_for_each(|table| evict(table))) {
                    tracing::warn!(%error, "failed to evict log tables from the page cache; they stay cached until the memory is needed");
                }
            }
        }
    }
}

impl Chores {
    pub(crate) fn start(log: Arc<DB>) -> io::Result<Chores> {
        let (sender, queue) = mpsc::channel();
        let thread = std::thread::Builder::new().name("raft-chores".into());
        let thread = thread.spawn(move || do_all(&log, &queue))?;
        Ok(Chores { queue: Some(sender), thread: Some(thread) })
    }

    /// Has it done after those that were added before.
    pub(crate) fn add(&self, chore: Chore) {
        if self.queue.as_ref().is_none_or(|queue| queue.send(chore).is_err()) {
            tracing::warn!(
                "the log table cleanup thread has stopped; obsolete tables use disk space until the next restart"
            );
        }
    }
}

impl Drop for Chores {
    /// Waits for the thread: the database can be opened again once it has let go of it.
    fn drop(&mut self) {
        self.queue = None;
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::warn!("the log table cleanup thread panicked");
        }
    }
}
