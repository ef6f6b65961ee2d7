//! Walks and removes directory trees that a pod wrote.
//!
//! Such a tree can have any depth, and can change during the walk. The walk does not recurse, keeps a bounded number
//! of files open, follows no link, and enters no other mount.

use crate::mounts;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The directories above this depth stay open. From a deeper one, the walk returns through `..`.
const HANDLES_MAX: usize = 64;

/// A directory that the walk has entered.
struct Level {
    name: OsString,
    meta: Metadata,
    parent: Option<File>,
    /// Its subdirectories that are still to be entered.
    waiting: Vec<OsString>,
}

fn open(path: &Path) -> io::Result<File> {
    File::options().read(true).custom_flags((OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW).bits()).open(path)
}

fn inside(directory: &File, name: &OsStr) -> PathBuf {
    Path::new(&format!("/proc/self/fd/{}", directory.as_raw_fd())).join(name)
}

/// `None` if the entry was removed or replaced after it was listed.
fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    let is_gone = |code: i32| matches!(Errno::from_raw(code), Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP);
    match result {
        Err(error) if error.raw_os_error().is_some_and(is_gone) => Ok(None),
        other => other.map(Some),
    }
}

/// Visits the files of a directory, and returns the names of its subdirectories.
fn list(directory: &File, visit: &mut impl FnMut(&Path, &Metadata) -> io::Result<()>) -> io::Result<Vec<OsString>> {
    let mut subdirectories = Vec::new();
    for entry in unless_gone(std::fs::read_dir(inside(directory, ".".as_ref())))?.into_iter().flatten() {
        let Some(entry) = unless_gone(entry)? else { break };
        let Some(meta) = unless_gone(entry.metadata())? else { continue };
        if meta.is_dir() {
            subdirectories.push(entry.file_name());
        } else {
            unless_gone(visit(&entry.path(), &meta))?;
        }
    }
    Ok(subdirectories)
}

fn parent_of(directory: &File, expected: &Metadata) -> io::Result<File> {
    let parent = open(&inside(directory, "..".as_ref()))?;
    let found = parent.metadata()?;
    if (found.dev(), found.ino()) != (expected.dev(), expected.ino()) {
        return Err(io::Error::other("a deeply nested directory was moved while it was read"));
    }
    Ok(parent)
}

/// Visits everything below `root`, a directory after its contents. The path is valid only during the call.
///
/// `root` may be a mount point. The directories that are mounted below it are left out.
pub fn walk(root: &Path, mut visit: impl FnMut(&Path, &Metadata) -> io::Result<()>) -> io::Result<()> {
    let mut current = open(root)?;
    let (mount, waiting) = (mounts::id_of(&current)?, list(&current, &mut visit)?);
    let mut level = Level { name: OsString::new(), meta: current.metadata()?, parent: None, waiting };
    let mut above: Vec<Level> = Vec::new();
    loop {
        if let Some(name) = level.waiting.pop() {
            let Some(child) = unless_gone(open(&inside(&current, &name)))? else { continue };
            if mounts::id_of(&child)? != mount {
                continue;
            }
            let (meta, waiting) = (child.metadata()?, list(&child, &mut visit)?);
            let parent = std::mem::replace(&mut current, child);
            let parent = (above.len() < HANDLES_MAX).then_some(parent);
            above.push(std::mem::replace(&mut level, Level { name, meta, parent, waiting }));
            continue;
        }
        let Some(next) = above.pop() else { return Ok(()) };
        let done = std::mem::replace(&mut level, next);
        current = match done.parent {
            Some(parent) => parent,
            None => parent_of(&current, &level.meta)?,
        };
        unless_gone(visit(&inside(&current, &done.name), &done.meta))?;
    }
}

fn remove_entry(path: &Path, meta: &Metadata) -> io::Result<()> {
    if meta.is_dir() { std::fs::remove_dir(path) } else { std::fs::remove_file(path) }
}

/// The error for a tree that holds a mount, if it does.
fn mounted_in(root: &Path) -> io::Result<()> {
    let Some(point) = mounts::points_below(root)?.into_iter().next() else { return Ok(()) };
    let message = format!("{} is a mount point, so it was left as it is; unmount it first", point.display());
    Err(io::Error::new(io::ErrorKind::ResourceBusy, message))
}

