//! The record of what drivers may have staged and published. An entry is on the disk before its driver is called, and
//! is removed after the driver has confirmed the opposite, so that a restart at any step leaks no mount.

use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};

const FILE: &str = "mounts.json";

/// (driver, handle).
pub(crate) type VolumeId = (String, String);

/// Paths are relative to the kubelet's directory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Stage {
    pub(super) volume: VolumeId,
    pub(super) path: PathBuf,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Publication {
    pub(super) volume: VolumeId,
    /// (pod UID, name of the pod's volume).
    pub(super) user: (String, String),
    pub(super) path: PathBuf,
    /// The kernel's boot ID when it was completed. No mount survives a reboot.
    pub(super) completed_in: Option<String>,
    /// The driver wants to be called again and again.
    pub(super) is_repeated: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Ledger {
    pub(super) stages: Vec<Stage>,
    pub(super) publications: Vec<Publication>,
}

impl Ledger {
    pub(super) fn load(data: &Path) -> Result<Ledger, String> {
        let path = data.join(FILE);
        let parsed = match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Ledger::default()),
            read => read.and_then(|json| Ok(serde_json::from_slice(&json)?)),
        };
        parsed.map_err(|error| format!("cannot read {}: {error}; reboot the node and delete the file", path.display()))
    }

    pub(super) fn save(&self, data: &Path) -> io::Result<()> {
        runtime::files::replace_durably(&data.join(FILE), serde_json::to_vec(self)?)
    }

    /// Marks the publications whose mounts are gone as incomplete, so that they are repeated. A host can lose its mounts
    /// and keep its boot ID, as in `systemctl soft-reboot` and `balsa dev crash`.
    pub(super) fn withdraw_unmounted(&mut self, is_mounted: impl Fn(&Path) -> bool) {
        for publication in self.publications.iter_mut().filter(|one| !is_mounted(&one.path)) {
            publication.completed_in = None;
        }
    }

    pub(super) fn publication(&self, user: &(String, String)) -> Option<&Publication> {
        self.publications.iter().find(|publication| publication.user == *user)
    }

    pub(super) fn is_published(&self, volume: &VolumeId) -> bool {
        self.publications.iter().any(|publication| publication.volume == *volume)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_publication_that_is_still_mounted_stays_complete() {
        let publication = |path: &str| Publication {
            volume: VolumeId::default(),
            user: Default::default(),
            path: path.into(),
            completed_in: Some("this boot".into()),
            is_repeated: false,
        };
        let mut ledger = Ledger { stages: Vec::new(), publications: vec![publication("kept"), publication("gone")] };
        ledger.withdraw_unmounted(|path| path == "kept");
        assert_eq!(
            ledger.publications,
            [publication("kept"), Publication { completed_in: None, ..publication("gone") }]
        );
    }
}
