//! The built-in driver of `sized` volumes. The worker calls it as it calls a CSI driver.

use crate::images::{self, SUFFIX};
use crate::quota::{self, Directory};
use crate::{Children, Lock, Store, Volume, off_thread, run};
use anyhow::{Context, Result};
use plugins::api::csi::capabilities::Type;
use plugins::api::csi::stats_response::{Unit, Usage};
use plugins::api::csi::volume_capability::AccessType;
use plugins::api::csi::{
    ExpandRequest, PublishRequest, StageRequest, StatsRequest, StatsResponse, UnpublishRequest, UnstageRequest,
    VolumeCapability,
};
use plugins::csi::{Driver, Node};
use runtime::mounts;
use std::ffi::OsStr;
use std::path::Path;
use tonic::Status;

struct Volumes(Store);

pub fn driver(store: Store) -> Driver {
    Driver {
        node: Box::new(Volumes(store)),
        capabilities: vec![Type::StageUnstageVolume, Type::ExpandVolume, Type::GetVolumeStats],
        info: None,
        sees_root_at: None,
        registration: None,
    }
}

/// `None` for a raw block volume.
fn mount_flags(capability: Option<&VolumeCapability>) -> Option<&[String]> {
    match capability?.access_type.as_ref()? {
        AccessType::Mount(mount) => Some(&mount.mount_flags),
        AccessType::Block(_) => None,
    }
}

async fn unmount(path: &str) -> Result<()> {
    if mounts::any_below(Path::new(path))? {
        run("umount", [path]).await?;
    }
    Ok(())
}

async fn reported<T>(work: impl Future<Output = Result<T>>) -> Result<T, Status> {
    work.await.map_err(|error| Status::internal(format!("{error:#}")))
}

impl Volumes {
    /// Waits for the programs that an earlier worker process has started on an image, such as `resize2fs`.
    async fn after_earlier_calls(&self, handle: &str) -> Result<Children> {
        match self.0.get(handle)? {
            Volume::Image(image) => Ok(Children::holding(Lock::wait_for(&image).await?)),
            Volume::Quota(_) => Ok(Children::default()),
        }
    }

    /// Mounts a volume unless it is mounted, and grows its file system on the way.
    async fn mount(&self, handle: &str, at: &Path, flags: &[String]) -> Result<()> {
        if mounts::any_below(at)? {
            return Ok(());
        }
        if let Volume::Quota(directory) = self.0.get(handle)? {
            let (options, data) = (quota::mount_options(flags)?, directory.data());
            off_thread(&directory, Directory::prepare_mount).await?;
            return run("mount", [OsStr::new("-o"), options.as_ref(), data.as_ref(), at.as_ref()]).await.map(drop);
        }
        let children = self.after_earlier_calls(handle).await?;
        if mounts::any_below(at)? {
            return Ok(());
        }
        // A file system that was unmounted while it was frozen would come back frozen.
        self.0.thaw_image(handle).await?;
        let was_grown = self.0.path(handle, images::GROWN_SUFFIX)?.try_exists()?;
        self.0.fit(handle, None, &children).await?;
        images::mount(&self.0.path(handle, SUFFIX)?, at, flags, &children).await?;
        if was_grown {
            // e2fsck has created it. It stays if it holds anything.
            drop(tokio::fs::remove_dir(at.join("lost+found")).await);
        }
        self.0.fit(handle, Some(at), &children).await
    }
}

#[tonic::async_trait]
impl Node for Volumes {
    async fn stage(&self, request: StageRequest) -> Result<(), Status> {
        let (handle, at) = (request.volume_id.as_str(), Path::new(&request.staging_target_path));
        reported(async {
            let image = self.0.path(handle, SUFFIX)?;
            let Some(flags) = mount_flags(request.volume_capability.as_ref()) else {
                return images::attach(&image).await.map(drop);
            };
            self.mount(handle, at, flags).await
        })
        .await
    }

    async fn unstage(&self, request: UnstageRequest) -> Result<(), Status> {
        reported(async {
            unmount(&request.staging_target_path).await?;
            images::detach(&self.0.path(&request.volume_id, SUFFIX)?).await
        })
        .await
    }

    async fn publish(&self, request: PublishRequest) -> Result<(), Status> {
        reported(async {
            let target = request.target_path.as_str();
            if mounts::any_below(Path::new(target))? {
                return Ok(());
            }
            let source = if let Some(flags) = mount_flags(request.volume_capability.as_ref()) {
                // A volume stays staged while its pod is replaced.
                if self.0.can_grow_unmounted(&request.volume_id).await? {
                    unmount(&request.staging_target_path).await?;
                }
                self.mount(&request.volume_id, Path::new(&request.staging_target_path), flags).await?;
                tokio::fs::create_dir_all(target).await?;
                request.staging_target_path.clone()
            } else {
                tokio::fs::File::create(target).await?;
                images::device_of(&self.0.path(&request.volume_id, SUFFIX)?)
                    .await?
                    .context("the volume is not staged")?
            };
            // `ro` remounts, which clears the flags that are not repeated.
            let options = match (request.readonly, mount_flags(request.volume_capability.as_ref())) {
                (false, _) => "bind",
                (true, Some(_)) => "bind,ro,nodev",
                (true, None) => "bind,ro",
            };
            run("mount", ["-o", options, &source, target]).await.map(drop)
        })
        .await
    }

    async fn unpublish(&self, request: UnpublishRequest) -> Result<(), Status> {
        reported(unmount(&request.target_path)).await
    }

    async fn expand(&self, request: ExpandRequest) -> Result<(), Status> {
        let (handle, bytes) =
            (request.volume_id.as_str(), request.capacity_range.map_or(0, |range| range.required_bytes));
        reported(async {
            let children = self.after_earlier_calls(handle).await?;
            self.0.grow(handle, &self.0.get(handle)?, bytes.unsigned_abs(), &children).await?;
            let is_block = mount_flags(request.volume_capability.as_ref()).is_none();
            if is_block {
                return Ok(());
            }
            self.0.fit(handle, Some(Path::new(&request.staging_target_path)), &children).await
        })
        .await
    }

    async fn stats(&self, request: StatsRequest) -> Result<StatsResponse, Status> {
        let disk =
            nix::sys::statvfs::statvfs(request.volume_path.as_str()).map_err(|error| Status::internal(error.desc()))?;
        let usage = |unit: Unit, [available, total, free]: [u64; 3], size: u64| Usage {
            available: (available * size).cast_signed(),
            total: (total * size).cast_signed(),
            used: (total.saturating_sub(free) * size).cast_signed(),
            unit: unit.into(),
        };
        let bytes =
            usage(Unit::Bytes, [disk.blocks_available(), disk.blocks(), disk.blocks_free()], disk.fragment_size());
        Ok(StatsResponse {
            usage: vec![bytes, usage(Unit::Inodes, [disk.files_free(), disk.files(), disk.files_free()], 1)],
        })
    }
}
