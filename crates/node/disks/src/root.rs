//! Builds the root and the cgroup of a program that works on a tenant's files. The caller has a mount namespace of its own.

use crate::off_thread;
use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount};
use objects::resources::Limits;
use runtime::cgroup_tree::{self, Settings};
use std::fs::File;
use std::path::{Path, PathBuf};

const SYSTEM_DIRECTORIES: [&str; 6] = ["usr", "lib", "lib64", "etc/ssl", "etc/pki", "etc/ca-certificates"];
const PIDS_MAX: i64 = 256;
/// Like a pod that requests this much, it gets all CPU time that no other pod wants.
const CPU_REQUEST_MILLI: i64 = 250;

pub(crate) fn find_program(name: &str) -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|directory| directory.join(name)).find(|file| file.is_file());
    found.with_context(|| format!("{name} is not installed on this node"))
}

pub(crate) fn bind(source: &Path, target: &Path) -> Result<()> {
    mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)
        .with_context(|| format!("cannot bind {}", source.display()))
}

pub(crate) fn restrict(target: &Path, more: MsFlags) -> Result<()> {
    let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_NODEV | MsFlags::MS_NOSUID | more;
    Ok(mount(None::<&str>, target, None::<&str>, flags, None::<&str>)?)
}

pub(crate) fn mount_memory(target: &Path, options: &str) -> Result<()> {
    Ok(mount(Some("tmpfs"), target, Some("tmpfs"), MsFlags::MS_NODEV | MsFlags::MS_NOSUID, Some(options))?)
}

/// Mounts a root with the system's libraries, and the program as `/NAME`. The caller makes the root itself read-only.
pub(crate) fn build(root: &Path, name: &str) -> Result<()> {
    let program = find_program(name)?;
    mount_memory(root, "size=4m,mode=755")?;
    for directory in SYSTEM_DIRECTORIES {
        let (source, target) = (Path::new("/").join(directory), root.join(directory));
        if source.is_dir() {
            std::fs::create_dir_all(&target)?;
            bind(&source, &target).and_then(|()| restrict(&target, MsFlags::MS_RDONLY))?;
        }
    }
    File::create(root.join(name))?;
    bind(&program, &root.join(name)).and_then(|()| restrict(&root.join(name), MsFlags::MS_RDONLY))
}

/// See pivot_root(2), which also describes the use of `.` for both directories.
pub(crate) fn enter(root: &Path) -> Result<()> {
    nix::unistd::chdir(root)?;
    match nix::unistd::pivot_root(".", ".") {
        // The host runs from its initial RAM disk, which cannot be moved.
        Err(Errno::EINVAL) => nix::unistd::chroot(".")?,
        pivoted => {
            pivoted?;
            #[expect(
                clippy::disallowed_methods,
                reason = "this is the copy of the host's tree in a private namespace"
            )]
            nix::mount::umount2(".", MntFlags::MNT_DETACH)?;
        }
    }
    Ok(nix::unistd::chdir("/")?)
}

/// Moves a process into its job's cgroup.
pub(crate) async fn limit(cgroup: &str, memory_bytes: i64, pid: u32) -> Result<()> {
    let limits =
        Limits { cpu_request_milli: CPU_REQUEST_MILLI, cpu_limit_milli: None, memory_limit: Some(memory_bytes) };
    let settings = Settings { limits, pids: Some(PIDS_MAX) };
    off_thread(&cgroup.to_string(), move |group| Ok(cgroup_tree::confine(group, settings, pid)?)).await
}
