//! Creates, copies, grows and mounts the images of `sized` volumes. An image has all its blocks allocated.

use crate::{Store, run};
use anyhow::{Context, Result, bail};
use objects::volumes::image_bytes as rounded;
use std::ffi::OsStr;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

pub(crate) const SUFFIX: &str = "_image";
/// An empty file with this suffix says that the image is larger than its file system.
pub(crate) const GROWN_SUFFIX: &str = "_grown";

/// The smallest file system that mkfs.xfs creates.
const XFS_BYTES_MIN: u64 = 300 << 20;

/// The shell thaws the file system even if the worker is killed during the copy.
const FROZEN_COPY: &str = r#"fsfreeze --freeze "$1" || exit; trap 'fsfreeze --unfreeze "$1"' EXIT; trap exit TERM INT HUP PIPE
cp --reflink=auto "$2" "$3""#;

fn is_xfs(image: &Path) -> Result<bool> {
    let mut magic = [0; 4];
    std::fs::File::open(image)?.read_exact_at(&mut magic, 0)?;
    Ok(&magic == b"XFSB")
}

/// The options of `mount` for an image. The type is never guessed, and a copy has the UUID of its original.
pub(crate) fn mount_options(image: &Path) -> Result<[&'static str; 2]> {
    Ok(if is_xfs(image)? { ["xfs", "nodev,nouuid"] } else { ["ext4", "nodev"] })
}

/// The loop device to which an image is attached.
pub(crate) async fn device_of(image: &Path) -> Result<Option<String>> {
    let devices =
        run("losetup", [OsStr::new("--noheadings"), "--output=NAME".as_ref(), "--associated".as_ref(), image.as_ref()])
            .await?;
    Ok(devices.lines().next().map(String::from))
}

/// An image never gets two devices, which would corrupt it.
pub(crate) async fn attach(image: &Path) -> Result<String> {
    if !image.is_file() {
        bail!("{} does not exist, so the volume's data is not on this node", image.display());
    }
    if let Some(device) = device_of(image).await? {
        return Ok(device);
    }
    let flags = ["--find", "--show", "--nooverlap", "--sector-size=4096", "--direct-io=on"].map(OsStr::new);
    run("losetup", flags.into_iter().chain([image.as_os_str()])).await
}

/// A device that is in use is detached after its last use.
pub(crate) async fn detach(image: &Path) -> Result<()> {
    match device_of(image).await? {
        Some(device) => run("losetup", ["--detach", &device]).await.map(drop),
        None => Ok(()),
    }
}

async fn mount_point(device: &str) -> Option<String> {
    run("findmnt", ["--noheadings", "--first-only", "--output=TARGET", "--source", device]).await.ok()
}

pub(crate) async fn mount(image: &Path, at: &Path, flags: &[String]) -> Result<()> {
    let (device, [ty, own]) = (attach(image).await?, mount_options(image)?);
    let options = flags.iter().fold(own.to_string(), |all, flag| format!("{all},{flag}"));
    let mounted =
        run("mount", ["-t", ty, "-o", &options, &device].map(OsStr::new).into_iter().chain([at.as_os_str()])).await;
    detach(image).await.and(mounted.map(drop))
}

/// Makes the root writable for every user, as that of a `local` volume is, and empty.
async fn open_root(image: &Path) -> Result<()> {
    let (root, [ty, options]) = (PathBuf::from(format!("{}_root", image.display())), mount_options(image)?);
    tokio::fs::create_dir(&root).await?;
    let script = r#"mount -t "$1" -o "loop,$2" "$3" "$4"; chmod 777 "$4"; rm -rf "$4/lost+found"; umount "$4""#;
    let arguments = ["--mount", "sh", "-ec", script, "sh", ty, options].map(OsStr::new);
    let opened = run("unshare", arguments.into_iter().chain([image.as_os_str(), root.as_os_str()])).await;
    tokio::fs::remove_dir(root).await?;
    opened.map(drop)
}

impl Store {
    async fn allocate(&self, image: &Path, bytes: u64) -> Result<()> {
        self.check_space(rounded(bytes).saturating_sub(image.metadata().map_or(0, |meta| meta.len()))).await?;
        run(
            "fallocate",
            [OsStr::new("--posix"), "--length".as_ref(), rounded(bytes).to_string().as_ref(), image.as_ref()],
        )
        .await?;
        Ok(std::fs::set_permissions(image, std::fs::Permissions::from_mode(0o600))?)
    }

