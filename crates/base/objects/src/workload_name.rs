//! Names the workload of a pod from the pod alone, as a worker must.

use crate::problem::ObjectName;
use crate::validate::is_dns_subdomain;
use crate::views::Pod;

/// The Job of a CronJob ends in the minutes since 1970, which have at least this many digits.
const TICK_DIGITS_MIN: usize = 8;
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
    let is_tick = suffix.len() >= TICK_DIGITS_MIN && suffix.bytes().all(|byte| byte.is_ascii_digit());
    match kind {
        "ReplicaSet" if pod.label("pod-template-hash") == Some(suffix) => named("Deployment", parent),
        "Job" if is_tick => named("CronJob", parent),
        _ => named(kind, name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json;

    #[test]
    fn all_versions_and_runs_have_one_name() {
        for (kind, name, expected) in [
            ("ReplicaSet", "my-web-5d9c", "Deployment n/my-web"),
            ("ReplicaSet", "my-web", "ReplicaSet n/my-web"),
            ("Job", "nightly-29312345", "CronJob n/nightly"),
            ("Job", "migrate-2", "Job n/migrate-2"),
            ("Node", "worker-1", "Pod n/p"),
            ("Job", "two\nlines", "Pod n/p"),
        ] {
            let owners = [json!({"apiVersion": "apps/v1", "kind": kind, "name": name, "controller": true})];
            let labels = json!({"pod-template-hash": "5d9c"});
            let pod = json!({"metadata": {"namespace": "n", "name": "p", "labels": labels, "ownerReferences": owners}});
            assert_eq!(of(Pod::of(&pod)).to_string(), expected);
        }
    }
}
