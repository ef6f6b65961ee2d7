//! The annotation in which the masters show a claim's move. They never read it to decide anything.

use objects::views::Object;
use objects::{Value, json};
use serde::{Deserialize, Serialize};

pub const STATUS: &str = "balsa.dev/move-status";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    #[default]
    Copying,
    Restoring,
    Stopping,
    Switching,
    Completed,
    Cancelled,
    Failed,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    pub phase: Stage,
    pub from: String,
    pub to: String,
    /// The claim that has the request. The other claims of its pods move with it.
    pub requested_by: String,
    pub percent: u8,
    /// The size and the duration of the first pass.
    pub bytes: u64,
    pub copy_ms: u64,
    /// What the move waits for, or why it has failed.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
}

impl Stage {
    pub fn is_final(self) -> bool {
        matches!(self, Stage::Completed | Stage::Cancelled | Stage::Failed)
    }
}

impl Status {
    pub fn of(claim: Object) -> Option<Status> {
        serde_json::from_str(claim.annotation(STATUS)?).ok()
    }

    pub fn store(&self, claim: &mut Value) {
        Object::edit(claim).metadata().annotations().insert(STATUS, json!(self).to_string());
    }
}
