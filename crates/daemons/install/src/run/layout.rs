//! Where a container's volume has the configuration and the data.

use anyhow::{Context, Result, bail};
use authz::Role;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

#[derive(Clone, Copy)]
pub(super) struct Layout<'a>(pub(super) &'a Path);

impl Layout<'_> {
    /// The image's /etc/balsa is a link to this, so that the other commands find the files.
    pub(super) fn config_dir(self) -> PathBuf {
        self.0.join("etc")
    }

    pub(super) fn config(self, role: Role) -> PathBuf {
        self.config_dir().join(format!("{}.yaml", role.name()))
    }

    /// That of the master, or of a worker without one.
    pub(super) fn data_dir(self) -> PathBuf {
        self.0.join("data")
    }

    /// Everything that a setup creates.
    pub(super) fn directories(self) -> [PathBuf; 3] {
        [self.config_dir(), self.data_dir(), self.0.join("data-worker")]
    }

    /// Exists during a setup, and after one that was killed.
    pub(super) fn unfinished(self) -> PathBuf {
        self.0.join("setting-up")
    }

    /// Exists once the setup is complete, and so before any member starts. Data that has it is never removed.
    pub(super) fn finished(self) -> PathBuf {
        self.config_dir().join("set-up")
    }

    /// Keeps other containers from the volume for as long as the file is open.
    pub(super) fn hold(self) -> Result<File> {
        let open = || std::fs::create_dir_all(self.0).and_then(|()| File::create(self.0.join("run.lock")));
        let file = open().with_context(|| format!("cannot write to {}", self.0.display()))?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => {
                bail!("{} is in use by another container; stop that, or give this one its own volume", self.0.display())
            }
            Err(TryLockError::Error(error)) => Err(error).with_context(|| format!("locking {}", self.0.display())),
        }
    }

    /// The roles that are configured, in the order of their start.
    pub(super) fn roles(self) -> Vec<Role> {
        [Role::Master, Role::Worker].into_iter().filter(|role| self.config(*role).exists()).collect()
    }
}