    /// `fs_type` is `None` for a raw block volume, and empty for the default: XFS where that is possible.
    pub(crate) async fn format(&self, image: &Path, bytes: u64, fs_type: Option<&str>) -> Result<()> {
        self.allocate(image, bytes).await?;
        let (program, flags): (&str, &[&str]) = match fs_type {
            None => return Ok(()),
            Some("xfs") if bytes < XFS_BYTES_MIN => bail!("fsType xfs needs at least {} MiB", XFS_BYTES_MIN >> 20),
            Some(ty)
                if ty == "xfs"
                    || (ty.is_empty() && bytes >= XFS_BYTES_MIN && run("mkfs.xfs", ["-V"]).await.is_ok()) =>
            {
                ("mkfs.xfs", &["-q", "-K", "-s", "size=4096"])
            }
            Some(_) => ("mkfs.ext4", &["-q", "-F", "-b", "4096", "-m", "0", "-E", "nodiscard"]),
        };
        run(program, flags.iter().map(OsStr::new).chain([image.as_os_str()])).await?;
        // mkfs can punch holes.
        self.allocate(image, bytes).await?;
        open_root(image).await
    }

    /// Copies an image as it is at one moment. Writes to its file system wait meanwhile.
    pub(crate) async fn copy_image(&self, image: &Path, to: &Path) -> Result<()> {
        self.check_space(image.metadata()?.len()).await?;
        let paths = [image.as_os_str(), to.as_os_str()];
        let Some(device) = device_of(image).await? else {
            return run("cp", [OsStr::new("--reflink=auto")].into_iter().chain(paths)).await.map(drop);
        };
        match mount_point(&device).await {
            Some(at) => run("sh", ["-c", FROZEN_COPY, "sh", &at].map(OsStr::new).into_iter().chain(paths)).await?,
            None => {
                let copied = run("cp", [OsStr::new("--reflink=always")].into_iter().chain(paths)).await;
                copied.context("a raw block volume in use can be copied only on a disk with reflinks; stop its pod")?
            }
        };
        Ok(())
    }

    pub(crate) async fn mark_grown(&self, handle: &str) -> Result<()> {
        Ok(tokio::fs::File::create(self.path(handle, GROWN_SUFFIX)?).await?.sync_all().await?)
    }

    /// Ends a freeze that outlived its process.
    pub async fn thaw(&self, handle: &str) -> Result<()> {
        if let Some(device) = device_of(&self.path(handle, SUFFIX)?).await?
            && let Some(at) = mount_point(&device).await
        {
            // It fails if the file system is not frozen.
            drop(run("fsfreeze", ["--unfreeze", &at]).await);
        }
        Ok(())
    }

    /// Enlarges an image that is or will be the volume `handle`. Its file system follows in `fit`.
    pub(crate) async fn enlarge(&self, handle: &str, image: &Path, bytes: u64) -> Result<()> {
        if image.metadata()?.len() < rounded(bytes) {
            self.mark_grown(handle).await?;
        }
        self.allocate(image, bytes).await?;
        match device_of(image).await? {
            Some(device) => run("losetup", ["--set-capacity", &device]).await.map(drop),
            None => Ok(()),
        }
    }

    /// Whether an ext4 file system has not followed its image, and is only staged.
    pub(crate) async fn can_grow_unmounted(&self, handle: &str) -> Result<bool> {
        let image = self.path(handle, SUFFIX)?;
        if !self.path(handle, GROWN_SUFFIX)?.exists() || is_xfs(&image)? {
            return Ok(false);
        }
        let Some(device) = device_of(&image).await? else { return Ok(false) };
        let mounts = run("findmnt", ["--noheadings", "--output=TARGET", "--source", &device]).await;
        Ok(mounts.is_ok_and(|mounts| mounts.lines().count() == 1))
    }

    /// Grows the file system of an enlarged image. XFS grows only while it is mounted, and ext4 also before that.
    pub(crate) async fn fit(&self, handle: &str, mounted_at: Option<&Path>) -> Result<()> {
        let (image, marker) = (self.path(handle, SUFFIX)?, self.path(handle, GROWN_SUFFIX)?);
        if !marker.exists() {
            return Ok(());
        }
        match (is_xfs(&image)?, mounted_at, device_of(&image).await?) {
            (true, Some(at), _) => run("xfs_growfs", [at]).await?,
            (false, Some(_), Some(device)) => run("resize2fs", [device])
                .await
                .context("ext4 cannot grow while it is mounted here; restart the pod")?,
            (false, None, None) => {
                // Its status is not 0 after a harmless repair, and resize2fs refuses a damaged file system.
                drop(run("e2fsck", [OsStr::new("-fp"), image.as_os_str()]).await);
                run("resize2fs", [&image]).await?
            }
            _ => return Ok(()),
        };
        Ok(tokio::fs::remove_file(marker).await?)
    }
}
