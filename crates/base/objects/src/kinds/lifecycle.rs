//! The strategies of Pods and Namespaces, and the rule for a pod's readiness gates.

use super::node::condition;
use crate::meaning::meaning;
use crate::strategy::{Strategy, restore};
use crate::{Value, ValueExt, json};

const GATES_NOT_READY: &str = "ReadinessGatesNotReady";

pub const POD: Strategy = Strategy {
    prepare_create: |pod| {
        crate::fence::keep_mark(pod, &Value::Null, "");
        if !pod.items("spec.schedulingGates").is_empty() {
            let gated = json!([{
                "type": "PodScheduled", "status": "False", "reason": "SchedulingGated", "lastProbeTime": null,
                "message": "Scheduling is blocked due to non-empty scheduling gates",
                "lastTransitionTime": pod.at("metadata.creationTimestamp"),
            }]);
            pod.set("status.conditions", gated);
        }
    },
    prepare_update: prepare_pod_update,
    admit: |pod, old, _, _| {
        if old.is_none() && !pod.items("spec.ephemeralContainers").is_empty() {
            let mut errors = crate::FieldErrors::default();
            errors.forbidden("spec.ephemeralContainers", "cannot be set on create; use `kubectl debug`");
            return Err(crate::Status::invalid(
                crate::registry::must(crate::registry::POD),
                pod.text("metadata.name"),
                errors,
            ));
        }
        // A spec that means the same stays as its worker knows it.
        if let Some(old) = old.filter(|old| old.at("spec") != pod.at("spec"))
            && meaning(pod.at("spec")) == meaning(old.at("spec"))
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
        let mut finalizers = namespace.items("spec.finalizers").to_vec();
        if !finalizers.iter().any(|name| name == "kubernetes") {
            finalizers.push("kubernetes".into());
            namespace.set("spec.finalizers", finalizers);
        }
    },
    prepare_update: |namespace, old, subresource| {
        if subresource.is_empty() {
            restore(namespace, old, "spec");
        }
    },
    prepare_delete: |namespace| namespace.set("status.phase", "Terminating"),
    is_held: |namespace| !namespace.items("spec.finalizers").is_empty(),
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
        if pod.at("spec").get(field).is_none() {
            restore(pod, old, &format!("spec.{field}"));
        }
    }
}

fn pod_grace_period(pod: &Value, requested: Option<i64>) -> i64 {
    if pod.text("spec.nodeName").is_empty() || ["Succeeded", "Failed"].contains(&pod.text("status.phase")) {
        return 0;
    }
    requested.or(pod.at("spec.terminationGracePeriodSeconds").as_i64()).unwrap_or(30).max(0)
}

/// Makes the `Ready` condition of a pod whose containers are ready depend on its readiness gates.
///
/// The masters apply this rule, because other controllers write the gates' conditions. A transition is dated `now`,
/// or else by the newest transition of a gate.
pub fn apply_readiness_gates(pod: &mut Value, old: &Value, now: Option<String>) {
    let find = |pod: &Value, ty: &str| pod.items("status.conditions").iter().position(|c| c.text("type") == ty);
    let gates: Vec<&str> = pod.items("spec.readinessGates").iter().map(|gate| gate.text("conditionType")).collect();
    let Some(at) = find(pod, "Ready").filter(|_| !gates.is_empty()) else { return };
    let current = &pod.items("status.conditions")[at];
    if current.text("status") != "True" && current.text("reason") != GATES_NOT_READY {
        return;
    }
    let problem = |gate: &&str| match condition(pod, gate) {
        "True" => None,
        "" => Some(format!("corresponding condition of pod readiness gate {gate:?} does not exist.")),
        status => Some(format!("the status of pod readiness gate {gate:?} is not \"True\", but {status}")),
    };
    let problems: Vec<String> = gates.iter().filter_map(problem).collect();
    let mut ready = match problems.is_empty() {
        true => json!({"type": "Ready", "status": "True"}),
        false => json!({"type": "Ready", "status": "False", "reason": GATES_NOT_READY, "message": problems.join(", ")}),
    };
    let since = |pod: &Value, at: usize| pod.items("status.conditions")[at].text("lastTransitionTime").to_string();
    let unchanged = find(old, "Ready").filter(|_| condition(old, "Ready") == ready.text("status"));
    let newest = || gates.iter().filter_map(|gate| find(pod, gate)).chain([at]).map(|at| since(pod, at)).max();
    if let Some(time) = unchanged.map(|at| since(old, at)).or(now).or_else(newest).filter(|time| !time.is_empty()) {
        ready.set("lastTransitionTime", time);
    }
    pod["status"]["conditions"][at] = ready;
}

#[cfg(test)]
mod tests {
    use super::*;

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
