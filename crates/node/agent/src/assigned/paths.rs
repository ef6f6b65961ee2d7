//! Where the volumes and logs of pods are stored in the worker's data directory.

use std::path::{Path, PathBuf};

pub(crate) fn volumes_dir(data: &Path) -> PathBuf {
    data.join("volumes")
}

pub(crate) fn logs_dir(data: &Path) -> PathBuf {
    data.join("logs")
}

/// Has a directory of termination messages for each pod.
pub(crate) fn messages_dir(data: &Path) -> PathBuf {
    data.join("termination")
}

pub(crate) fn log_dir(data: &Path, uid: &str) -> PathBuf {
    logs_dir(data).join(uid)
}

pub(crate) fn log_file(container: &str, attempt: u32) -> String {
    format!("{container}/{attempt}.log")
}

/// A container's ID without a prefix such as `containerd://`.
pub(crate) fn bare_id(id: &str) -> &str {
    id.rsplit('/').next().unwrap_or(id)
}
