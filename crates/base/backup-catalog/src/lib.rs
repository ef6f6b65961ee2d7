//! The records of backups, the choice of the one to restore, and the rules by which they expire.
//!
//! Pure. docs/internals/backups.md describes the design.

pub mod api;
pub mod choice;
pub mod expiry;
pub mod generation;
pub mod retention;

use objects::{Timestamp, Value};
use serde::{Deserialize, Serialize};

/// A backup of a claim. The bucket stores this form, so fields are only added.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Backup {
    /// The ID of restic's snapshot.
    pub id: String,
    /// The UID of the namespace, which names its repositories.
    pub repository: String,
    /// Which of them has the snapshot.
    pub generation: u32,
    pub namespace: String,
    pub claim: String,
    /// Empty for a snapshot that has no tags.
    pub claim_uid: String,
    /// The UID of the first claim that had the data. A restore inherits it.
    pub lineage: String,
    pub epoch: u64,
    /// It rises with each backup of an epoch, whatever the clocks say.
    pub sequence: u64,
    /// The start of the job, which identifies it.
    pub started_ms: i64,
    /// The moment of which this is a copy.
    pub time_ms: i64,
    pub bytes: u64,
    pub is_consistent: bool,
    /// What is needed to create the claim again.
    pub manifest: Value,
}

/// A backup of the cluster's state. The bucket stores this form, so fields are only added.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StateBackup {
    pub epoch: u64,
    pub revision: u64,
    pub time_ms: i64,
    /// The size and the SHA-256 of the encrypted file.
    pub bytes: u64,
    pub sha256: String,
    /// The digests of the image layers that the bucket has for it.
    pub layers: Vec<String>,
}

impl Backup {
    pub fn short_id(&self) -> String {
        format!("{:.8}", self.id)
    }

    /// For a message.
    pub fn describe(&self) -> String {
        format!("{} of {}", self.short_id(), Timestamp(self.time_ms).rfc3339())
    }
}

impl StateBackup {
    pub fn id(&self) -> String {
        format!("{:.8}", self.sha256)
    }

    /// For a message.
    pub fn describe(&self) -> String {
        format!("{} of {} (epoch {})", self.id(), Timestamp(self.time_ms).rfc3339(), self.epoch)
    }
}
