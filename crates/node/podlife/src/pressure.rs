//! Which pod a node evicts when it runs short of memory, disk space, inodes or process IDs, or when a pod exceeds its storage limit.
//!
//! Rules: kubernetes.io/docs/concepts/scheduling-eviction/node-pressure-eviction, and
//! kubernetes.io/docs/concepts/storage/ephemeral-storage.

use objects::views::{Container, Pod};
use objects::{Quantity, Value, ValueExt};
use std::collections::BTreeMap;

/// Pods of this priority or higher are never evicted.
pub(crate) const CRITICAL: i64 = 2_000_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    Memory,
    Disk,
    Inodes,
    Pids,
}

impl Resource {
    pub fn name(self) -> &'static str {
        match self {
            Resource::Memory => "memory",
            Resource::Disk => "ephemeral-storage",
            Resource::Inodes => "inodes",
            Resource::Pids => "pids",
        }
    }
}

/// The least amount of a resource that must stay available.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Threshold {
    Bytes(i64),
    Percent(f64),
}

impl Threshold {
    /// A quantity such as `100Mi`, or a percentage such as `10%`.
    pub fn parse(text: &str) -> Option<Threshold> {
        match text.strip_suffix('%') {
            Some(number) => {
                number.parse().ok().filter(|percent| (0.0..100.0).contains(percent)).map(Threshold::Percent)
            }
            None => Quantity::parse(text).map(Quantity::value).filter(|bytes| *bytes >= 0).map(Threshold::Bytes),
        }
    }

    pub fn of(self, capacity: i64) -> i64 {
        match self {
            Threshold::Bytes(bytes) => bytes,
            Threshold::Percent(percent) => (capacity as f64 * percent / 100.0) as i64,
        }
    }
}

/// The memory that pods can still take: they can reach their common `limit` while the host has memory left.
pub fn available_memory(on_host: i64, limit: i64, used_by_pods: Option<i64>) -> i64 {
    if limit > 0
        && let Some(used) = used_by_pods
    {
        return (limit - used).min(on_host).max(0);
    }
    on_host
}

/// What a pod uses. Memory and disk space are in bytes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Usage {
    pub memory: i64,
    /// The writable layer and the logs of each container, by name.
    pub containers: BTreeMap<String, i64>,
    /// All volumes of its own on disk: `emptyDir`, `configMap` and `downwardAPI`.
    pub volumes: i64,
    /// The number of files in those volumes and in the writable layers.
    pub inodes: i64,
    /// The number of processes and threads.
    pub pids: i64,
    /// For each writable claim on the node's disk: its bytes or its files, and how many it has requested.
    pub claims: Vec<(i64, i64)>,
    /// See `Footprint::written`.
    pub written: i64,
}

impl Usage {
    pub fn footprint(&self, pod: &Value, resource: Resource) -> crate::full_disk::Footprint {
        let sum = |of: fn(&(i64, i64)) -> i64| self.claims.iter().map(of).fold(0, i64::saturating_add);
        crate::full_disk::Footprint {
            own: self.of(resource),
            own_excess: self.excess(pod, resource).max(0),
            claims: sum(|(used, _)| *used),
            claims_excess: sum(|(used, requested)| (used - requested).max(0)),
            written: self.written,
            priority: Pod::of(pod).spec().priority().unwrap_or(0),
        }
    }

    fn excess(&self, pod: &Value, resource: Resource) -> i64 {
        self.of(resource) - objects::needs::requests(pod).get(resource.name()).copied().unwrap_or(0)
    }

    fn of(&self, resource: Resource) -> i64 {
        match resource {
            Resource::Memory => self.memory,
            Resource::Inodes => self.inodes,
            Resource::Pids => self.pids,
            Resource::Disk => self.containers.values().copied().fold(self.volumes, i64::saturating_add),
        }
    }
}

fn storage_limit(container: &Value) -> Option<i64> {
    Quantity::parse(container.text("resources.limits.ephemeral-storage"))
        .map(Quantity::value)
        .filter(|bytes| *bytes > 0)
}

pub fn has_storage_limit(pod: &Value) -> bool {
    crate::containers(pod).any(|(container, _)| storage_limit(container).is_some())
}

