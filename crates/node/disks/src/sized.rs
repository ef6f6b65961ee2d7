//! The two forms of a `sized` volume or snapshot, and the space that they take on the node.

use crate::quota::{self, Directory};
use crate::restic::Data;
use crate::{Store, frozen, images, off_thread, project};
use anyhow::{Context, Result, ensure};
use objects::volumes::image_bytes as rounded;
use std::path::{Path, PathBuf};

/// This much of the disk stays free, which is twice the default threshold for disk pressure.
const RESERVED_BYTES: u64 = 2 << 30;
/// The node's capacity changes only in these steps.
const CAPACITY_STEP: u64 = 256 << 20;

/// A volume keeps its form, and its copies get the same.
#[derive(Clone, Debug, PartialEq)]
pub enum Volume {
    Image(PathBuf),
    Quota(Directory),
}

/// The sizes of a node's volumes together, in bytes.
#[derive(Debug, Default, PartialEq)]
struct Promised {
    total: u64,
    /// A quota allocates nothing, so the disk still counts this part as free.
    unallocated: u64,
}

impl Volume {
    pub fn bytes(&self) -> Result<u64> {
        match self {
            Volume::Image(path) => Ok(path.metadata()?.len()),
            Volume::Quota(directory) => directory.bytes(),
        }
    }

    pub fn data(&self) -> Data {
        match self {
            Volume::Image(path) => Data::Image(path.clone()),
            Volume::Quota(directory) => Data::Directory(directory.data()),
        }
    }
}

impl Store {
    /// `None` if the volume or snapshot is not on this node.
    pub fn find(&self, handle: &str) -> Result<Option<Volume>> {
        let (image, directory) = (self.path(handle, images::SUFFIX)?, self.path(handle, quota::SUFFIX)?);
        if directory.try_exists()? {
            return Ok(Some(Volume::Quota(Directory(directory))));
        }
        Ok(image.try_exists()?.then_some(Volume::Image(image)))
    }

    pub fn get(&self, handle: &str) -> Result<Volume> {
        self.find(handle)?.with_context(|| format!("the data of {handle} is not on this node, in {}", self.0.display()))
    }

