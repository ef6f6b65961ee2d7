//! Defaulting and validation of a pod's own `resources` and `overhead`, and of the `resize` subresource.
//!
//! Rules: kubernetes.io/docs/tasks/configure-pod-container/assign-pod-level-resources, and
//! kubernetes.io/docs/tasks/configure-pod-container/resize-container-resources.

use super::pod::{is_sidecar, qos_class};
use super::quota::text;
use crate::needs::{Side, amounts};
use crate::resources::{COMPUTE, LISTS, PodResources, has_pod_level};
use crate::strategy::restore;
use crate::validate::one_of;
use crate::views::{Container, Pod, PodSpec};
use crate::{FieldErrors, Value, ValueExt, json};
use std::collections::BTreeSet;

/// A pod with limits and no request gets the sum of its containers' requests, or else its limit.
pub(super) fn default(pod: &mut Value) {
    let limits = Side::Limits.of(&Pod::of(pod).spec().tree()).clone();
    if limits.as_object().is_none_or(|limits| limits.is_empty()) {
        return;
    }
    let requested = PodResources::of(Pod::of(pod)).desired_by_containers(Side::Requests);
    for resource in COMPUTE {
        let summed = requested.get(resource).map(|amount| Value::from(text(resource, *amount)));
        if let Some(request) = summed.or_else(|| limits.get(resource).cloned()) {
            pod.default_to(&format!("spec.resources.requests.{resource}"), request);
        }
    }
}

/// Validates `resources` and `overhead` of a pod spec at `base`.
pub(super) fn validate(spec: &Value, base: &str, errors: &mut FieldErrors) {
    if spec.at("overhead").is_object() {
        let as_limits = json!({"resources": {"limits": spec.at("overhead")}});
        super::container::resources(&as_limits, &format!("{base}.overhead"), errors);
    }
    if !spec.at("resources").is_object() {
        return;
    }
    super::container::resources(spec, base, errors);
    for side in Side::BOTH {
        for (name, _) in side.of(spec).as_object().into_iter().flatten() {
            if !COMPUTE.contains(&name.as_str()) {
                errors.unsupported(format!("{base}.resources.{}[{name}]", side.name()), &json!(name), &COMPUTE);
            }
        }
    }
    let requested = PodResources::of(Pod::of(&json!({"spec": spec}))).desired_by_containers(Side::Requests);
    let (requests, limits) = (amounts(Side::Requests.of(spec)), amounts(Side::Limits.of(spec)));
    for resource in COMPUTE {
        if let (Some(request), Some(sum)) = (requests.get(resource), requested.get(resource))
            && request < sum
        {
            let why =
                format!("must be greater than or equal to aggregate container requests of {}", text(resource, *sum));
            errors.invalid(
                format!("{base}.resources.requests[{resource}]"),
                Side::Requests.of(spec).at(resource),
                &why,
            );
        }
        let Some(limit) = limits.get(resource) else { continue };
        for list in LISTS {
            for (i, container) in spec.items(list).iter().enumerate() {
                if amounts(Side::Limits.of(container)).get(resource).is_some_and(|own| own > limit) {
                    let why = format!("must be less than or equal to pod limits of {}", text(resource, *limit));
                    let path = format!("{base}.{list}[{i}].resources.limits[{resource}]");
                    errors.invalid(path, Side::Limits.of(container).at(resource), &why);
                }
            }
        }
    }
}

/// Validates the `resizePolicy` of a container at `base`.
pub(super) fn validate_policy(container: &Value, spec: &Value, base: &str, errors: &mut FieldErrors) {
    let (path, mut seen) = (format!("{base}.resizePolicy"), BTreeSet::new());
    for (i, policy) in container.items("resizePolicy").iter().enumerate() {
        let at = format!("{path}[{i}]");
        if !seen.insert(policy.text("resourceName")) {
            errors.duplicate(at.clone(), policy.at("resourceName"));
        }
        super::require(policy, &at, &["resourceName", "restartPolicy"], errors);
        one_of(policy, &at, "resourceName", &COMPUTE, errors);
        one_of(policy, &at, "restartPolicy", &["NotRequired", "RestartContainer"], errors);
        if spec.text("restartPolicy") == "Never" && policy.text("restartPolicy") == "RestartContainer" {
            let why = "must be 'NotRequired' when `restartPolicy` is 'Never'";
            errors.invalid(path.clone(), policy.at("restartPolicy"), why);
        }
    }
}

