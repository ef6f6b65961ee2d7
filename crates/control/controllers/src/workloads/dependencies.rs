//! Removes the scheduling gate of a pod once the workloads that it depends on have started, are ready or are complete.
//!
//! A waiting pod polls, so that the changes of other workloads cost nothing.

use crate::{Context, Definition, Plan};
use objects::compose::{Condition, DEPENDENCIES_MAX, DEPENDS_ON, Dependency, WorkloadKind};
use objects::views::{Pod, PodSchedulingGate, Workload};
use objects::{Key, Record, Value, ValueExt, registry};
use state::{Event, View};

pub(crate) const CONTROLLER: Definition = Definition {
    name: "dependencies",
    watches: &[(registry::POD, if_waiting)],
    other_keys: |view| {
        view.list(registry::POD, "", None).filter(|pod| may_wait(pod)).map(|pod| pod.key.clone()).collect()
    },
    reconcile,
    ..Definition::BASE
};

const COMPONENT: &str = "dependency-controller";
/// Only this many pods of a workload are examined for one that has started.
const PODS_MAX: usize = 64;
/// A workload that does not exist may be about to be applied. After this time, it counts as removed.
const MISSING_MAX_MS: i64 = 30_000;

fn may_wait(pod: &Record) -> bool {
    pod.header.node_name.is_none() && pod.header.deletion.is_none() && pod.header.labels.contains_key(DEPENDS_ON)
}

fn if_waiting(event: &Event, _: &View) -> Vec<Key> {
    event.new.iter().filter(|pod| may_wait(pod)).map(|pod| pod.key.clone()).collect()
}

fn has_running_pod(uid: &str, view: &View) -> bool {
    let below = view
        .owned_by(uid)
        .take(PODS_MAX)
        .flat_map(|child| std::iter::once(child).chain(view.owned_by(&child.header.uid)));
    below.take(PODS_MAX).any(|pod| pod.header.phase.as_deref() == Some("Running") && pod.header.deletion.is_none())
}

fn is_met(dependency: &Dependency, record: &Record, view: &View) -> bool {
    let workload: Workload = record.view();
    let (status, count) = (workload.status(), |n: Option<i64>| n.unwrap_or(0));
    let is_observed = status.observed_generation() == workload.metadata().generation();
    let (is_current, n_ready) = match dependency.kind {
        WorkloadKind::Deployment => {
            (is_observed && count(status.updated_replicas()) > 0, count(status.ready_replicas()))
        }
        WorkloadKind::DaemonSet => (is_observed, count(status.number_ready())),
        WorkloadKind::Job => (true, count(status.ready())),
    };
    if !is_current || record.header.deletion.is_some() {
        return false;
    }
    let is_complete = status.conditions().is_true("Complete");
    match dependency.condition {
        Condition::Complete => is_complete,
        Condition::Ready => is_complete || n_ready > 0,
        Condition::Started => {
            n_ready + count(status.succeeded()) + count(status.failed()) > 0
                || has_running_pod(&record.header.uid, view)
        }
    }
}

