//! DaemonSet: one pod on each node that its template allows. The scheduler binds the pods.
//!
//! Rules: kubernetes.io/docs/concepts/workloads/controllers/daemonset.

use crate::wakes::keys_of;
use crate::workloads::burst;
use crate::workloads::claim::claim;
use crate::workloads::history::{HASH_LABEL, History};
use crate::workloads::workload::{self, BURST_MAX, is_available, is_finished, set_counts, set_label};
use crate::{Context, Definition, Plan};
use objects::kinds::daemon_set::TEMPLATE_GENERATION;
use objects::kinds::workload::scaled;
use objects::needs::NodeChoice;
use objects::selector::Selector;
use objects::views::{DaemonSet, Json, Object, Pod, PodTemplateSpec, Taint, Toleration, UpdateStrategy};
use objects::{Key, Record, Value, ValueExt, json, registry};
use serde::Deserialize;
use state::{Event, View};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "daemonset",
    primary: Some(registry::DAEMON_SET),
    owns: &[registry::POD, registry::CONTROLLER_REVISION],
    adopts: &[registry::POD, registry::CONTROLLER_REVISION],
    watches: &[
        (registry::NODE, all_if_placement_changes),
        (registry::RUNTIME_CLASS, all),
        (registry::MUTATING_POLICY, all),
        (registry::MUTATING_POLICY_BINDING, all),
    ],
    reconcile,
    ..Definition::BASE
};

const COMPONENT: &str = "daemonset-controller";
const TERMS: &str = "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";
/// Daemon pods stay on nodes in these states.
const TOLERATED: [(&str, &str); 6] = [
    ("not-ready", "NoExecute"),
    ("unreachable", "NoExecute"),
    ("disk-pressure", "NoSchedule"),
    ("memory-pressure", "NoSchedule"),
    ("pid-pressure", "NoSchedule"),
    ("unschedulable", "NoSchedule"),
];

#[derive(Default, Deserialize)]
#[serde(default)]
struct Tainted {
    spec: Taints,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Taints {
    taints: Vec<Value>,
}

fn taints(node: &Record) -> Vec<Value> {
    node.decode::<Tainted>().unwrap_or_default().spec.taints
}

fn all(_: &Event, view: &View) -> Vec<Key> {
    keys_of(view, registry::DAEMON_SET, "")
}

/// A pod of the template, with what admission will add to it. If admission rejects it, its creation reports why.
fn predicted_pod(template: &Value, set: &Record, context: &mut Context) -> Value {
    let mut admission = api::Context { now: context.now, rng: context.rng };
    let pod = api::predict::completed_pod(
        workload::from_template(PodTemplateSpec::of(template), set),
        context.view,
        &mut admission,
    );
    pod.unwrap_or_else(|_| template.clone())
}

fn all_if_placement_changes(event: &Event, view: &View) -> Vec<Key> {
    let mut sets = keys_of(view, registry::DAEMON_SET, "");
    if let (false, Some(old), Some(new)) = (sets.is_empty(), &event.old, &event.new)
        && old.header.labels == new.header.labels
        && taints(old) == taints(new)
    {
        sets.clear();
    }
    sets
}

fn with_tolerations(mut template: Value) -> Value {
    let network =
        (PodTemplateSpec::of(&template).spec().host_network()).then_some(("network-unavailable", "NoSchedule"));
    let mut tolerations = PodTemplateSpec::of(&template).spec().tolerations().to_vec();
    for (name, effect) in TOLERATED.into_iter().chain(network) {
        let key = format!("node.kubernetes.io/{name}");
        tolerations.retain(|one| (Toleration::of(one).key(), Toleration::of(one).effect()) != (&key, effect));
        tolerations.push(json!({"key": key, "operator": "Exists", "effect": effect}));
    }
    PodTemplateSpec::edit(&mut template).spec().tolerations().set(tolerations);
    template
}

/// The node that a pod is bound to or was created for.
fn node_of(pod: &Record) -> String {
    let wanted = || pod.value().items(TERMS).first()?.pointer("/matchFields/0/values/0")?.as_str().map(String::from);
    pod.header.node_name.as_deref().map(String::from).or_else(wanted).unwrap_or_default()
}

/// A node on which the daemon runs or should run.
struct Slot<'a> {
    node: &'a str,
    /// A NoSchedule taint keeps new pods off a node, and leaves its pod alone.
    may_create: bool,
    /// The pod of the newest revision and an outdated pod, each with whether it is available.
    new: Option<(Arc<Record>, bool)>,
    old: Option<(Arc<Record>, bool)>,
    /// A finished or terminating pod must be gone before another is created, unless it may surge.
    is_draining: bool,
    /// The status describes a node by its oldest pod, also while that terminates.
    oldest: Option<Oldest>,
}

