//! The recovery key and the cluster's bucket. They are in the Secret of the CA, which cannot be deleted.
//!
//! They have a key of their own there, which masters of feature level 6 keep when they rewrite the others.

use base64::prelude::{BASE64_STANDARD, Engine};
use objects::Value;
use objects::views::Secret;
use serde::{Deserialize, Serialize};

pub(crate) const KEY: &str = "backups.json";

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Backups {
    /// An `age` identity. Empty in an upgraded cluster until a master has created it.
    pub recovery_key: String,
    pub destination: Option<Destination>,
    /// The epochs through which this state has passed, the oldest first.
    pub epochs: Vec<u64>,
}

/// S3-compatible storage. It has no `Debug`, because it holds credentials.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Destination {
    /// `https://HOST/BUCKET/PATH`.
    pub url: String,
    pub region: String,
    pub access_key: String,
    pub secret_key: String,
    /// PEM. Empty for the CAs of the system.
    pub ca: String,
    /// Identifies the contents, also after they were copied to another URL.
    pub id: String,
    /// When the cluster first used these contents.
    pub since_ms: i64,
}

impl Backups {
    pub(crate) fn read(secret: Secret) -> serde_json::Result<Backups> {
        if secret.data().get(KEY).is_none() {
            return Ok(Backups::default());
        }
        serde_json::from_str(&crate::decoded(secret, KEY))
    }

    pub fn write(&self, secret: &mut Value) -> serde_json::Result<()> {
        if *self != Backups::default() {
            Secret::edit(secret).data().insert(KEY, BASE64_STANDARD.encode(serde_json::to_string(self)?));
        }
        Ok(())
    }

    /// `epochs`, with the current one at its end.
    pub fn ancestry(&self, epoch: u64) -> Vec<u64> {
        self.epochs.iter().copied().filter(|earlier| *earlier < epoch).chain([epoch]).collect()
    }

    /// Whether the state was restored or recovered, so that a repository can have backups which it does not record.
    pub fn was_restored(&self) -> bool {
        self.epochs.last().is_some_and(|epoch| *epoch > 1)
    }
}
