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