struct Oldest {
    is_ready: bool,
    is_available: bool,
    is_updated: bool,
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let Some(record) = view.get(key) else { return plan };
    let set = record.value();
    let Some(selector) = Selector::from_object(&DaemonSet::of(&set).spec().selector().tree()) else { return plan };
    let pods = claim(record, &selector, registry::POD, |_| true, view, &mut plan);
    let Some(history) = History::of(record, &selector, context, &mut plan).filter(|_| plan.actions.is_empty()) else {
        return plan;
    };
    let hash = |record: &Record| record.header.labels.get(HASH_LABEL).cloned().unwrap_or_default();
    history.truncate(&set, |old| pods.iter().any(|pod| hash(pod) == hash(&old.record)), &mut plan);
    let (newest, mut template) = (hash(&history.newest().record), with_tolerations(history.newest().template.clone()));
    set_label(&mut template, HASH_LABEL, &newest);
    set_label(&mut template, "pod-template-generation", set.annotation(TEMPLATE_GENERATION).unwrap_or("1"));

    let mut by_node: BTreeMap<String, Vec<Arc<Record>>> = BTreeMap::new();
    for pod in pods.into_iter().filter(|pod| pod.header.deletion.is_none() || !is_finished(pod)) {
        by_node.entry(node_of(&pod)).or_default().push(pod);
    }
    let (choice, mut slots, mut surplus) =
        (NodeChoice::of(PodTemplateSpec::of(&template).spec()), Vec::new(), Vec::new());
    let predicted = predicted_pod(&template, record, context);
    let predicted_choice = NodeChoice::of(Pod::of(&predicted).spec());
    for node in view.list(registry::NODE, "", None) {
        let repelled = taints(node)
            .into_iter()
            .filter(|taint| !objects::needs::tolerates(PodTemplateSpec::of(&predicted).spec(), Taint::of(taint)))
            .map(|taint| Taint::of(&taint).effect().to_string())
            .collect::<Vec<_>>();
        let name = node.key.name.as_str();
        if !choice.allows(name, &node.header.labels)
            || !["", name].contains(&PodTemplateSpec::of(&template).spec().node_name())
            || repelled.iter().any(|effect| effect == "NoExecute")
        {
            continue;
        }
        // A change to a RuntimeClass or a policy does not remove a pod that is already bound.
        let is_admitted = predicted_choice.allows(name, &node.header.labels);
        let has_bound_pod = by_node.get(name).is_some_and(|pods| pods.iter().any(|pod| pod.header.node_name.is_some()));
        if !is_admitted && !has_bound_pod {
            continue;
        }
        let mut pods = by_node.remove(name).unwrap_or_default();
        let oldest = pods.iter().min_by_key(|pod| (pod.header.created, hash(pod) == newest)).map(|pod| Oldest {
            is_ready: pod.header.ready,
            is_available: workload::is_serving(pod, &set, context.now, &mut plan),
            is_updated: hash(pod) == newest,
        });
        let mut slot = Slot {
            node: name,
            may_create: is_admitted && !repelled.iter().any(|effect| effect == "NoSchedule"),
            new: None,
            old: None,
            is_draining: false,
            oldest,
        };
        pods.sort_by_key(|pod| (!pod.header.ready, pod.header.created));
        for pod in pods {
            let place = if hash(&pod) == newest { &mut slot.new } else { &mut slot.old };
            match () {
                () if pod.header.deletion.is_some() => slot.is_draining |= surge(DaemonSet::of(&set), 1) == 0,
                () if is_finished(&pod) => {
                    slot.is_draining = true;
                    workload::replace_finished(&pod, context.now, &mut plan);
                }
                () if place.is_some() => surplus.push(pod),
                () => *place = Some((pod.clone(), is_available(&pod, &set, context.now, &mut plan))),
            }
        }
        slots.push(slot);
    }
    write_status(record, &set, &slots, by_node.len(), &mut plan);
    surplus.extend(by_node.into_values().flatten().filter(|pod| pod.header.deletion.is_none()));
    let create = update(DaemonSet::of(&set), &slots, &mut surplus);
    surplus.iter().take(BURST_MAX).for_each(|pod| workload::delete_pod(pod, (record, COMPONENT), context, &mut plan));
    let mut n_new = create.len().min(BURST_MAX);
    for (i, node) in create.into_iter().enumerate() {
        if i == n_new {
            break;
        }
        let mut pod = workload::from_template(PodTemplateSpec::of(&template), record);
        workload::generate_name(&mut pod, &key.name, context);
        pod.set(TERMS, json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}]));
        if i == 0 && !workload::is_admitted(registry::POD, Object::of(&pod), (record, COMPONENT), context, &mut plan) {
            break;
        }
        if i == 0 {
            n_new = burst::size(&pod, n_new, context);
        }
        workload::create_pod(pod, (record, COMPONENT), context, &mut plan);
    }
    plan
}

