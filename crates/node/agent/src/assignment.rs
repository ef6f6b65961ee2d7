//! A pod that is assigned to this worker, with the objects that it refers to.

use objects::{Value, ValueExt};
use serde::{Deserialize, Serialize};

/// What a pod is to be, and what it refers to. Kept on disk under these names.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Assignment {
    pub(crate) pod: Value,
    pub(crate) objects: Vec<Value>,
    /// The cluster no longer knows the pod.
    pub(crate) removed: bool,
    /// It was deleted and nothing of it is left here: its place is free.
    pub(crate) stopped: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) evicted: Option<Evicted>,
}

/// The worker's decision to end a pod.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Evicted {
    pub(crate) message: String,
    /// The cause is pressure on the node, and not a limit of the pod.
    pub(crate) is_disruption: bool,
}

impl Assignment {
    pub(crate) fn uid(&self) -> String {
        self.pod.text("metadata.uid").to_string()
    }

    /// Whether it takes a place that another pod cannot have.
    pub(crate) fn holds_its_place(&self) -> bool {
        !self.removed && !self.stopped && podlife::holds_its_place(&self.pod)
    }
}
