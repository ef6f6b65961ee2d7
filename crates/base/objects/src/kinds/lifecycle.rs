//! The strategies of Pods and Namespaces, and the rule for a pod's readiness gates.

use crate::meaning::meaning;
use crate::strategy::{Strategy, restore};
use crate::tunnel_port;
use crate::views::{Condition, ConditionStatus, Namespace, Pod};
use crate::{Timestamp, Value, json};

const GATES_NOT_READY: &str = "ReadinessGatesNotReady";

pub const POD: Strategy = Strategy {
    prepare_create: |pod| {
        crate::fence::keep_mark(pod, &Value::Null, "");
        if !Pod::of(pod).spec().scheduling_gates().is_empty() {
            let gated = json!([{
                "type": "PodScheduled", "status": "False", "reason": "SchedulingGated", "lastProbeTime": null,
                "message": "Scheduling is blocked due to non-empty scheduling gates",
                "lastTransitionTime": Pod::of(pod).metadata().member("creationTimestamp"),
            }]);
            Pod::edit(pod).status().conditions().set(gated);
        }
    },
    prepare_update: prepare_pod_update,
    admit: |pod, old, objects, _| {
        tunnel_port::check(crate::registry::POD, tunnel_port::in_pod, (pod, old), objects)?;
        if old.is_none() && !Pod::of(pod).spec().ephemeral_containers().is_empty() {
            let mut errors = crate::FieldErrors::default();
            errors.forbidden("spec.ephemeralContainers", "cannot be set on create; use `kubectl debug`");
            return Err(crate::Status::invalid(
                crate::registry::must(crate::registry::POD),
                Pod::of(pod).name(),
                errors,
            ));
        }
        // A spec that means the same stays as its worker knows it.
        if let Some(old) = old.filter(|old| Pod::of(old).spec() != Pod::of(pod).spec())
            && meaning(&Pod::of(pod).spec().tree()) == meaning(&Pod::of(old).spec().tree())
        {
            restore(pod, old, "spec");
        }
        Ok(())
    },
    grace_period: Some(pod_grace_period),
    returns_deleted: true,
    ..Strategy::DEFAULT
};

pub const NAMESPACE: Strategy = Strategy {
    prepare_create: |namespace| {
        // Without this finalizer a namespace would be removed before its contents.
        let mut finalizers = Namespace::of(namespace).spec().finalizers().to_vec();
        if !finalizers.iter().any(|name| name == "kubernetes") {
            finalizers.push("kubernetes".into());
            Namespace::edit(namespace).spec().finalizers().set(finalizers);
        }
    },
    prepare_update: |namespace, old, subresource| {
        if subresource.is_empty() {
            restore(namespace, old, "spec");
        }
    },
    prepare_delete: |namespace| Namespace::edit(namespace).status().phase().set("Terminating"),
    is_held: |namespace| !Namespace::of(namespace).spec().finalizers().is_empty(),
    deletes_collections: false,
    ..Strategy::DEFAULT
};

fn prepare_pod_update(pod: &mut Value, old: &Value, subresource: &str) {
    if subresource == "ephemeralcontainers" {
        return super::ephemeral::keep_the_rest(pod, old);
    }
    if subresource == "resize" {
        return super::pod_resources::keep_the_rest(pod, old);
    }
    crate::fence::keep_mark(pod, old, subresource);
    if subresource == "status" {
        return apply_readiness_gates(pod, old, None);
    }
    crate::token::keep_volume(pod, old);
    // The binding and admission set these fields; a client that leaves them out does not unset them.
    for field in
        ["nodeName", "priority", "preemptionPolicy", "serviceAccountName", "serviceAccount", "tolerations", "overhead"]
    {
        if !Pod::of(pod).spec().member(field).is_set() {
            restore(pod, old, &format!("spec.{field}"));
        }
    }
}

fn pod_grace_period(pod: &Value, requested: Option<i64>) -> i64 {
    let pod = Pod::of(pod);
    if pod.spec().node_name().is_empty() || ["Succeeded", "Failed"].contains(&pod.status().phase().as_str()) {
        return 0;
    }
    requested.or(pod.spec().termination_grace_period_seconds()).unwrap_or(30).max(0)
}

/// Makes the `Ready` condition of a pod whose containers are ready depend on its readiness gates.
///
/// The masters apply this rule, because other controllers write the gates' conditions. A transition is dated `now`,
/// or else by the newest transition of a gate.
pub fn apply_readiness_gates(pod: &mut Value, old: &Value, now: Option<Timestamp>) {
    let conditions = Pod::of(pod).status().conditions();
    let gates: Vec<&str> = Pod::of(pod).spec().readiness_gates().iter().map(|gate| gate.condition_type()).collect();
    let current = conditions.find("Ready");
    if gates.is_empty() || (current.status() != ConditionStatus::True && current.reason() != GATES_NOT_READY) {
        return;
    }
    let problem = |gate: &&str| match conditions.find(gate).status().as_str() {
        "True" => None,
        "" => Some(format!("corresponding condition of pod readiness gate {gate:?} does not exist.")),
        status => Some(format!("the status of pod readiness gate {gate:?} is not \"True\", but {status}")),
    };
    let problems: Vec<String> = gates.iter().filter_map(problem).collect();
    let mut ready = match problems.is_empty() {
        true => json!({"type": "Ready", "status": "True"}),
        false => json!({"type": "Ready", "status": "False", "reason": GATES_NOT_READY, "message": problems.join(", ")}),
    };
    let earlier = Pod::of(old).status().conditions().find("Ready");
    let newest = || gates.iter().chain(&["Ready"]).filter_map(|ty| conditions.find(ty).last_transition_time()).max();
    let since = if earlier.status() == problems.is_empty().into() {
        earlier.last_transition_time()
    } else {
        now.or_else(newest)
    };
    Condition::edit(&mut ready).last_transition_time().set_or_remove(since);
    Pod::edit(pod).status().conditions().replace(ready);
}

/// Whether the leader has given a pod up. A pod that is only terminating can still be draining its connections.
pub fn is_evicted_by_taint(pod: crate::views::Pod) -> bool {
    pod.status().conditions().find("DisruptionTarget").reason() == "DeletionByTaintManager"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ValueExt;

    /// Applies the gates to a pod with these conditions and returns its `Ready` status and reason.
    fn ready(conditions: &[(&str, &str, &str)]) -> String {
        let conditions: Vec<Value> = conditions
            .iter()
            .map(|(ty, status, reason)| json!({"type": ty, "status": status, "reason": reason}))
            .collect();
        let mut pod =
            json!({"spec": {"readinessGates": [{"conditionType": "g"}]}, "status": {"conditions": conditions}});
        apply_readiness_gates(&mut pod, &Value::Null, None);
        let ready = &pod.items("status.conditions")[0];
        format!("{} {}", ready.text("status"), ready.text("reason"))
    }

    #[test]
    fn a_pod_is_ready_when_its_containers_and_gates_are() {
        assert_eq!(ready(&[("Ready", "True", "")]), "False ReadinessGatesNotReady");
        assert_eq!(ready(&[("Ready", "True", ""), ("g", "False", "")]), "False ReadinessGatesNotReady");
        assert_eq!(ready(&[("Ready", "False", GATES_NOT_READY), ("g", "True", "")]), "True ");
        assert_eq!(ready(&[("Ready", "False", "ContainersNotReady"), ("g", "True", "")]), "False ContainersNotReady");
    }
}
