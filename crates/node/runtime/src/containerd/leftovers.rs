//! Removes the network namespaces and the shims that containerd forgets when it is killed while it starts a pod.

use crate::process_id::ProcessId;
use host_os::processes::Process;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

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

/// Blocks.
pub(super) fn shims(socket: &Path) -> io::Result<Vec<ProcessId>> {
    let all = host_os::processes::all()?.into_iter().map(|process| ProcessId::of(process.id.unsigned_abs()));
    Ok(all.filter(|process| is_shim(&process.command(), socket)).collect())
}

/// Kills those of `shims` that have no child process. Call this once CRI is ready, because it has then collected the exit
/// codes that they held. Blocks.
pub(super) fn kill_idle(shims: &[ProcessId]) -> io::Result<()> {
    let parents = BTreeSet::from_iter(host_os::processes::all()?.into_iter().filter_map(Process::parent));
    for shim in shims.iter().filter(|shim| !parents.contains(&shim.pid) && shim.is_alive()) {
        tracing::info!(pid = shim.pid, "killing a shim that has no container");
        // It can have exited meanwhile.
        kill(Pid::from_raw(shim.pid), Signal::SIGKILL).ok();
    }
    Ok(())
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
    fn only_a_shim_without_a_child_is_killed() {
        use std::io::Read;
        use std::process::{Command, Stdio};
        let start = |script: &str| {
            let mut command = Command::new("sh");
            let mut shim = command.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
            shim.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
            shim
        };
        let mut shims = [start("echo; read line; exit 0"), start("(echo; read line); exit 0")];
        kill_idle(&shims.each_ref().map(|shim| ProcessId::of(shim.id()))).unwrap();
        // Waiting closes their input.
        assert_eq!(shims.each_mut().map(|shim| shim.wait().unwrap().success()), [false, true]);
    }
}
