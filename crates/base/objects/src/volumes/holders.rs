//! The nodes that hold a CSI volume, recorded in one annotation of its PersistentVolume.
//!
//! Every step changes that object, so steps cannot cross, whichever master takes them:
//!
//! 1. The controller adds a node as `Reserved`, unless the volume is for one node and another holds it. It creates the
//!    VolumeAttachment in the same transaction.
//! 2. Before a worker publishes the volume, its master sets `InUse` with a new token.
//! 3. When no pod of the node needs the volume, the worker unstages it and returns the token, which sets `Reserved`.
//!    A token that was replaced in the meantime has no effect.
//! 4. The controller sets `Leaving` and deletes the VolumeAttachment. When that is gone, it removes the node.

use crate::views::PersistentVolume;
use crate::{Value, ValueExt};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const ANNOTATION: &str = "balsa.dev/volume-holders";

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Hold {
    Reserved,
    InUse(u64),
    /// In use, and no pod needs it any more. The worker is asked to return the token.
    Unwanted(u64),
    Leaving,
}

/// By node.
pub type Holders = BTreeMap<String, Hold>;

/// The annotation cannot be parsed, for example because a newer master wrote it. Any node may hold the volume.
#[derive(Debug, PartialEq)]
pub struct Unreadable;

impl std::fmt::Display for Unreadable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "cannot parse the volume's annotation {ANNOTATION}; correct it, or remove it once no node has the volume mounted"
        )
    }
}

pub fn of(volume: &Value) -> Result<Holders, Unreadable> {
    let Some(json) = volume.annotation(ANNOTATION) else { return Ok(Holders::new()) };
    serde_json::from_str(json).map_err(|_| Unreadable)
}

pub fn store(volume: &mut Value, holders: &Holders) {
    if !holders.is_empty() {
        PersistentVolume::edit(volume).metadata().annotations().insert(ANNOTATION, crate::json!(holders).to_string());
    } else if volume.annotation(ANNOTATION).is_some() {
        PersistentVolume::edit(volume).metadata().annotations().members_mut().remove(ANNOTATION);
    }
}
