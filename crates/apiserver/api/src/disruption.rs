//! PodDisruptionBudgets: their status, and whether they allow an eviction.
//!
//! An eviction computes the status from the pods, and writes the budget in the transaction that deletes the pod. Two
//! concurrent evictions therefore conflict, and the second is decided again.
//!
//! Rules: kubernetes.io/docs/tasks/run-application/configure-pdb.

use objects::kinds::workload::scaled;
use objects::selector::Selector;
use objects::views::PodDisruptionBudget;
use objects::{FieldError, Key, Record, Status, Timestamp, Value, ValueExt, json, record, registry};
use state::{Op, View};
use std::collections::BTreeMap;
use std::sync::Arc;

struct Counts {
    expected: i64,
    desired: i64,
    healthy: i64,
    /// Why `expected` is unknown.
    problem: Option<String>,
}

impl Counts {
    fn allowed(&self) -> i64 {
        if self.problem.is_some() || self.expected == 0 { 0 } else { (self.healthy - self.desired).max(0) }
    }
}

fn is_healthy(pod: &Record) -> bool {
    pod.header.ready && pod.header.deletion.is_none()
}

/// The budgets that select a pod.
pub fn budgets_of<'a>(pod: &'a Record, view: &'a View) -> impl Iterator<Item = &'a Arc<Record>> {
    let selects = |budget: &&Arc<Record>| {
        Selector::from_object(&budget.view::<PodDisruptionBudget>().spec().selector().tree())
            .is_some_and(|selector| selector.matches(&pod.header.labels))
    };
    view.list(registry::POD_DISRUPTION_BUDGET, &pod.key.namespace, None).filter(selects)
}

fn controller_of<'a>(object: &Record, view: &'a View) -> Option<&'a Arc<Record>> {
    let owner = object.header.controller()?;
    let kind = crd::kind_named(view, &owner.api_version, &owner.kind).filter(|kind| kind.has_scale)?;
    view.get(&Key::new(kind.id, &object.key.namespace, &owner.name)).filter(|found| found.header.uid == owner.uid)
}

/// The sum of the replicas of the workloads that the pods belong to.
fn expected_replicas(pods: &[&Arc<Record>], view: &View) -> Result<i64, String> {
    let mut workloads = BTreeMap::new();
    for pod in pods.iter().filter(|pod| pod.header.controller().is_some()) {
        let why = || {
            format!("the controller of pod {} has no scale subresource; set minAvailable to an integer", pod.key.name)
        };
        let owner = controller_of(pod, view).ok_or_else(why)?;
        let workload = controller_of(owner, view).unwrap_or(owner);
        workloads.insert(&workload.key, workload);
    }
    Ok(workloads
        .values()
        .filter_map(|workload| workload.value().at(crd::kind_by_id(view, workload.key.kind)?.scale_paths[0]).as_i64())
        .sum())
}

fn count(budget: PodDisruptionBudget, view: &View) -> Counts {
    let selector = Selector::from_object(&budget.spec().selector().tree());
    let pods = selector.map(|selector| view.pods_selected(budget.namespace(), &selector)).unwrap_or_default();
    let healthy = pods.iter().filter(|pod| is_healthy(pod)).count() as i64;
    let (least, most) = (budget.spec().min_available(), budget.spec().max_unavailable());
    let expected = if least.as_str().is_some() || most.is_set() {
        expected_replicas(&pods, view)
    } else if least.is_set() {
        Ok(pods.len() as i64)
    } else {
        Ok(0)
    };
    let (expected, problem) = (*expected.as_ref().unwrap_or(&0), expected.err());
    let desired = if !most.is_set() {
        scaled(&least.tree(), expected, true)
    } else {
        (expected - scaled(&most.tree(), expected, true)).max(0)
    };
    Counts { expected, desired, healthy, problem }
}

fn write(budget: &mut Value, counts: &Counts, now: Timestamp) {
    let (status, reason) = match (&counts.problem, counts.allowed()) {
        (Some(_), _) => ("False", "SyncFailed"),
        (None, 0) => ("False", "InsufficientPods"),
        _ => ("True", "SufficientPods"),
    };
    let same = PodDisruptionBudget::of(budget).status().conditions().iter().find(|old| old.status().as_str() == status);
    let since = same.and_then(|old| old.last_transition_time()).unwrap_or(now).rfc3339();
    let generation = PodDisruptionBudget::of(budget).metadata().generation();
    budget["status"] = json!({
        "observedGeneration": generation, "disruptionsAllowed": counts.allowed(), "currentHealthy": counts.healthy,
        "desiredHealthy": counts.desired, "expectedPods": counts.expected,
        "conditions": [{"type": "DisruptionAllowed", "status": status, "reason": reason, "observedGeneration": generation,
            "message": counts.problem.as_deref().unwrap_or(""), "lastTransitionTime": since}],
    });
}

