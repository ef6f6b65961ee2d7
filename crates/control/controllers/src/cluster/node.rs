//! Node lifecycle: a silent node is marked and tainted, and its pods move as their tolerations allow.
//!
//! Rules: kubernetes.io/docs/concepts/architecture/nodes and …/taint-and-toleration,
//! …/cluster-administration/node-shutdown (out-of-service); the times are ours.

use super::eviction;
use crate::{Context, Definition, Plan};
use objects::kinds::node::{Summary, condition};
use objects::node_failure::{NODE_NOT_READY as MARK, NOT_READY, UNREACHABLE};
use objects::{Key, Record, Timestamp, Value, ValueExt, json, registry};
use state::{Event, View};
use std::sync::Arc;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "node-lifecycle",
    lane: crate::Lane::Reserved,
    primary: Some(registry::NODE),
    watches: &[(registry::POD, pod_if_affected)],
    reconcile,
    ..Definition::BASE
};

/// A node that has not been heard for this long is not ready, unless many are late at once. Workers beat every second.
pub const NOT_READY_AFTER_MS: i64 = objects::kinds::node::DEFAULT_TIMEOUT_MS;
/// How often a silent node is looked at again.
const SILENT_POLL_MS: i64 = 1_000;

const COMPONENT: &str = "node-controller";
const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";
pub(crate) const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
const DISK_PRESSURE: &str = "node.kubernetes.io/disk-pressure";
/// Conditions that keep new pods away while they hold, and their taints.
const PRESSURES: [(&str, &str); 5] = [
    (objects::kinds::node::RUNTIME_UNAVAILABLE, "node.kubernetes.io/runtime-unavailable"),
    ("MemoryPressure", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", DISK_PRESSURE),
    ("PIDPressure", "node.kubernetes.io/pid-pressure"),
    ("NetworkUnavailable", "node.kubernetes.io/network-unavailable"),
];

fn node_of<'a>(pod: &Record, view: &'a View) -> Option<&'a Arc<Record>> {
    view.get(&Key::new(registry::NODE, "", pod.header.node_name.as_ref()?))
}

fn may_be_marked(pod: &Record) -> bool {
    !pod.header.ready && str::from_utf8(&pod.json).is_ok_and(|json| json.contains(MARK))
}

/// A change of a pod is judged for that pod alone.
fn pod_if_affected(event: &Event, view: &View) -> Vec<Key> {
    let is_affected =
        |pod: &Record| node_of(pod, view).is_some_and(|node| !Summary::of(node).is_untroubled || may_be_marked(pod));
    Vec::from_iter(event.new.as_deref().is_some_and(is_affected).then(|| event.key.clone()))
}

pub(crate) fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let Some(record) = view.get(key) else { return plan };
    if key.kind == registry::POD {
        if let Some((node, summary)) = node_of(record, view).map(|node| (node, Summary::of(node))) {
            act_on_pods(node, (&summary.ready, &summary.no_execute), &[record], context, &mut plan);
        }
        return plan;
    }
    let silent_ms = context.facts.silence.of(record, context.now);
    let is_overdue = silent_ms >= NOT_READY_AFTER_MS && Summary::of(record).ready != "Unknown";
    let timeout_ms = if is_overdue { context.facts.silence.timeout_ms(view, context.now) } else { NOT_READY_AFTER_MS };
    let (silent, pods) = (silent_ms >= timeout_ms, Vec::from_iter(view.pods_of_node(&key.name)));
    // Silence makes no event: look again when it would begin to count.
    if !silent {
        plan.wake_after((timeout_ms - silent_ms).clamp(100, NOT_READY_AFTER_MS));
    }
    if !silent && Summary::of(record).is_untroubled {
        mark_pods(&pods, true, context, &mut plan);
        return plan;
    }
    let mut node = record.value();
    if silent && condition(&node, "Ready") != "Unknown" {
        mark_silent(&mut node, context.now);
        let message = format!("Node {} status is now: NodeNotReady", key.name);
        plan.tell(record, COMPONENT, objects::Event::normal("NodeNotReady", &message), context);
    }
    let ready = condition(&node, "Ready").to_string();
    set_taints(&mut node, &ready, context.now);
    plan.put(key.kind, Some(record), node.clone());
    let no_execute: Vec<Value> =
        node.items("spec.taints").iter().filter(|taint| taint.text("effect") == "NoExecute").cloned().collect();
    // The end of a suspension makes no event. In a larger cluster each node is looked at less often, so that the total
    // work stays the same.
    if !no_execute.is_empty() {
        plan.wake_after(SILENT_POLL_MS.max(4 * context.facts.silence.census(record, view, context.now).n_nodes as i64));
    }
    act_on_pods(record, (&ready, &no_execute), &pods, context, &mut plan);
    plan
}

