//! The kernel's interface to project quotas, which XFS and ext4 share. Everything here blocks.
//!
//! Sources: quotactl(2), ioctl_xfs_fsgetxattr(2), and the kernel's `linux/dqblk_xfs.h`.

#![expect(unsafe_code, reason = "nix has no safe interface to project quotas")]

use nix::errno::Errno;
use nix::libc;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

const PRJQUOTA: i32 = 2;
const Q_XGETQSTATV: i32 = 0x5808;
const FS_QUOTA_PDQ_ENFD: u16 = 1 << 5;
/// New files get the project of their directory.
const FS_XFLAG_PROJINHERIT: u32 = 0x200;
/// The unit of a block limit, in bytes.
const BLOCK_BYTES: u64 = 1_024;

/// `struct fsxattr`.
#[repr(C)]
#[derive(Default)]
struct Attributes {
    flags: u32,
    extents: [u32; 2],
    project: u32,
    rest: [u32; 3],
}

/// `struct fs_quota_statv`.
#[repr(C)]
#[derive(Default)]
struct QuotaState {
    version: u8,
    padding: u8,
    flags: u16,
    n_cached: u32,
    rest: [u64; 19],
}

mod ioctl {
    nix::ioctl_read!(get_attributes, b'X', 31, super::Attributes);
    nix::ioctl_write_ptr!(set_attributes, b'X', 32, super::Attributes);
}

/// What a project uses, and its limit. A limit of 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Usage {
    pub(crate) bytes: u64,
    pub(crate) inodes: u64,
    pub(crate) bytes_max: u64,
}

fn open(path: &Path) -> io::Result<File> {
    File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)
}

/// Calls `quotactl_fd` for the file system that holds `path`.
///
/// # Safety
/// `T` must be the structure that `command` reads or writes.
unsafe fn quotactl<T>(path: &Path, command: i32, project: u32, data: &mut T) -> io::Result<()> {
    let (file, command) = (File::open(path)?, libc::QCMD(command, PRJQUOTA));
    // SAFETY: the file is open, and the caller guarantees the layout of `data`.
    let status =
        unsafe { libc::syscall(libc::SYS_quotactl_fd, file.as_raw_fd(), command, project, std::ptr::from_mut(data)) };
    Ok(Errno::result(status).map(drop)?)
}

/// Whether the file system that holds `path` enforces project quotas. It is `false` before Linux 5.14.
pub(crate) fn is_enforced(path: &Path) -> bool {
    let mut state = QuotaState { version: 1, ..QuotaState::default() };
    // SAFETY: this command fills a `struct fs_quota_statv`.
    let asked = unsafe { quotactl(path, Q_XGETQSTATV, 0, &mut state) };
    asked.is_ok() && state.flags & FS_QUOTA_PDQ_ENFD != 0
}

fn empty_quota() -> libc::dqblk {
    // SAFETY: the structure consists of integers.
    unsafe { std::mem::zeroed() }
}

pub(crate) fn usage(path: &Path, project: u32) -> io::Result<Usage> {
    let mut quota = empty_quota();
    // SAFETY: this command fills a `struct if_dqblk`.
    match unsafe { quotactl(path, libc::Q_GETQUOTA, project, &mut quota) } {
        // XFS has no record of an unused project.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Usage::default()),
        asked => asked.map(|()| Usage {
            bytes: quota.dqb_curspace,
            inodes: quota.dqb_curinodes,
            bytes_max: quota.dqb_bhardlimit.saturating_mul(BLOCK_BYTES),
        }),
    }
}

/// Sets the hard limits of a project. A limit of 0 removes it.
pub(crate) fn set_limits(path: &Path, project: u32, bytes: u64, inodes: u64) -> io::Result<()> {
    let mut quota = libc::dqblk {
        dqb_bhardlimit: bytes.div_ceil(BLOCK_BYTES),
        dqb_ihardlimit: inodes,
        dqb_valid: libc::QIF_LIMITS,
        ..empty_quota()
    };
    // SAFETY: this command reads a `struct if_dqblk`.
    unsafe { quotactl(path, libc::Q_SETQUOTA, project, &mut quota) }
}

fn attributes(file: &File) -> io::Result<Attributes> {
    let mut attributes = Attributes::default();
    // SAFETY: the file is open, and the call fills a `struct fsxattr`.
    unsafe { ioctl::get_attributes(file.as_raw_fd(), &raw mut attributes) }?;
    Ok(attributes)
}

/// The project that new files in a directory get.
pub(crate) fn inherited_in(directory: &Path) -> io::Result<Option<u32>> {
    let attributes = attributes(&open(directory)?)?;
    Ok((attributes.flags & FS_XFLAG_PROJINHERIT != 0).then_some(attributes.project))
}

/// Moves a regular file or a directory into a project. A directory passes it on to new files.
pub(crate) fn assign(path: &Path, project: u32) -> io::Result<()> {
    let file = open(path)?;
    let mut attributes = Attributes { project, ..attributes(&file)? };
    if file.metadata()?.is_dir() {
        attributes.flags |= FS_XFLAG_PROJINHERIT;
    }
    // SAFETY: the file is open, and the call reads a `struct fsxattr`.
    unsafe { ioctl::set_attributes(file.as_raw_fd(), &raw const attributes) }?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_structures_have_the_sizes_of_the_kernel() {
        assert_eq!((size_of::<Attributes>(), size_of::<QuotaState>(), size_of::<libc::dqblk>()), (28, 160, 72));
    }

    #[test]
    fn a_file_system_without_quotas_enforces_none() {
        assert!(!is_enforced(Path::new("/proc")) && !is_enforced(Path::new("/missing")));
    }
}
