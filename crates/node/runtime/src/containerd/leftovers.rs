//! Removes what containerd forgets when it or the worker is killed while a pod starts: a network namespace, a shim, or
//! the first process of a container that was never started.

use crate::process_id::ProcessId;
use host_os::processes::Process;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

const EXIT_MAX: Duration = Duration::from_secs(1);
/// Where containerd mounts them, below its `state`.
pub(super) const NAMESPACES: &str = "io.containerd.grpc.v1.cri/netns";

/// Removes each namespace in `dir` that has no process. containerd must not be running. Blocks.
///
/// containerd mounts a namespace before it records the path. It treats a recorded one that is missing as it does after a boot.
pub(super) fn remove_empty_namespaces(dir: &Path) -> io::Result<()> {
    let mounted = crate::mounts::points_below(dir)?;
    if mounted.is_empty() {
        return Ok(());
    }
    let mut used = BTreeSet::new();
    for process in host_os::processes::all()? {
        // This fails for a process that has exited.
        used.extend(process.path("ns/net").metadata().map(|namespace| namespace.ino()));
    }
    for path in mounted {
        if !used.contains(&path.metadata()?.ino()) {
            crate::mounts::unmount_below(&path)?;
            std::fs::remove_file(&path)?;
        }
    }
    Ok(())
}

/// Whether a command line is that of a shim of the containerd with this socket.
pub(super) fn is_shim(command: &[String], socket: &Path) -> bool {
    let [program, words @ ..] = command else { return false };
    program.rsplit('/').next().is_some_and(|name| name.starts_with("containerd-shim"))
        && words.windows(2).any(|pair| pair[0] == "-address" && Path::new(&pair[1]) == socket)
}

/// Whether a command line is that of an OCI runtime which creates a container of the containerd with this socket. The
/// container's first process has it too, until it is started.
fn is_unstarted(command: &[String], socket: &Path) -> bool {
    let Some(state) = socket.parent() else { return false };
    command.iter().any(|word| word == "create")
        && command.windows(2).any(|pair| pair[0] == "--root" && Path::new(&pair[1]).starts_with(state))
}

fn identify(pid: i32) -> ProcessId {
    ProcessId::of(pid.unsigned_abs())
}

/// Returns once the process is gone, or after `EXIT_MAX`.
fn kill_now(process: &ProcessId, what: &str) {
    if process.is_alive() && kill(Pid::from_raw(process.pid), Signal::SIGKILL).is_ok() {
        tracing::info!(pid = process.pid, "killed {what}");
        let began = Instant::now();
        while process.is_alive() && began.elapsed() < EXIT_MAX {
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// The shims, and the containers that are not started yet. Blocks.
pub(super) fn suspects(socket: &Path) -> io::Result<Vec<ProcessId>> {
    let all = host_os::processes::all()?.into_iter().map(|process| identify(process.id));
    let is_suspect = |command: Vec<String>| is_shim(&command, socket) || is_unstarted(&command, socket);
    Ok(all.filter(|process| is_suspect(process.command())).collect())
}

/// Kills those of `suspects` that are still not started, and then the shims without a running child. containerd must
/// have had time to start the former, and to collect the exit codes from the latter. Blocks.
pub(super) fn kill_forgotten(suspects: &[ProcessId], socket: &Path) -> io::Result<()> {
    for process in suspects.iter().filter(|process| is_unstarted(&process.command(), socket)) {
        kill_now(process, "a container that was never started");
    }
    let running = host_os::processes::all()?.into_iter().filter(|process| identify(process.id).is_alive());
    let parents = BTreeSet::from_iter(running.filter_map(Process::parent));
    for shim in suspects.iter().filter(|shim| !parents.contains(&shim.pid) && is_shim(&shim.command(), socket)) {
        kill_now(shim, "a shim without a container");
    }
    Ok(())
}

/// Frees the cgroup of a pod that has no sandbox. Blocks.
pub(super) fn kill_unstarted_in(group: &str, socket: &Path) {
    let all = crate::cgroup::processes(group).into_iter().map(identify);
    for process in all.filter(|process| is_unstarted(&process.command(), socket)) {
        kill_now(&process, "a container that was never started");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::mount::{MsFlags, mount};

    #[test]
    fn only_a_namespace_without_a_process_is_removed() {
        let Some(dir) = crate::mounts::sandbox("only_a_namespace_without_a_process_is_removed") else { return };
        let dir = dir.join("netns");
        std::fs::create_dir(&dir).unwrap();
        let keep_as = |name: &str| {
            std::fs::write(dir.join(name), "").unwrap();
            let (none, own) = (None::<&str>, Some("/proc/thread-self/ns/net"));
            mount(own, &dir.join(name), none, MsFlags::MS_BIND, none).unwrap();
        };
        keep_as("used");
        std::thread::scope(|scope| {
            scope.spawn(|| {
                nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
                keep_as("forgotten");
            });
        });
        remove_empty_namespaces(&dir).unwrap();
        assert_eq!(crate::mounts::points_below(&dir).unwrap(), [dir.join("used")]);
        assert!(!dir.join("forgotten").exists());
    }

    #[test]
    fn only_an_unstarted_container_and_a_shim_without_a_child_are_killed() {
        use std::io::Read;
        use std::os::unix::process::CommandExt;
        use std::process::{Command, Stdio};
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("containerd.sock");
        let start = |program: &str, script: &str, words: [&str; 2], path: &Path| {
            let mut command = Command::new("sh");
            command.arg0(program).args(["-c", script]).args(words).arg(path);
            let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
            process.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
            process
        };
        let (alone, with_child) = ("echo; read line; exit 0", "(echo; read line); exit 0");
        let mut all = [
            start("containerd-shim", alone, ["", "-address"], &socket),
            start("containerd-shim", with_child, ["", "-address"], &socket),
            start("containerd-shim", alone, ["", "-address"], Path::new("/another.sock")),
            start("crun", alone, ["create", "--root"], &dir.path().join("crun")),
            start("crun", alone, ["exec", "--root"], &dir.path().join("crun")),
        ];
        kill_forgotten(&suspects(&socket).unwrap(), &socket).unwrap();
        // Waiting closes their input.
        assert_eq!(all.each_mut().map(|process| process.wait().unwrap().success()), [false, true, true, false, true]);
    }
}
