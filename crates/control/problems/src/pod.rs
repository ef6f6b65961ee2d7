//! Why a pod does not work. The leader, `balsa deploy`, `balsa import` and the dashboard all use these rules.

use crate::events;
use crate::finding::{HOUR_MS, MINUTE_MS};
use objects::Timestamp;
use objects::compose::{DEPENDS_ON, Dependency, UNKEPT_VOLUME};
use objects::node_failure::NODE_NOT_READY;
use objects::views::{ContainerStateTerminated, ContainerStatus, Event, Pod, PodPhase};

/// A container that has run for less has not come up.
const STABLE_MS: i64 = 30_000;
/// Crashes that are further apart than this, on average, are separate accidents.
const RECURRENCE_MAX_MS: i64 = 8 * HOUR_MS;
/// These warnings do not keep a scheduled pod from starting.
const HARMLESS: [&str; 7] = [
    "DependencyNotFound",
    "FailedScheduling",
    "FailedToRetrieveImagePullSecret",
    "NetworkPolicyNotEnforced",
    "Throttled",
    "Unhealthy",
    UNKEPT_VOLUME,
];

#[derive(Clone, Debug, PartialEq)]
pub enum Diagnosis {
    /// It is ready, or has succeeded completely or in part.
    Healthy,
    /// A scheduling gate holds it, for these workloads or for another reason.
    Gated(Vec<Dependency>),
    /// Nothing has gone wrong yet.
    Starting {
        /// The start of its youngest container, once all have started.
        running_since: Option<Timestamp>,
        /// The last failure of a probe, or an empty string.
        probe: String,
    },
    Faulty(Fault),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    pub reason: Reason,
    /// Empty if the fault is not that of one container.
    pub container: String,
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    NodeNotReady,
    Evicted,
    PodFailed,
    CrashLoop,
    OutOfMemory,
    KeepsCrashing,
    ImagePullFailed,
    ContainerNotStarted,
    Unschedulable,
    PodNotStarted,
    NotReady,
}

impl Reason {
    pub fn as_str(self) -> &'static str {
        match self {
            Reason::NodeNotReady => "NodeNotReady",
            Reason::Evicted => "Evicted",
            Reason::PodFailed => "PodFailed",
            Reason::CrashLoop => "CrashLoop",
            Reason::OutOfMemory => "OutOfMemory",
            Reason::KeepsCrashing => "KeepsCrashing",
            Reason::ImagePullFailed => "ImagePullFailed",
            Reason::ContainerNotStarted => "ContainerNotStarted",
            Reason::Unschedulable => "Unschedulable",
            Reason::PodNotStarted => "PodNotStarted",
            Reason::NotReady => "NotReady",
        }
    }
}

/// Whether a workload's problem with this reason is repaired once all its pods are ready and none has a `relapse`.
pub fn is_repaired_by_ready_pods(reason: &str) -> bool {
    use Reason::*;
    let all = [CrashLoop, OutOfMemory, ImagePullFailed, ContainerNotStarted, Unschedulable, PodNotStarted, NotReady];
    all.iter().any(|one| one.as_str() == reason)
}

impl Fault {
    pub(crate) fn of_pod(reason: Reason, text: impl Into<String>) -> Fault {
        Fault { reason, container: String::new(), text: text.into() }
    }
}

impl Diagnosis {
    /// `None` if nothing is known to be wrong.
    pub fn cause(self) -> Option<String> {
        match self {
            Diagnosis::Gated(all) if !all.is_empty() => {
                Some(format!("it waits for {}", Vec::from_iter(all.into_iter().map(|one| one.name)).join(", ")))
            }
            Diagnosis::Faulty(fault) => Some(fault.text),
            Diagnosis::Starting { probe, .. } if !probe.is_empty() => Some(probe),
            _ => None,
        }
    }
}

