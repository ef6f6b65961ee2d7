//! Copies a tree while it is in use, in passes. A last pass, while its writers are paused, makes the copy one of that moment.
//!
//! A pass reads only the files that it cannot prove unchanged. The tree belongs to a tenant and changes meanwhile, so every
//! path is opened beneath the root, without links. Everything here blocks.

mod entry;
mod source;
#[cfg(test)]
mod tests;

pub use source::{Fingerprint, check_no_mounts};

use crate::Cancel;
use anyhow::{Context, Result, bail};
use entry::{Place, unless_gone};
use rustix::fs::{Mode, OFlags, ResolveFlags};
use std::collections::HashMap;
use std::ffi::OsString;
use std::fs::{File, FileType, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The longest pause of a volume's pods. It leaves half a second for resuming them.
pub const PAUSE_MAX: Duration = Duration::from_millis(9_500);
/// The passes before the pause end with one that is this short, or not much shorter than the previous one.
const SHORT_PASS: Duration = Duration::from_millis(500);
const PASSES_MAX: usize = 5;
/// The worker keeps about 150 bytes for each.
const ENTRIES_MAX: u64 = 2_000_000;
/// restic reads the copy by whole paths, below `/data`.
const PATH_BYTES_MAX: usize = 4_080;
/// The free space is measured again after this much was written.
const MEASURE_BYTES: u64 = 64 << 20;
/// A change in the same tick of the file system's clock leaves the `ctime` as it is. The coarsest tick is one second.
const RECENT: Duration = Duration::from_secs(2);

/// No copy of one moment can be made, for want of time or room. The text has the cause and the remedy.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct NoMoment(pub String);

/// The device and the inode number.
type Inode = (u64, u64);
type Listing = HashMap<OsString, Seen>;

/// An entry of the copy.
#[derive(Clone, Copy)]
struct Seen {
    inode: Inode,
    kind: FileType,
    /// The copy is current for as long as the source has this `ctime`.
    proof: Option<(i64, i64)>,
}

pub struct Mirror {
    source: File,
    target: File,
    /// By the path of each directory. The first is the proof for its own metadata.
    directories: HashMap<PathBuf, (Option<Seen>, Listing)>,
    /// Whether a write to a mapped page changes the `ctime`.
    has_reliable_times: bool,
}

/// What one pass shares between its directories.
struct Pass<'a> {
    cancel: &'a Cancel,
    deadline: Option<Instant>,
    target: &'a File,
    has_reliable_times: bool,
    /// The first path of each file that has several.
    links: HashMap<Inode, PathBuf>,
    /// Each with whether its copy was just created.
    waiting: Vec<(PathBuf, bool)>,
    n_entries: u64,
    unmeasured_bytes: u64,
    buffers: [Vec<u8>; 2],
}

impl NoMoment {
    pub fn no_room(why: impl std::fmt::Display) -> NoMoment {
        NoMoment(format!("there is no room for a copy of the volume ({why}); free some space on the node"))
    }

    fn too_slow() -> NoMoment {
        NoMoment(
            "its changed files cannot be copied within a pause of 10 s; put the node's volumes on XFS or Btrfs".into(),
        )
    }

    fn too_many() -> NoMoment {
        NoMoment(format!("the volume has more than {ENTRIES_MAX} files; split it"))
    }
}

fn inode(meta: &Metadata) -> Inode {
    (meta.dev(), meta.ino())
}

fn open_directory(root: &File, path: &Path) -> std::io::Result<File> {
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    Ok(rustix::fs::openat2(root, path, flags, Mode::empty(), resolve)?.into())
}

impl Seen {
    fn is_of(&self, meta: &Metadata) -> bool {
        self.kind == meta.file_type() && self.inode == inode(meta)
    }

    fn is_current(&self, meta: &Metadata) -> bool {
        self.is_of(meta) && self.proof == Some((meta.ctime(), meta.ctime_nsec()))
    }
}

