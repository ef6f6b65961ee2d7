//! The machine's control groups: which layout it has, and removing what pods leave there.
//!
//! The runtime removes the cgroup of a container, but not that of its pod, which would leak kernel memory.

use std::path::{Path, PathBuf};

/// How the machine mounts its controllers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// One tree for all controllers.
    V2,
    /// A tree per controller, and a version 2 tree that holds none or few of them.
    Hybrid,
    /// A tree per controller.
    V1,
    Absent,
}

impl Layout {
    pub fn name(self) -> &'static str {
        match self {
            Layout::V2 => "v2",
            Layout::Hybrid => "hybrid",
            Layout::V1 => "v1",
            Layout::Absent => "absent",
        }
    }
}

/// Recognises the layout under `root`, which is /sys/fs/cgroup outside tests.
pub fn layout(root: &Path) -> Layout {
    match () {
        () if root.join("cgroup.controllers").exists() => Layout::V2,
        () if root.join("unified/cgroup.controllers").exists() => Layout::Hybrid,
        () if root.join("memory").is_dir() || root.join("cpu").is_dir() => Layout::V1,
        () => Layout::Absent,
    }
}

pub fn root() -> &'static Path {
    Path::new("/sys/fs/cgroup")
}

/// Every controller's tree.
fn trees(root: &Path) -> Vec<PathBuf> {
    if layout(root) == Layout::V2 {
        return vec![root.to_path_buf()];
    }
    let entries = std::fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.filter(|path| path.is_dir() && !path.is_symlink()).collect()
}

fn remove_tree(dir: &Path) {
    let children = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    children.filter(|path| path.is_dir()).for_each(|child| remove_tree(&child));
    // The kernel's files in it go with the folder; it refuses while a process is left.
    if let Err(error) = std::fs::remove_dir(dir)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::debug!(%error, path = %dir.display(), "cgroup is still in use");
    }
}

/// Removes the group `parent` (as in `/balsa/…`) and all below it, where no process is left.
pub fn remove(parent: &str) {
    for tree in trees(root()) {
        remove_tree(&tree.join(parent.trim_start_matches('/')));
    }
}

/// Removes the group `parent` itself, where nothing is below it any more.
pub fn remove_if_empty(parent: &str) {
    for tree in trees(root()) {
        if let Err(error) = std::fs::remove_dir(tree.join(parent.trim_start_matches('/'))) {
            tracing::debug!(%error, parent, "failed to remove a cgroup");
        }
    }
}

/// The number of processes and threads in a cgroup and below.
pub fn n_tasks(group: &str) -> Option<i64> {
    let tree = if layout(root()) == Layout::V2 { root().to_path_buf() } else { root().join("pids") };
    std::fs::read_to_string(tree.join(group.trim_start_matches('/')).join("pids.current")).ok()?.trim().parse().ok()
}

/// Whether a process is in the group or below it. Unlike `processes`, this reports a failed read.
pub fn is_populated(group: &str) -> std::io::Result<bool> {
    fn look(dir: &Path) -> std::io::Result<bool> {
        let found = || {
            if !std::fs::read(dir.join("cgroup.procs"))?.is_empty() {
                return Ok(true);
            }
            for entry in std::fs::read_dir(dir)? {
                let entry = entry?;
                if entry.file_type()?.is_dir() && look(&entry.path())? {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        // A group that is removed meanwhile gives ENODEV.
        found().or_else(|error: std::io::Error| match error.raw_os_error() {
            Some(nix::libc::ENOENT | nix::libc::ENODEV) => Ok(false),
            _ => Err(error),
        })
    }
    let tree = if layout(root()) == Layout::V2 { root().to_path_buf() } else { root().join("freezer") };
    look(&tree.join(group.trim_start_matches('/')))
}

/// The groups below `parent` in any controller's tree, relative to it.
pub fn below(parent: &str) -> std::collections::BTreeSet<PathBuf> {
    let mut found = std::collections::BTreeSet::new();
    for tree in trees(root()) {
        let (top, mut open) = (tree.join(parent.trim_start_matches('/')), vec![PathBuf::new()]);
        while let Some(group) = open.pop() {
            let entries = std::fs::read_dir(top.join(&group)).into_iter().flatten().flatten();
            let children = entries.filter(|entry| entry.path().is_dir()).map(|entry| group.join(entry.file_name()));
            let children = Vec::from_iter(children);
            found.extend(children.iter().cloned());
            open.extend(children);
        }
    }
    found
}

/// Every process in the group `parent` and below.
pub fn processes(parent: &str) -> Vec<i32> {
    fn collect(dir: &Path, pids: &mut std::collections::BTreeSet<i32>) {
        let text = std::fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
        pids.extend(text.lines().filter_map(|line| line.parse::<i32>().ok()));
        let children = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        children.filter(|path| path.is_dir()).for_each(|child| collect(&child, pids));
    }
    let mut pids = Default::default();
    trees(root()).iter().for_each(|tree| collect(&tree.join(parent.trim_start_matches('/')), &mut pids));
    pids.into_iter().collect()
}

/// Thaws a group of version 1, if it exists. In that version, a frozen process does not even act on SIGKILL.
pub(crate) fn thaw_v1(group: &str) -> Result<(), crate::Error> {
    let path = root().join("freezer").join(group.trim_start_matches('/')).join("freezer.state");
    match std::fs::write(&path, "THAWED") {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        written => written.map_err(crate::Error::io("writing", &path)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layouts_are_told_apart() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(layout(dir.path()), Layout::Absent);
        std::fs::create_dir(dir.path().join("memory")).unwrap();
        assert_eq!(layout(dir.path()), Layout::V1);
        std::fs::create_dir(dir.path().join("unified")).unwrap();
        std::fs::write(dir.path().join("unified/cgroup.controllers"), "").unwrap();
        assert_eq!(layout(dir.path()), Layout::Hybrid);
        std::fs::write(dir.path().join("cgroup.controllers"), "cpu memory").unwrap();
        assert_eq!(layout(dir.path()), Layout::V2);
    }

    #[test]
    fn a_frozen_process_dies_once_it_is_thawed() {
        let group = format!("/balsa-test-thaw-{}", std::process::id());
        thaw_v1(&group).unwrap();
        let dir = root().join("freezer").join(&group[1..]);
        // Version 2 has no such tree, and only root can create a group.
        if std::fs::create_dir(&dir).is_err() {
            return;
        }
        let mut process = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        std::fs::write(dir.join("cgroup.procs"), process.id().to_string()).unwrap();
        std::fs::write(dir.join("freezer.state"), "FROZEN").unwrap();
        process.kill().unwrap();
        thaw_v1(&group).unwrap();
        assert_eq!(std::fs::read_to_string(dir.join("freezer.state")).unwrap(), "THAWED\n");
        process.wait().unwrap();
        std::fs::remove_dir(dir).unwrap();
    }
}
