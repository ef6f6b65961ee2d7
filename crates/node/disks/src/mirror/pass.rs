//! One pass over a tree. Several threads share the directories of each depth.

use super::entry::{self, Place, unless_gone};
use super::{Directories, ENTRIES_MAX, Inode, Listing, NoMoment, RECENT, Seen, inode};
use crate::Cancel;
use anyhow::{Context, Result, anyhow, bail};
use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags, ResolveFlags};
use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// restic reads the copy by whole paths, below `/data`.
const PATH_BYTES_MAX: usize = 4_080;
/// The free space is measured again after this much was written.
const MEASURE_BYTES: u64 = 64 << 20;
const THREADS_MAX: usize = 4;

pub(super) struct Pass<'a> {
    pub(super) cancel: &'a Cancel,
    pub(super) deadline: Option<Instant>,
    pub(super) source: &'a File,
    pub(super) target: &'a File,
    pub(super) has_reliable_times: bool,
    pub(super) earlier: Mutex<Directories>,
}

/// What the threads of a pass have found so far.
#[derive(Default)]
struct Found {
    directories: Mutex<Directories>,
    /// The first path of each file that has several, and the state of its copy.
    links: Mutex<HashMap<Inode, (PathBuf, Seen)>>,
    n_entries: AtomicU64,
    written_bytes: AtomicU64,
}

/// A directory whose entries are still to be copied.
struct Waiting {
    path: PathBuf,
    /// Its copy was just created.
    is_new: bool,
}

/// One thread of a pass.
pub(super) struct Copier<'a> {
    pub(super) pass: &'a Pass<'a>,
    found: &'a Found,
    subdirectories: Vec<Waiting>,
    pub(super) buffers: [Vec<u8>; 2],
}

fn open_directory(root: &File, path: &Path) -> std::io::Result<File> {
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    Ok(rustix::fs::openat2(root, path, flags, Mode::empty(), resolve)?.into())
}

impl Pass<'_> {
    /// Returns the state of the copy.
    pub(super) fn run(&self) -> Result<Directories> {
        let found = Found::default();
        let n_threads = std::thread::available_parallelism()?.get().min(THREADS_MAX);
        let mut level = vec![Waiting { path: PathBuf::new(), is_new: false }];
        while !level.is_empty() {
            let n_others = n_threads.min(level.len()) - 1;
            let queue = Mutex::new(level);
            let work = || Copier::new(self, &found).take_all(&queue);
            level = std::thread::scope(|scope| {
                let others = (0..n_others).map(|_| std::thread::Builder::new().spawn_scoped(scope, work));
                let others = others.collect::<Result<Vec<_>, _>>()?;
                let mut next = work()?;
                for other in others {
                    next.extend(other.join().map_err(|_| anyhow!("a panic"))??);
                }
                anyhow::Ok(next)
            })?;
        }
        Ok(found.directories.into_inner())
    }

    /// To be called before anything of the entry is read.
    pub(super) fn seen(&self, meta: &Metadata) -> Seen {
        let settled = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(RECENT);
        let is_proven = self.has_reliable_times && meta.ctime() < settled.as_secs().cast_signed();
        Seen { inode: inode(meta), kind: meta.file_type(), proof: is_proven.then(|| (meta.ctime(), meta.ctime_nsec())) }
    }
}