impl Pass<'_> {
    /// Must be called often. `n_bytes` have been written since the last call.
    fn account(&mut self, n_bytes: u64) -> Result<()> {
        self.cancel.check()?;
        if self.deadline.is_some_and(|deadline| Instant::now() > deadline) {
            bail!(NoMoment::too_slow());
        }
        self.unmeasured_bytes += n_bytes;
        if self.unmeasured_bytes >= MEASURE_BYTES {
            self.unmeasured_bytes = 0;
            let disk = rustix::fs::fstatvfs(self.target)?;
            if disk.f_bavail * disk.f_frsize < crate::space::SPARED_BYTES {
                bail!(NoMoment::no_room("it would use the disk reserve"));
            }
        }
        Ok(())
    }

    /// To be called before anything of the entry is read.
    fn seen(&self, meta: &Metadata) -> Seen {
        let settled = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(RECENT);
        let is_proven = self.has_reliable_times && meta.ctime() < settled.as_secs().cast_signed();
        Seen { inode: inode(meta), kind: meta.file_type(), proof: is_proven.then(|| (meta.ctime(), meta.ctime_nsec())) }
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
            self.waiting.push((path.join(place.name), old.is_none()));
            return Ok(Some(self.seen(meta)));
        }
        if meta.nlink() > 1
            && let Some(first) = self.links.get(&inode(meta))
        {
            place.link_copy(self.target, first, old.is_some())?;
            return Ok(Some(Seen { proof: None, ..self.seen(meta) }));
        }
        let seen = match old {
            Some(old) if old.is_current(meta) => Some(old),
            _ => place.copy_entry(meta, old.is_some(), self)?,
        };
        if seen.is_some() && meta.nlink() > 1 {
            self.links.insert(inode(meta), path.join(place.name));
        }
        Ok(seen)
    }

    /// `from` is `None` for a directory that has vanished. Its copy is emptied.
    fn directory(&mut self, from: Option<&File>, to: &File, path: &Path, mut old: Listing) -> Result<(Listing, bool)> {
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
                self.n_entries += 1;
                if self.n_entries > ENTRIES_MAX {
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
}

impl Mirror {
    /// `target` must not exist.
    pub fn new(source: File, target: &Path) -> Result<Mirror> {
        std::fs::create_dir(target)?;
        let has_reliable_times = source::has_reliable_times(&source)?;
        Ok(Mirror { source, target: File::open(target)?, directories: HashMap::new(), has_reliable_times })
    }

    fn try_pass(&mut self, deadline: Option<Instant>, cancel: &Cancel) -> Result<()> {
        let mut earlier = std::mem::take(&mut self.directories);
        let mut pass = Pass {
            cancel,
            deadline,
            target: &self.target,
            has_reliable_times: self.has_reliable_times,
            links: HashMap::new(),
            waiting: vec![(PathBuf::new(), false)],
            n_entries: 0,
            unmeasured_bytes: 0,
            buffers: [vec![0; entry::CHUNK_BYTES], vec![0; entry::CHUNK_BYTES]],
        };
        while let Some((path, is_new)) = pass.waiting.pop() {
            let from =
                unless_gone(open_directory(&self.source, &path)).with_context(|| format!("cannot open {path:?}"))?;
            let to = open_directory(&self.target, &path)?;
            let (was_seen, old) = if is_new { Default::default() } else { earlier.remove(&path).unwrap_or_default() };
            let meta = from.as_ref().map(File::metadata).transpose()?;
            let seen = meta.as_ref().map(|meta| pass.seen(meta));
            let (listing, is_touched) = pass.directory(from.as_ref(), &to, &path, old)?;
            if let Some((from, meta)) = from.as_ref().zip(meta)
                && (is_touched || !was_seen.is_some_and(|seen| seen.is_current(&meta)))
            {
                Place { from, to: &to, name: ".".as_ref() }.copy_metadata(&meta, &mut pass.buffers)?;
            }
            self.directories.insert(path, (seen, listing));
        }
        Ok(())
    }

    /// After an error, the copy is of no use.
    pub fn pass(&mut self, deadline: Option<Instant>, cancel: &Cancel) -> Result<()> {
        self.try_pass(deadline, cancel).map_err(|error| {
            match error.downcast_ref::<std::io::Error>().map(std::io::Error::kind) {
                Some(kind @ (std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded)) => {
                    NoMoment::no_room(kind).into()
                }
                _ => error,
            }
        })
    }
}

/// Repeats passes over mirrors that have had their first one, until the next would be short. Fails if it would exceed the
/// pause.
pub fn converge(mirrors: &mut [Mirror], cancel: &Cancel) -> Result<()> {
    let mut previous = Duration::MAX;
    for n_passes in 1.. {
        let started = Instant::now();
        mirrors.iter_mut().try_for_each(|mirror| mirror.pass(None, cancel))?;
        let latest = started.elapsed();
        if latest < SHORT_PASS || latest > previous / 4 * 3 || n_passes == PASSES_MAX {
            if latest > PAUSE_MAX {
                bail!(NoMoment::too_slow());
            }
            break;
        }
        previous = latest;
    }
    Ok(())
}
