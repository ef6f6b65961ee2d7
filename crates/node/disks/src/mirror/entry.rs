//! Copies one entry of a directory: its contents, and its metadata.

use super::Seen;
use super::pass::Copier;
use crate::transfer::tree::{ATTRIBUTE_BYTES_MAX, is_copied};
use anyhow::Result;
use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, SeekFrom, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Two of these fit into the CPU's cache.
pub(super) const CHUNK_BYTES: usize = 2 * ATTRIBUTE_BYTES_MAX;

/// A name in a directory of the source, and in its copy.
pub(super) struct Place<'a> {
    pub(super) from: &'a File,
    pub(super) to: &'a File,
    pub(super) name: &'a OsStr,
}

pub(super) fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

pub(super) fn inside(directory: &File, name: &OsStr) -> PathBuf {
    path_of(directory).join(name)
}

/// restic stores no sockets.
pub(super) fn is_socket(meta: &Metadata) -> bool {
    meta.file_type().is_socket()
}

/// `None` if a pod has removed or replaced the entry.
pub(super) fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    let is_gone = |errno| [Errno::NOENT, Errno::NOTDIR, Errno::LOOP].contains(&errno);
    match result {
        Err(error) if Errno::from_io_error(&error).is_some_and(is_gone) => Ok(None),
        other => other.map(Some),
    }
}

/// After this, the next write to a mapped page of the file changes its `ctime`. Unlike `fsync`, it costs nothing for a
/// file without dirty pages.
#[expect(unsafe_code, reason = "neither nix nor rustix has sync_file_range")]
fn write_back(file: &File) -> io::Result<()> {
    use nix::libc::{SYNC_FILE_RANGE_WAIT_AFTER, SYNC_FILE_RANGE_WAIT_BEFORE, SYNC_FILE_RANGE_WRITE, sync_file_range};
    let flags = SYNC_FILE_RANGE_WAIT_BEFORE | SYNC_FILE_RANGE_WRITE | SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the file is open, and the call takes no pointer.
    let result = unsafe { sync_file_range(file.as_raw_fd(), 0, 0, flags) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Fewer bytes only at the end of the file.
fn read_at<'a>(file: &File, buffer: &'a mut [u8], offset: u64) -> io::Result<&'a [u8]> {
    let mut n_bytes = 0;
    while n_bytes < buffer.len() {
        match file.read_at(&mut buffer[n_bytes..], offset + n_bytes as u64)? {
            0 => break,
            more => n_bytes += more,
        }
    }
    Ok(&buffer[..n_bytes])
}

/// Writes the chunks of a range that differ.
fn update_range(
    source: &File,
    copy: &File,
    range: std::ops::Range<u64>,
    has_contents: bool,
    copier: &mut Copier,
) -> Result<()> {
    for offset in range.clone().step_by(CHUNK_BYTES) {
        let [new, old] = &mut copier.buffers;
        let n_bytes = (range.end - offset).min(CHUNK_BYTES as u64) as usize;
        let new = read_at(source, &mut new[..n_bytes], offset)?;
        let differs = !has_contents || read_at(copy, &mut old[..new.len()], offset)? != new;
        if differs {
            copy.write_all_at(new, offset)?;
        }
        copier.account(if differs { n_bytes as u64 } else { 0 })?;
    }
    Ok(())
}

fn copy_contents(
    source: &File,
    meta: &Metadata,
    copy: &File,
    mut has_contents: bool,
    copier: &mut Copier,
) -> Result<()> {
    let size = meta.size();
    // A clone cannot end inside the copy's last block.
    if has_contents && copy.metadata()?.size() > size {
        copy.set_len(size)?;
    }
    if size == 0 || rustix::fs::ioctl_ficlone(copy, source).is_ok() {
        return Ok(());
    }
    if meta.blocks().saturating_mul(512) >= size {
        return update_range(source, copy, 0..size, has_contents, copier);
    }
    // The holes are skipped, so nothing old may be there.
    if std::mem::take(&mut has_contents) {
        copy.set_len(0)?;
    }
    let mut end = 0;
    while end < size {
        let extent = rustix::fs::seek(source, SeekFrom::Data(end))
            .and_then(|start| Ok(start..rustix::fs::seek(source, SeekFrom::Hole(start))?.min(size)));
        let extent = match extent {
            Err(Errno::NXIO) => break,
            extent => extent.map_err(io::Error::from)?,
        };
        end = extent.end.max(end + 1);
        update_range(source, copy, extent, false, copier)?;
    }
    Ok(copy.set_len(size)?)
}

fn attribute_names(path: &Path, buffer: &mut [u8]) -> io::Result<Vec<Vec<u8>>> {
    let size = match rustix::fs::llistxattr(path, &mut buffer[..ATTRIBUTE_BYTES_MAX]) {
        Err(Errno::NOTSUP) => 0,
        listed => listed?,
    };
    Ok(buffer[..size].split(|byte| *byte == 0).filter(|name| is_copied(name)).map(Vec::from).collect())
}

/// Most files have no attributes, and this is several times faster than listing them by a path.
fn may_have_attributes(file: &File) -> bool {
    rustix::fs::flistxattr_query(file) != Ok(0)
}

