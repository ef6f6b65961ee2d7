//! Decides which files a pass must compare by their contents.
//!
//! rsync skips a file whose size and modification time are equal at both ends, which proves nothing. So the source lists
//! every file that is not proven unchanged, and the target gives those a different time. The target also frees the space
//! that they have given up, because rsync may first write a file that has taken that space.

use super::helper::Size;
use super::tree::{self, Id};
use anyhow::Result;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_OMIT};
use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::fs::{File, Metadata};
use std::io::{self, BufRead, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// A change in the same tick of the file system's clock leaves the `ctime` as it is. The coarsest tick is one second.
const RECENT_S: i64 = 2;
/// A smaller file can be stored in its inode.
const HOLE_BYTES_MIN: u64 = 2048;
/// From this size, a file is patched and renamed before rsync runs.
const LARGE_BYTES_MIN: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq)]
struct Stamp {
    /// The device and the inode number.
    inode: (u64, u64),
    /// Seconds and nanoseconds.
    changed: (i64, u32),
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Scanned {
    id: Id,
    stamp: Stamp,
    parent: usize,
    /// Of a regular file. `None` for any other entry.
    modified_s: Option<i64>,
    size: u64,
    used_bytes: u64,
    is_linked: bool,
}

/// What the source sends about an entry that is not proven unchanged. Each fact is a key and a number. A target ignores
/// the keys that it does not know, so a copy continues while its workers are upgraded.
#[derive(Clone, Copy)]
enum Fact {
    ModifiedSeconds,
    Size,
    UsedBytes,
    NotAFile,
    /// Of a file with several names. It is the same for all of them.
    Inode,
}

struct Unproven(HashMap<Id, i64>);

/// A regular file of at least `LARGE_BYTES_MIN`.
#[derive(Debug)]
pub(super) struct Large {
    pub(super) id: Id,
    pub(super) path: PathBuf,
    pub(super) inode: (u64, u64),
    pub(super) size: u64,
}

/// The target's copy of a large file that may have changed, and that has no holes on the source.
pub(super) struct Stale {
    pub(super) id: Id,
    pub(super) path: PathBuf,
    /// On the source.
    pub(super) size: u64,
    pub(super) kept_size: u64,
}

/// The entries of a volume, in the order of the walk.
#[derive(Debug, Default)]
pub(super) struct Scan {
    entries: Vec<Scanned>,
    started_s: i64,
    pub(super) large: Vec<Large>,
    pub(super) size: Size,
}

/// The files that had this stamp during all of the last pass.
#[derive(Debug, Default)]
pub(super) struct Proven(HashMap<Id, Stamp>);

impl Stamp {
    fn of(meta: &Metadata) -> Stamp {
        Stamp { inode: (meta.dev(), meta.ino()), changed: (meta.ctime(), meta.ctime_nsec() as u32) }
    }
}

impl Proven {
    pub(super) fn has(&self, entry: &tree::Entry) -> bool {
        self.0.get(&entry.id) == Some(&Stamp::of(entry.meta))
    }
}

impl Scan {
    pub(super) fn of(root: &Path, now: SystemTime) -> Result<Scan> {
        let started_s = now.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs().cast_signed());
        let mut scan = Scan { started_s, ..Scan::default() };
        tree::walk(root, |tree::Entry { path, id, meta, parent }| {
            if meta.is_file() && meta.size().min(meta.blocks() * 512) >= LARGE_BYTES_MIN {
                scan.large.push(Large { id, path: path.into(), inode: Stamp::of(meta).inode, size: meta.size() });
            }
            scan.entries.push(Scanned {
                id,
                stamp: Stamp::of(meta),
                parent,
                modified_s: meta.is_file().then(|| meta.mtime()),
                size: meta.size(),
                used_bytes: meta.blocks() * 512,
                is_linked: meta.nlink() > 1,
            });
            let n_names = if meta.is_dir() { 1 } else { meta.nlink().max(1) };
            scan.size.used_bytes = scan.size.used_bytes.saturating_add(meta.blocks() * 512 / n_names);
            let hole_bytes = meta.size().saturating_sub(meta.blocks() * 512);
            if meta.is_file() && hole_bytes >= HOLE_BYTES_MIN {
                scan.size.hole_bytes = scan.size.hole_bytes.saturating_add(hole_bytes.div_ceil(n_names));
            }
            Ok(())
        })?;
        Ok(scan)
    }

