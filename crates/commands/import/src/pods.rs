//! Reads the pod of a workload. Pure.

use crate::classify::group_and_kind;
use objects::needs::NodeTerm;
use objects::selector::{Labels, Selector};
use objects::{Value, ValueExt};
use serde::Deserialize;
use std::path::Path;

pub(crate) const HOSTNAME: &str = "kubernetes.io/hostname";
pub(crate) const WORKLOADS: [&str; 8] =
    ["Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "ReplicationController", "Job", "CronJob", "Pod"];
/// Every host has these, and they hold no application's data.
const SYSTEM_PATHS: [&str; 7] =
    ["/etc/localtime", "/etc/timezone", "/usr/share/zoneinfo", "/proc", "/sys", "/lib/modules", "/dev/net/tun"];

/// `None` for an object that is no workload.
pub(crate) fn template(object: &Value) -> Option<&Value> {
    match group_and_kind(object) {
        ("", "Pod") => Some(object),
        ("batch", "CronJob") => Some(object.at("spec.jobTemplate.spec.template")),
        ("" | "apps" | "batch", kind) if WORKLOADS.contains(&kind) => Some(object.at("spec.template")),
        _ => None,
    }
}

pub(crate) fn spec(object: &Value) -> Option<&Value> {
    template(object).map(|template| template.at("spec"))
}

pub(crate) fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    spec.items("initContainers").iter().chain(spec.items("containers"))
}

pub(crate) fn claims(spec: &Value) -> impl Iterator<Item = &str> {
    spec.items("volumes").iter().filter_map(|volume| volume.at("persistentVolumeClaim.claimName").as_str())
}

/// The host paths whose contents differ between hosts.
pub(crate) fn host_paths(spec: &Value) -> impl Iterator<Item = &str> {
    let all = spec.items("volumes").iter().filter_map(|volume| volume.at("hostPath.path").as_str());
    all.filter(|path| !SYSTEM_PATHS.iter().any(|system| Path::new(path).starts_with(system)))
}

/// The claims of the pod of `workload` that has `claim`. Empty if none of its pods has it.
pub(crate) fn claims_beside(workload: &Value, claim: &str) -> Vec<String> {
    let mut all = Vec::from_iter(spec(workload).into_iter().flat_map(claims).map(String::from));
    if let Some(ordinal) = claim.rsplit('-').next().and_then(|text| text.parse::<u32>().ok()) {
        let name = |one: &Value| format!("{}-{}-{ordinal}", one.text("metadata.name"), workload.text("metadata.name"));
        all.extend(workload.items("spec.volumeClaimTemplates").iter().map(name));
    }
    if all.iter().any(|one| one == claim) { all } else { Vec::new() }
}

pub(crate) fn labels(object: &Value) -> Labels {
    Labels::deserialize(object.at("metadata.labels")).unwrap_or_default()
}

/// An absent selector selects nothing.
pub(crate) fn selects(selector: &Value, object: &Value) -> bool {
    Selector::from_object(selector).is_some_and(|selector| selector.matches(&labels(object)))
}

fn has_labels(object: &Value, wanted: &Value) -> bool {
    wanted.as_object().into_iter().flatten().all(|(key, value)| object.label(key) == value.as_str())
}

/// Whether the pods of a workload are behind a Service.
pub(crate) fn serves(workload: &Value, service: &Value) -> bool {
    let selector = service.at("spec.selector");
    workload.at("metadata.namespace") == service.at("metadata.namespace")
        && selector.as_object().is_some_and(|labels| !labels.is_empty())
        && template(workload).is_some_and(|pod| has_labels(pod, selector))
}

pub(crate) fn matches_terms(required: &Value, node: &Value) -> bool {
    let terms = required.items("nodeSelectorTerms");
    terms.is_empty() || terms.iter().any(|term| NodeTerm::of(term).matches(node.text("metadata.name"), &labels(node)))
}

pub(crate) fn may_run_on(spec: &Value, node: &Value) -> bool {
    ["", node.text("metadata.name")].contains(&spec.text("nodeName"))
        && has_labels(node, spec.at("nodeSelector"))
        && matches_terms(spec.at("affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution"), node)
}

pub(crate) fn has_finished(pod: &Value) -> bool {
    ["Succeeded", "Failed"].contains(&pod.text("status.phase"))
}