    /// Snapshots do not count.
    fn promised(&self) -> Promised {
        let mut promised = Promised::default();
        for entry in std::fs::read_dir(&self.0).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if !name.starts_with("pvc-") {
                continue;
            }
            if name.ends_with(images::SUFFIX) {
                promised.total += entry.metadata().map_or(0, |meta| meta.len());
            } else if name.ends_with(quota::SUFFIX) {
                let directory = Directory(entry.path());
                let bytes = directory.bytes().unwrap_or(0);
                promised.total += bytes;
                promised.unallocated += bytes.saturating_sub(directory.used_bytes().unwrap_or(0));
            }
        }
        promised
    }

    fn free_bytes(&self, promised: &Promised) -> Result<u64> {
        let disk = nix::sys::statvfs::statvfs(self.0.parent().unwrap_or(&self.0))?;
        let disk = nix::sys::statvfs::statvfs(&self.0).unwrap_or(disk);
        Ok((disk.blocks_available() * disk.fragment_size()).saturating_sub(RESERVED_BYTES + promised.unallocated))
    }

    pub(crate) async fn check_space(&self, bytes: u64) -> Result<()> {
        let free = off_thread(self, |store| store.free_bytes(&store.promised())).await?;
        ensure!(bytes <= free, "{} MiB are needed, and the node's disk has {} MiB to spare", bytes >> 20, free >> 20);
        Ok(())
    }

    /// The bytes that all volumes can have together.
    pub fn capacity(&self) -> u64 {
        let promised = self.promised();
        (promised.total + self.free_bytes(&promised).unwrap_or(0)) / CAPACITY_STEP * CAPACITY_STEP
    }

    /// If an administrator has put the whole store into a project, its volumes must stay in that project.
    fn has_quotas(&self) -> bool {
        project::is_enforced(&self.0)
            && self.0.canonicalize().and_then(|path| project::inherited_in(&path)).is_ok_and(|id| id.is_none())
    }

    /// Creates an empty, unfinished volume. `fs_type` is `None` for a raw block volume, and empty for the default.
    pub async fn create(&self, scratch: &Path, bytes: u64, fs_type: Option<&str>) -> Result<Volume> {
        if fs_type != Some("") || !self.has_quotas() {
            self.format(scratch, bytes, fs_type).await?;
            return Ok(Volume::Image(scratch.into()));
        }
        self.check_space(rounded(bytes)).await?;
        let directory = Directory::at_scratch(scratch);
        off_thread(&directory, move |new| new.create(rounded(bytes)).and_then(|()| new.enforce())).await?;
        Ok(Volume::Quota(directory))
    }

    /// Copies a volume as it is at one moment. For a volume with a quota, the cgroups `writers` are frozen meanwhile.
    pub async fn copy(&self, source: &Volume, scratch: &Path, writers: &[String]) -> Result<Volume> {
        match source {
            Volume::Image(image) => self.copy_image(image, scratch).await.map(|()| Volume::Image(scratch.into())),
            Volume::Quota(source) => {
                self.check_space(off_thread(source, Directory::used_bytes).await?).await?;
                let (copy, bytes) = (Directory::at_scratch(scratch), source.bytes()?);
                off_thread(&copy, move |copy| copy.create(bytes)).await?;
                frozen::copy(&source.data(), &copy.data(), writers).await?;
                // Only now, because the copy of a full volume can need a few more blocks.
                off_thread(&copy, Directory::enforce).await?;
                Ok(Volume::Quota(copy))
            }
        }
    }

    /// Enlarges a volume that is or will be `handle`. The file system of an image follows when it is mounted.
    pub(crate) async fn grow(&self, handle: &str, volume: &Volume, bytes: u64) -> Result<()> {
        match volume {
            Volume::Image(image) => self.enlarge(handle, image, bytes).await,
            Volume::Quota(directory) => {
                self.check_space(rounded(bytes).saturating_sub(directory.bytes()?)).await?;
                off_thread(directory, move |directory| directory.grow(rounded(bytes))).await
            }
        }
    }

    /// Gives an unfinished copy the size of the new volume `handle`.
    pub async fn size_clone(&self, handle: &str, copy: &Volume, bytes: u64) -> Result<()> {
        if let Volume::Image(_) = copy {
            // The source's own file system may not have followed its image yet.
            self.mark_grown(handle).await?;
        }
        self.grow(handle, copy, bytes).await
    }

    /// Makes an unfinished volume the volume or snapshot `handle`.
    pub async fn finish(&self, handle: &str, volume: &Volume) -> Result<()> {
        match volume {
            Volume::Image(image) => self.commit(image, &self.path(handle, images::SUFFIX)?).await,
            Volume::Quota(directory) => self.commit(&directory.0, &self.path(handle, quota::SUFFIX)?).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A store with a quota volume of 3,000 bytes, as in a data directory that was copied to a disk without quotas.
    fn store(data: &Path) -> Store {
        let store = Store::in_data_dir(data);
        for name in ["pvc-q_quota", "snapshot-q_quota"] {
            std::fs::create_dir_all(store.0.join(name).join("data")).unwrap();
            std::fs::write(store.0.join(name).join("quota.json"), r#"{"project": 1073741825, "bytes": 3000}"#).unwrap();
        }
        for name in ["pvc-i_image", "snapshot-i_image"] {
            std::fs::write(store.0.join(name), [0; 200]).unwrap();
        }
        store
    }

    #[test]
    fn the_unused_part_of_a_quota_is_not_free() {
        let data = tempfile::tempdir().unwrap();
        let store = store(data.path());
        assert_eq!(store.promised(), Promised { total: 3_200, unallocated: 3_000 });
        assert_eq!(store.free_bytes(&Promised { total: 0, unallocated: 1 << 60 }).unwrap(), 0);
    }

    #[tokio::test]
    async fn both_forms_are_found_and_deleted() {
        let data = tempfile::tempdir().unwrap();
        let store = store(data.path());
        for (handle, bytes) in [("pvc-q", 3_000), ("pvc-i", 200)] {
            assert_eq!(store.get(handle).unwrap().bytes().unwrap(), bytes);
            store.delete(handle).await.unwrap();
            assert!(store.get(handle).unwrap_err().to_string().contains("not on this node"));
        }
    }
}
