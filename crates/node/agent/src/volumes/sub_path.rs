//! Opens and mounts a path inside a volume that running containers can change at any moment.
//!
//! A path that was checked can be replaced by a link before the runtime mounts it. The worker therefore mounts the
//! descriptor that it opened, at a place that no container can reach.

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat, openat2};
use nix::mount::{MsFlags, mount};
use nix::sys::stat::{Mode, mkdirat};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Component, Path, PathBuf};

const HANDLE: OFlag = OFlag::O_PATH.union(OFlag::O_CLOEXEC);

fn open_volume(volume: &Path) -> io::Result<File> {
    Ok(nix::fcntl::open(volume, HANDLE, Mode::empty())?.into())
}

/// Opens an entry of a directory. A link is opened itself.
fn entry(parent: &File, name: &OsStr) -> nix::Result<File> {
    openat(parent, name, HANDLE | OFlag::O_NOFOLLOW, Mode::empty()).map(File::from)
}

/// Creates a directory with the permissions of the volume, whatever the umask.
fn create_directory(volume: &File, parent: &File, name: &OsStr) -> io::Result<File> {
    mkdirat(parent, name, Mode::S_IRWXU)?;
    let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let created = File::from(openat(parent, name, flags, Mode::empty())?);
    created.set_permissions(volume.metadata()?.permissions())?;
    Ok(created)
}

/// Opens `sub`, and creates the directories that are missing. Links are followed as long as they stay in the volume.
pub(super) fn open(volume: &Path, sub: &str) -> io::Result<File> {
    let root = open_volume(volume)?;
    let (mut here, mut walked) = (root.try_clone()?, PathBuf::new());
    for part in Path::new(sub).components() {
        let name = match part {
            Component::Normal(name) => name,
            Component::CurDir => continue,
            _ => return Err(io::Error::other("it must be a relative path without '..'")),
        };
        walked.push(name);
        let how =
            OpenHow::new().flags(HANDLE).resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS);
        let opened = match openat2(&root, &walked, how) {
            Err(Errno::ENOSYS) => entry(&here, name),
            other => other.map(File::from),
        };
        here = match opened {
            Ok(link) if link.metadata()?.is_symlink() => {
                return Err(io::Error::other("following a symbolic link needs Linux 5.6"));
            }
            Ok(next) => next,
            Err(Errno::ENOENT) => create_directory(&root, &here, name)?,
            Err(Errno::EXDEV) => return Err(io::Error::other("a symbolic link leads out of the volume")),
            Err(error) => return Err(error.into()),
        };
    }
    Ok(here)
}

fn descriptor_path(opened: &File) -> PathBuf {
    format!("/proc/self/fd/{}", opened.as_raw_fd()).into()
}

/// Where an opened file is at present, for a worker that cannot mount.
pub(super) fn current_path(opened: &File) -> io::Result<PathBuf> {
    std::fs::read_link(descriptor_path(opened))
}

/// Mounts an opened file or directory at `target`, in place of an earlier one.
pub(super) fn bind(opened: &File, target: &Path, is_shared: bool) -> io::Result<()> {
    runtime::mounts::unmount_below(target)?;
    match std::fs::remove_dir(target).or_else(|_| std::fs::remove_file(target)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    super::create_dir(target.parent().unwrap_or(target), 0o700)?;
    if opened.metadata()?.is_dir() {
        std::fs::create_dir(target)?;
    } else {
        File::create_new(target)?;
    }
    mount(Some(&descriptor_path(opened)), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    if !is_shared {
        // Otherwise, unmounting the pod's volumes could also unmount what the host has mounted below the source.
        mount(None::<&str>, target, None::<&str>, MsFlags::MS_SLAVE, None::<&str>)?;
    }
    Ok(())
}

/// Creates a mount point inside a volume. It stops at a link, which the runtime resolves inside the container.
pub(super) fn create_mount_point(volume: &Path, path: &Path, is_file: bool) -> io::Result<()> {
    let root = open_volume(volume)?;
    let (mut here, mut parts) = (root.try_clone()?, path.components().peekable());
    while let Some(Component::Normal(name)) = parts.next() {
        if !here.metadata()?.is_dir() {
            break;
        }
        here = match entry(&here, name) {
            Err(Errno::ENOENT) if is_file && parts.peek().is_none() => {
                let flags = OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_WRONLY | OFlag::O_CLOEXEC;
                openat(&here, name, flags, Mode::from_bits_truncate(0o644))?.into()
            }
            Err(Errno::ENOENT) => create_directory(&root, &here, name)?,
            existing => existing?,
        };
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn links_are_followed_only_inside_the_volume() {
        let dir = tempfile::tempdir().unwrap();
        let resolve = |sub: &str| open(dir.path(), sub).and_then(|opened| current_path(&opened));
        for (name, target) in [("current", "a"), ("out", "/etc"), ("up", ".."), ("dangling", "../nowhere")] {
            symlink(target, dir.path().join(name)).unwrap();
        }
        for sub in ["a/b", "./a/b", "current/b"] {
            assert_eq!(resolve(sub).unwrap(), dir.path().join("a/b"), "{sub}");
        }
        for sub in ["out", "out/ssl", "up", "dangling", "../x", "/etc"] {
            assert!(resolve(sub).is_err(), "{sub}");
        }
    }

    #[test]
    fn a_link_that_replaces_the_opened_path_is_not_mounted() {
        if !nix::unistd::geteuid().is_root() {
            return testkit::skip("a_link_that_replaces_the_opened_path_is_not_mounted", "needs root");
        }
        let dir = tempfile::tempdir().unwrap();
        let (volume, target) = (dir.path().join("volume"), dir.path().join("own/0"));
        std::fs::create_dir_all(volume.join("sub/marker")).unwrap();
        let opened = open(&volume, "sub").unwrap();
        std::fs::rename(volume.join("sub"), volume.join("moved")).unwrap();
        symlink("/etc", volume.join("sub")).unwrap();
        // The second call replaces the first mount, as a restart of the container does.
        (0..2).for_each(|_| bind(&opened, &target, false).unwrap());
        let names: Vec<_> = std::fs::read_dir(&target).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        super::super::remove(&dir.path().join("own")).unwrap();
        assert_eq!(names, ["marker"]);
        assert!(volume.join("moved/marker").is_dir());
    }
}
