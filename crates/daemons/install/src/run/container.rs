//! Gives a container what a worker expects of a host that has just booted.

use anyhow::{Context, Result, ensure};
use host_os::container::{BOOT_ID, RUN_DIR};
use nix::mount::{MntFlags, MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use runtime::cgroup::{self, Layout};
use std::path::Path;

/// Docker and Podman create one of these.
const MARKERS: [&str; 2] = ["/.dockerenv", "/run/.containerenv"];
const NONE: Option<&str> = None;

/// Returns the ID of this start. Call it before any thread starts, because a namespace belongs to a thread.
pub(super) fn prepare() -> Result<String> {
    // With `docker run --init`, the first process is Docker's.
    let is_child_of_init = nix::unistd::getppid().as_raw() == 1 && MARKERS.iter().any(|file| Path::new(file).exists());
    ensure!(
        std::process::id() == 1 || is_child_of_init,
        "`balsa run` must be the first process of a container. On a host, run `balsa init --worker`"
    );
    // Mounts of volumes must reach the pods.
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SHARED, NONE)
        .context("cannot change the container's mounts; start it with --privileged")?;
    // The sockets and process IDs of the last start would survive in the container's file system.
    for dir in [RUN_DIR, "/run/containerd"] {
        std::fs::create_dir_all(dir)?;
        mount(Some("tmpfs"), dir, Some("tmpfs"), MsFlags::MS_NOSUID, Some("mode=755"))
            .with_context(|| format!("mounting {dir}"))?;
    }
    if cgroup::layout(cgroup::root()) == Layout::V2 {
        enter_own_cgroup().context("cannot prepare the container's cgroup for pods")?;
    }
    let boot_id = stdx::Rng::new(cli_support::seed()).uuid();
    std::fs::write(BOOT_ID, &boot_id)?;
    Ok(boot_id)
}

/// Makes the container's cgroup the root, and empties it. A cgroup with processes cannot pass controllers to its children.
fn enter_own_cgroup() -> Result<()> {
    let root = cgroup::root();
    // With --cgroupns=host, pods would escape the container's limits, and share cgroups with those of other containers.
    if !std::fs::read_to_string("/proc/self/cgroup")?.lines().any(|line| line == "0::/") {
        unshare(CloneFlags::CLONE_NEWCGROUP)?;
        // The mount can be shared with the host, where it must stay.
        mount(NONE, "/sys", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;
        #[expect(clippy::disallowed_methods, reason = "this is the container's view of the kernel, and holds no data")]
        nix::mount::umount2(root, MntFlags::MNT_DETACH)?;
        mount(Some("cgroup"), root, Some("cgroup2"), MsFlags::empty(), NONE)?;
    }
    let own = root.join("init");
    std::fs::create_dir_all(&own)?;
    for process in std::fs::read_to_string(root.join("cgroup.procs"))?.lines() {
        match std::fs::write(own.join("cgroup.procs"), process) {
            Err(error) if error.raw_os_error() == Some(nix::libc::ESRCH) => {}
            moved => moved?,
        }
    }
    // From now on, `docker exec` puts its processes next to the first one.
    for controller in std::fs::read_to_string(root.join("cgroup.controllers"))?.split_whitespace() {
        std::fs::write(root.join("cgroup.subtree_control"), format!("+{controller}"))
            .with_context(|| format!("enabling the controller {controller}"))?;
    }
    Ok(())
}
