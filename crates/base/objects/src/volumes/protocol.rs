//! The messages about CSI drivers between a worker and its master. They are JSON inside the session's messages.
//!
//! Add fields with defaults, and never rename one.

use crate::Value;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub type Texts = BTreeMap<String, String>;

/// What a CSI driver reports about the node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeInfo {
    pub node_id: String,
    /// 0 for no limit.
    pub volumes_max: i64,
    pub topology: Texts,
}

/// A volume in the spec of a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PodVolume {
    pub namespace: String,
    pub pod: String,
    pub uid: String,
    pub volume: String,
}

/// A worker's request. The response is a `Result<Value, String>`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Call {
    /// `None` withdraws the driver.
    Register { driver: String, info: Option<NodeInfo> },
    /// Withdraws every driver except these. Masters before this call reject it.
    RetainDrivers(Vec<String>),
    /// Asks for a `Grant` to publish a volume. It waits some seconds for the attachment.
    Acquire(PodVolume),
    /// Asks for a `Grant` with current Secrets and tokens, for a volume that is published.
    Refresh(PodVolume),
    /// The node has grown the volume to this quantity.
    Expanded(PodVolume, String),
    /// Asks which of these handles belong to no PersistentVolume of the node. Masters before this call reject it.
    FindUnlisted(Vec<String>),
    /// Asks for the handles of the volumes that the node must have.
    ListExpected,
    /// Reports which of those the node lacks, and the handles that it has.
    ReportVolumes { missing: Vec<String>, present: Vec<String> },
}

/// What a worker needs to call a driver. It is never stored on the worker.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Grant {
    /// The `spec` of the CSIDriver, or null.
    pub driver: Value,
    pub publish_context: Texts,
    pub stage_secrets: Texts,
    pub publish_secrets: Texts,
    pub expand_secrets: Texts,
    /// The service account tokens that the driver requests, as the JSON that it expects.
    pub tokens: Option<String>,
}

/// Where the first contents of a built-in volume come from.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Source {
    #[default]
    Empty,
    /// The handle of a `sized` volume or snapshot on the same node. Empty for a volume that must exist already.
    Image(String),
    /// The newest backup of the claim `NAMESPACE/NAME`, or the one with this ID.
    Backup { claim: String, id: Option<String> },
}
