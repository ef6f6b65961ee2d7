//! Per-kind rules: defaulting, validation and table rows, one file per family.

pub mod autoscaler;
pub mod autoscaler_v1;
pub mod claim;
mod container;
pub mod controller_revision;
pub mod core;
pub mod cron_job;
pub mod daemon_set;
pub mod disruption_budget;
pub mod endpoint_slice;
pub mod endpoints;
mod ephemeral;
mod handler;
pub mod ingress;
pub mod ingress_class;
pub mod job;
mod job_policy;
pub mod lifecycle;
pub mod net;
pub mod network_policy;
pub mod node;
pub mod persistent_volume;
mod placement;
pub mod pod;
pub mod pod_template;
pub mod pod_warnings;
pub mod rbac;
pub mod replication_controller;
pub mod security;
pub mod service;
pub mod stateful_set;
pub mod storage_class;
mod volume;
pub mod volume_claim;
pub mod workload;

use crate::{Timestamp, Value, ValueExt, time};

/// The age cell of an object.
pub(crate) fn age(object: &Value, now: Timestamp) -> Value {
    time::age(object.at("metadata.creationTimestamp").as_str(), now).into()
}

/// A cell that is `<none>` when empty.
pub(crate) fn or_none(text: &str) -> Value {
    if text.is_empty() { "<none>".into() } else { text.into() }
}
