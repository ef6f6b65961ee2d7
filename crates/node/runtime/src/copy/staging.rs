//! Replaces the contents of a directory only after the new ones are complete.
//!
//! The new tree is written into `partial`, which is then renamed to `complete`. The old entries are removed, the tree
//! is renamed to `moving`, and its entries move up. The next copy discards `partial`, and continues from the others.

use super::attributes::Attributes;
use super::{Summary, directory};
use rustix::fs::{self, AtFlags, Mode};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::File;
use std::io;

/// The names that one kind of copy uses in its destination.
#[derive(Clone, Copy)]
pub struct Staging {
    partial: &'static str,
    complete: &'static str,
    moving: &'static str,
}

/// Whether an entry at the top of a volume is not part of its data.
pub(super) fn is_reserved(name: &OsStr) -> bool {
    let is_of = |one: Staging| name == one.partial || name == one.complete || name == one.moving;
    name == "lost+found" || is_of(Staging::COPY) || is_of(Staging::FILL)
}

pub fn has_data(root: &File) -> io::Result<bool> {
    for name in directory::names(root)? {
        if !is_reserved(&name?) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn exists(root: &File, name: &str) -> io::Result<bool> {
    match fs::statat(root, name, AtFlags::SYMLINK_NOFOLLOW) {
        Ok(_) => Ok(true),
        Err(Errno::NOENT) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn move_up(staged: &File, name: &OsStr, root: &File) -> io::Result<()> {
    match fs::renameat(staged, name, root, name) {
        // Only root can move a read-only directory.
        Err(Errno::ACCESS) => {
            let moved = directory::enter(staged, name)?;
            let permissions = moved.metadata()?.permissions();
            fs::fchmod(&moved, Mode::RWXU)?;
            fs::renameat(staged, name, root, name)?;
            moved.set_permissions(permissions)
        }
        renamed => Ok(renamed?),
    }
}

impl Staging {
    /// For `balsa volume copy`.
    pub const COPY: Staging =
        Staging { partial: ".balsa-copy.partial", complete: ".balsa-copy.complete", moving: ".balsa-copy.moving" };
    /// For the files of an image.
    pub const FILL: Staging =
        Staging { partial: ".balsa-fill.partial", complete: ".balsa-fill.complete", moving: ".balsa-fill.moving" };

    /// Whether a copy has started, and the directory has neither all of its old data nor all of the new.
    pub fn is_unfinished(self, root: &File) -> io::Result<bool> {
        Ok((exists(root, self.partial)? && !has_data(root)?) || self.is_committing(root)?)
    }

    /// Whether a running copy is about to replace the directory's data. `root` must be closed soon.
    pub fn is_running(self, root: &File) -> io::Result<bool> {
        Ok(exists(root, self.partial)? && root.try_lock_shared().is_err())
    }

    /// After a failed copy, no database may initialize the empty volume.
    pub(super) fn leave_unfinished(self, root: &File) -> io::Result<()> {
        if !has_data(root)? {
            directory::make_all(root, self.partial.as_ref())?;
        }
        Ok(())
    }

    fn is_committing(self, root: &File) -> io::Result<bool> {
        Ok(exists(root, self.complete)? || exists(root, self.moving)?)
    }

    /// `write` fills an empty directory. Returns `None` if `root` has data that must stay.
    pub fn replace(
        self,
        root: &File,
        may_overwrite: bool,
        write: impl FnOnce(&File) -> io::Result<Summary>,
    ) -> io::Result<Option<Summary>> {
        for earlier in [Staging::FILL, self] {
            earlier.commit(root)?;
            directory::remove(root, earlier.partial.as_ref(), 0)?;
        }
        if !may_overwrite && has_data(root)? {
            return Ok(None);
        }
        fs::mkdirat(root, self.partial, Mode::RWXU)?;
        let written = directory::enter(root, self.partial.as_ref()).and_then(|staged| {
            Attributes::of_file(root)?.apply(&staged)?;
            let summary = write(&staged)?;
            if !may_overwrite && has_data(root)? {
                return Err(io::Error::other("another program wrote to the destination during the copy"));
            }
            Ok(fs::syncfs(root).map(|()| summary)?)
        });
        if written.is_ok() {
            fs::renameat(root, self.partial, root, self.complete)?;
            self.commit(root)?;
        } else {
            // The next copy removes what remains.
            drop(directory::remove(root, self.partial.as_ref(), 0));
        }
        written.map(Some)
    }

    fn commit(self, root: &File) -> io::Result<()> {
        if exists(root, self.complete)? {
            root.sync_all()?;
            for name in directory::sorted_names(root)?.iter().filter(|name| !is_reserved(name)) {
                directory::remove(root, name, 0)?;
            }
            fs::renameat(root, self.complete, root, self.moving)?;
        }
        if exists(root, self.moving)? {
            root.sync_all()?;
            let staged = directory::enter(root, self.moving.as_ref())?;
            let attributes = Attributes::of_file(&staged)?;
            for name in directory::sorted_names(&staged)? {
                move_up(&staged, &name, root)?;
            }
            attributes.apply(root)?;
            fs::unlinkat(root, self.moving, AtFlags::REMOVEDIR)?;
            // The removal has changed the time.
            attributes.apply(root)?;
            fs::syncfs(root)?;
        }
        Ok(())
    }
}