fn dependencies(pod: &Value) -> Option<Vec<Dependency>> {
    let all: Vec<Dependency> = serde_json::from_str(pod.annotation(DEPENDS_ON)?).ok()?;
    (all.len() <= DEPENDENCIES_MAX).then_some(all)
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let Some(record) = view.get(key).filter(|pod| may_wait(pod)) else { return plan };
    let (pod, is_ours) = (record.parsed(), |gate: PodSchedulingGate| gate.name() == DEPENDS_ON);
    if !Pod::of(&pod).spec().scheduling_gates().iter().any(is_ours) {
        return plan;
    }
    let Some(dependencies) = dependencies(&pod) else {
        let message = format!(
            "The annotation {DEPENDS_ON} must be a JSON list of at most {DEPENDENCIES_MAX} objects with a kind, a name and a condition"
        );
        plan.tell(record, COMPONENT, objects::Event::warning("InvalidDependencies", &message), context);
        return plan;
    };
    let (age_ms, mut missing) = (context.now.since_ms(record.header.created.unwrap_or_default()), Vec::new());
    for dependency in &dependencies {
        let kind = match dependency.kind {
            WorkloadKind::Deployment => registry::DEPLOYMENT,
            WorkloadKind::DaemonSet => registry::DAEMON_SET,
            WorkloadKind::Job => registry::JOB,
        };
        match view.get(&Key::new(kind, &key.namespace, &dependency.name)) {
            Some(workload) if is_met(dependency, workload, view) => {}
            None if age_ms >= MISSING_MAX_MS => missing.push(dependency.name.as_str()),
            _ => {
                plan.wake_after((age_ms / 20).clamp(250, 5_000));
                return plan;
            }
        }
    }
    if !missing.is_empty() {
        let message = format!("The pod starts without workloads that do not exist: {}", missing.join(", "));
        plan.tell(record, COMPONENT, objects::Event::warning("DependencyNotFound", &message), context);
    }
    let mut released = record.value();
    let others = Vec::from_iter(
        Pod::of(&pod).spec().scheduling_gates().iter().filter(|gate| !is_ours(*gate)).map(|item| item.to_value()),
    );
    Pod::edit(&mut released).spec().scheduling_gates().remove();
    if !others.is_empty() {
        Pod::edit(&mut released).spec().scheduling_gates().set(others);
    }
    plan.update(record, released);
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::{Timestamp, json};
    use state::{LeaderId, Op, State, Txn};

    /// Whether a pod of this age is released while the workload `w` has this status.
    fn is_released(condition: &str, (kind, status): (&str, Value), age_ms: i64) -> bool {
        let mut state = State::new();
        let wanted =
            json!([{"kind": kind, "name": if status.is_null() { "other" } else { "w" }, "condition": condition}]);
        let metadata = json!({"labels": {DEPENDS_ON: "true"}, "annotations": {DEPENDS_ON: wanted.to_string()}});
        let pod = json!({"metadata": metadata, "spec": {"schedulingGates": [{"name": DEPENDS_ON}]}});
        let workload = json!({"metadata": {"generation": 2}, "status": status});
        for (kind, object) in [(registry::POD, &pod), (registry::JOB, &workload), (registry::DEPLOYMENT, &workload)] {
            let ops = vec![Op::Create { key: Key::new(kind, "a", "w"), object: objects::record::encode(object) }];
            state.apply(LeaderId::default(), &Txn { ops, ..Txn::default() });
        }
        let (view, facts, rng) = (&View::new(state), &crate::Facts::default(), &mut stdx::Rng::new(1));
        let plan =
            reconcile(&Key::new(registry::POD, "a", "w"), &mut Context { view, facts, now: Timestamp(age_ms), rng });
        plan.actions.iter().any(|action| action.kind() == registry::POD)
    }

    #[test]
    fn a_pod_waits_for_each_condition() {
        let rolled = |observed: i64, ready: i64| {
            ("Deployment", json!({"observedGeneration": observed, "updatedReplicas": 1, "readyReplicas": ready}))
        };
        let ended = |ty: &str| ("Job", json!({"failed": 1, "conditions": [{"type": ty, "status": "True"}]}));
        for (condition, workload, expected) in [
            ("Ready", rolled(2, 1), true),
            ("Ready", rolled(2, 0), false),
            ("Ready", rolled(1, 1), false),
            ("Started", rolled(2, 0), false),
            ("Started", ended("Failed"), true),
            ("Complete", ended("Failed"), false),
            ("Complete", ended("Complete"), true),
            ("Misspelled", ended("Complete"), false),
        ] {
            assert_eq!(is_released(condition, workload.clone(), 99_000), expected, "{condition} {workload:?}");
        }
        assert_eq!([0, 30_000].map(|age_ms| is_released("Complete", ("Job", Value::Null), age_ms)), [false, true]);
    }
}
