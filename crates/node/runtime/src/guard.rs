//! The fence guard: a process that kills a pod when its lease expires, even if the worker is dead or frozen.
//!
//! A lease is a file, named after the pod's UID, that holds its expiry time by the boot-time clock. That clock cannot be set, and
//! it runs while the machine is suspended. The guard runs only while leases exist.

use crate::cgroup_tree::Tree;
use crate::{cgroup, files};
use nix::sys::signal::{Signal, kill};
use nix::time::{ClockId, clock_gettime};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_millis(100);
/// Not `.lock`: the guard of an older worker may still hold that file, and it does not know the cgroups of QoS classes.
const LOCK: &str = ".lock-2";

pub trait Guard: Send + Sync + 'static {
    /// The clock of the leases.
    fn now_ms(&self) -> i64;
    /// The expiry time of each lease, by pod UID.
    fn leases(&self) -> io::Result<BTreeMap<String, i64>>;
    /// After this returns `Ok`, nothing of the pod runs later than `until_ms`, unless the lease is changed.
    fn set(&self, uid: &str, until_ms: i64) -> io::Result<()>;
    fn clear(&self, uid: &str);
}

pub struct ProcessGuard {
    dir: PathBuf,
    cgroup_parent: String,
}

fn boot_time_ms() -> i64 {
    // Linux has had this clock since 2.6.39. Without it, every lease counts as expired.
    clock_gettime(ClockId::CLOCK_BOOTTIME)
        .map_or(i64::MAX / 2, |time| time.tv_sec() * 1_000 + time.tv_nsec() / 1_000_000)
}

/// An unreadable lease counts as expired.
fn read_leases(dir: &Path) -> io::Result<BTreeMap<String, i64>> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries?.collect::<io::Result<_>>()?,
    };
    let names = entries.iter().filter_map(|entry| entry.file_name().into_string().ok());
    let lease = |uid: String| match std::fs::read_to_string(dir.join(&uid)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        text => Some((uid, text.ok().and_then(|text| text.parse().ok()).unwrap_or(0))),
    };
    Ok(names.filter(|name| !name.contains('.')).filter_map(lease).collect())
}

fn lock_file(dir: &Path) -> io::Result<File> {
    File::options().create(true).append(true).open(dir.join(LOCK))
}

impl ProcessGuard {
    /// The leases are kept below `state`, separately for each boot of the machine.
    pub fn new(state: &Path, kernel_boot_id: &str, cgroup_parent: String) -> ProcessGuard {
        ProcessGuard { dir: state.join("leases").join(kernel_boot_id), cgroup_parent }
    }
}

impl Guard for ProcessGuard {
    fn now_ms(&self) -> i64 {
        boot_time_ms()
    }

    fn leases(&self) -> io::Result<BTreeMap<String, i64>> {
        read_leases(&self.dir)
    }

    fn set(&self, uid: &str, until_ms: i64) -> io::Result<()> {
        std::fs::create_dir_all(&self.dir)?;
        files::replace(&self.dir.join(uid), until_ms.to_string())?;
        let lock = lock_file(&self.dir)?;
        match lock.try_lock() {
            Err(std::fs::TryLockError::WouldBlock) => return Ok(()),
            locked => locked?,
        }
        // The guard inherits the lock as its standard input.
        let mut command = host_os::helpers::command("fence-guard");
        command.arg(&self.dir).arg(&self.cgroup_parent).stdin(lock).stdout(Stdio::null()).stderr(Stdio::null());
        host_os::helpers::spawn_detached(&mut command)
    }

    fn clear(&self, uid: &str) {
        drop(std::fs::remove_file(self.dir.join(uid)));
    }
}

/// The body of `balsa fence-guard`.
pub fn run(dir: &Path, cgroup_parent: &str) -> io::Result<()> {
    // The guard must outlive a shortage of memory. A host that forbids this setting is not an error.
    drop(std::fs::write("/proc/self/oom_score_adj", "-1000"));
    let mut lock = File::from(std::os::fd::AsFd::as_fd(&io::stdin()).try_clone_to_owned()?);
    let mut leases = BTreeMap::new();
    loop {
        // While the directory cannot be read, the last known leases apply.
        let is_known = read_leases(dir).map(|read| leases = read).is_ok();
        if is_known && leases.is_empty() {
            // A worker that wrote a lease just now saw the lock held, and started no guard.
            lock.unlock()?;
            if read_leases(dir).is_ok_and(|leases| leases.is_empty()) {
                return Ok(());
            }
            lock = lock_file(dir)?;
            if lock.try_lock().is_err() {
                return Ok(());
            }
        }
        let now_ms = boot_time_ms();
        for (uid, _) in leases.iter().filter(|(_, until_ms)| **until_ms <= now_ms) {
            let groups = Tree { node: cgroup_parent.into() }.places_of(uid);
            for pid in groups.iter().flat_map(|group| cgroup::processes(group)).filter(|pid| *pid > 0) {
                // A process that has exited meanwhile needs no signal, and any other failure is retried.
                kill(nix::unistd::Pid::from_raw(pid), Signal::SIGKILL).ok();
            }
        }
        std::thread::sleep(CHECK_EVERY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_that_cannot_be_listed_are_not_absent() {
        let file = tempfile::NamedTempFile::new().unwrap();
        read_leases(file.path()).unwrap_err();
        assert!(read_leases(Path::new("/missing")).unwrap().is_empty());
    }
}