/// Why a pod must be evicted for its use of local storage.
pub fn over_limit(pod: &Value, usage: &Usage) -> Option<String> {
    let (mut together, mut largest_init) = (0_i64, 0);
    for (container, is_init) in crate::containers(pod) {
        let (name, Some(limit)) = (Container::of(container).name(), storage_limit(container)) else { continue };
        if usage.containers.get(name).is_some_and(|used| *used > limit) {
            let limit = container.text("resources.limits.ephemeral-storage");
            return Some(format!("Container {name} exceeded its local ephemeral storage limit {limit:?}. "));
        }
        match is_init && !objects::kinds::pod::is_sidecar(container) {
            true => largest_init = largest_init.max(limit),
            false => together = together.saturating_add(limit),
        }
    }
    let limit = together.max(largest_init);
    (limit > 0 && usage.of(Resource::Disk) > limit)
        .then(|| format!("Pod ephemeral local storage usage exceeds the total limit of containers, {limit} bytes. "))
}

/// The pod to evict for memory or process IDs: one that exceeds its request, then the lowest priority, then the largest excess.
pub fn victim(resource: Resource, pods: &[(Value, Usage)]) -> Option<&Value> {
    let rank = |(pod, usage): &&(Value, Usage)| {
        let excess = usage.excess(pod, resource);
        (excess <= 0, Pod::of(pod).spec().priority().unwrap_or(0), -excess)
    };
    pods.iter().filter(|pod| rank(pod).1 < CRITICAL).min_by_key(rank).map(|(pod, _)| pod)
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn memory_is_short_when_the_host_or_the_pods_reach_their_limit() {
        let cases = [(500, Some(450)), (500, Some(600)), (5_000, Some(100)), (500, None), (0, Some(100))];
        assert_eq!(cases.map(|(limit, used)| available_memory(900, limit, used)), [50, 0, 900, 900, 900]);
    }

    #[test]
    fn pods_are_ranked_by_request_then_priority_then_excess() {
        let pod = |name: &str, priority: i64, request: &str, memory: i64| {
            let containers = json!([{"name": "c", "resources": {"requests": {"memory": request}}}]);
            let pod = json!({"metadata": {"name": name}, "spec": {"priority": priority, "containers": containers}});
            (pod, Usage { memory, ..Usage::default() })
        };
        let mut pods = vec![
            pod("within", -5, "900", 800),
            pod("critical", CRITICAL, "0", 9_000),
            pod("important", 10, "0", 5_000),
            pod("small", 0, "100", 150),
            pod("large", 0, "100", 700),
        ];
        let mut order = Vec::new();
        while let Some(name) = victim(Resource::Memory, &pods).map(|pod| pod.text("metadata.name").to_string()) {
            pods.retain(|(pod, _)| pod.text("metadata.name") != name);
            order.push(name);
        }
        assert_eq!(order, ["large", "small", "important", "within"]);
    }

    #[test]
    fn storage_limits_apply_to_each_container_and_to_the_pod() {
        let limited = |name: &str| json!({"name": name, "resources": {"limits": {"ephemeral-storage": "100"}}});
        let pod = json!({"spec": {"containers": [limited("a"), limited("b")]}});
        let usage = |a: i64, volumes: i64| Usage {
            containers: [("a".into(), a), ("b".into(), 50)].into(),
            volumes,
            ..Usage::default()
        };
        assert_eq!(over_limit(&pod, &usage(100, 50)), None);
        assert!(over_limit(&pod, &usage(101, 0)).unwrap().starts_with("Container a exceeded"));
        assert!(over_limit(&pod, &usage(100, 51)).unwrap().starts_with("Pod ephemeral"));
        assert_eq!(over_limit(&json!({"spec": {"containers": [{"name": "a"}]}}), &usage(999, 999)), None);
    }

    #[test]
    fn a_threshold_is_a_quantity_or_a_percentage() {
        let of = |text: &str| Threshold::parse(text).map(|threshold| threshold.of(2_000));
        assert_eq!(
            ["1Ki", "2.5%", "0", "100%", "-1", "much"].map(of),
            [Some(1_024), Some(50), Some(0), None, None, None]
        );
    }

    #[test]
    fn the_pod_with_the_most_processes_goes_first() {
        let pod = |name: &str, pids| (json!({"metadata": {"name": name}}), Usage { pids, ..Usage::default() });
        let pods = [pod("writes", 2), pod("forks", 900)];
        assert_eq!(victim(Resource::Pids, &pods).unwrap().text("metadata.name"), "forks");
    }
}
