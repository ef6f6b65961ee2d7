//! The JSON documents that masters serve below `/backups/v1`, for our own commands and for workers.

use crate::{Backup, StateBackup};
use objects::volumes::backup::{Status, Stored};
use serde::{Deserialize, Serialize};

pub const ROOT: &str = "/backups/v1";

/// The response to `GET /claims?namespace=NAME`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Claims {
    pub items: Vec<Claim>,
    /// Why the bucket could not be read. The figures are then those that the claims record.
    pub warning: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Claim {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub phase: String,
    pub capacity: String,
    /// The node and the handle of a built-in volume.
    pub node: String,
    pub handle: String,
    pub is_node_ready: bool,
    /// The command measures this.
    pub bytes_on_disk: Option<u64>,
    /// The Secret that names the claim's own repository.
    pub secret: String,
    /// Why the claim gets no scheduled backups.
    pub unprotected: String,
    pub n_backups: usize,
    pub oldest_ms: Option<i64>,
    pub newest_ms: Option<i64>,
    pub status: Status,
}

/// The response to `GET /catalog?namespace=NAME&target=NAME`. The target is the namespace that would restore.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Catalog {
    pub has_bucket: bool,
    pub items: Vec<Listed>,
    /// The names of the records that are damaged.
    pub unreadable: Vec<String>,
    pub ancestry: Vec<u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Listed {
    #[serde(flatten)]
    pub backup: Backup,
    /// The value of `balsa.dev/restore-grant`, for a backup in another repository than the target's.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub grant: String,
}

/// The response to `GET /state`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct State {
    /// The master that responds, and the paths of the backups on its disk, the newest first.
    pub master: String,
    pub local: Vec<String>,
    /// Empty if the cluster has no bucket.
    pub url: String,
    /// The newest is first.
    pub items: Vec<StateBackup>,
    pub verified: String,
    pub pruned: String,
    pub problems: Vec<String>,
}

/// The response to a `POST` that saves, verifies or deletes backups.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub message: String,
}

/// The response to `GET /jobs/JOB/access`. It has no `Debug`, because it holds a password.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct JobAccess {
    /// Of the repository that the job is to use.
    pub generation: u32,
    pub password: String,
    pub has_repository: bool,
    /// The backup to restore or to verify.
    pub chosen: Option<Backup>,
}

/// The request `POST /jobs/JOB/record`, with which a snapshot becomes a backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Snapshot {
    pub id: String,
    pub generation: u32,
    pub bytes: u64,
    /// The time since the moment of which it is a copy. The worker's clock is not used.
    pub age_ms: i64,
    pub is_consistent: bool,
}

/// The response: the claim's backups, starting with this job's.
pub type Recorded = Vec<Stored>;

/// The request `POST /setup`. It has no `Debug`, because it holds credentials.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Setup {
    pub url: String,
    pub region: String,
    pub access_key: String,
    pub secret_key: String,
    pub ca: String,
    /// It proves that the user has a copy.
    pub recovery_key: String,
}