fn act_on_pods(
    node: &Record,
    (ready, no_execute): (&str, &[Value]),
    pods: &[&Arc<Record>],
    context: &Context,
    plan: &mut Plan,
) {
    mark_pods(pods, ready == "True", context, plan);
    eviction::evict(node, ready, no_execute, pods, context, plan);
    let leaving = || pods.iter().filter(|pod| pod.header.deletion.is_some());
    let is_out_of_service =
        || node.value().items("spec.taints").iter().any(|taint| taint.text("key") == OUT_OF_SERVICE);
    // An operator has marked the node as out of service, so its terminating pods are deleted immediately.
    if ready != "True" && leaving().next().is_some() && is_out_of_service() {
        leaving().for_each(|pod| plan.delete(pod, Some(0)));
    }
}

/// Nobody can tell any more how the node is.
fn mark_silent(node: &mut Value, now: Timestamp) {
    for ty in ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"] {
        let (reason, message) = match condition(node, ty) {
            "" => ("NodeStatusNeverUpdated", "Kubelet never posted node status."),
            _ => ("NodeStatusUnknown", "Kubelet stopped posting node status."),
        };
        api::set_condition(
            node,
            json!({"type": ty, "status": "Unknown", "reason": reason, "message": message,
                "lastHeartbeatTime": now.rfc3339(), "lastTransitionTime": now.rfc3339()}),
        );
    }
}

/// The taints that the node's conditions and its cordon ask for; other people's are kept.
fn set_taints(node: &mut Value, ready: &str, now: Timestamp) {
    let mut wanted: Vec<(&str, &str)> = match ready {
        "True" => Vec::new(),
        // A worker that is heard again reports its status by itself; until then the taint stays.
        "Unknown" => vec![(UNREACHABLE, "NoSchedule"), (UNREACHABLE, "NoExecute")],
        _ => vec![(NOT_READY, "NoSchedule"), (NOT_READY, "NoExecute")],
    };
    let pressures = PRESSURES.iter().filter(|(ty, _)| condition(node, ty) == "True");
    // A pod that cleans up a full volume must be able to start beside it.
    let is_soft = |ty: &str| {
        objects::views::Node::of(node).status().conditions().find(ty).reason() == objects::kinds::node::CLAIMS_FILL_DISK
    };
    wanted.extend(pressures.map(|(ty, key)| (*key, if is_soft(ty) { "PreferNoSchedule" } else { "NoSchedule" })));
    if node.at("spec.unschedulable") == true {
        wanted.push((UNSCHEDULABLE, "NoSchedule"));
    }
    let is_ours = |key: &str| {
        [UNREACHABLE, NOT_READY, UNSCHEDULABLE].contains(&key) || PRESSURES.iter().any(|(_, ours)| *ours == key)
    };
    let name = |taint: &Value| (taint.text("key").to_string(), taint.text("effect").to_string());
    let has = |taints: &[Value], wanted: &(&str, &str)| {
        taints.iter().any(|taint| (taint.text("key"), taint.text("effect")) == *wanted)
    };
    let mut taints = node.items("spec.taints").to_vec();
    taints.retain(|taint| {
        let (key, effect) = name(taint);
        !is_ours(&key)
            || (effect == "PreferNoSchedule" && key != DISK_PRESSURE)
            || wanted.contains(&(key.as_str(), effect.as_str()))
    });
    for taint in wanted {
        if !has(&taints, &taint) {
            taints.push(json!({"key": taint.0, "effect": taint.1, "timeAdded": now.rfc3339()}));
        }
    }
    // Tolerations are counted from when a taint was added, whoever added it; an earlier leader's clock may have been ahead.
    for taint in taints.iter_mut().filter(|taint| taint.text("effect") == "NoExecute") {
        if Timestamp::parse(taint.text("timeAdded")).is_none_or(|added| added > now) {
            taint.set("timeAdded", now.rfc3339());
        }
    }
    match taints.is_empty() {
        true => drop(node.remove_at("spec.taints")),
        false => node.set("spec.taints", taints),
    }
}

/// Pods of a node that is not ready are not ready: their services must not count on them. What was
/// marked is unmarked once the node is back; its worker need not have noticed.
fn mark_pods(pods: &[&Arc<Record>], node_is_ready: bool, context: &Context, plan: &mut Plan) {
    let may_matter = |pod: &Record| if node_is_ready { may_be_marked(pod) } else { pod.header.ready };
    let is_finished = |pod: &Record| matches!(pod.header.phase.as_deref(), Some("Succeeded" | "Failed"));
    // A terminating pod that is ready still serves as its Service's last resort.
    for record in pods.iter().filter(|pod| !is_finished(pod) && may_matter(pod)) {
        let mut pod = record.value();
        let ready = pod.items("status.conditions").iter().find(|c| c.text("type") == "Ready");
        let marked = ready.is_some_and(|ready| ready.text("reason") == MARK);
        let status = match node_is_ready {
            false if condition(&pod, "Ready") == "True" => "False",
            true if marked && condition(&pod, "ContainersReady") == "True" => "True",
            _ => continue,
        };
        let mut now = json!({"type": "Ready", "status": status, "lastTransitionTime": context.now.rfc3339()});
        if !node_is_ready {
            now.set("reason", MARK);
        }
        api::set_condition(&mut pod, now);
        objects::kinds::lifecycle::apply_readiness_gates(&mut pod, &Value::Null, Some(context.now));
        plan.update(record, pod);
    }
}
