//! Reads the pod of a workload. Pure.

use crate::group_and_kind;
use objects::Value;
use objects::needs::NodeTerm;
use objects::selector::{Labels, Selector};
use objects::views::{
    Container, Entries, Node, NodeSelector, Object, ObjectMeta, Pod, PodPhase, PodSpec, PodTemplateSpec, Service,
    StatefulSet, Workload,
};
use std::path::Path;

pub use objects::volumes::moves::HOSTNAME;

pub const WORKLOADS: [&str; 8] =
    ["Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "ReplicationController", "Job", "CronJob", "Pod"];
/// Every host has these, and they hold no application's data.
const SYSTEM_PATHS: [&str; 7] =
    ["/etc/localtime", "/etc/timezone", "/usr/share/zoneinfo", "/proc", "/sys", "/lib/modules", "/dev/net/tun"];

/// `None` for an object that is no workload.
pub fn template(object: &Value) -> Option<PodTemplateSpec<'_>> {
    let spec = Workload::of(object).spec();
    match group_and_kind(object) {
        ("", "Pod") => Some(PodTemplateSpec::of(object)),
        ("batch", "CronJob") => Some(spec.job_template().spec().template()),
        ("" | "apps" | "batch", kind) if WORKLOADS.contains(&kind) => Some(spec.template()),
        _ => None,
    }
}

/// The same for changes. `None` also for a pod.
pub fn template_mut(workload: &mut Value) -> Option<&mut Value> {
    let is_scheduled = group_and_kind(workload) == ("batch", "CronJob");
    workload.pointer_mut(if is_scheduled { "/spec/jobTemplate/spec/template" } else { "/spec/template" })
}

pub fn spec(object: &Value) -> Option<PodSpec<'_>> {
    template(object).map(PodTemplateSpec::spec)
}

pub fn containers(spec: PodSpec<'_>) -> impl Iterator<Item = Container<'_>> {
    spec.init_containers().iter().chain(spec.containers())
}

pub fn claims(spec: PodSpec<'_>) -> impl Iterator<Item = &str> {
    spec.volumes().iter().map(|volume| volume.persistent_volume_claim().claim_name()).filter(|name| !name.is_empty())
}

/// The host paths whose contents differ between hosts.
pub fn host_paths(spec: PodSpec<'_>) -> impl Iterator<Item = &str> {
    let all = spec.volumes().iter().filter_map(|volume| volume.host_path().path());
    all.filter(|path| !SYSTEM_PATHS.iter().any(|system| Path::new(path).starts_with(system)))
}

/// The claims of the pod of `workload` that has `claim`. Empty if none of its pods has it.
pub fn claims_beside(workload: &Value, claim: &str) -> Vec<String> {
    let mut all = Vec::from_iter(spec(workload).into_iter().flat_map(claims).map(String::from));
    if let Some(ordinal) = claim.rsplit('-').next().and_then(|text| text.parse::<u32>().ok()) {
        let set = StatefulSet::of(workload);
        all.extend(
            set.spec().volume_claim_templates().iter().map(|one| format!("{}-{}-{ordinal}", one.name(), set.name())),
        );
    }
    if all.iter().any(|one| one == claim) { all } else { Vec::new() }
}

pub fn labels(object: &Value) -> Labels {
    Object::of(object).metadata().labels().decode().unwrap_or_default()
}

/// An absent selector selects nothing.
pub fn selects(selector: &Value, object: &Value) -> bool {
    Selector::from_object(selector).is_some_and(|selector| selector.matches(&labels(object)))
}

fn has_labels(metadata: ObjectMeta, wanted: Entries<&str>) -> bool {
    wanted.iter().all(|(key, value)| metadata.labels().get(key) == Some(value))
}

/// Whether the pods of a workload are behind a Service.
pub fn serves(workload: &Value, service: &Value) -> bool {
    let service = Service::of(service);
    let selector = service.spec().selector();
    Object::of(workload).namespace() == service.namespace()
        && !selector.is_empty()
        && template(workload).is_some_and(|pod| has_labels(pod.metadata(), selector))
}

pub fn matches_terms(required: NodeSelector, node: &Value) -> bool {
    let terms = required.node_selector_terms();
    terms.is_empty()
        || terms.iter().any(|term| NodeTerm::of(&term.tree()).matches(Node::of(node).name(), &labels(node)))
}

pub fn may_run_on(spec: PodSpec, node: &Value) -> bool {
    ["", Node::of(node).name()].contains(&spec.node_name())
        && has_labels(Node::of(node).metadata(), spec.node_selector())
        && matches_terms(spec.affinity().node_affinity().required(), node)
}

pub fn has_finished(pod: &Value) -> bool {
    matches!(Pod::of(pod).status().phase(), PodPhase::Succeeded | PodPhase::Failed)
}
