//! What a cluster leaves on this machine when its folder is removed by hand: found again by the names that
//! are made from the folder.

use super::cluster::{BALANCER, wait_for};
use super::disk;
use super::network;
use super::topology::{Mode, Topology, WORKERS_MAX};
use anyhow::{Context, Result};
use member::files::RuntimeNames;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use runtime::cgroup;
use runtime::containerd::clean_up;
use runtime::mounts::{Table, unmount_below};
use runtime::process_id::ProcessId;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Where a worker keeps the images of `sized` volumes.
const VOLUME_IMAGES: &str = "data/persistent";

/// `dir` as it was named while it was there: links resolved as far as it exists.
pub(super) fn absolute(dir: &Path) -> Result<PathBuf> {
    let whole = std::path::absolute(dir).with_context(|| format!("resolving {}", dir.display()))?;
    for there in whole.ancestors() {
        if let Ok(resolved) = there.canonicalize() {
            let rest = whole.strip_prefix(there).unwrap_or(Path::new(""));
            return Ok(if rest.as_os_str().is_empty() { resolved } else { resolved.join(rest) });
        }
    }
    Ok(whole)
}

/// Whether `dev up` gives this name to a directory in `nodes`.
pub(super) fn is_member_name(name: &str) -> bool {
    let number = name.strip_prefix("master-").or_else(|| name.strip_prefix("worker-"));
    name == BALANCER || number.is_some_and(|number| number.parse::<u8>().is_ok())
}

/// The part of a path inside the directory of a member of the cluster in `dir`.
fn in_member<'a>(path: &'a Path, dir: &Path) -> Option<&'a Path> {
    let mut parts = path.strip_prefix(dir.join("nodes")).ok()?.iter();
    parts.next()?.to_str().filter(|name| is_member_name(name))?;
    Some(parts.as_path())
}

/// Whether a process with this command line and standard output is a member of the cluster in `dir`, or
/// holds a container of one.
fn belongs(command: &[String], stdout: &Path, dir: &Path) -> bool {
    let is_in = |path: &Path, start: &str| in_member(path, dir).is_some_and(|rest| rest.starts_with(start));
    let words: Vec<&str> = command.iter().skip(1).map(String::as_str).collect();
    match words[..] {
        ["master" | "worker", "--config", path, ..] => is_in(path.as_ref(), "config.yaml"),
        ["process-shim", path] => is_in(path.as_ref(), "data/process/pods"),
        ["balancer", "--listen", ..] => stdout.starts_with(dir.join("nodes").join(BALANCER)),
        _ => false,
    }
}

fn members(dir: &Path) -> Result<Vec<ProcessId>> {
    let mut members = Vec::new();
    for listed in host_os::processes::all()? {
        let process = ProcessId::of(listed.id.unsigned_abs());
        let stdout = std::fs::read_link(listed.path("fd/1")).unwrap_or_default();
        if belongs(&process.command(), &stdout, dir) {
            members.push(process);
        }
    }
    Ok(members)
}

fn end(process: &ProcessId) -> Result<()> {
    // Each child of a shim leads the process group of a container.
    for group in process.children().iter().map(|child| Pid::from_raw(child.pid)) {
        if let Err(error) = killpg(group, Signal::SIGKILL) {
            tracing::debug!(%error, %group, "container already exited");
        }
    }
    if let Err(error) = kill(Pid::from_raw(process.pid), Signal::SIGKILL) {
        tracing::debug!(%error, pid = process.pid, "process already exited");
    }
    wait_for(&format!("process {} to exit", process.pid), Duration::from_secs(15), || Ok(!process.is_alive()))
}

/// Ends the runtimes that are named after the paths of the workers' data directories, and returns their number. A link
/// in such a path is not followed, because it can lead to another worker's data.
pub(super) fn remove_runtimes(dir: &Path) -> Result<usize> {
    let mut n_found = 0;
    for number in 1..=WORKERS_MAX {
        let names = RuntimeNames::of(&dir.join(format!("nodes/worker-{number}/data")));
        if names.run_dir.exists() || !cgroup::processes(&names.cgroup).is_empty() {
            clean_up(&names.run_dir, &names.cgroup);
            remove_dir(&names.run_dir)?;
            n_found += 1;
        }
    }
    Ok(n_found)
}

