//! Operations on the entries of an open directory. None follows a link, and none needs /proc.

use rustix::fs::{AtFlags, Dir, Mode, OFlags, mkdirat, openat, unlinkat};
use rustix::io::Errno;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Each level takes a stack frame and an open file.
pub(super) const DEPTH_MAX: usize = 256;
const READ: OFlags = OFlags::NOFOLLOW.union(OFlags::CLOEXEC).union(OFlags::NONBLOCK).union(OFlags::NOCTTY);

pub(super) fn too_deep() -> io::Error {
    io::Error::other(format!("directories are nested more than {DEPTH_MAX} deep"))
}

pub(super) fn open(parent: &File, name: &OsStr) -> io::Result<File> {
    Ok(openat(parent, name, READ, Mode::empty())?.into())
}

pub(super) fn enter(parent: &File, name: &OsStr) -> io::Result<File> {
    Ok(openat(parent, name, READ | OFlags::DIRECTORY, Mode::empty())?.into())
}

/// Opens a directory below `root`, and creates the missing ones. `path` has only normal components.
pub(super) fn make_all(root: &File, path: &Path) -> io::Result<File> {
    let mut here = root.try_clone()?;
    for name in path {
        here = match enter(&here, name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                mkdirat(&here, name, Mode::from_raw_mode(0o755))?;
                enter(&here, name)?
            }
            entered => entered?,
        };
    }
    Ok(here)
}

pub(super) fn names(directory: &File) -> io::Result<impl Iterator<Item = io::Result<OsString>> + use<>> {
    let all = Dir::read_from(directory)?.map(|entry| Ok(OsStr::from_bytes(entry?.file_name().to_bytes()).to_owned()));
    Ok(all.filter(|name| !matches!(name, Ok(name) if name == "." || name == "..")))
}

pub(super) fn sorted_names(directory: &File) -> io::Result<Vec<OsString>> {
    let mut all = names(directory)?.collect::<io::Result<Vec<_>>>()?;
    all.sort();
    Ok(all)
}

/// Removes an entry with its contents. It enters no mount, because rmdir(2) reports a mount point as busy.
pub(super) fn remove(parent: &File, name: &OsStr, depth: usize) -> io::Result<()> {
    match unlinkat(parent, name, AtFlags::REMOVEDIR) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(Errno::NOTDIR) => Ok(unlinkat(parent, name, AtFlags::empty())?),
        Err(Errno::NOTEMPTY | Errno::EXIST) if depth > DEPTH_MAX => Err(too_deep()),
        Err(Errno::NOTEMPTY | Errno::EXIST) => {
            let directory = enter(parent, name)?;
            for inner in sorted_names(&directory)? {
                remove(&directory, &inner, depth + 1)?;
            }
            Ok(unlinkat(parent, name, AtFlags::REMOVEDIR)?)
        }
        Err(error) => Err(error.into()),
    }
}