/// The budget with its current status.
pub fn with_status(budget: &Record, view: &View, now: Timestamp) -> Value {
    let mut budget = budget.value();
    let counts = count(PodDisruptionBudget::of(&budget), view);
    write(&mut budget, &counts, now);
    budget
}

/// Why the budgets do not allow the eviction of several pods at the same time.
#[derive(Debug, PartialEq)]
pub struct Obstacle {
    pub message: String,
    /// It remains when all pods are healthy.
    pub is_lasting: bool,
}

pub fn obstacles(pods: &[&Arc<Record>], view: &View, now: Timestamp) -> Vec<Obstacle> {
    let (mut found, mut by_budget) = (Vec::new(), BTreeMap::<&Key, (&Arc<Record>, Vec<&Arc<Record>>)>::new());
    let is_running =
        |pod: &&&Arc<Record>| pod.header.deletion.is_none() && pod.header.phase.as_deref() == Some("Running");
    for pod in pods.iter().filter(is_running) {
        match budgets_of(pod, view).collect::<Vec<_>>()[..] {
            [] => {}
            [budget] => by_budget.entry(&budget.key).or_insert((budget, Vec::new())).1.push(pod),
            _ => {
                let message = format!("pod {} has more than one PodDisruptionBudget; keep only one", pod.key.name);
                found.push(Obstacle { message, is_lasting: true });
            }
        }
    }
    for (budget, selected) in by_budget.into_values() {
        let counts = count(budget.view(), view);
        let n_healthy = selected.iter().filter(|pod| is_healthy(pod)).count() as i64;
        if n_healthy <= counts.allowed() && selected.iter().all(|pod| charge(pod, view, now).is_ok()) {
            continue;
        }
        let (name, n_pods) = (&budget.key.name, selected.len() as i64);
        let n_at_best = if counts.problem.is_some() { 0 } else { (counts.expected - counts.desired).max(0) };
        let is_lasting = n_at_best < n_pods;
        let message = if is_lasting {
            format!(
                "PodDisruptionBudget {name} allows {n_at_best} pods to stop, and the move stops {n_pods}; relax the budget"
            )
        } else {
            format!("PodDisruptionBudget {name} needs {} healthy pods, and has {}", counts.desired, counts.healthy)
        };
        found.push(Obstacle { message, is_lasting });
    }
    found
}

/// Decides whether a pod may be evicted. Returns the write to its budget, if the eviction uses the budget.
pub(crate) fn charge(pod: &Record, view: &View, now: Timestamp) -> Result<Option<Op>, Status> {
    if pod.header.deletion.is_some() || matches!(pod.header.phase.as_deref(), Some("Pending" | "Succeeded" | "Failed"))
    {
        return Ok(None);
    }
    let record = match budgets_of(pod, view).collect::<Vec<_>>()[..] {
        [] => return Ok(None),
        [record] => record,
        _ => {
            return Err(Status::internal(
                "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.",
            ));
        }
    };
    let mut budget = record.value();
    let mut counts = count(PodDisruptionBudget::of(&budget), view);
    let is_met = counts.problem.is_none() && counts.healthy >= counts.desired && counts.desired > 0;
    if !is_healthy(pod)
        && (is_met || PodDisruptionBudget::of(&budget).spec().unhealthy_pod_eviction_policy() == "AlwaysAllow")
    {
        return Ok(None);
    }
    if counts.allowed() == 0 {
        let needs = || {
            format!(
                "The disruption budget {} needs {} healthy pods and has {} currently",
                record.key.name, counts.desired, counts.healthy
            )
        };
        let mut status =
            Status::new(429, "TooManyRequests", "Cannot evict pod as it would violate the pod's disruption budget.");
        status.causes.0.push(FieldError {
            path: String::new(),
            reason: "DisruptionBudget",
            message: counts.problem.clone().unwrap_or_else(needs),
        });
        return Err(status);
    }
    counts.healthy -= 1;
    write(&mut budget, &counts, now);
    Ok(Some(Op::Update { key: record.key.clone(), assumed: record.header.revision, object: record::encode(&budget) }))
}
