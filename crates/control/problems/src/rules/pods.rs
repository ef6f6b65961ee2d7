//! The trouble of one pod in its surroundings: its node, its claims, and the workloads that it waits for.

use super::{Context, describe, nodes};
use crate::events;
use crate::finding::{self, Finding, MINUTE_MS, Standing, topic};
use crate::pod::{self, Diagnosis, Fault, Reason};
use objects::compose::{Dependency, WorkloadKind};
use objects::needs::{self, NodeChoice, Side};
use objects::storage::{self, Claim, Volume};
use objects::views::{Node, Pod, Probe, Taint};
use objects::{Key, Record, Timestamp, registry};

/// The time that a pod has to become ready while its workload serves nothing, beyond the delays of its probes.
pub(super) const UNAVAILABLE_START_MS: i64 = 2 * MINUTE_MS;
/// The default progress deadline of a Deployment.
pub(super) const START_MS: i64 = 10 * MINUTE_MS;
/// After the end of its grace period.
const TERMINATING_MAX_MS: i64 = 5 * MINUTE_MS;
/// The pods of a workload are alike, so only this many are diagnosed.
const DIAGNOSED_MAX: usize = 32;

pub(super) struct Trouble {
    pub(super) pod: Key,
    pub(super) fault: Fault,
    roots: Vec<Key>,
    standing: Standing,
}

pub(super) fn has_finished(pod: &Record) -> bool {
    matches!(pod.header.phase.as_deref(), Some("Succeeded" | "Failed"))
}

pub(super) fn is_active(pod: &Record) -> bool {
    !has_finished(pod) && pod.header.deletion.is_none()
}

/// How long the probes of a pod allow it to take.
fn probe_delay_ms(pod: Pod) -> i64 {
    let delay_s = |probe: Probe| probe.initial_delay_seconds().unwrap_or(0);
    let of_container = |container: objects::views::Container| {
        let startup = container.startup_probe();
        let attempts_s = startup.period_seconds().unwrap_or(0).saturating_mul(startup.failure_threshold().unwrap_or(0));
        attempts_s.saturating_add(delay_s(startup)).saturating_add(delay_s(container.readiness_probe()))
    };
    pod.spec().containers().iter().map(of_container).max().unwrap_or(0).saturating_mul(1_000)
}

fn dependency_id(dependency: &Dependency, namespace: &str) -> Key {
    let kind = match dependency.kind {
        WorkloadKind::Deployment => registry::DEPLOYMENT,
        WorkloadKind::DaemonSet => registry::DAEMON_SET,
        WorkloadKind::Job => registry::JOB,
    };
    finding::id_by_kind(&Key::new(kind, namespace, &dependency.name))
}

fn claims<'a>(record: &Record, context: &Context<'a>) -> Vec<&'a Record> {
    let used = storage::claims_of(record.view());
    used.iter().filter_map(|one| context.view.get(&one.claim)).map(AsRef::as_ref).collect()
}

/// The problem of a claim whose volume is being created or moved. Its pods wait for that as planned.
fn awaited_claim(record: &Record, context: &Context) -> Option<Key> {
    claims(record, context).into_iter().find_map(|record| {
        if volume_moves::Status::of(record.view()).is_some_and(|status| !status.phase.is_final()) {
            return Some(finding::id_of(topic::MOVE, &record.key));
        }
        let claim = Claim::of(record);
        let is_being_created = !claim.is_bound && (claim.selected_node.is_some() || claim.is_restore);
        is_being_created.then(|| finding::id_of(topic::CLAIM, &record.key))
    })
}

fn volume<'a>(claim: &Record, context: &Context<'a>) -> Option<&'a Record> {
    context.view.get(&Key::new(registry::PERSISTENT_VOLUME, "", &Claim::of(claim).volume)).map(AsRef::as_ref)
}

/// The node that has a claim's data.
pub(super) fn home(claim: &Record, context: &Context) -> Option<String> {
    Volume::of(volume(claim, context)?).node
}

/// The problems that would keep a pod from its volumes.
fn roots_in_claims(record: &Record, context: &Context) -> Vec<Key> {
    let mut roots = Vec::new();
    for claim in claims(record, context) {
        roots.push(finding::id_of(topic::CLAIM, &claim.key));
        if let Some(node) = home(claim, context) {
            roots.push(finding::id(topic::NODE, "", &node));
            roots.extend(nodes::obstacles(&node));
        }
    }
    roots
}

/// A pod that finds no node may have lost its own. The age of its controller shows that its template used to fit.
fn roots_in_lost_nodes(record: &Record, context: &Context) -> Vec<Key> {
    let Some(owner) = record.header.controller() else { return Vec::new() };
    let kind = registry::by_kind_name(&owner.kind).map(|kind| kind.id);
    let owner = kind.and_then(|kind| context.view.get(&Key::new(kind, &record.key.namespace, &owner.name)));
    let Some(created) = owner.and_then(|owner| owner.header.created) else { return Vec::new() };
    nodes::lost_since(created, context).filter(|node| would_fit(record, node, context)).map(nodes::problem_of).collect()
}

