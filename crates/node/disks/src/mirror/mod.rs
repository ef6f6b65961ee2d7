//! Copies a tree while it is in use, in passes. A last pass, while its writers are paused, makes the copy one of that moment.
//!
//! A pass reads only the files that it cannot prove unchanged. The tree belongs to a tenant and changes meanwhile, so every
//! path is opened beneath the root, without links. Everything here blocks.

mod entry;
mod pass;
mod source;
#[cfg(test)]
mod tests;

pub use source::{Fingerprint, check_no_mounts};

use crate::Cancel;
use anyhow::{Result, bail};
use pass::Pass;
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
/// A change in the same tick of the file system's clock leaves the `ctime` as it is. The coarsest tick is one second.
const RECENT: Duration = Duration::from_secs(2);

/// No copy of one moment can be made, for want of time or room. The text has the cause and the remedy.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct NoMoment(pub String);

/// The device and the inode number.
type Inode = (u64, u64);
type Listing = HashMap<OsString, Seen>;
/// By the path of each directory. The first is the proof for its own metadata.
type Directories = HashMap<PathBuf, (Option<Seen>, Listing)>;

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
    directories: Directories,
    /// Whether a write to a mapped page changes the `ctime`.
    has_reliable_times: bool,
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

impl Seen {
    fn is_of(&self, meta: &Metadata) -> bool {
        self.kind == meta.file_type() && self.inode == inode(meta)
    }

    fn is_current(&self, meta: &Metadata) -> bool {
        self.is_of(meta) && self.proof == Some((meta.ctime(), meta.ctime_nsec()))
    }
}

impl Mirror {
    /// `target` must not exist.
    pub fn new(source: File, target: &Path) -> Result<Mirror> {
        std::fs::create_dir(target)?;
        let has_reliable_times = source::has_reliable_times(&source)?;
        Ok(Mirror { source, target: File::open(target)?, directories: HashMap::new(), has_reliable_times })
    }

    /// After an error, the copy is of no use.
    pub fn pass(&mut self, deadline: Option<Instant>, cancel: &Cancel) -> Result<()> {
        let pass = Pass {
            cancel,
            deadline,
            source: &self.source,
            target: &self.target,
            has_reliable_times: self.has_reliable_times,
            earlier: std::mem::take(&mut self.directories).into(),
        };
        self.directories =
            pass.run().map_err(|error| match error.downcast_ref::<std::io::Error>().map(std::io::Error::kind) {
                Some(kind @ (std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded)) => {
                    NoMoment::no_room(kind).into()
                }
                _ => error,
            })?;
        Ok(())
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
