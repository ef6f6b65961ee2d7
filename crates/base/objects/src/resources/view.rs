//! One typed view of the sizes of a pod, which the scheduler, quotas, autoscalers and workers all read.
//!
//! Rules: kubernetes.io/docs/concepts/workloads/pods/sidecar-containers, …/scheduling-eviction/pod-overhead.

use super::{INFEASIBLE, RESIZE_PENDING};
use crate::needs::{AMOUNT_MAX, Resources, Side, add, amounts_in};
use crate::views::{Amount, Container, Entries, Pod, ResourceRequirements};
use std::collections::BTreeMap;

/// A `resources` field.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Size {
    pub requests: Resources,
    pub limits: Resources,
}

/// The sizes of a container, or of a pod as a whole. They differ only during a resize.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sizes {
    /// The size in the spec.
    pub desired: Size,
    /// The requests that the node has accepted.
    pub allocated: Resources,
    /// The size of the cgroup; `None` until a worker reports it.
    pub in_effect: Option<Size>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    App,
    Sidecar,
    Init,
}

#[derive(Clone, Debug, PartialEq)]
pub struct ContainerResources<'a> {
    pub name: &'a str,
    pub role: Role,
    pub sizes: Sizes,
}

#[derive(Clone, Debug, PartialEq)]
pub struct PodResources<'a> {
    /// The app containers, and then the init containers in their order.
    pub containers: Vec<ContainerResources<'a>>,
    pub pod_level: Sizes,
    pub overhead: Resources,
    /// The node can never provide the desired size.
    is_infeasible: bool,
}

impl Size {
    fn of(resources: ResourceRequirements) -> Size {
        Size { requests: amounts_in(resources.requests()), limits: amounts_in(resources.limits()) }
    }

    pub fn side(&self, side: Side) -> &Resources {
        match side {
            Side::Requests => &self.requests,
            Side::Limits => &self.limits,
        }
    }
}

impl Sizes {
    fn of<'a>(
        desired: ResourceRequirements,
        allocated: Entries<'a, Amount<'a>>,
        in_effect: ResourceRequirements,
    ) -> Sizes {
        Sizes {
            desired: Size::of(desired),
            allocated: amounts_in(allocated),
            in_effect: in_effect.is_object().then(|| Size::of(in_effect)),
        }
    }

    /// A resize that the node has not applied does not change how much a container can use.
    fn request_in_effect(&self, resource: &str) -> Option<i64> {
        let desired = self.desired.requests.get(resource)?;
        Some(*self.in_effect.as_ref().and_then(|size| size.requests.get(resource)).unwrap_or(desired))
    }

    fn held(&self, side: Side, is_infeasible: bool) -> Resources {
        let Some(in_effect) = &self.in_effect else { return self.desired.side(side).clone() };
        let mut held = in_effect.side(side).clone();
        if side == Side::Requests {
            raise(&mut held, &self.allocated);
        }
        if !is_infeasible {
            raise(&mut held, self.desired.side(side));
        }
        held
    }
}

impl<'a> PodResources<'a> {
    /// `pod` may also be a pod template.
    pub fn of(pod: Pod<'a>) -> PodResources<'a> {
        let (spec, status) = (pod.spec(), pod.status());
        let statuses = status.container_statuses().iter().chain(status.init_container_statuses());
        let statuses: BTreeMap<&str, _> = statuses.map(|status| (status.name(), status)).collect();
        let read = |container: Container<'a>, role: Role| {
            let name = container.name();
            let status = statuses.get(name).copied().unwrap_or_default();
            ContainerResources {
                name,
                role,
                sizes: Sizes::of(container.resources(), status.allocated_resources(), status.resources()),
            }
        };
        let mut containers: Vec<_> = spec.containers().iter().map(|app| read(app, Role::App)).collect();
        for init in spec.init_containers() {
            containers.push(read(init, if init.is_sidecar() { Role::Sidecar } else { Role::Init }));
        }
        let pending = status.conditions().find(RESIZE_PENDING);
        let is_infeasible =
            pending.reason() == INFEASIBLE && pending.observed_generation() == pod.metadata().generation();
        let pod_level = Sizes::of(spec.resources(), status.allocated_resources(), status.resources());
        PodResources { containers, pod_level, overhead: amounts_in(spec.overhead()), is_infeasible }
    }

    /// The requests or limits of the whole pod, according to its spec.
    pub fn desired(&self, side: Side) -> Resources {
        self.complete(side, self.desired_by_containers(side), self.pod_level.desired.side(side).clone())
    }

    /// The same without the pod-level sizes and the overhead.
    pub fn desired_by_containers(&self, side: Side) -> Resources {
        self.peak(|sizes| sizes.desired.side(side).clone())
    }

    /// The requests or limits that the pod holds. During a resize, that is the larger of its old and its new size. A size
    /// that its node can never provide does not count.
    pub fn held(&self, side: Side) -> Resources {
        self.held_with_defaults(side, &[])
    }