/// Whether the node could take the pod if it were available and empty.
fn would_fit(record: &Record, node: &Record, context: &Context) -> bool {
    let name = node.key.name.as_str();
    let allocatable = needs::amounts_in(node.view::<Node>().status().allocatable());
    let has_room = |(resource, amount)| amount <= allocatable.get(&resource).copied().unwrap_or(0);
    let mut volumes = claims(record, context).into_iter().filter_map(|claim| volume(claim, context));
    let spec = record.view::<Pod>().spec();
    let mut taints = node.view::<Node>().spec().taints().iter().filter(|taint| excludes_when_available(*taint));
    NodeChoice::of(spec).allows(name, &node.header.labels)
        && taints.all(|taint| needs::tolerates(spec, taint))
        && volumes.all(|volume| Volume::of(volume).allows(name, &node.header.labels))
        && needs::stated(&record.value(), Side::Requests).into_iter().all(has_room)
}

/// The taints under `node.kubernetes.io/` describe the node's state, and end when it is available again.
fn excludes_when_available(taint: Taint) -> bool {
    taint.effect() != "PreferNoSchedule" && !taint.key().starts_with("node.kubernetes.io/")
}

fn roots(record: &Record, reason: Reason, context: &Context) -> Vec<Key> {
    let of_node = record.header.node_name.iter().flat_map(|node| nodes::obstacles(node));
    match reason {
        Reason::Unschedulable => [roots_in_claims(record, context), roots_in_lost_nodes(record, context)].concat(),
        Reason::PodNotStarted => {
            let of_claims = claims(record, context).into_iter().map(|claim| finding::id_of(topic::CLAIM, &claim.key));
            of_node.chain(of_claims).collect()
        }
        Reason::Evicted | Reason::ContainerNotStarted => of_node.collect(),
        Reason::CrashLoop | Reason::KeepsCrashing | Reason::NotReady => {
            let claims = claims(record, context);
            let of_disk = record.header.node_name.as_ref().map(|node| finding::id(topic::NODE_DISK, "", node));
            let of_claims = claims.iter().map(|claim| finding::id_of(topic::VOLUME_SPACE, &claim.key));
            if claims.is_empty() { Vec::new() } else { of_claims.chain(of_disk).collect() }
        }
        _ => Vec::new(),
    }
}

/// The fault of a pod that has had `start_ms` to become ready, or at least `START_MS` to start its containers.
fn late_start(
    record: &Record,
    running_since: Option<Timestamp>,
    probe: String,
    start_ms: i64,
    context: &Context,
) -> Option<Fault> {
    let node = record.header.node_name.as_ref().and_then(|name| nodes::find(name, context));
    let scheduled = record.view::<Pod>().status().conditions().find("PodScheduled").last_transition_time();
    let able_since = [record.header.created, scheduled, node.and_then(nodes::ready_since), running_since];
    let waited_ms = context.now.since_ms(able_since.into_iter().flatten().max()?);
    if running_since.is_none() {
        let fault = Fault::of_pod(Reason::PodNotStarted, "its containers have not started in time");
        return (waited_ms > start_ms.max(START_MS)).then_some(fault);
    }
    let text = if probe.is_empty() { "it runs, but has not become ready in time".into() } else { probe };
    (waited_ms > start_ms.saturating_add(probe_delay_ms(record.view()))).then(|| Fault::of_pod(Reason::NotReady, text))
}

fn trouble(record: &Record, start_ms: i64, context: &Context) -> Option<Trouble> {
    let new = |fault, roots, standing| Some(Trouble { pod: record.key.clone(), fault, roots, standing });
    let node = record.header.node_name.as_deref().unwrap_or_default();
    if !has_finished(record)
        && let Some(root) = nodes::if_down(node, context)
    {
        let fault = Fault::of_pod(Reason::NodeNotReady, format!("its node {node} is not ready"));
        return new(fault, vec![root], Standing::Independent);
    }
    if !has_finished(record) && !node.is_empty() && nodes::find(node, context).is_none() {
        let fault = Fault::of_pod(Reason::PodNotStarted, format!("its node {node} does not exist"));
        return new(fault, Vec::new(), Standing::Independent);
    }
    if let Some(deadline) = record.header.deletion {
        let fault = Fault::of_pod(Reason::PodNotStarted, format!("its pod {} does not terminate", record.key.name));
        let is_stuck = context.now.since_ms(deadline) > TERMINATING_MAX_MS;
        return if is_stuck { new(fault, nodes::obstacles(node).into(), Standing::Independent) } else { None };
    }
    let fault = match pod::diagnose(record.view(), &events::of(record, context.view)) {
        Diagnosis::Healthy => return None,
        Diagnosis::Gated(all) => {
            let roots = all.iter().map(|one| dependency_id(one, &record.key.namespace)).collect();
            // Another program's gate can hold a pod for as long as it likes.
            let is_late = !all.is_empty() && context.age_ms(record) > START_MS;
            let standing = if is_late { Standing::Independent } else { Standing::OnlySymptom };
            let cause = Diagnosis::Gated(all).cause().unwrap_or_else(|| "a scheduling gate holds it".into());
            return new(Fault::of_pod(Reason::PodNotStarted, cause), roots, standing);
        }
        Diagnosis::Starting { running_since, probe } => late_start(record, running_since, probe, start_ms, context)?,
        // The node is back, and its worker has yet to report the pod.
        Diagnosis::Faulty(Fault { reason: Reason::NodeNotReady, .. }) => {
            late_start(record, None, String::new(), start_ms, context)?
        }
        Diagnosis::Faulty(fault) => fault,
    };
    if matches!(fault.reason, Reason::Unschedulable | Reason::PodNotStarted)
        && let Some(claim) = awaited_claim(record, context)
    {
        return new(fault, vec![claim], Standing::OnlySymptom);
    }
    Some(Trouble::of(record, fault, context))
}

