//! Finds where the files of a volume can be measured, and how much their file system holds.

use crate::{Store, Volume, images, run};
use anyhow::Result;
use serde::Deserialize;
use std::path::PathBuf;

/// The output of `findmnt --json`.
#[derive(Deserialize)]
struct Mounts {
    filesystems: Vec<Mount>,
}

#[derive(Deserialize)]
struct Mount {
    target: PathBuf,
    fsroot: String,
}

/// Whether a program can copy volumes on this node. This blocks.
pub fn has_rsync() -> bool {
    crate::root::find_program("rsync").is_ok()
}

impl Store {
    /// The directory of a volume's files, and the limit of a `sized` volume. `None` for an image that is not mounted.
    /// This mounts nothing, and it blocks.
    pub async fn files_and_room(&self, handle: &str) -> Result<Option<(PathBuf, Option<u64>)>> {
        let image = match self.find(handle)? {
            None => return Ok(Some((self.path(handle, "")?, None))),
            Some(Volume::Quota(directory)) => return Ok(Some((directory.data(), Some(directory.bytes()?)))),
            Some(Volume::Image(image)) => image,
        };
        let Some(device) = images::device_of(&image).await? else { return Ok(None) };
        let listed = run("findmnt", ["--json", "--list", "--output=TARGET,FSROOT", "--source", &device]).await?;
        let mut mounts = serde_json::from_str::<Mounts>(&listed)?.filesystems.into_iter();
        let Some(mount) = mounts.find(|mount| mount.fsroot == "/") else { return Ok(None) };
        let disk = rustix::fs::statvfs(&mount.target)?;
        Ok(Some((mount.target, Some(disk.f_blocks * disk.f_frsize))))
    }
}
