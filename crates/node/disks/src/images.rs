//! Creates, copies, grows and mounts the images of `sized` volumes. An image has all its blocks allocated.

use crate::{Children, Store, namespace, run};
use anyhow::{Context, Result, bail};
use nix::errno::Errno;
use nix::mount::MsFlags;
use nix::sched::CloneFlags;
use objects::volumes::image_bytes as rounded;
use std::ffi::OsStr;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

pub(crate) const SUFFIX: &str = "_image";
/// An empty file with this suffix says that the image is larger than its file system.
pub(crate) const GROWN_SUFFIX: &str = "_grown";

/// The smallest file system that mkfs.xfs creates.
const XFS_BYTES_MIN: u64 = 300 << 20;

const RELEASE_MAX: Duration = Duration::from_secs(10);

/// The type is never guessed.
#[derive(Clone, Copy, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub(crate) enum FileSystem {
    Ext4,
    Xfs,
}

impl FileSystem {
    pub(crate) fn of(image: &Path) -> Result<FileSystem> {
        let mut magic = [0; 4];
        File::open(image)?.read_exact_at(&mut magic, 0)?;
        Ok(if &magic == b"XFSB" { FileSystem::Xfs } else { FileSystem::Ext4 })
    }

    /// The file system that the kernel has open on a loop device, in any mount namespace or in none.
    fn on(device: &str) -> Result<Option<FileSystem>> {
        for candidate in [FileSystem::Ext4, FileSystem::Xfs] {
            if Path::new("/sys/fs").join(candidate.name()).join(device.trim_start_matches("/dev/")).try_exists()? {
                return Ok(Some(candidate));
            }
        }
        Ok(None)
    }

    pub(crate) fn name(self) -> &'static str {
        if self == FileSystem::Xfs { "xfs" } else { "ext4" }
    }

    /// A copy has the UUID of its original.
    fn options(self) -> Option<&'static str> {
        (self == FileSystem::Xfs).then_some("nouuid")
    }

    /// This blocks.
    pub(crate) fn mount(self, device: &str, at: &Path, flags: MsFlags) -> nix::Result<()> {
        nix::mount::mount(Some(device), at, Some(self.name()), flags | MsFlags::MS_NODEV, self.options())
    }

    /// For a file system that the kernel may have open, also for reading only. This blocks.
    pub(crate) fn mount_again(self, device: &str, at: &Path) -> nix::Result<()> {
        match self.mount(device, at, MsFlags::empty()) {
            Err(Errno::EBUSY) => self.mount(device, at, MsFlags::MS_RDONLY),
            mounted => mounted,
        }
    }
}