impl<'a> Copier<'a> {
    fn new(pass: &'a Pass<'a>, found: &'a Found) -> Copier<'a> {
        let buffers = [vec![0; entry::CHUNK_BYTES], vec![0; entry::CHUNK_BYTES]];
        Copier { pass, found, subdirectories: Vec::new(), buffers }
    }

    /// Copies directories until the queue is empty, and returns their subdirectories.
    fn take_all(mut self, queue: &Mutex<Vec<Waiting>>) -> Result<Vec<Waiting>> {
        let next = || queue.lock().pop();
        while let Some(waiting) = next() {
            self.directory(waiting).inspect_err(|_| queue.lock().clear())?;
        }
        Ok(self.subdirectories)
    }

    /// Must be called often. `n_bytes` have been written since the last call.
    pub(super) fn account(&self, n_bytes: u64) -> Result<()> {
        self.pass.cancel.check()?;
        if self.pass.deadline.is_some_and(|deadline| Instant::now() > deadline) {
            bail!(NoMoment::too_slow());
        }
        let before = self.found.written_bytes.fetch_add(n_bytes, Ordering::Relaxed);
        if before / MEASURE_BYTES != (before + n_bytes) / MEASURE_BYTES {
            let disk = rustix::fs::fstatvfs(self.pass.target)?;
            if disk.f_bavail * disk.f_frsize < crate::space::SPARED_BYTES {
                bail!(NoMoment::no_room("it would use the disk reserve"));
            }
        }
        Ok(())
    }

    fn update_file(&mut self, place: &Place, meta: &Metadata, old: Option<Seen>) -> Result<Option<Seen>> {
        match old {
            Some(old) if old.is_current(meta) => Ok(Some(old)),
            _ => place.copy_entry(meta, old.is_some(), self),
        }
    }

    /// Brings one entry of the copy up to date. `None` if its source has vanished meanwhile.
    fn update(&mut self, place: &Place, path: &Path, meta: &Metadata, mut old: Option<Seen>) -> Result<Option<Seen>> {
        let is_kept = |old: &Seen| if meta.is_dir() { old.kind.is_dir() } else { old.is_of(meta) };
        if old.take_if(|old| !is_kept(old)).is_some() {
            place.remove_copy()?;
        }
        if meta.is_dir() {
            if old.is_none() {
                std::fs::create_dir(place.copy())?;
            }
            self.subdirectories.push(Waiting { path: path.join(place.name), is_new: old.is_none() });
            return Ok(Some(self.pass.seen(meta)));
        }
        if meta.nlink() <= 1 {
            return self.update_file(place, meta, old);
        }
        // The lock is held during the copy, so that another name of the file is linked to it, and not copied too.
        let mut links = self.found.links.lock();
        if let Some((first, seen)) = links.get(&inode(meta)) {
            place.link_copy(self.pass.target, first, old.is_some())?;
            // The next pass may reach this name first.
            return Ok(Some(*seen));
        }
        let seen = self.update_file(place, meta, old)?;
        links.extend(seen.map(|seen| (inode(meta), (path.join(place.name), seen))));
        Ok(seen)
    }

    /// `from` is `None` for a directory that has vanished. Its copy is emptied.
    fn entries(&mut self, from: Option<&File>, to: &File, path: &Path, mut old: Listing) -> Result<(Listing, bool)> {
        let mut listing = Listing::with_capacity(old.len());
        let mut is_touched = false;
        if let Some(from) = from {
            for entry in unless_gone(std::fs::read_dir(entry::inside(from, ".".as_ref())))?.into_iter().flatten() {
                let Some(entry) = unless_gone(entry)? else { break };
                let name = entry.file_name();
                let Some(meta) = unless_gone(entry.metadata())? else { continue };
                // A name that is removed and created again can be listed twice.
                if entry::is_socket(&meta) || listing.contains_key(&name) {
                    continue;
                }
                if self.found.n_entries.fetch_add(1, Ordering::Relaxed) >= ENTRIES_MAX {
                    bail!(NoMoment::too_many());
                }
                if path.as_os_str().len() + name.len() > PATH_BYTES_MAX {
                    bail!("the backup would be incomplete, because a path has over {PATH_BYTES_MAX} bytes");
                }
                let earlier = old.remove(&name);
                let is_current = earlier.is_some_and(|earlier| earlier.is_current(&meta));
                is_touched |= !is_current || meta.nlink() > 1;
                self.account(if earlier.is_none() { meta.blksize() } else { 0 })?;
                let updated = self.update(&Place { from, to, name: &name }, path, &meta, earlier);
                let shown = || format!("cannot copy {:.300}", format!("{:?}", path.join(&name)));
                listing.extend(updated.with_context(shown)?.map(|seen| (name, seen)));
            }
        }
        for name in old.keys() {
            self.account(0)?;
            runtime::tree::remove(&entry::inside(to, name))?;
        }
        Ok((listing, is_touched || !old.is_empty()))
    }

    fn directory(&mut self, Waiting { path, is_new }: Waiting) -> Result<()> {
        let from =
            unless_gone(open_directory(self.pass.source, &path)).with_context(|| format!("cannot open {path:?}"))?;
        let to = open_directory(self.pass.target, &path)?;
        let earlier = self.pass.earlier.lock().remove(&path);
        let (was_seen, old) = if is_new { Default::default() } else { earlier.unwrap_or_default() };
        let meta = from.as_ref().map(File::metadata).transpose()?;
        let seen = meta.as_ref().map(|meta| self.pass.seen(meta));
        let (listing, is_touched) = self.entries(from.as_ref(), &to, &path, old)?;
        if let Some((from, meta)) = from.as_ref().zip(meta)
            && (is_touched || !was_seen.is_some_and(|seen| seen.is_current(&meta)))
        {
            Place { from, to: &to, name: ".".as_ref() }.copy_metadata(&meta, true, &mut self.buffers)?;
        }
        self.found.directories.lock().insert(path, (seen, listing));
        Ok(())
    }
}