/// Ends and removes what is left of the cluster that was in `dir` (absolute); says what there was.
pub(super) fn remove(dir: &Path) -> Result<Vec<String>> {
    let mut told = Vec::new();
    let mut tell = |n: usize, one: &str, several: &str| match n {
        0 => {}
        1 => told.push(format!("1 {one}")),
        n => told.push(format!("{n} {several}")),
    };
    let members = members(dir)?;
    members.iter().try_for_each(end)?;
    tell(members.len(), "process", "processes");
    tell(remove_runtimes(dir)?, "container runtime", "container runtimes");
    unmount(dir)?;
    if network::supported().is_ok() {
        let topology = Topology::of(dir, Mode::Namespaces, "");
        tell(network::namespaces(&topology).len(), "network namespace", "network namespaces");
        network::remove(&topology)?;
    }
    if !told.is_empty() {
        cgroup::remove_if_empty("/balsa");
    }
    Ok(told)
}

/// Removes a folder and all in it, if it is there.
pub(super) fn remove_dir(dir: &Path) -> Result<()> {
    match runtime::tree::remove(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("removing {}", dir.display()))
        }
        _ => Ok(()),
    }
}

/// Whether a file is the disk of a master or the image of a volume. The kernel appends " (deleted)" to some.
fn is_image(file: &Path, dir: &Path) -> bool {
    let is_disk = |rest: &Path| rest.to_string_lossy().trim_end_matches(" (deleted)") == disk::IMAGE;
    in_member(file, dir).is_some_and(|rest| is_disk(rest) || rest.starts_with(VOLUME_IMAGES))
}

/// Unmounts what the members have mounted, and detaches their loop devices. Other mounts stay.
pub(super) fn unmount(dir: &Path) -> Result<()> {
    unmount_below_member(dir, dir)
}

/// The same for what is below `part`, which is the directory of the cluster or of one member.
pub(super) fn unmount_below_member(dir: &Path, part: &Path) -> Result<()> {
    for mount in Table::read()?.0.iter().rev().filter(|mount| mount.point.starts_with(part)) {
        let Some(rest) = in_member(&mount.point, dir) else { continue };
        let is_reserved =
            ["data/volumes", "data/containerd"].iter().any(|start| rest.starts_with(start) && rest != *start);
        if is_reserved || mount.backing_file()?.is_some_and(|file| is_image(&file, dir)) {
            unmount_below(&mount.point)?;
        }
    }
    for device in std::fs::read_dir("/sys/block").into_iter().flatten().flatten() {
        let backing = std::fs::read_to_string(device.path().join("loop/backing_file")).unwrap_or_default();
        let backing = Path::new(backing.trim_end());
        if backing.starts_with(part) && is_image(backing, dir) {
            let device = Path::new("/dev").join(device.file_name());
            drop(std::process::Command::new("losetup").arg("--detach").arg(device).output());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_known_by_their_folder() {
        let dir = Path::new("/c/.balsa");
        let is = |line: &str, stdout: &str| {
            let command: Vec<String> = line.split(' ').map(ToString::to_string).collect();
            belongs(&command, Path::new(stdout), dir)
        };
        assert!(is("/b/balsa master --config /c/.balsa/nodes/master-1/config.yaml", "/dev/null"));
        assert!(is("/b/balsa process-shim /c/.balsa/nodes/worker-1/data/process/pods/p/c", ""));
        assert!(is("/b/balsa balancer --listen 127.0.0.1:1", "/c/.balsa/nodes/balancer/log (deleted)"));
        assert!(!is("/b/balsa master --config /c/.balsa-2/nodes/master-1/config.yaml", "/dev/null"));
        assert!(!is("/b/balsa balancer --listen 127.0.0.1:1", "/dev/null"));
        assert!(!is("celery worker --logfile /c/.balsa/nodes/worker-1/log", "/dev/null"));
        assert!(!is("/b/other worker --config /c/.balsa/nodes/web/config.yaml", "/dev/null"));
        assert!(!is("tail -f /c/.balsa/nodes/master-1/log", "/dev/null"));
    }

    #[test]
    fn a_folder_that_is_gone_keeps_its_name() {
        let dir = tempfile::tempdir().unwrap();
        let real = dir.path().join("real");
        std::fs::create_dir_all(real.join("deep")).unwrap();
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&real, &link).unwrap();
        let there = absolute(&link.join("deep")).unwrap();
        assert_eq!(there, real.join("deep").canonicalize().unwrap());
        std::fs::remove_dir(real.join("deep")).unwrap();
        assert_eq!(absolute(&link.join("deep")).unwrap(), there);
    }
}