/// The nodes that may have two pods at once.
fn surge(set: DaemonSet, n_nodes: i64) -> i64 {
    let strategy = set.spec().update_strategy();
    if strategy.type_() != UpdateStrategy::RollingUpdate {
        return 0;
    }
    scaled(&strategy.rolling_update().max_surge().tree(), n_nodes, true)
}

/// Returns the nodes that get a new pod, and adds the pods that the update replaces to `delete`.
fn update<'a>(set: DaemonSet, slots: &[Slot<'a>], delete: &mut Vec<Arc<Record>>) -> Vec<&'a str> {
    let wanted = || slots.iter().filter(|slot| slot.may_create);
    let is_up = |pod: &Option<(Arc<Record>, bool)>| pod.as_ref().is_some_and(|(_, is_available)| *is_available);
    let limit = |amount: Json| scaled(&amount.tree(), wanted().count() as i64, true);
    let rolling = set.spec().update_strategy().rolling_update();
    let rolls = set.spec().update_strategy().type_() == UpdateStrategy::RollingUpdate;
    let surge = surge(set, wanted().count() as i64);
    let mut room = match surge {
        0 => {
            limit(rolling.max_unavailable()).max(1)
                - wanted().filter(|slot| !is_up(&slot.new) && !is_up(&slot.old)).count() as i64
        }
        _ => surge - wanted().filter(|slot| slot.new.is_some() && !is_up(&slot.new)).count() as i64,
    };
    let mut create = Vec::new();
    for slot in slots {
        match (&slot.new, &slot.old) {
            (None, None) if slot.may_create && !slot.is_draining => create.push(slot.node),
            // The surge was switched off in the middle of an update.
            (Some((new, false)), Some((_, true))) if surge == 0 => delete.push(new.clone()),
            (Some((_, new_is_up)), Some((old, _))) if *new_is_up || !old.header.ready || surge == 0 => {
                delete.push(old.clone())
            }
            // Replacing a pod that is unavailable already takes nothing from the budget.
            (None, Some((old, is_up))) if rolls && slot.may_create && (room > 0 || !is_up) => {
                room -= i64::from(*is_up);
                match surge {
                    0 => delete.push(old.clone()),
                    _ if !slot.is_draining => create.push(slot.node),
                    _ => {}
                }
            }
            _ => {}
        }
    }
    create
}

fn write_status(record: &Arc<Record>, set: &Value, slots: &[Slot], n_misplaced: usize, plan: &mut Plan) {
    let count =
        |matches: &dyn Fn(&Slot) -> bool| slots.iter().filter(|slot| slot.may_create && matches(slot)).count() as i64;
    let with_pod = |matches: fn(&Oldest) -> bool| count(&|slot| slot.oldest.as_ref().is_some_and(matches));
    let (desired, available) = (count(&|_| true), with_pod(|pod| pod.is_available));
    let counts = [
        ("desiredNumberScheduled", desired),
        ("currentNumberScheduled", with_pod(|_| true)),
        ("numberReady", with_pod(|pod| pod.is_ready)),
        ("numberMisscheduled", n_misplaced as i64),
        ("updatedNumberScheduled", with_pod(|pod| pod.is_updated)),
        ("numberAvailable", available),
        ("numberUnavailable", desired - available),
        ("observedGeneration", record.header.generation),
    ];
    let mut next = set.clone();
    set_counts(&mut next, &counts, &[counts[0].0, counts[1].0, counts[2].0, counts[3].0]);
    plan.put(registry::DAEMON_SET, Some(record), next);
}
