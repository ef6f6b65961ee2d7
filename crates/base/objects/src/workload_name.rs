//! Names the workload of a pod from the pod alone, as a worker must.

use crate::kinds::cron_job::POD_LABEL;
use crate::problem::ObjectName;
use crate::validate::is_dns_subdomain;
use crate::views::Pod;

const CLAIM: &str = "PersistentVolumeClaim";

/// A pod without a controller is its own workload. The result has no white space.
pub fn of(pod: Pod) -> ObjectName {
    let named = |kind: &str, name: &str| ObjectName::new(kind, pod.namespace(), name);
    let owners = pod.metadata().owner_references();
    let owner = owners.iter().find(|owner| owner.controller() == Some(true)).unwrap_or_default();
    let kind = owner.kind();
    let name = owner.name();
    if !is_dns_subdomain(&kind.to_lowercase()) || !is_dns_subdomain(name) || ["Node", CLAIM].contains(&kind) {
        return named("Pod", pod.name());
    }
    let (parent, suffix) = name.rsplit_once('-').unwrap_or((name, ""));
    let cron_job = pod.label(POD_LABEL).unwrap_or_default();
    match kind {
        "ReplicaSet" if pod.label("pod-template-hash") == Some(suffix) => named("Deployment", parent),
        "Job" if is_dns_subdomain(cron_job) => named("CronJob", cron_job),
        _ => named(kind, name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json;

    #[test]
    fn all_versions_and_runs_have_one_name() {
        for (kind, name, cron_job, expected) in [
            ("ReplicaSet", "my-web-5d9c", "", "Deployment n/my-web"),
            ("ReplicaSet", "my-web", "", "ReplicaSet n/my-web"),
            ("Job", "nightly-29312345", "nightly", "CronJob n/nightly"),
            ("Job", "by-hand", "nightly", "CronJob n/nightly"),
            ("Job", "dump-20270109", "", "Job n/dump-20270109"),
            ("Node", "worker-1", "", "Pod n/p"),
            ("Job", "two\nlines", "", "Pod n/p"),
        ] {
            let owners = [json!({"apiVersion": "apps/v1", "kind": kind, "name": name, "controller": true})];
            let labels = json!({"pod-template-hash": "5d9c", POD_LABEL: cron_job});
            let pod = json!({"metadata": {"namespace": "n", "name": "p", "labels": labels, "ownerReferences": owners}});
            assert_eq!(of(Pod::of(&pod)).to_string(), expected);
        }
    }
}