pub(crate) fn statuses(pod: Pod<'_>) -> impl Iterator<Item = ContainerStatus<'_>> {
    pod.status().init_container_statuses().iter().chain(pod.status().container_statuses())
}

/// A container that was lost with its host has no exit of its own.
fn is_known(exit: &ContainerStateTerminated) -> bool {
    exit.exit_code().is_some() && exit.reason() != "Unknown"
}

/// A termination message is the program's own output, so the text leaves it out.
fn of_exit(container: &str, exit: ContainerStateTerminated, events: &[Event]) -> Fault {
    let exited = format!("{container} exited with {}", exit.exit_code().unwrap_or_default());
    let mut fault = match exit.reason() {
        "StartError" => {
            Fault::of_pod(Reason::ContainerNotStarted, format!("its command cannot start: {}", exit.message()))
        }
        "OOMKilled" => Fault::of_pod(Reason::OutOfMemory, exited + ", because it exceeded its memory limit"),
        _ => Fault::of_pod(Reason::CrashLoop, exited),
    };
    if let Some(probe) = fatal_probe(container, exit, events) {
        fault.text = format!("{}, after this: {probe}", fault.text);
    }
    Fault { container: container.into(), ..fault }
}

/// The message of the last failed probe since that time.
fn failed_probe<'a>(events: &[Event<'a>], since: Option<Timestamp>) -> Option<&'a str> {
    let last = events.iter().rfind(|event| event.reason() == "Unhealthy" && events::time(**event) >= since)?;
    Some(last.message())
}

/// The failure of a liveness or startup probe, if the worker has stopped that run because of it.
fn fatal_probe<'a>(container: &str, exit: ContainerStateTerminated, events: &[Event<'a>]) -> Option<&'a str> {
    let prefix = format!("Container {container} failed ");
    let is_kill = |event: &&Event| event.reason() == "Killing" && event.message().starts_with(&prefix);
    let kill = events.iter().filter(is_kill).rfind(|event| events::time(**event) >= exit.started_at())?;
    let fatal = Vec::from_iter(events.iter().copied().filter(|event| !event.message().starts_with("Readiness")));
    Some(failed_probe(&fatal, exit.started_at()).unwrap_or(kill.message()))
}

fn of_container(status: ContainerStatus, events: &[Event]) -> Option<Fault> {
    let waiting = status.state().waiting();
    let current = status.state().terminated();
    let last = status.last_state().terminated();
    let exit = match waiting.reason() {
        "" if current.is_set() => current.present().filter(|exit| exit.exit_code() != Some(0)),
        // The first restart can be an ordinary start, for example after a reboot.
        "" if status.state().running().is_set() && status.restart_count() < Some(2) => None,
        "" | "CrashLoopBackOff" => last.present(),
        "ContainerCreating" | "PodInitializing" => None,
        _ if last.reason() == "StartError" => last.present(),
        other => {
            let reason = if other.contains("Image") { Reason::ImagePullFailed } else { Reason::ContainerNotStarted };
            return Some(Fault {
                reason,
                container: status.name().into(),
                text: format!("{other}: {}", waiting.message()),
            });
        }
    };
    Some(of_exit(status.name(), exit.filter(is_known)?, events))
}

fn dependencies(pod: Pod) -> Vec<Dependency> {
    let is_ours = pod.spec().scheduling_gates().iter().any(|gate| gate.name() == DEPENDS_ON);
    match pod.annotation(DEPENDS_ON) {
        Some(text) if is_ours => serde_json::from_str(text).unwrap_or_default(),
        _ => Vec::new(),
    }
}

/// All containers run, and one is not ready.
fn of_running(pod: Pod, started: Option<Timestamp>, events: &[Event]) -> Diagnosis {
    let has_completed = |one: ContainerStatus| one.state().terminated().exit_code() == Some(0);
    if pod.status().container_statuses().iter().any(has_completed) && pod.spec().restart_policy().as_str() != "Always" {
        return Diagnosis::Healthy;
    }
    let ready = pod.status().conditions().find("Ready");
    let was_ready = ready.last_transition_time().zip(started).is_some_and(|(lost, start)| lost > start.plus_secs(1));
    let probe = failed_probe(events, started);
    if was_ready {
        return Diagnosis::Faulty(Fault::of_pod(Reason::NotReady, probe.unwrap_or(ready.message())));
    }
    Diagnosis::Starting { running_since: started, probe: probe.unwrap_or_default().into() }
}

