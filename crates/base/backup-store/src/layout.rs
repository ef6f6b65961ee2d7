//! The names of the objects in the cluster's bucket. Every later version must read these.

use backup_catalog::{Backup, StateBackup};

/// Says whose bucket this is.
pub const MARKER: &str = "balsa-cluster";
pub const STATE_RECORDS: &str = "catalog/state/";
pub const STATE_FILES: &str = "state/";
pub const LAYERS: &str = "layers/";
pub const CLAIM_RECORDS: &str = "catalog/claims/";

pub fn state_record(backup: &StateBackup) -> String {
    format!("{STATE_RECORDS}{}-{}-{}", backup.epoch, backup.revision, backup.time_ms)
}

pub fn state_file(backup: &StateBackup) -> String {
    format!("{STATE_FILES}{}-{}-{}.backup", backup.epoch, backup.revision, backup.time_ms)
}

/// The start of the records of one namespace, by its UID.
pub fn records_of(repository: &str) -> String {
    format!("{CLAIM_RECORDS}{repository}/")
}

/// The inverse, from the name of a record.
pub fn repository_of_record(name: &str) -> Option<&str> {
    Some(name.strip_prefix(CLAIM_RECORDS)?.split_once('/')?.0)
}

pub fn records_of_claim(repository: &str, claim_uid: &str) -> String {
    format!("{}{claim_uid}/", records_of(repository))
}

pub fn claim_record(backup: &Backup) -> String {
    format!("{}{}-{}", records_of_claim(&backup.repository, &backup.claim_uid), backup.epoch, backup.sequence)
}

/// The name of one of a namespace's restic repositories.
pub fn generation(uid: &str, generation: u32) -> String {
    if generation == 0 { uid.into() } else { format!("{uid}.{generation}") }
}

/// The inverse.
pub fn split_generation(repository: &str) -> (&str, u32) {
    let split = repository.split_once('.').and_then(|(uid, generation)| Some((uid, generation.parse().ok()?)));
    split.unwrap_or((repository, 0))
}

/// The directory of a restic repository.
pub fn repository(repository: &str) -> String {
    format!("volumes/{repository}/")
}

pub fn snapshots(name: &str) -> String {
    format!("{}snapshots/", repository(name))
}

/// The inverse, from the name of a snapshot.
pub fn repository_of_snapshot(name: &str) -> Option<&str> {
    Some(name.strip_prefix("volumes/")?.split_once('/')?.0)
}

/// What the prunes of one epoch remember.
pub fn prune_state(epoch: u64) -> String {
    format!("prunes/{epoch}")
}