/// Removes the contents of a directory, which may be a mount point. What is mounted below it stays, and is an error of
/// the kind `ResourceBusy` once everything else is removed.
pub fn empty(root: &Path) -> io::Result<()> {
    let is_in_use =
        |error: &io::Error| matches!(error.kind(), io::ErrorKind::DirectoryNotEmpty | io::ErrorKind::ResourceBusy);
    walk(root, |path, meta| match remove_entry(path, meta) {
        Err(error) if is_in_use(&error) => Ok(()),
        removed => removed,
    })?;
    let left = std::fs::read_dir(root)?.collect::<io::Result<Vec<_>>>()?;
    left.iter().try_for_each(|entry| mounted_in(&entry.path()))?;
    if left.is_empty() { Ok(()) } else { Err(Errno::ENOTEMPTY.into()) }
}

/// Removes a file, a link, or a directory with its contents. It deletes nothing in another mount, even one at `root`.
/// `std::fs::remove_dir_all` does, and its recursion overflows the stack.
pub fn remove(root: &Path) -> io::Result<()> {
    let meta = root.symlink_metadata()?;
    if meta.is_dir() {
        let directory = open(root)?;
        if mounts::id_of(&directory)? != mounts::id_of(open(&inside(&directory, "..".as_ref()))?)? {
            mounted_in(root)?;
            return Err(Errno::EBUSY.into());
        }
        empty(root)?;
    }
    remove_entry(root, &meta)
}

/// The same, and a tree that does not exist is no error.
pub fn remove_if_present(root: &Path) -> io::Result<()> {
    match remove(root) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tree_of_any_depth_is_walked_and_removed_on_a_small_stack() {
        let dir = tempfile::tempdir().unwrap();
        let (root, outside) = (dir.path().join("root"), dir.path().join("outside"));
        std::fs::create_dir(&root).unwrap();
        std::fs::create_dir(&outside).unwrap();
        std::fs::write(outside.join("kept"), "").unwrap();
        let mut deepest = open(&root).unwrap();
        for _ in 0..5_000 {
            let next = inside(&deepest, "d".as_ref());
            std::fs::create_dir(&next).unwrap();
            deepest = open(&next).unwrap();
        }
        std::os::unix::fs::symlink(&outside, inside(&deepest, "link".as_ref())).unwrap();
        drop(deepest);
        let work = move || {
            let mut are_directories = Vec::new();
            let note = |_: &Path, meta: &Metadata| {
                are_directories.push(meta.is_dir());
                Ok(())
            };
            walk(&root, note).unwrap();
            assert_eq!((are_directories.len(), are_directories[0], are_directories[1]), (5_001, false, true));
            remove(&root).unwrap();
            assert!(!root.exists());
        };
        std::thread::Builder::new().stack_size(128 << 10).spawn(work).unwrap().join().unwrap();
        assert!(outside.join("kept").exists());
    }

    #[test]
    fn a_deep_directory_that_is_moved_does_not_lead_out_of_the_tree() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("root").join("d/".repeat(HANDLES_MAX + 2));
        std::fs::create_dir_all(&deep).unwrap();
        std::fs::write(deep.join("file"), "").unwrap();
        let error = walk(&dir.path().join("root"), |_, _| std::fs::rename(&deep, dir.path().join("moved")));
        assert!(error.unwrap_err().to_string().contains("was moved"));
    }

    #[test]
    fn a_bind_mount_of_the_same_file_system_is_not_entered() {
        let Some(disk) = mounts::sandbox("a bind mount in a tree") else { return };
        let (root, share) = (disk.join("root"), disk.join("share"));
        mounts::bind(&share, &root.join("a/share"));
        for file in [share.join("kept"), root.join("a/own"), root.join("own")] {
            std::fs::write(file, "").unwrap();
        }
        for tree in [root.join("a/share"), root.clone()] {
            let error = remove(&tree).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::ResourceBusy);
            assert!(error.to_string().starts_with("/mnt/root/a/share is a mount point"), "{error}");
        }
        assert!(share.join("kept").exists() && !root.join("a/own").exists() && !root.join("own").exists());
        empty(&root.join("a/share")).unwrap();
        assert!(!share.join("kept").exists(), "the root of `empty` may be a mount");
    }
}
