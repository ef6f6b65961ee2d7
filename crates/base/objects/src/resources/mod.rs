//! The CPU and memory of a pod and of its containers, as the cgroups of a worker need them.
//!
//! Rules: kubernetes.io/docs/concepts/configuration/manage-resources-containers, and
//! kubernetes.io/docs/tasks/configure-pod-container/assign-pod-level-resources.

mod view;

pub use view::{ContainerResources, PodResources, Role, Size, Sizes};

use crate::needs::{self, Side, amounts};
use crate::views::{Pod, PodSpec};
use crate::{Value, ValueExt};

/// The resources that can be resized, and that a pod can state as a whole.
pub const COMPUTE: [&str; 2] = ["cpu", "memory"];
/// The lists of containers that have resources.
pub const LISTS: [&str; 2] = ["containers", "initContainers"];

/// The condition of a pod whose node has not accepted its new size.
pub const RESIZE_PENDING: &str = "PodResizePending";
/// The condition of a pod whose new size is accepted, but not in effect yet.
pub const RESIZE_IN_PROGRESS: &str = "PodResizeInProgress";
/// The reason of `RESIZE_PENDING` if the size exceeds the whole node.
pub const INFEASIBLE: &str = "Infeasible";

/// The settings of one cgroup. `None` means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    pub cpu_request_milli: i64,
    pub cpu_limit_milli: Option<i64>,
    pub memory_limit: Option<i64>,
}

/// The containers and init containers of a pod.
pub fn containers(pod: &Value) -> impl Iterator<Item = &Value> + Clone {
    pod.items("spec.containers").iter().chain(pod.items("spec.initContainers"))
}

fn positive(list: &Value, resource: &str) -> Option<i64> {
    amounts(list).get(resource).copied().filter(|amount| *amount > 0).map(|amount| amount.min(needs::AMOUNT_MAX))
}

/// Whether a pod states requests or limits as a whole.
pub fn has_pod_level(spec: PodSpec) -> bool {
    let resources = spec.resources();
    !resources.requests().is_empty() || !resources.limits().is_empty()
}

impl Limits {
    /// A container without a limit of its own gets that of its pod.
    pub fn of_container(pod: &Value, container: &Value) -> Limits {
        let limit = |resource: &str| {
            positive(Side::Limits.of(container), resource)
                .or(positive(Side::Limits.of(&Pod::of(pod).spec().tree()), resource))
        };
        let request = amounts(Side::Requests.of(container)).get("cpu").copied();
        Limits {
            cpu_request_milli: request.or(limit("cpu")).unwrap_or(0).min(needs::AMOUNT_MAX),
            cpu_limit_milli: limit("cpu"),
            memory_limit: limit("memory"),
        }
    }

    /// A pod has a limit if it states one, or if all of its containers do. The overhead is included.
    pub fn of_pod(pod: &Value) -> Limits {
        let totals = needs::stated(pod, Side::Limits);
        let limit = |resource: &str| {
            let is_limited = positive(Side::Limits.of(&Pod::of(pod).spec().tree()), resource).is_some()
                || containers(pod).all(|container| positive(Side::Limits.of(container), resource).is_some());
            if is_limited { totals.get(resource).copied() } else { None }
        };
        Limits {
            cpu_request_milli: needs::stated(pod, Side::Requests).get("cpu").copied().unwrap_or(0),
            cpu_limit_milli: limit("cpu"),
            memory_limit: limit("memory"),
        }
    }
}

/// The `resources` of a pod and of its containers, in the shape of a pod spec.
pub fn sizes(pod: &Value) -> Value {
    let mut sizes = crate::json!({"resources": pod.at("spec.resources")});
    for list in LISTS {
        let size = |container: &Value| crate::json!({"resources": container.at("resources")});
        sizes.set(list, pod.at("spec").items(list).iter().map(size).collect::<Value>());
    }
    sizes
}

/// Gives a pod the result of `sizes` for another version of itself.
pub fn set_sizes(pod: &mut Value, sizes: &Value) {
    let Some(spec) = pod.get_mut("spec") else { return };
    crate::strategy::restore(spec, sizes, "resources");
    for list in LISTS {
        let containers = spec.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        for (container, size) in containers.zip(sizes.items(list)) {
            crate::strategy::restore(container, size, "resources");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json;

    fn limited(cpu: &str, memory: &str) -> Value {
        json!({"resources": {"requests": {"cpu": "100m"}, "limits": {"cpu": cpu, "memory": memory}}})
    }

    #[test]
    fn a_pod_is_limited_only_if_all_its_containers_are() {
        let mut pod = json!({"spec": {
            "containers": [limited("1", "100"), limited("500m", "50")],
            "initContainers": [limited("2", "10")],
            "overhead": {"cpu": "50m", "memory": "5"},
        }});
        let all = Limits { cpu_request_milli: 250, cpu_limit_milli: Some(2_050), memory_limit: Some(155) };
        assert_eq!(Limits::of_pod(&pod), all);
        pod["spec"]["containers"][1]["resources"].remove_at("limits.memory");
        assert_eq!(Limits::of_pod(&pod), Limits { memory_limit: None, ..all });
    }

    #[test]
    fn pod_level_limits_apply_to_the_pod_and_to_containers_without_their_own() {
        let resources = json!({"requests": {"cpu": "300m"}, "limits": {"cpu": "2", "memory": "900"}});
        let pod = json!({"spec": {"resources": resources, "containers": [limited("1", "100"), {}]}});
        let of = |i: usize| Limits::of_container(&pod, &pod.items("spec.containers")[i]);
        assert_eq!(
            (of(0).memory_limit, of(1).memory_limit, of(1).cpu_limit_milli),
            (Some(100), Some(900), Some(2_000))
        );
        let whole = Limits { cpu_request_milli: 300, cpu_limit_milli: Some(2_000), memory_limit: Some(900) };
        assert_eq!(Limits::of_pod(&pod), whole);
    }

    #[test]
    fn sizes_move_between_versions_of_a_pod() {
        let old = json!({"spec": {"containers": [{"name": "a", "resources": {}}]}});
        let mut new = json!({"spec": {"resources": {"limits": {"cpu": "1"}}, "containers": [limited("1", "1")]}});
        new["spec"]["containers"][0]["name"] = "a".into();
        set_sizes(&mut new, &sizes(&old));
        assert_eq!(new, old);
    }
}