impl Place<'_> {
    fn source(&self) -> PathBuf {
        inside(self.from, self.name)
    }

    pub(super) fn copy(&self) -> PathBuf {
        inside(self.to, self.name)
    }

    fn open_copy(&self, exists: bool) -> io::Result<File> {
        let mut flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        flags.set(OFlags::CREATE | OFlags::EXCL, !exists);
        Ok(rustix::fs::openat(self.to, self.name, flags, Mode::RUSR | Mode::WUSR)?.into())
    }

    pub(super) fn remove_copy(&self) -> io::Result<()> {
        runtime::tree::remove(&self.copy())
    }

    /// Makes the copy another name of the file `first` below `root`.
    pub(super) fn link_copy(&self, root: &File, first: &Path, exists: bool) -> io::Result<()> {
        if exists {
            if rustix::fs::statat(root, first, AtFlags::SYMLINK_NOFOLLOW)?.st_ino
                == self.copy().symlink_metadata()?.ino()
            {
                return Ok(());
            }
            self.remove_copy()?;
        }
        Ok(rustix::fs::linkat(root, first, self.to, self.name, AtFlags::empty())?)
    }

    fn copy_attributes(&self, [buffer, _]: &mut [Vec<u8>; 2]) -> io::Result<()> {
        let source = self.source();
        let copy = self.copy();
        let names = unless_gone(attribute_names(&source, buffer))?.unwrap_or_default();
        // The copy can have inherited an ACL.
        for name in attribute_names(&copy, buffer)?.iter().filter(|name| !names.contains(name)) {
            rustix::fs::lremovexattr(&copy, &name[..])?;
        }
        for name in names {
            match rustix::fs::lgetxattr(&source, &name[..], &mut buffer[..ATTRIBUTE_BYTES_MAX]) {
                Err(Errno::NODATA | Errno::NOENT) => {}
                size => rustix::fs::lsetxattr(&copy, &name[..], &buffer[..size?], XattrFlags::empty())?,
            }
        }
        Ok(())
    }

    /// In this order, because a new owner clears the capabilities and the set-ID bits.
    pub(super) fn copy_metadata(
        &self,
        meta: &Metadata,
        with_attributes: bool,
        buffers: &mut [Vec<u8>; 2],
    ) -> io::Result<()> {
        let owner = Some(Uid::from_raw_unchecked(meta.uid()));
        let group = Some(Gid::from_raw_unchecked(meta.gid()));
        rustix::fs::chownat(self.to, self.name, owner, group, AtFlags::SYMLINK_NOFOLLOW)?;
        if with_attributes {
            self.copy_attributes(buffers)?;
        }
        if !meta.is_symlink() {
            rustix::fs::chmodat(self.to, self.name, Mode::from_raw_mode(meta.mode()), AtFlags::empty())?;
        }
        let modified = Timespec { tv_sec: meta.mtime(), tv_nsec: meta.mtime_nsec() };
        let times = Timestamps { last_access: modified, last_modification: modified };
        Ok(rustix::fs::utimensat(self.to, self.name, &times, AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Opening a device could have effects, so the entry is examined through a descriptor first.
    fn pin(&self, listed: &Metadata) -> io::Result<Option<(File, Metadata)>> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let opened = rustix::fs::openat(self.from, self.name, flags, Mode::empty()).map_err(io::Error::from);
        let Some(pinned) = unless_gone(opened)?.map(File::from) else { return Ok(None) };
        let meta = pinned.metadata()?;
        Ok((super::inode(&meta) == super::inode(listed) && meta.file_type() == listed.file_type())
            .then_some((pinned, meta)))
    }

    /// Copies anything but a directory. `None` if it has vanished, and then it has no copy.
    pub(super) fn copy_entry(&self, listed: &Metadata, exists: bool, copier: &mut Copier) -> Result<Option<Seen>> {
        let pinned = self.pin(listed)?;
        if exists && !(pinned.is_some() && listed.is_file()) {
            self.remove_copy()?;
        }
        let Some((pinned, meta)) = pinned else { return Ok(None) };
        let seen = copier.pass.seen(&meta);
        let mut with_attributes = true;
        if meta.is_file() {
            // A lease would block this call.
            let flags = nix::libc::O_NONBLOCK | nix::libc::O_NOATIME;
            let source = File::options().read(true).custom_flags(flags).open(path_of(&pinned))?;
            if seen.proof.is_some() && copier.pass.deadline.is_none() {
                write_back(&source)?;
            }
            let copy = self.open_copy(exists)?;
            copy_contents(&source, &meta, &copy, exists, copier)?;
            with_attributes = may_have_attributes(&source) || may_have_attributes(&copy);
        } else if meta.is_symlink() {
            let target = rustix::fs::readlinkat(&pinned, "", Vec::new()).map_err(io::Error::from)?;
            rustix::fs::symlinkat(target, self.to, self.name).map_err(io::Error::from)?;
        } else {
            let kind = FileType::from_raw_mode(meta.mode());
            rustix::fs::mknodat(self.to, self.name, kind, Mode::empty(), meta.rdev()).map_err(io::Error::from)?;
        }
        self.copy_metadata(&meta, with_attributes, &mut copier.buffers)?;
        Ok(Some(seen))
    }
}
