//! Finds other people's data in a directory that is about to become a member's.

use super::record::LAST_START;
use crate::files::{BOOTSTRAP, JOINING, UNBORN};
use std::io;
use std::path::{Path, PathBuf};

/// What a file system brings, and what an operator preloads.
const EXPECTED: [&str; 7] =
    ["lost+found", ".snapshot", ".snapshots", ".zfs", "image-archives", "image-layers", "manifests"];
/// What an interrupted setup of a master leaves next to its lock, also with `.new`.
const OF_SETUP: [&str; 10] = [
    "lock",
    "identity.json",
    "ca.crt",
    "master.crt",
    "master.key",
    "admin.kubeconfig",
    crate::encryption::KEY_IN_USE,
    BOOTSTRAP,
    JOINING,
    UNBORN,
];

/// What a worker or its pods hold open or create again while their directory is emptied, also with `.new`.
const OF_RUNNING_WORKER: [&str; 18] = [
    "assignments",
    "containerd",
    "devices.json",
    "epoch",
    "feed",
    "image-archives.json",
    "disk-writers.json",
    "image-grants.json",
    "ipam",
    "kubelet",
    "mounts.json",
    "objects",
    "persistent",
    "process",
    "usage-history",
    "usage.json",
    "workload-usage.json",
    "write-test",
];

/// Whether an entry can be left over from a worker that is known to have run in `dir`.
pub(super) fn is_left_by_worker(dir: &Path, name: &str) -> bool {
    let is_of_pod = |entry: io::Result<std::fs::DirEntry>| {
        entry.is_ok_and(|entry| entry.file_name().to_str().is_some_and(agent::caches::is_uid))
    };
    OF_RUNNING_WORKER.contains(&name.trim_end_matches(".new"))
        || ["volumes", "logs", "termination"].contains(&name)
            && std::fs::read_dir(dir.join(name)).is_ok_and(|mut entries| entries.all(is_of_pod))
}

/// Whether a member has run in a directory, although its identity may have been deleted since. Other programs also
/// name a file `lock`.
fn was_a_members(dir: &Path) -> bool {
    let has = |name: &str| dir.join(name).exists();
    has("identity.json")
        || has("worker.lock")
        || has("lock") && ["master.crt", "master.key", LAST_START].into_iter().any(has)
}

/// The names of the entries that are neither expected, nor hold one of the `configured` paths.
pub(super) fn foreign(dir: &Path, configured: &[PathBuf]) -> io::Result<Vec<String>> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    if was_a_members(dir) {
        return Ok(Vec::new());
    }
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry?;
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        let is_expected = EXPECTED.contains(&name.as_str())
            || OF_SETUP.contains(&name.trim_end_matches(".new")) && dir.join("lock").exists()
            || name.trim_end_matches(".new").ends_with("encryption.key")
            || crate::files::epoch_of(&name).is_some()
            || configured.iter().any(|own| own.starts_with(&path));
        // A host with both roles can have one data directory inside the other.
        let holds_nothing = || std::fs::read_dir(&path).is_ok_and(|mut inside| inside.next().is_none());
        if !(is_expected || entry.file_type()?.is_dir() && (holds_nothing() || was_a_members(&path))) {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_no_procedure_leaves_is_other_data() {
        let cases: [(&[&str], &[&str]); 8] = [
            (&["lost+found/x", "image-archives/a.tar", "manifests/a.yaml", "empty/"], &[]),
            (&["lock", "ca.crt", "master.key.new", "bootstrap.json", "raft-new/LOG"], &[]),
            (&["worker.lock", "persistent/pvc-1/rows", "volumes/a/b"], &[]),
            (&["etc/worker.yaml", "worker/identity.json"], &[]),
            (&["volumes/database/rows", "logs/shop"], &["logs", "volumes"]),
            (&["ca.crt", "admin.kubeconfig"], &["admin.kubeconfig", "ca.crt"]),
            (&["lock", "status"], &["status"]),
            (&["raft-notes/a", ".profile"], &[".profile", "raft-notes"]),
        ];
        for (files, expected) in cases {
            let dir = tempfile::tempdir().unwrap();
            for file in files {
                let path = dir.path().join(file);
                std::fs::create_dir_all(if file.ends_with('/') { &path } else { path.parent().unwrap() }).unwrap();
                if !file.ends_with('/') {
                    std::fs::write(path, "").unwrap();
                }
            }
            assert_eq!(foreign(dir.path(), &[dir.path().join("etc/worker.yaml")]).unwrap(), expected, "{files:?}");
        }
    }
}
