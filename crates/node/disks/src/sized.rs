//! The two forms of a `sized` volume or snapshot.

use crate::quota::{self, Directory};
use crate::restic::Data;
use crate::{Children, Reservation, Store, images, off_thread, project};
use anyhow::{Context, Result, bail};
use objects::volumes::image_bytes as rounded;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// A volume keeps its form, and its copies get the same.
#[derive(Clone, Debug, PartialEq)]
pub enum Volume {
    Image(PathBuf),
    Quota(Directory),
}

impl Volume {
    pub fn bytes(&self) -> Result<u64> {
        match self {
            Volume::Image(path) => Ok(path.metadata()?.len()),
            Volume::Quota(directory) => directory.bytes(),
        }
    }

    pub fn data(&self) -> Result<Data> {
        match self {
            Volume::Image(path) => Ok(Data::Image(path.clone())),
            Volume::Quota(directory) => Data::directory(directory.data()),
        }
    }

    /// Fills a copy that `Store::prepare_copy` has returned. The caller has stopped the writers.
    pub async fn copy_to(&self, copy: &Volume, children: &Children) -> Result<()> {
        match (self, copy) {
            (Volume::Image(source), Volume::Image(copy)) => images::copy(source, copy, children).await,
            (Volume::Quota(source), Volume::Quota(copy)) => {
                let (from, to) = (source.data().join("."), copy.data());
                children.run("cp", [OsStr::new("-a"), "--reflink=auto".as_ref(), from.as_ref(), to.as_ref()]).await?;
                // Only now, because the copy of a full volume can need a few more blocks.
                off_thread(copy, Directory::enforce).await
            }
            _ => bail!("a copy must have the form of its source"),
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

    /// If an administrator has put the whole store into a project, its volumes must stay in that project.
    fn has_quotas(&self) -> bool {
        project::is_enforced(&self.0)
            && self.0.canonicalize().and_then(|path| project::inherited_in(&path)).is_ok_and(|id| id.is_none())
    }

    /// Creates an empty, unfinished volume. `fs_type` is `None` for a raw block volume, and empty for the default.
    pub async fn create(
        &self,
        scratch: &Path,
        bytes: u64,
        fs_type: Option<&str>,
        children: &Children,
    ) -> Result<Volume> {
        if fs_type != Some("") || !self.has_quotas() {
            self.format(scratch, bytes, fs_type, children).await?;
            return Ok(Volume::Image(scratch.into()));
        }
        // Once the directory has its record, its size counts as promised.
        let _reservation = self.reserve(rounded(bytes)).await?;
        let directory = Directory::at_scratch(scratch);
        off_thread(&directory, move |new| new.create(rounded(bytes)).and_then(|()| new.enforce())).await?;
        Ok(Volume::Quota(directory))
    }

    /// An empty, unfinished copy of a volume, and the space to fill it. A clone can later fill its whole size.
    pub async fn prepare_copy(&self, source: &Volume, scratch: &Path, is_clone: bool) -> Result<(Volume, Reservation)> {
        let bytes = off_thread(source, Volume::bytes).await?;
        let Volume::Quota(source) = source else {
            return Ok((Volume::Image(scratch.into()), self.reserve(bytes).await?));
        };
        let needed = if is_clone { bytes } else { off_thread(source, Directory::used_bytes).await? };
        let (reservation, copy) = (self.reserve(needed).await?, Directory::at_scratch(scratch));
        off_thread(&copy, move |copy| copy.create(bytes)).await?;
        Ok((Volume::Quota(copy), reservation))
    }

    /// Enlarges a volume that is or will be `handle`. The file system of an image follows when it is mounted.
    pub(crate) async fn grow(&self, handle: &str, volume: &Volume, bytes: u64, children: &Children) -> Result<()> {
        match volume {
            Volume::Image(image) => self.enlarge(handle, image, bytes, children).await,
            Volume::Quota(directory) => {
                let _reservation = self.reserve(rounded(bytes).saturating_sub(directory.bytes()?)).await?;
                off_thread(directory, move |directory| directory.grow(rounded(bytes))).await
            }
        }
    }

    /// Gives an unfinished copy the size of the new volume `handle`.
    pub async fn size_clone(&self, handle: &str, copy: &Volume, bytes: u64, children: &Children) -> Result<()> {
        if let Volume::Image(_) = copy {
            // The source's own file system may not have followed its image yet.
            self.mark_grown(handle).await?;
        }
        self.grow(handle, copy, bytes, children).await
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
pub(crate) mod tests {
    use super::*;

    /// A store with a quota volume of 3,000 bytes, as in a data directory that was copied to a disk without quotas.
    pub(crate) fn store(data: &Path) -> Store {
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