    /// The same, where a container that does not state a resource counts for its amount in `defaults`.
    pub fn held_with_defaults(&self, side: Side, defaults: &[(&str, i64)]) -> Resources {
        let of_containers = self.peak(|sizes| {
            let mut held = sizes.held(side, self.is_infeasible);
            for (name, amount) in defaults {
                held.entry((*name).into()).or_insert(*amount);
            }
            held
        });
        let mut pod_level = self.pod_level.held(side, self.is_infeasible);
        pod_level.retain(|name, _| self.pod_level.desired.side(side).contains_key(name));
        self.complete(side, of_containers, pod_level)
    }

    /// What the pod takes from its node, where it also counts as one of the node's `pods`.
    pub fn node_requests(&self) -> Resources {
        let mut requests = self.held(Side::Requests);
        requests.insert("pods".into(), 1);
        requests
    }

    /// The request against which utilization is measured: that of one container, or else of the pod. It is `None` if a
    /// running container has no request and no pod-level request covers it.
    pub fn request_for_utilization(&self, resource: &str, container: Option<&str>) -> Option<i64> {
        if container.is_none()
            && let Some(request) = self.pod_level.request_in_effect(resource)
        {
            return Some(request);
        }
        let mut total: i64 = 0;
        for one in &self.containers {
            if one.role != Role::Init && container.is_none_or(|name| name == one.name) {
                total = total.saturating_add(one.sizes.request_in_effect(resource)?);
            }
        }
        Some(total)
    }

    /// The most that the containers use at one time: all app containers and sidecars together, or an init container with
    /// the sidecars that start before it.
    fn peak(&self, of: impl Fn(&Sizes) -> Resources) -> Resources {
        let (mut together, mut sidecars, mut starting) = (Resources::new(), Resources::new(), Resources::new());
        for container in &self.containers {
            let mut own = of(&container.sizes);
            match container.role {
                Role::App => add(&mut together, &own),
                Role::Sidecar => {
                    add(&mut together, &own);
                    add(&mut sidecars, &own);
                }
                Role::Init => {
                    add(&mut own, &sidecars);
                    raise(&mut starting, &own);
                }
            }
        }
        raise(&mut together, &starting);
        together
    }

    /// Replaces the containers' sum by the amounts that are stated for the whole pod, and adds the overhead.
    fn complete(&self, side: Side, mut total: Resources, pod_level: Resources) -> Resources {
        total.extend(pod_level);
        let mut overhead = self.overhead.clone();
        if side == Side::Limits {
            overhead.retain(|name, _| total.get(name).is_some_and(|limit| *limit > 0));
        }
        add(&mut total, &overhead);
        total.values_mut().for_each(|amount| *amount = (*amount).min(AMOUNT_MAX));
        total
    }
}

fn raise(total: &mut Resources, to: &Resources) {
    for (name, amount) in to {
        let entry = total.entry(name.clone()).or_default();
        *entry = (*entry).max(*amount);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json;
    use crate::{Value, ValueExt};

    fn container(name: &str, cpu: &str) -> Value {
        json!({"name": name, "resources": {"requests": {"cpu": cpu}}})
    }

    #[test]
    fn a_pod_holds_the_larger_size_during_a_resize() {
        let cpu = |desired: &str, in_effect: &str, conditions: Value| {
            let status = json!({"containerStatuses": [container("c", in_effect)], "conditions": conditions});
            let spec = json!({"containers": [container("c", desired)]});
            PodResources::of(Pod::of(&json!({"metadata": {"generation": 2}, "spec": spec, "status": status})))
                .node_requests()["cpu"]
        };
        let infeasible =
            |generation: i64| json!([{"type": RESIZE_PENDING, "reason": INFEASIBLE, "observedGeneration": generation}]);
        assert_eq!([cpu("2", "1", Value::Null), cpu("1", "2", Value::Null)], [2_000, 2_000]);
        assert_eq!([cpu("99", "1", infeasible(2)), cpu("3", "1", infeasible(1))], [1_000, 3_000]);
    }

    #[test]
    fn utilization_is_measured_against_the_pod_level_request_if_there_is_one() {
        let spec = json!({"containers": [container("a", "1"), {"name": "b"}], "initContainers": [container("i", "9")]});
        let mut pod = json!({"spec": spec});
        let requests = |pod: &Value| {
            [None, Some("a")].map(|name| PodResources::of(Pod::of(pod)).request_for_utilization("cpu", name))
        };
        assert_eq!(requests(&pod), [None, Some(1_000)]);
        pod["spec"]["containers"][1] = container("b", "2");
        assert_eq!(requests(&pod), [Some(3_000), Some(1_000)]);
        pod.set("spec.resources.requests.cpu", "10");
        assert_eq!(requests(&pod), [Some(10_000), Some(1_000)]);
    }

    #[test]
    fn utilization_is_measured_against_the_request_in_effect() {
        let pod = json!({"spec": {"containers": [container("c", "99")]}, "status": {"containerStatuses": [container("c", "1")]}});
        assert_eq!(PodResources::of(Pod::of(&pod)).request_for_utilization("cpu", None), Some(1_000));
    }
}