/// `events` are those of the pod, the oldest first. One counts only if it is newer than the state that it would explain.
pub fn diagnose(pod: Pod, events: &[Event]) -> Diagnosis {
    let status = pod.status();
    let conditions = status.conditions();
    let faulty = |reason, text: &str| Diagnosis::Faulty(Fault::of_pod(reason, text));
    if status.phase() == PodPhase::Succeeded || conditions.is_true("Ready") {
        return Diagnosis::Healthy;
    }
    if !pod.spec().scheduling_gates().is_empty() {
        return Diagnosis::Gated(dependencies(pod));
    }
    let has_failed = status.phase() == PodPhase::Failed;
    if has_failed && !status.message().is_empty() {
        return faulty(
            if status.reason() == "Evicted" { Reason::Evicted } else { Reason::PodFailed },
            status.message(),
        );
    }
    if !has_failed && conditions.find("Ready").reason() == NODE_NOT_READY {
        return faulty(Reason::NodeNotReady, &format!("its node {} is not ready", pod.spec().node_name()));
    }
    let mut unready = statuses(pod).filter(|one| one.ready() != Some(true));
    if let Some(fault) = unready.find_map(|one| of_container(one, events)) {
        return Diagnosis::Faulty(fault);
    }
    if has_failed {
        return faulty(Reason::PodFailed, "the pod has failed");
    }
    if conditions.is_false("PodScheduled") {
        return faulty(Reason::Unschedulable, conditions.find("PodScheduled").message());
    }
    let started = statuses(pod).filter_map(|one| one.state().running().started_at()).max();
    let containers = status.container_statuses();
    if !containers.is_empty() && containers.iter().all(|one| !one.state().waiting().is_set()) {
        return of_running(pod, started, events);
    }
    let last = events.iter().rfind(|event| !HARMLESS.contains(&event.reason()));
    match last.filter(|event| events::is_warning(event) && events::time(**event) >= started) {
        Some(warning) => faulty(Reason::PodNotStarted, warning.message()),
        None => Diagnosis::Starting { running_since: None, probe: String::new() },
    }
}

/// A signal is usually that of a shutdown.
fn is_error(exit: ContainerStateTerminated) -> bool {
    ![Some(0), Some(137), Some(143)].contains(&exit.exit_code())
}

/// The crash of a container that runs again, but is not ready yet.
pub(crate) fn last_crash(pod: Pod, events: &[Event]) -> Option<Fault> {
    statuses(pod).filter(|one| one.ready() != Some(true) && one.state().running().is_set()).find_map(|status| {
        let exit = status.last_state().terminated().present().filter(is_known)?;
        let fault = of_exit(status.name(), exit, events);
        let is_of_probe = fatal_probe(status.name(), exit, events).is_some();
        (fault.reason == Reason::OutOfMemory || is_error(exit) || is_of_probe).then_some(fault)
    })
}

fn relapse_of(status: ContainerStatus, events: &[Event], created: Timestamp, now: Timestamp) -> Option<Fault> {
    let n_restarts = status.restart_count().filter(|n| *n >= 2)?;
    let exit = status.last_state().terminated().present().filter(is_known)?;
    let ran_ms = exit.finished_at()?.since_ms(exit.started_at()?);
    let running_ms = now.since_ms(status.state().running().started_at()?);
    let fault = of_exit(status.name(), exit, events);
    if ran_ms < STABLE_MS {
        return (running_ms < ran_ms + 5_000).then_some(fault);
    }
    let is_of_memory = fault.reason == Reason::OutOfMemory;
    let is_of_probe = fatal_probe(status.name(), exit, events).is_some();
    let is_crash = is_of_memory || is_of_probe || (n_restarts >= 3 && is_error(exit));
    let is_frequent = now.since_ms(created) / n_restarts < RECURRENCE_MAX_MS;
    let is_recent = running_ms < ran_ms.saturating_mul(3).clamp(5 * MINUTE_MS, 24 * HOUR_MS);
    let reason = if is_of_memory { Reason::OutOfMemory } else { Reason::KeepsCrashing };
    (is_crash && is_frequent && is_recent).then_some(Fault { reason, ..fault })
}

/// The fault of a container that runs now, but has failed repeatedly, and has not yet outlasted its last run.
/// Few pods have restarted, so `events` is called only for those.
pub fn relapse<'a>(pod: Pod, events: impl FnOnce() -> Vec<Event<'a>>, now: Timestamp) -> Option<Fault> {
    let has_restarted = statuses(pod).any(|one| one.restart_count() >= Some(2));
    if !has_restarted {
        return None;
    }
    let created = pod.metadata().creation_timestamp()?;
    let events = events();
    statuses(pod).find_map(|status| relapse_of(status, &events, created, now))
}