    pub(super) fn is_same_as(&self, other: &Scan) -> bool {
        // A file's blocks can change when it is written back.
        let state = |entry: &Scanned| (entry.id, entry.stamp, entry.modified_s, entry.size);
        self.entries.iter().map(state).eq(other.entries.iter().map(state))
    }

    /// What a pass has proven that started with this scan and a sync, and ended with the scan `after`.
    pub(super) fn proven_by(&self, after: &Scan) -> Proven {
        let after: HashMap<Id, Stamp> = after.entries.iter().map(|entry| (entry.id, entry.stamp)).collect();
        let has_changed = |entry: &Scanned| {
            after.get(&entry.id) != Some(&entry.stamp)
                || entry.stamp.changed.0 >= self.started_s.saturating_sub(RECENT_S)
        };
        // rsync may have read another file at such a path. A rename changes both a directory and its parent.
        let mut may_have_moved = vec![false; self.entries.len()];
        let mut doubted = HashSet::new();
        for (position, entry) in self.entries.iter().enumerate().skip(1) {
            may_have_moved[position] =
                may_have_moved[entry.parent] || (has_changed(entry) && has_changed(&self.entries[entry.parent]));
            // rsync reads a file through only one of its names.
            if may_have_moved[position] || has_changed(entry) {
                doubted.insert(entry.stamp.inode);
            }
        }
        let files = self.entries.iter().filter(|entry| entry.modified_s.is_some());
        Proven(files.filter(|file| !doubted.contains(&file.stamp.inode)).map(|file| (file.id, file.stamp)).collect())
    }

    fn unproven<'a>(&'a self, proven: &'a Proven) -> impl Iterator<Item = &'a Scanned> {
        self.entries.iter().filter(|entry| proven.0.get(&entry.id) != Some(&entry.stamp))
    }

    pub(super) fn write_unproven(&self, proven: &Proven, output: &mut impl Write) -> io::Result<()> {
        for entry in self.unproven(proven) {
            let mut write =
                |fact: Fact, number: i64| output.write_all(&[&fact.key(entry.id)[..], &number.to_le_bytes()].concat());
            let Some(modified_s) = entry.modified_s else {
                write(Fact::NotAFile, 0)?;
                continue;
            };
            write(Fact::ModifiedSeconds, modified_s)?;
            write(Fact::Size, entry.size.cast_signed())?;
            write(Fact::UsedBytes, entry.used_bytes.cast_signed())?;
            if entry.is_linked {
                write(Fact::Inode, entry.stamp.inode.1.cast_signed())?;
            }
        }
        Ok(())
    }
}

impl Fact {
    fn key(self, mut path: Id) -> Id {
        path[0] ^= self as u8;
        path
    }
}

impl Unproven {
    fn read(mut input: impl BufRead) -> io::Result<Unproven> {
        let mut facts = HashMap::new();
        while !input.fill_buf()?.is_empty() {
            let mut key = Id::default();
            let mut number = [0; 8];
            input.read_exact(&mut key)?;
            input.read_exact(&mut number)?;
            facts.insert(key, i64::from_le_bytes(number));
        }
        Ok(Unproven(facts))
    }

    fn get(&self, id: Id, fact: Fact) -> Option<i64> {
        self.0.get(&fact.key(id)).copied()
    }

