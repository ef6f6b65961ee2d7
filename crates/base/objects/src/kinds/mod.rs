//! Per-kind rules: defaulting, validation and table rows, one file per family.

pub mod admission;
pub mod api_service;
pub mod autoscaler;
pub mod autoscaler_v1;
pub mod claim;
pub mod claim_templates;
mod container;
pub mod controller_revision;
pub mod core;
pub mod cron_job;
pub mod csi;
pub mod daemon_set;
pub mod definition;
pub mod disruption_budget;
pub mod endpoint_slice;
pub mod endpoints;
mod ephemeral;
mod handler;
pub mod inert;
pub mod ingress;
pub mod ingress_class;
pub mod job;
mod job_policy;
pub mod lifecycle;
pub mod limit_range;
pub mod mutating_policy;
pub mod net;
pub mod network_policy;
pub mod node;
pub mod persistent_volume;
mod placement;
pub mod pod;
pub mod pod_resources;
pub mod pod_template;
pub mod pod_warnings;
pub mod problem;
pub mod quota;
pub mod rbac;
pub mod replication_controller;
pub mod restart_rules;
pub mod runtime_class;
pub mod security;
pub mod service;
pub mod service_cidr;
pub mod signing_request;
pub mod stateful_set;
pub mod storage_class;
pub mod unrunnable;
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

/// Reports each of `fields` that is absent or empty.
pub(crate) fn require(object: &Value, base: &str, fields: &[&str], errors: &mut crate::FieldErrors) {
    let is_empty = |value: &Value| value.is_null() || value == "" || value.as_array().is_some_and(Vec::is_empty);
    fields
        .iter()
        .filter(|field| is_empty(object.at(field)))
        .for_each(|field| errors.required(crate::validate::join(base, field), ""));
}

/// The items of the list at a path, to be changed.
pub fn items_mut<'a>(object: &'a mut Value, path: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    path.split('.')
        .try_fold(object, |value, field| value.get_mut(field))
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
}
