//! A member's own disk: an ext4 file system in a file, on a loop device, so that it can be full, slow, and
//! lose what was not synced, without harm to this machine's own.

use super::cluster::{Cluster, wait_for};
use anyhow::{Context, Result, bail};
use nix::errno::Errno;
use nix::fcntl::FallocateFlags;
use runtime::mounts::{self, Mount, Table};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

pub(super) const IMAGE: &str = "disk.img";
/// What fills a disk; in its root, beside the member's files.
pub const FILLER: &str = "filler";

mod ioctl {
    nix::ioctl_readwrite!(freeze, b'X', 119, i32);
    nix::ioctl_readwrite!(thaw, b'X', 120, i32);
    nix::ioctl_read!(shutdown, b'X', 125, u32);
}

/// EXT4_GOING_FLAGS_NOLOGFLUSH: not even the journal is written any more.
const NO_LOG_FLUSH: u32 = 2;

fn run(program: &str, words: &[&str]) -> Result<()> {
    let output = Command::new(program).args(words).output().with_context(|| {
        format!("starting {program} (if it is missing, {})", host_os::packages::advice(&["e2fsprogs", "mount"]))
    })?;
    if !output.status.success() {
        bail!("{program} {}: {}", words.join(" "), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

/// Whether a member's image backs a mount. Only such a mount may be frozen, filled, shut down or unmounted.
pub(super) fn is_own(cluster: &Cluster, name: &str, mount: &Mount) -> Result<bool> {
    Ok(mount.backing_file()? == Some(cluster.node_dir(name).join(IMAGE)))
}

/// Whether a member's disk is mounted. It is an error if something else is mounted in its place.
fn is_mounted(cluster: &Cluster, name: &str) -> Result<bool> {
    let data = cluster.data(name).0;
    match Table::read()?.at(&data) {
        Some(mount) if !is_own(cluster, name, mount)? => {
            bail!("the file system at {} is not the disk of {name}; unmount it first", data.display())
        }
        found => Ok(found.is_some()),
    }
}

/// Makes the disk of a member that has none yet, and mounts it where its data will be.
pub(super) fn make(cluster: &Cluster, name: &str, mib: u64) -> Result<()> {
    let (image, data) = (cluster.node_dir(name).join(IMAGE), cluster.data(name).0);
    if !image.exists() {
        if !nix::unistd::geteuid().is_root() {
            bail!("mounting a file system requires root");
        }
        std::fs::create_dir_all(cluster.node_dir(name))?;
        let unfinished = cluster.node_dir(name).join("disk.new");
        File::create(&unfinished)?.set_len(mib << 20)?;
        // No blocks are kept back for root, who the masters are.
        run("mkfs.ext4", &["-q", "-F", "-m", "0", &unfinished.display().to_string()])?;
        std::fs::rename(&unfinished, &image)?;
    }
    std::fs::create_dir_all(&data)?;
    mount(cluster, name)
}

pub fn has(cluster: &Cluster, name: &str) -> bool {
    cluster.node_dir(name).join(IMAGE).exists()
}

/// Mounts a member's disk if it has one that is not.
pub(super) fn mount(cluster: &Cluster, name: &str) -> Result<()> {
    let data = cluster.data(name).0;
    if !has(cluster, name) || is_mounted(cluster, name)? {
        return Ok(());
    }
    let image = cluster.node_dir(name).join(IMAGE);
    run("mount", &["-o", "loop,nosuid,nodev", &image.display().to_string(), &data.display().to_string()])
}

/// Lets go of what a stalled disk holds up, so that its writers can end, and it can be unmounted.
pub(super) fn release(cluster: &Cluster) {
    for name in cluster.names().iter().filter(|name| has(cluster, name)) {
        if let Err(error) = Disk::of(cluster, name).and_then(|disk| disk.thaw()) {
            tracing::debug!(name, "disk was not frozen: {error:#}");
        }
    }
}

/// A member's mounted disk.
pub struct Disk {
    /// Opened before any harm: a frozen or dead file system opens nothing.
    root: File,
}

impl Disk {
    pub fn of(cluster: &Cluster, name: &str) -> Result<Disk> {
        if !has(cluster, name) {
            bail!("{name} has no dedicated disk; create the cluster with `balsa dev up --master-disk 512`");
        }
        let mount = cluster.data(name).0;
        let root = File::open(&mount).with_context(|| format!("opening {}", mount.display()))?;
        // The path alone can lead to the host's file system. The descriptor cannot change after the check.
        let (id, table) = (mounts::id_of(&root)?, Table::read()?);
        let found = table.0.iter().find(|found| found.id == id);
        if !found.map_or(Ok(false), |found| is_own(cluster, name, found))? {
            bail!(
                "the disk of {name} is not mounted at {}, so nothing was done to the file system there; kill the \
                 member and start it again",
                mount.display()
            );
        }
        Ok(Disk { root })
    }

    /// Through the descriptor, so that it is on this disk whatever is mounted by now.
    fn filler(&self) -> PathBuf {
        format!("/proc/self/fd/{}/{FILLER}", self.root.as_raw_fd()).into()
    }

    /// Every write waits from now on. Waits itself until what is under way has been written.
    pub fn freeze(&self) -> Result<()> {
        let mut unused = 0;
        // SAFETY: the kernel reads and writes nothing through the pointer of FIFREEZE.
        #[expect(unsafe_code, reason = "an ioctl on a descriptor that we hold")]
        unsafe { ioctl::freeze(self.root.as_raw_fd(), &mut unused) }.context("freezing the disk")?;
        Ok(())
    }

    pub fn thaw(&self) -> Result<()> {
        let mut unused = 0;
        // SAFETY: as above, for FITHAW.
        #[expect(unsafe_code, reason = "an ioctl on a descriptor that we hold")]
        unsafe { ioctl::thaw(self.root.as_raw_fd(), &mut unused) }.context("thawing the disk")?;
        Ok(())
    }

    /// Takes every byte that is left.
    pub fn fill(&self) -> Result<()> {
        let filler = File::create(self.filler()).context("creating the filler file")?;
        let mut at = 0;
        for size in [1 << 20, 4096] {
            // Given out without being written, so that it is over before its victim has given up of slowness.
            loop {
                match nix::fcntl::fallocate(&filler, FallocateFlags::empty(), at, size) {
                    Ok(()) => at += size,
                    Err(Errno::ENOSPC) => break,
                    Err(error) => return Err(error).context("filling the disk"),
                }
            }
        }
        filler.sync_all().context("filling the disk")
    }

    /// Gives the space back, for good: a removal that is not synced, a power cut would undo.
    pub fn free(&self) -> Result<()> {
        std::fs::remove_file(self.filler()).context("removing the filler file")?;
        self.root.sync_all().context("removing the filler file")
    }

    /// From now on nothing reaches the disk, the journal included: what a power cut leaves is there.
    pub fn cut_power(&self) -> Result<()> {
        let mut flags = NO_LOG_FLUSH;
        // SAFETY: the kernel reads one u32 through the pointer.
        #[expect(unsafe_code, reason = "an ioctl on a descriptor that we hold")]
        unsafe { ioctl::shutdown(self.root.as_raw_fd(), &mut flags) }
            .context("simulating a power failure of the disk")?;
        Ok(())
    }
}

/// Mounts a disk anew, which recovers its journal as a start after a power cut does. Its member has ended.
pub fn remount(cluster: &Cluster, name: &str) -> Result<()> {
    unmount(cluster, name)?;
    mount(cluster, name)
}

/// Unmounts the disk of a member that has ended.
pub fn unmount(cluster: &Cluster, name: &str) -> Result<()> {
    let data = cluster.data(name).0;
    // A worker has mounted its pods' volumes there.
    for point in mounts::points_below(&data)?.iter().filter(|point| **point != data) {
        mounts::unmount_below(point)?;
    }
    let unmounted = || Ok(!is_mounted(cluster, name)? || run("umount", &[&data.display().to_string()]).is_ok());
    wait_for(&format!("the disk of {name} to be unmounted"), Duration::from_secs(10), unmounted)
}