/// Whether a change of `resource` restarts a container.
pub fn restarts_for(container: &Value, resource: &str) -> bool {
    let policies = Container::of(container).resize_policy();
    policies.iter().any(|one| one.resource_name() == resource && one.restart_policy() == "RestartContainer")
}

fn names<'a>(pod: &'a Value, list: &str) -> Vec<&'a str> {
    pod.at("spec").items(list).iter().map(|container| container.text("name")).collect()
}

/// An update of the subresource `resize` changes only resources and resize policies.
pub(super) fn keep_the_rest(pod: &mut Value, old: &Value) {
    let asked = std::mem::replace(pod, old.clone());
    restore(pod, &asked, "spec.resources");
    for list in LISTS {
        if names(&asked, list) != names(old, list) {
            // Validation rejects this.
            restore(pod, &asked, &format!("spec.{list}"));
            continue;
        }
        let containers =
            Pod::edit(pod).spec().members_mut().get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        for (container, asked) in containers.zip(asked["spec"].items(list)) {
            restore(container, asked, "resources");
            restore(container, asked, "resizePolicy");
        }
    }
}

/// Compares the `resources` of a container or of a pod spec at `base`.
fn validate_change(new: &Value, old: &Value, base: &str, errors: &mut FieldErrors) {
    for side in Side::BOTH {
        let (mut new, mut old) = (amounts(side.of(new)), amounts(side.of(old)));
        let path = format!("{base}.resources.{}", side.name());
        for resource in COMPUTE {
            let (now, before) = (new.remove(resource), old.remove(resource));
            let is_lifted = side == Side::Limits && now == Some(0) && before.is_some_and(|limit| limit > 0);
            if is_lifted || (now.is_none() && before.is_some()) {
                errors.forbidden(path.clone(), &format!("resource {} cannot be removed", side.name()));
            }
        }
        if new != old {
            errors.forbidden(path, "only cpu and memory resources are mutable");
        }
    }
}

/// Validates an update through the subresource `resize`.
pub fn validate_resize(new: &Value, old: &Value, errors: &mut FieldErrors) {
    for list in LISTS {
        if names(new, list) != names(old, list) {
            let why = "containers may not be added, removed, renamed or reordered on resize";
            return errors.forbidden(format!("spec.{list}"), why);
        }
    }
    if new.at("spec") == old.at("spec") {
        return;
    }
    let is_unreported = |status: &Value| !status.at("state.running").is_null() && status.at("resources").is_null();
    if old.items("status.containerStatuses").iter().any(is_unreported) {
        let why = "Pod running on node without support for resize; it needs a worker with containerd";
        return errors.forbidden("spec", why);
    }
    let class = qos_class(old.at("spec"));
    if qos_class(new.at("spec")) != class {
        errors.invalid("spec", &json!(class), "Pod QOS Class may not change as a result of resizing");
    }
    if has_pod_level(PodSpec::of(new.at("spec"))) && !has_pod_level(PodSpec::of(old.at("spec"))) {
        errors.forbidden("spec.resources", "pod-level resources cannot be added on resize");
    }
    validate_change(new.at("spec"), old.at("spec"), "spec", errors);
    for list in LISTS {
        for (i, (new, old)) in new.at("spec").items(list).iter().zip(old.at("spec").items(list)).enumerate() {
            let path = format!("spec.{list}[{i}]");
            if list == "initContainers" && !is_sidecar(old) && new.at("resources") != old.at("resources") {
                errors.forbidden(path, "resources for non-sidecar init containers are immutable");
            } else {
                validate_change(new, old, &path, errors);
            }
        }
    }
}