    fn stale(&self, id: Id, path: &Path, old: &Metadata) -> Option<Stale> {
        let size = self.get(id, Fact::Size)?.cast_unsigned();
        let used_bytes = self.get(id, Fact::UsedBytes)?.cast_unsigned();
        let kept_size = old.size().min(size);
        let is_suitable =
            kept_size.min(used_bytes) >= LARGE_BYTES_MIN && size.saturating_sub(used_bytes) < HOLE_BYTES_MIN;
        is_suitable.then(|| Stale { id, path: path.into(), size, kept_size })
    }

    /// Cuts the old copy of a file that has shrunk, and empties that of a file with new holes, which is sent whole anyway.
    fn free_space(&self, id: Id, path: &Path, old: &Metadata) -> io::Result<()> {
        let bytes = |fact| self.get(id, fact).map(i64::cast_unsigned);
        let (Some(size), Some(used_bytes)) = (bytes(Fact::Size), bytes(Fact::UsedBytes)) else { return Ok(()) };
        let has_holes = size.saturating_sub(used_bytes) >= HOLE_BYTES_MIN;
        let kept = if has_holes && used_bytes < old.blocks() * 512 { 0 } else { size };
        if kept < old.size() {
            File::options().write(true).open(path)?.set_len(kept)?;
        }
        Ok(())
    }
}

