//! What a member records of each start: one file next to its configuration, and one in its data directory. The two
//! are usually on different disks, so they show when the data directory is missing, older, or somewhere else.

use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// In the data directory.
pub const LAST_START: &str = "last-start.json";

/// Next to the configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    /// As it was configured. The record says nothing about another directory.
    pub(super) data_dir: PathBuf,
    pub(super) resolved: PathBuf,
    pub(super) mount_point: PathBuf,
    pub(super) cluster_id: String,
    pub(super) node_id: u64,
    pub(super) epoch: u64,
    pub(super) n_starts: u64,
    /// See `machine`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) machine: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct LastStart {
    pub(super) resolved: PathBuf,
    /// Written before the record's, so it is never the lower one in current data.
    pub(super) n_starts: u64,
}

/// The record of the member that has this configuration file.
pub fn record_path(config: &Path) -> PathBuf {
    let mut name = config.as_os_str().to_owned();
    name.push(".last-start");
    name.into()
}

/// What the firmware calls this machine. A clone of a virtual machine or of a memory card gets another value.
/// /etc/machine-id is copied with the disk, and is new at each boot of a read-only system.
pub(super) fn machine() -> Option<String> {
    let read = |path| std::fs::read_to_string(path).ok();
    let id = read("/sys/class/dmi/id/product_uuid").or_else(|| read("/sys/firmware/devicetree/base/serial-number"))?;
    // Kernels have changed the case and the byte order in which they show a UUID.
    let mut digits = Vec::from_iter(id.to_lowercase().chars().filter(char::is_ascii_alphanumeric));
    digits.sort_unstable();
    (!digits.is_empty()).then(|| String::from_iter(digits))
}
