//! The process in which a worker copies a tenant's files: `balsa copy-files`.
//!
//! Its root is the volume or the image, without devices or other mounts. It has no network, only the capabilities for
//! files, and a cgroup. The archive is its standard input or output, and its `Outcome` is its standard error.

use super::{Restrictions, Staging, Summary, pack, unpack};
use crate::cgroup_tree::{self, Settings};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use objects::resources::Limits;
use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities};
use serde::{Deserialize, Serialize};
use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::process::{Child, Command};

pub const COMMAND: &str = "copy-files";
/// The list of written files takes about 300 bytes for each.
const MEMORY_BYTES: i64 = 1 << 30;
const LOOK_EVERY: Duration = Duration::from_millis(50);
const LOCK_WAIT_MAX: Duration = Duration::from_secs(40);
const NONE: Option<&str> = None;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Work {
    Write {
        may_overwrite: bool,
    },
    Read,
    LastChange,
    /// Copies `path` of an image into an empty volume. The topmost layer comes first.
    Fill {
        layers: Vec<PathBuf>,
        path: String,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Volume {
    pub path: PathBuf,
    /// The directory of the pod's volumes. The process holds its `lock`, which the release of the volumes waits for.
    pub guard: PathBuf,
    /// This much of the volume's file system stays free.
    pub spared_bytes: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Order {
    pub volume: Volume,
    pub work: Work,
    pub cgroup: String,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    Copied(Summary),
    NotEmpty,
    /// The latest `ctime` in the volume, in seconds since the Unix epoch. `None` for an empty volume.
    LastChange(Option<i64>),
    Failed(String),
}

/// Takes the `flock` of an open directory. This blocks.
pub fn lock(directory: &File) -> io::Result<()> {
    let started = Instant::now();
    loop {
        match directory.try_lock() {
            Ok(()) => return Ok(()),
            Err(TryLockError::WouldBlock) if started.elapsed() < LOCK_WAIT_MAX => std::thread::sleep(LOOK_EVERY),
            Err(TryLockError::WouldBlock) => return Err(io::Error::other("another copy or program holds its lock")),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
}

/// The body of the process. `order` is JSON.
pub fn run(order: &str) {
    let performed = serde_json::from_str(order).map_err(io::Error::other).and_then(|order: Order| order.perform());
    let outcome = performed.unwrap_or_else(|error| Outcome::Failed(error.to_string()));
    // The worker may have exited.
    drop(serde_json::to_writer(io::stderr(), &outcome));
}

fn bind(source: &Path, target: &Path, more: MsFlags) -> nix::Result<()> {
    mount(Some(source), target, NONE, MsFlags::MS_BIND, NONE)?;
    let restricted = MsFlags::MS_NODEV | MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
    mount(NONE, target, NONE, MsFlags::MS_REMOUNT | MsFlags::MS_BIND | restricted | more, NONE)
}

fn mount_image(layers: &[PathBuf], target: &Path) -> io::Result<()> {
    let top = layers.first().ok_or(io::ErrorKind::InvalidInput)?;
    if layers.len() == 1 {
        return Ok(bind(top, target, MsFlags::MS_RDONLY)?);
    }
    // The options must fit into one page, so the paths are relative.
    let common = top.ancestors().find(|above| layers.iter().all(|layer| layer.starts_with(above))).unwrap_or(top);
    std::env::set_current_dir(common)?;
    let short = layers.iter().map(|layer| layer.strip_prefix(common).unwrap_or(layer).to_string_lossy());
    let options = format!("lowerdir={}", Vec::from_iter(short).join(":"));
    Ok(mount(Some("overlay"), target, Some("overlay"), MsFlags::MS_RDONLY | MsFlags::MS_NODEV, Some(options.as_str()))?)
}

fn exit_with_parent() {
    let parent = nix::unistd::getppid();
    std::thread::spawn(move || {
        while nix::unistd::getppid() == parent {
            std::thread::sleep(LOOK_EVERY);
        }
        nix::sys::signal::raise(nix::sys::signal::Signal::SIGKILL)
    });
}

fn fill(volume: &File, path: &str, restrictions: Restrictions) -> io::Result<Option<Summary>> {
    // Links resolve in the image, which is the root.
    if !Path::new(path).try_exists()? || !Path::new(path).is_dir() {
        return Ok(Some(Summary::default()));
    }
    let (source, (reader, writer)) = (File::open(path)?, io::pipe()?);
    Staging::FILL.replace(volume, false, |staged| {
        let packing = std::thread::spawn(move || pack(&source, writer));
        let unpacked = unpack(reader, staged, restrictions);
        match (unpacked, packing.join()) {
            (Err(writing), Ok(Err(reading))) => Err(io::Error::other(format!("{writing}; {reading}"))),
            (unpacked, _) => unpacked,
        }
    })
}

/// A write, a change of attributes, a rename and a deletion all set the `ctime` of a file or of its directory.
fn last_change(root: &Path) -> io::Result<Option<i64>> {
    let mut latest = None;
    crate::tree::walk(root, |_, metadata| {
        latest = latest.max(Some(metadata.ctime()));
        Ok(())
    })?;
    let of_root = root.metadata()?.ctime();
    Ok(latest.map(|latest| latest.max(of_root)))
}

impl Order {
    pub fn spawn(&self) -> io::Result<Child> {
        let mut command = Command::from(host_os::helpers::command(COMMAND));
        command.arg(serde_json::to_string(self)?).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
    }

    /// Returns after the process has exited.
    pub async fn outcome(self, child: Child) -> Outcome {
        let output = child.wait_with_output().await;
        drop(tokio::task::spawn_blocking(move || crate::cgroup::remove(&self.cgroup)).await);
        match output {
            Ok(output) => serde_json::from_slice(&output.stderr).unwrap_or_else(|_| {
                let limit = MEMORY_BYTES >> 20;
                Outcome::Failed(format!("the copy was stopped ({}); its memory limit is {limit} MiB", output.status))
            }),
            Err(error) => Outcome::Failed(error.to_string()),
        }
    }

    fn limit(&self) -> io::Result<()> {
        let limits = Limits { cpu_request_milli: 250, cpu_limit_milli: None, memory_limit: Some(MEMORY_BYTES) };
        let settings = Settings { limits, pids: Some(32) };
        cgroup_tree::confine(&self.cgroup, settings, std::process::id()).map_err(io::Error::other)
    }

    /// Returns the open volume.
    fn confine(&self) -> io::Result<File> {
        unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWIPC)?;
        mount(NONE, "/", NONE, MsFlags::MS_SLAVE | MsFlags::MS_REC, NONE)?;
        let root = &std::path::absolute(&self.volume.path)?;
        bind(root, root, if matches!(self.work, Work::Read) { MsFlags::MS_RDONLY } else { MsFlags::empty() })?;
        let volume = File::open(root)?;
        if let Work::Fill { layers, .. } = &self.work {
            mount_image(layers, root)?;
        }
        std::os::unix::fs::chroot(root)?;
        std::env::set_current_dir("/")?;
        // With `SYS_RESOURCE`, a copy would exceed a project quota on ext4.
        let kept = CapabilitySet::CHOWN
            | CapabilitySet::DAC_OVERRIDE
            | CapabilitySet::FOWNER
            | CapabilitySet::FSETID
            | CapabilitySet::SETFCAP;
        set_capabilities(
            None,
            CapabilitySets { effective: kept, permitted: kept, inheritable: CapabilitySet::empty() },
        )?;
        nix::sys::prctl::set_no_new_privs()?;
        Ok(volume)
    }

    fn perform(&self) -> io::Result<Outcome> {
        let guard = File::open(&self.volume.guard)?;
        lock(&guard)?;
        // The volume was released during the wait if its guard is gone.
        self.volume.guard.metadata()?;
        self.limit()?;
        if matches!(self.work, Work::LastChange) {
            // The walk follows no link and opens no file, and it needs /proc.
            exit_with_parent();
            return last_change(&self.volume.path).map(Outcome::LastChange);
        }
        Ok(self.copy()?.map_or(Outcome::NotEmpty, Outcome::Copied))
    }

    fn copy(&self) -> io::Result<Option<Summary>> {
        let restrictions = Restrictions { spared_bytes: self.volume.spared_bytes, ..Restrictions::default() };
        let volume = self.confine()?;
        exit_with_parent();
        lock(&volume)?;
        match &self.work {
            Work::Write { may_overwrite } => {
                let written =
                    Staging::COPY.replace(&volume, *may_overwrite, |staged| unpack(io::stdin(), staged, restrictions));
                written.inspect_err(|_| drop(Staging::COPY.leave_unfinished(&volume)))
            }
            _ if Staging::COPY.is_unfinished(&volume)? => {
                Err(io::Error::other("a copy into the volume has not finished; repeat it"))
            }
            Work::Read | Work::LastChange => pack(&volume, io::stdout().lock()).map(Some),
            Work::Fill { path, .. } => fill(&volume, path, restrictions),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_change_ignores_the_times_that_a_program_sets() {
        let volume = tempfile::tempdir().unwrap();
        assert_eq!(last_change(volume.path()).unwrap(), None);
        std::fs::create_dir(volume.path().join("directory")).unwrap();
        let file = File::create(volume.path().join("directory/file")).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        assert_eq!(last_change(volume.path()).unwrap(), Some(file.metadata().unwrap().ctime()));
    }
}