/// Prepares the target for a pass. `input` is what `write_unproven` has written. An image keeps all its blocks.
pub(super) fn invalidate(root: &Path, input: impl BufRead, is_block: bool) -> Result<Vec<Stale>> {
    let unproven = Unproven::read(input)?;
    let mut stale = Vec::new();
    let mut source_inodes = HashSet::new();
    // By each file with several names: whether the first is proven.
    let mut linked = HashMap::new();
    tree::walk(root, |tree::Entry { path, id, meta, .. }| {
        // rsync 3.5.0 also fails if it must replace a directory with a hard link.
        if unproven.get(id, if meta.is_file() { Fact::NotAFile } else { Fact::Size }).is_some() {
            return tree::remove(path);
        }
        // rsync never separates two names of a file, and a write in place would change both. It links them again. That
        // changes the `ctime`, so proven names stay, and keep their digest.
        if (!meta.is_dir() && meta.nlink() > 1) || linked.contains_key(&(meta.dev(), meta.ino())) {
            let is_proven = meta.is_file() && unproven.get(id, Fact::ModifiedSeconds).is_none();
            match linked.entry((meta.dev(), meta.ino())) {
                Entry::Vacant(first) => drop(first.insert(is_proven)),
                Entry::Occupied(first) if *first.get() && is_proven => {}
                Entry::Occupied(_) => return Ok(std::fs::remove_file(path)?),
            }
        }
        if !meta.is_file() {
            return Ok(());
        }
        // Two files that have become one need only the space of one.
        if unproven.get(id, Fact::Inode).is_some_and(|inode| !source_inodes.insert(inode)) {
            return Ok(std::fs::remove_file(path)?);
        }
        let Some(modified_s) = unproven.get(id, Fact::ModifiedSeconds) else { return Ok(()) };
        if !is_block {
            unproven.free_space(id, path, meta)?;
        }
        stale.extend(unproven.stale(id, path, meta));
        // It is nearer to zero, so the file system can store it if it can store the real time.
        let other_s = if modified_s > 0 { modified_s - 1 } else { modified_s + 1 };
        let times = Timestamps {
            last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
            last_modification: Timespec { tv_sec: other_s, tv_nsec: 0 },
        };
        Ok(rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
    })?;
    Ok(stale)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is `PATH:INODE:CTIME`, and a directory's path ends with a slash. The scan starts at the second 100.
    fn scan(words: &str) -> Scan {
        let paths = Vec::from_iter(words.split(' ').map(|word| word.split(':').next().unwrap()));
        let entry = |word: &str| {
            let [path, inode, changed] = word.split(':').collect::<Vec<_>>()[..] else { panic!("{word}") };
            let mut id = Id::default();
            id[..path.len()].copy_from_slice(path.as_bytes());
            let parent =
                paths.iter().rposition(|above| above.ends_with('/') && *above != path && path.starts_with(above));
            let stamp = Stamp { inode: (0, inode.parse().unwrap()), changed: (changed.parse().unwrap(), 0) };
            Scanned {
                id,
                stamp,
                parent: parent.unwrap_or(0),
                modified_s: if path.ends_with('/') { None } else { Some(0) },
                size: 0,
                used_bytes: 0,
                is_linked: false,
            }
        };
        Scan { entries: words.split(' ').map(entry).collect(), started_s: 100, ..Scan::default() }
    }

    #[test]
    fn a_file_is_skipped_only_if_nothing_can_have_changed_it() {
        const BEFORE: &str = "/:1:1 /a/:2:1 /a/f:3:1 /b/:4:1 /b/f:5:1";
        for (before, after, next, expected) in [
            (BEFORE, BEFORE, BEFORE, ""),
            // A write, during the pass and after it.
            (BEFORE, "/:1:1 /a/:2:1 /a/f:3:101 /b/:4:1 /b/f:5:1", "", "/a/f"),
            (BEFORE, BEFORE, "/:1:1 /a/:2:1 /a/f:3:1 /b/:4:1 /b/f:5:200", "/b/f"),
            // The next write can fall into the same tick.
            ("/:1:1 /f:2:99", "/:1:1 /f:2:99", "", "/f"),
            // The directories are swapped after the pass, or swapped and swapped back during it.
            (BEFORE, BEFORE, "/:1:200 /a/:4:200 /a/f:5:1 /b/:2:200 /b/f:3:1", "/a/f /b/f"),
            (BEFORE, "/:1:101 /a/:2:101 /a/f:3:1 /b/:4:101 /b/f:5:1", "", "/a/f /b/f"),
            // A new file changes only its own directory.
            (BEFORE, "/:1:1 /a/:2:101 /a/f:3:1 /a/g:6:101 /b/:4:1 /b/f:5:1", "", "/a/g"),
            // A file with a second name in a swapped directory.
            ("/:1:1 /a/:2:1 /a/f:3:1 /g:3:1", "/:1:101 /a/:2:101 /a/f:3:1 /g:3:1", "", "/a/f /g"),
        ] {
            let (proven, next) =
                (scan(before).proven_by(&scan(after)), scan(if next.is_empty() { after } else { next }));
            let files = next.unproven(&proven).filter(|entry| entry.modified_s.is_some());
            let paths = files.map(|file| String::from_utf8_lossy(&file.id).trim_end_matches('\0').to_string());
            assert_eq!(Vec::from_iter(paths).join(" "), expected, "{before}, then {after}");
        }
    }

    #[test]
    fn holes_are_counted_by_file() {
        use super::super::helper::Holes;
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join("small"), "x").unwrap();
        for (size, expected) in [(0, Holes::None), (8192, Holes::Few), (1 << 30, Holes::Many)] {
            std::fs::File::create(root.path().join("sparse")).unwrap().set_len(size).unwrap();
            assert_eq!(Scan::of(root.path(), SystemTime::now()).unwrap().size.holes(), expected);
        }
    }

    #[test]
    fn the_target_keeps_one_name_of_each_file_and_gives_the_listed_files_another_time() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        std::fs::write(path("a"), "").unwrap();
        for name in ["b", "c"] {
            std::fs::hard_link(path("a"), path(name)).unwrap();
        }
        let (mut listed, modified_s) = (Vec::new(), path("a").metadata().unwrap().mtime());
        Scan::of(root.path(), SystemTime::now()).unwrap().write_unproven(&Proven::default(), &mut listed).unwrap();
        invalidate(root.path(), &listed[..], false).unwrap();
        assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), 1);
        assert_ne!(path("a").metadata().unwrap().mtime(), modified_s);
    }
}
