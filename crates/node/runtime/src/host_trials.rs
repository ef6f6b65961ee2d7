//! Does on a small scale what a container runtime needs of its host, and undoes it. These functions need root, and block.

use crate::cgroup_tree::{self, Settings};
use crate::{Error, cgroup, mounts, tree};
use nix::mount::{MsFlags, mount};
use objects::resources::Limits;
use std::io;
use std::path::Path;

fn own_name() -> String {
    format!("balsa-trial-{}", std::process::id())
}

/// Mounts a container's root as containerd would in the existing directory `parent`, and changes it.
pub fn snapshot(parent: &Path) -> io::Result<()> {
    let dir = parent.canonicalize()?.join(own_name());
    std::fs::create_dir(&dir)?;
    let result = change_overlay(&dir);
    mounts::unmount_below(&dir)?;
    tree::remove(&dir)?;
    result
}

fn change_overlay(dir: &Path) -> io::Result<()> {
    let [lower, upper, work, root] = ["lower", "upper", "work", "root"].map(|name| dir.join(name));
    [&lower, &upper, &work, &root].into_iter().try_for_each(std::fs::create_dir)?;
    std::fs::write(lower.join("old"), "")?;
    let options = format!("lowerdir={},upperdir={},workdir={}", lower.display(), upper.display(), work.display());
    mount(Some("overlay"), &root, Some("overlay"), MsFlags::empty(), Some(options.as_str()))?;
    // This needs a copy in the upper directory, and a whiteout.
    std::fs::rename(root.join("old"), root.join("new"))
}

/// Creates a cgroup with a memory limit.
pub fn memory_limit() -> Result<(), Error> {
    let group = format!("/{}", own_name());
    let limits = Limits { memory_limit: Some(64 << 20), ..Limits::default() };
    let result = cgroup_tree::apply(&group, Settings { limits, pids: None });
    cgroup::remove(&group);
    result
}
