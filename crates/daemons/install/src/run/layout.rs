//! Where a container's volume has the configuration and the data.

use authz::Role;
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

    /// Exists while a setup is unfinished. No member has started with those directories.
    pub(super) fn unfinished(self) -> PathBuf {
        self.0.join("setting-up")
    }

    /// The roles that are configured, in the order of their start.
    pub(super) fn roles(self) -> Vec<Role> {
        [Role::Master, Role::Worker].into_iter().filter(|role| self.config(*role).exists()).collect()
    }
}
