//! Finds the workloads that serve the imported webhooks and aggregated APIs. They start before all others. Pure.

use crate::classify::is_built_in;
use crate::report::Report;
use crate::requirements::referents;
use inventory::entry::Category;
use inventory::pods;
use objects::views::{FailurePolicy, MutatingWebhookConfiguration, Object};
use objects::{Value, ValueExt};

/// They must be in effect before the pods that they judge are created.
pub(crate) const GUARDS: [&str; 5] = [
    "APIService",
    "MutatingWebhookConfiguration",
    "ValidatingWebhookConfiguration",
    "ValidatingAdmissionPolicyBinding",
    "MutatingAdmissionPolicyBinding",
];

/// Whether pods would be admitted while the server of this configuration is down.
pub(super) fn fails_open(object: &Value) -> bool {
    MutatingWebhookConfiguration::of(object)
        .webhooks()
        .iter()
        .any(|webhook| webhook.failure_policy() == FailurePolicy::Ignore)
}

/// Marks the servers, and moves them before the guards.
pub(crate) fn order(report: &mut Report) {
    let objects =
        || report.entries.iter().filter_map(|entry| entry.object.as_ref()).filter(|object| is_built_in(object));
    let callers = objects()
        .filter(|one| GUARDS.contains(&Object::of(one).kind()) || Object::of(one).kind() == "CustomResourceDefinition");
    let called = Vec::from_iter(callers.flat_map(referents));
    let is_called = |service: &&Value| {
        let own = ["kind", "metadata.namespace", "metadata.name"].map(|path| service.text(path));
        called.iter().any(|one| [one.kind, &one.namespace, &one.name] == own)
    };
    let services = Vec::from_iter(objects().filter(is_called).cloned());
    for entry in &mut report.entries {
        if entry.object.as_ref().is_some_and(|object| services.iter().any(|service| pods::serves(object, service))) {
            entry.is_server = true;
            let has_claim =
                |claim: &str| entry.object.as_ref().is_some_and(|one| !pods::claims_beside(one, claim).is_empty());
            if report.volumes.iter().any(|volume| volume.namespace == entry.namespace && has_claim(&volume.claim)) {
                entry.note(
                    Category::Limited,
                    "it starts on an empty claim; add --in-use --overwrite to that copy, and then restart it",
                );
            }
            entry.note(Category::Unchanged, "serves a webhook or an API, so it starts first, also with --stopped");
        }
    }
    let servers = Vec::from_iter(report.entries.extract_if(.., |entry| entry.is_server));
    let is_later = |kind: &str| GUARDS.contains(&kind) || pods::WORKLOADS.contains(&kind) || kind == "ResourceQuota";
    let at =
        report.entries.iter().position(|entry| entry.object.as_ref().is_some_and(is_built_in) && is_later(&entry.kind));
    let at = at.unwrap_or(report.entries.len());
    report.entries.splice(at..at, servers);
}
