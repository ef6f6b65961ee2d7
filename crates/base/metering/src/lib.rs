//! Usage that workers report, the recent history that masters keep of it, and the merging of logs by time.
//!
//! None of this enters the Raft log. Each master keeps its own copy in memory, and each worker a week of its own on disk.

pub mod archive;
pub mod autoscalers;
pub mod documents;
mod estimate;
mod history;
pub mod merge;
mod page;
pub mod promql;
mod space;

pub use estimate::{Estimate, Recommendation};
pub use history::{Adapted, FRESH_MS, History, Needs, Point};
pub use page::Page;
pub use space::{ClaimUsage, Space, Trend};

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How often a worker measures.
pub const REPORT_EVERY_MS: i64 = 5_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Amount {
    /// Billionths of a core, averaged over the report's window.
    pub cpu_nano: i64,
    /// The working set, in bytes.
    pub memory: i64,
}

impl std::iter::Sum for Amount {
    fn sum<I: Iterator<Item = Amount>>(amounts: I) -> Amount {
        amounts.fold(Amount::default(), |a, b| Amount {
            cpu_nano: a.cpu_nano.saturating_add(b.cpu_nano),
            memory: a.memory.saturating_add(b.memory),
        })
    }
}

/// The rate of requests that a worker's proxy receives for one backend of an Ingress.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Traffic {
    pub namespace: String,
    pub ingress: String,
    pub service: String,
    pub per_second: f64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Responses {
    pub total: u64,
    /// Those with a 5xx status.
    pub errors: u64,
}

impl Responses {
    pub fn plus(self, other: Responses) -> Responses {
        Responses { total: self.total.saturating_add(other.total), errors: self.errors.saturating_add(other.errors) }
    }

    pub fn minus(self, other: Responses) -> Responses {
        Responses { total: self.total.saturating_sub(other.total), errors: self.errors.saturating_sub(other.errors) }
    }
}

/// The responses to the requests that a worker's proxy has sent to the new pods of a canary rollout.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CanaryTraffic {
    pub namespace: String,
    pub replica_set: String,
    /// In the window of the request rates.
    pub recent: Responses,
    pub all: Responses,
}

/// One measurement of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Differs from that of the worker's previous report.
    pub sequence: u64,
    pub window_ms: i64,
    pub node: Amount,
    /// By pod UID and container name.
    pub pods: BTreeMap<String, BTreeMap<String, Amount>>,
    /// With the same keys.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub recommendations: BTreeMap<String, BTreeMap<String, Recommendation>>,
    pub traffic: Vec<Traffic>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub canaries: Vec<CanaryTraffic>,
    /// Those that span all pods which this node has run for a workload.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub workloads: Vec<WorkloadRecommendation>,
    /// The file system of the data directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<Space>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub claims: Vec<ClaimUsage>,
    /// No resource is short now, although a pressure condition can stay true for a while.
    pub is_relieved: bool,
    /// The nodes to which the encrypted network needs a path, and has none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub tunnel_error: String,
    /// Of a master: why its last backup to its own disk has failed.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub backup_error: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkloadRecommendation {
    pub workload: objects::problem::ObjectName,
    pub containers: BTreeMap<String, Recommendation>,
}

/// The name under which a master shares its own report. No node's name contains a slash.
pub fn master_key(name: &str) -> String {
    format!("master/{name}")
}