fn is_xfs(image: &Path) -> Result<bool> {
    Ok(FileSystem::of(image)? == FileSystem::Xfs)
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

/// Detaches an image, and waits until nothing can write to it through its device.
pub(crate) async fn release(image: &Path) -> Result<()> {
    let started = tokio::time::Instant::now();
    // The device can go away by itself in between, so only the loop decides.
    let detached = detach(image).await;
    while device_of(image).await?.is_some() {
        if started.elapsed() > RELEASE_MAX {
            detached?;
            bail!("the loop device of {} is still in use", image.display());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

/// The root of an image's file system, if the kernel has that open.
///
/// It is reached through the device, and not through a mount point. That could be covered by another mount, and a
/// frozen file system stays open after its last unmount.
pub(crate) async fn live_root(image: &Path) -> Result<Option<File>> {
    if !image.try_exists()? {
        return Ok(None);
    }
    let Some(device) = device_of(image).await? else { return Ok(None) };
    let Some(file_system) = FileSystem::on(&device)? else { return Ok(None) };
    let at = image.parent().context("the image has no directory")?.to_path_buf();
    namespace::isolated(CloneFlags::empty(), move || {
        file_system.mount_again(&device, &at).context("cannot reach the volume's file system")?;
        Ok(Some(File::open(&at)?))
    })
    .await
}

pub(crate) async fn mount(image: &Path, at: &Path, flags: &[String], children: &Children) -> Result<()> {
    let (device, file_system) = (attach(image).await?, FileSystem::of(image)?);
    // A later option overrides an earlier one.
    let all = flags.iter().map(String::as_str).chain(file_system.options()).chain(["nodev"]);
    let options = Vec::from_iter(all).join(",");
    let arguments = ["-t", file_system.name(), "-o", &options, &device].map(OsStr::new);
    let mounted = children.run("mount", arguments.into_iter().chain([at.as_os_str()])).await;
    detach(image).await.and(mounted.map(drop))
}

/// Makes the root writable for every user, as that of a `local` volume is, and empty.
async fn open_root(image: &Path) -> Result<()> {
    let (device, file_system) = (attach(image).await?, FileSystem::of(image)?);
    let at = image.parent().context("the image has no directory")?.to_path_buf();
    let opened = namespace::isolated(CloneFlags::empty(), move || {
        file_system.mount(&device, &at, MsFlags::empty()).context("cannot mount the new file system")?;
        std::fs::set_permissions(&at, std::fs::Permissions::from_mode(0o777))?;
        if file_system == FileSystem::Ext4 {
            std::fs::remove_dir(at.join("lost+found"))?;
        }
        Ok(nix::unistd::syncfs(File::open(&at)?)?)
    });
    opened.await.and(release(image).await)
}

/// Copies an image. The caller has frozen its file system, if it has one.
pub(crate) async fn copy(image: &Path, to: &Path, children: &Children) -> Result<()> {
    let is_raw = match device_of(image).await? {
        Some(device) => FileSystem::on(&device)?.is_none(),
        None => false,
    };
    let flag = if is_raw { "--reflink=always" } else { "--reflink=auto" };
    let copied = children.run("cp", [flag.as_ref(), image.as_os_str(), to.as_os_str()]).await.map(drop);
    if is_raw {
        return copied.context("a raw block volume in use can be copied only on a disk with reflinks; stop its pod");
    }
    copied
}

impl Store {
    async fn allocate(&self, image: &Path, bytes: u64, children: &Children) -> Result<()> {
        // A copy has holes.
        let allocated = match image.metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => 0,
            meta => meta?.blocks() * 512,
        };
        let _reservation = self.reserve(rounded(bytes).saturating_sub(allocated)).await?;
        let length = rounded(bytes).to_string();
        children
            .run("fallocate", [OsStr::new("--posix"), "--length".as_ref(), length.as_ref(), image.as_ref()])
            .await?;
        Ok(std::fs::set_permissions(image, std::fs::Permissions::from_mode(0o600))?)
    }

    /// `fs_type` is `None` for a raw block volume, and empty for the default: XFS where that is possible.
    pub(crate) async fn format(
        &self,
        image: &Path,
        bytes: u64,
        fs_type: Option<&str>,
        children: &Children,
    ) -> Result<()> {
        self.allocate(image, bytes, children).await?;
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
        children.run(program, flags.iter().map(OsStr::new).chain([image.as_os_str()])).await?;
        // mkfs can punch holes.
        self.allocate(image, bytes, children).await?;
        open_root(image).await
    }

    pub(crate) async fn mark_grown(&self, handle: &str) -> Result<()> {
        Ok(tokio::fs::File::create(self.path(handle, GROWN_SUFFIX)?).await?.sync_all().await?)
    }

    /// Ends a freeze that has outlived its job. No job may be copying the volume.
    pub async fn thaw_image(&self, handle: &str) -> Result<()> {
        crate::Writers::FileSystem(self.path(handle, SUFFIX)?).thaw().await
    }

    /// Enlarges an image that is or will be the volume `handle`. Its file system follows in `fit`.
    pub(crate) async fn enlarge(&self, handle: &str, image: &Path, bytes: u64, children: &Children) -> Result<()> {
        if image.metadata()?.len() < rounded(bytes) {
            self.mark_grown(handle).await?;
        }
        self.allocate(image, bytes, children).await?;
        match device_of(image).await? {
            Some(device) => run("losetup", ["--set-capacity", &device]).await.map(drop),
            None => Ok(()),
        }
    }

    /// Whether an ext4 file system has not followed its image, and is only staged.
    pub(crate) async fn can_grow_unmounted(&self, handle: &str) -> Result<bool> {
        let image = self.path(handle, SUFFIX)?;
        if !self.path(handle, GROWN_SUFFIX)?.try_exists()? || is_xfs(&image)? {
            return Ok(false);
        }
        let Some(device) = device_of(&image).await? else { return Ok(false) };
        let mounts = run("findmnt", ["--noheadings", "--output=TARGET", "--source", &device]).await;
        Ok(mounts.is_ok_and(|mounts| mounts.lines().count() == 1))
    }

    /// Grows the file system of an enlarged image. XFS grows only while it is mounted, and ext4 also before that.
    pub(crate) async fn fit(&self, handle: &str, mounted_at: Option<&Path>, children: &Children) -> Result<()> {
        let (image, marker) = (self.path(handle, SUFFIX)?, self.path(handle, GROWN_SUFFIX)?);
        if !marker.try_exists()? {
            return Ok(());
        }
        match (is_xfs(&image)?, mounted_at, device_of(&image).await?) {
            (true, Some(at), _) => children.run("xfs_growfs", [at]).await?,
            (false, Some(_), Some(device)) => children
                .run("resize2fs", [device])
                .await
                .context("ext4 cannot grow while it is mounted here; restart the pod")?,
            (false, None, None) => {
                // Its status is not 0 after a harmless repair, and resize2fs refuses a damaged file system.
                drop(children.run("e2fsck", [OsStr::new("-fp"), image.as_os_str()]).await);
                children.run("resize2fs", [&image]).await?
            }
            _ => return Ok(()),
        };
        Ok(tokio::fs::remove_file(marker).await?)
    }
}