/// A fault of the pod itself comes before one that its node explains, so that a dead node hides nothing.
pub(super) fn worst<'a>(
    pods: impl Iterator<Item = &'a Record>,
    start_ms: i64,
    counts: impl Fn(Reason) -> bool,
    context: &Context,
) -> Option<Trouble> {
    let is_on_lost_node =
        |pod: &&Record| pod.header.node_name.as_ref().is_some_and(|node| nodes::if_down(node, context).is_some());
    let (lost, others): (Vec<&Record>, Vec<&Record>) = pods.partition(is_on_lost_node);
    let diagnosed = others.into_iter().take(DIAGNOSED_MAX).chain(lost.into_iter().take(1));
    let troubles = diagnosed.filter_map(|pod| trouble(pod, start_ms, context)).filter(|one| counts(one.fault.reason));
    troubles.min_by_key(|one| (one.standing == Standing::OnlySymptom, !one.roots.is_empty()))
}

/// The first pod that is ready now, but keeps failing.
pub(super) fn relapsing<'a>(mut pods: impl Iterator<Item = &'a Record>, context: &Context) -> Option<Trouble> {
    pods.find_map(|record| {
        let fault = pod::relapse(record.view(), || events::of(record, context.view), context.now)?;
        Some(Trouble::of(record, fault, context))
    })
}

/// The first pod that has crashed, and has not become ready again.
pub(super) fn recovering<'a>(pods: impl Iterator<Item = &'a Record>, context: &Context) -> Option<Trouble> {
    pods.take(DIAGNOSED_MAX).find_map(|record| {
        let fault = pod::last_crash(record.view(), &events::of(record, context.view))?;
        Some(Trouble::of(record, fault, context))
    })
}

/// The command that prints what the pods of a workload have written.
pub(super) fn logs(workload: &Key) -> String {
    let kind = registry::must(workload.kind).singular;
    format!("`balsa logs {kind}/{} -n {} --since 24h`", workload.name, workload.namespace)
}

impl Trouble {
    fn of(record: &Record, fault: Fault, context: &Context) -> Trouble {
        let roots = roots(record, fault.reason, context);
        Trouble { pod: record.key.clone(), fault, roots, standing: Standing::Independent }
    }

    pub(super) fn of_failed(record: &Record, context: &Context) -> Option<Trouble> {
        let Diagnosis::Faulty(fault) = pod::diagnose(record.view(), &events::of(record, context.view)) else {
            return None;
        };
        Some(Trouble::of(record, fault, context))
    }

    fn remedy(&self, workload: &Key) -> String {
        let namespace = &workload.namespace;
        match self.fault.reason {
            Reason::OutOfMemory => {
                format!("Raise its memory limit. `balsa top -n {namespace} --since 24h` shows what it has used.")
            }
            Reason::CrashLoop | Reason::KeepsCrashing | Reason::NotReady | Reason::PodFailed => {
                format!("Read its output with {}.", logs(workload))
            }
            Reason::ImagePullFailed => "Check the image's name and tag, and the pod's `imagePullSecrets`.".into(),
            Reason::Unschedulable => format!("Run `balsa explain pod {} -n {namespace}`.", self.pod.name),
            _ => format!("Run {}.", describe(&self.pod)),
        }
    }

    /// The workload's problem, with this pod's fault as its cause.
    pub(super) fn finding(self, workload: &Key, predicate: &str) -> Finding {
        let topic = registry::must(workload.kind).singular;
        let mut finding =
            Finding::about(topic, workload, self.fault.reason.as_str(), predicate).remedy(self.remedy(workload));
        if self.pod != *workload {
            finding.evidence.push(self.pod);
        }
        Finding { standing: self.standing, ..finding.cause(self.fault.text).explained_by(self.roots) }
    }
}
