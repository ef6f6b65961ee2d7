//! Finds and examines the tree that a backup reads.

use super::entry::{inside, path_of};
use super::{ENTRIES_MAX, NoMoment, RECENT};
use crate::{Reservation, Store, Volume, images, off_thread};
use anyhow::{Context, Result, bail};
use nix::sys::statfs::{BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, fstatfs};
use std::fs::{File, Metadata};
use std::hash::BuildHasher;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Arc, LazyLock};

/// Differs after any change to a tree.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Fingerprint(u64);

/// Whether the first write to a mapped page after a sync changes the file's `ctime`.
pub(super) fn has_reliable_times(root: &File) -> Result<bool> {
    Ok([EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, BTRFS_SUPER_MAGIC].contains(&fstatfs(root)?.filesystem_type()))
}

/// A backup sees no mount inside the volume, but its pods do. This blocks.
pub fn check_no_mounts(path: &Path) -> Result<()> {
    let root = path.canonicalize()?;
    for point in runtime::mounts::points_below(&root)? {
        if let Ok(inner) = point.strip_prefix(&root)
            && point != root
        {
            bail!(
                "the backup would be incomplete, because another file system is mounted at {} in the volume; give that \
                 a claim of its own",
                inner.display()
            );
        }
    }
    Ok(())
}

fn walk(root: &File, mut visit: impl FnMut(&Metadata)) -> Result<()> {
    visit(&root.metadata()?);
    runtime::tree::walk(&inside(root, ".".as_ref()), |_, meta| {
        visit(meta);
        Ok(())
    })?;
    Ok(())
}

impl Fingerprint {
    /// `None` if the file system does not record every change. This blocks.
    pub fn of(path: &Path) -> Result<Option<Fingerprint>> {
        static HASHER: LazyLock<std::hash::RandomState> = LazyLock::new(Default::default);
        let root = File::open(path)?;
        let mut sum = 0_u64;
        walk(&root, |meta| sum = sum.wrapping_add(HASHER.hash_one((meta.ino(), meta.ctime(), meta.ctime_nsec()))))?;
        Ok(has_reliable_times(&root)?.then_some(Fingerprint(sum)))
    }

    /// The same, and every change after this has returned is certain to give another one.
    pub fn before_reading(path: &Path) -> Result<Option<Fingerprint>> {
        let fingerprint = Fingerprint::of(path)?;
        std::thread::sleep(RECENT);
        nix::unistd::syncfs(File::open(path)?)?;
        Ok(fingerprint)
    }
}

impl Store {
    /// The root of a volume's files. `None` for an image that is not mounted.
    pub async fn open_tree(&self, handle: &str) -> Result<Option<File>> {
        let path = match self.find(handle)? {
            Some(Volume::Image(image)) => return images::live_root(&image).await,
            Some(Volume::Quota(directory)) => directory.data(),
            None => self.path(handle, "")?,
        };
        let open = |path: &std::path::PathBuf| {
            let root = File::open(path).with_context(|| format!("cannot read the volume at {}", path.display()))?;
            check_no_mounts(path).map(|()| Some(root))
        };
        off_thread(&path, open).await
    }

    /// Whether a copy of a file can share its blocks. This blocks.
    pub fn has_reflinks(&self) -> bool {
        let unnamed = || File::options().read(true).write(true).custom_flags(nix::libc::O_TMPFILE).open(&self.0);
        let clone = || -> std::io::Result<()> {
            let mut source = unnamed()?;
            source.write_all(&[1; 4096])?;
            Ok(rustix::fs::ioctl_ficlone(unnamed()?, &source)?)
        };
        clone().is_ok()
    }

    /// Reserves the space for the first pass over a tree.
    pub async fn reserve_mirror(&self, root: &File) -> Result<Reservation> {
        let measure = |(store, root): &(Store, Arc<File>)| {
            let is_cloned = root.metadata()?.dev() == store.0.metadata()?.dev() && store.has_reflinks();
            let mut bytes = 0_u64;
            let mut n_entries = 0_u64;
            walk(root, |meta| {
                n_entries += 1;
                let n_names = if meta.is_dir() { 1 } else { meta.nlink().max(1) };
                bytes = bytes.saturating_add(if is_cloned && meta.is_file() {
                    1024
                } else {
                    meta.blocks() * 512 / n_names
                });
            })?;
            let disk = rustix::fs::statvfs(&store.0)?;
            if n_entries > ENTRIES_MAX {
                bail!(NoMoment::too_many());
            }
            // The node has disk pressure below 5 % of its inodes.
            if disk.f_files > 0 && disk.f_favail < n_entries + disk.f_files / 10 {
                bail!(NoMoment::no_room("too few inodes are free"));
            }
            Ok(bytes)
        };
        let bytes = off_thread(&(self.clone(), Arc::new(File::open(path_of(root))?)), measure).await?;
        Ok(self.reserve(bytes).await.map_err(|error| NoMoment::no_room(format!("{error:#}")))?)
    }
}
