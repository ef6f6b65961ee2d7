//! A worker's brain: what a pod should be, what was observed of it, and the time; out come actions,
//! the status to report and when to look again.
//!
//! Pure. The states and who may move what stand in docs/internals/pod-life.md.

mod admission;
pub mod boot;
mod ending;
pub mod full_disk;
mod hooks;
pub mod image_grants;
mod images;
pub mod pressure;
mod probes;
pub mod resize;
mod restart_policy;
pub mod shutdown;
mod status;
#[cfg(test)]
mod tests;

pub use admission::{Node, Rejection, admit, holds_its_place, is_admitted, seal};
pub use ending::{DETACH_MAX_MS, detached};
pub use hooks::{HookKind, hook, hooked};
pub use images::{Collection, Disk, ImageMemory, StoredImage, Thresholds, collect};
pub use probes::{Answer, ProbeKind, ProbeState, answered};
pub use status::MESSAGE_MAX;

use objects::kinds::pod::is_sidecar;
use objects::views::{ContainerStatus, Pod, RestartPolicy};
use objects::{Quantity, Timestamp, Value, ValueExt};
use std::collections::{BTreeMap, BTreeSet};
use stdx::Backoff;

/// Kubernetes' restart and pull back-off: 10 s doubling to 5 min, forgiven after 10 min of running.
pub const BACKOFF: Backoff = Backoff::new(10_000, 300_000);
const FORGIVEN_AFTER_MS: i64 = 600_000;

/// One attempt at a container, as the runtime tells of it.
#[derive(Clone, Debug, PartialEq)]
pub struct Observed {
    pub name: String,
    pub attempt: u32,
    pub id: String,
    pub image: String,
    /// What the image's name stood for: a digest. Empty where a name is all an image is.
    pub image_id: String,
    pub state: State,
}

#[derive(Clone, Debug, PartialEq)]
pub enum State {
    Created,
    Running {
        started: Timestamp,
    },
    Exited {
        started: Timestamp,
        finished: Timestamp,
        code: i32,
        reason: String,
        /// Its last words, or why it could not be started; empty when there are none.
        message: String,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub struct Sandbox {
    pub id: String,
    pub attempt: u32,
    pub ready: bool,
    pub ips: Vec<String>,
}

/// What the runtime has of one pod.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct World {
    /// The newest sandbox.
    pub sandbox: Option<Sandbox>,
    /// Every attempt still known, in any order.
    pub containers: Vec<Observed>,
}

impl World {
    /// The newest attempt at a container.
    pub fn latest(&self, name: &str) -> Option<&Observed> {
        self.containers.iter().filter(|c| c.name == name).max_by_key(|c| c.attempt)
    }

    fn has_ready_sandbox(&self) -> bool {
        self.sandbox.as_ref().is_some_and(|sandbox| sandbox.ready)
    }

    fn previous(&self, name: &str, attempt: u32) -> Option<&Observed> {
        self.containers.iter().filter(|c| c.name == name && c.attempt < attempt).max_by_key(|c| c.attempt)
    }
}

/// Why a container could not be started; kept until the next try.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    /// `ErrImagePull`, `CreateContainerConfigError`, `RunContainerError`, …
    pub reason: String,
    pub message: String,
    pub n_failures: u32,
    pub at: Timestamp,
}

/// What the brain remembers of a pod between steps. Lost at a restart of the worker, and rebuilt.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    /// By container name.
    pub failures: BTreeMap<String, Failure>,
    /// By container id and kind.
    pub probes: BTreeMap<(String, ProbeKind), ProbeState>,
    /// By container name: attempts up to here are forgiven.
    forgiven: BTreeMap<String, u32>,
    /// By container id and kind.
    hooks: BTreeMap<(String, HookKind), hooks::HookState>,
    /// Containers that are being let go of, by id: until when they have time.
    ending: BTreeMap<String, Timestamp>,
    /// Containers that were stopped because of a failure, by ID, and since when. An exit code of 0 does not mean that
    /// their work is done. The caller stores this, for `Memory::resumed`.
    pub interrupted: BTreeMap<String, Timestamp>,
    /// The IDs of the attempts from before a restart of all containers.
    superseded: BTreeSet<String>,
    started: Option<Timestamp>,
    /// When the grace of a pod that is deleted is over.
    leaves: Option<Timestamp>,
    /// Why the pod must end, when it took more than it was given.
    evicted: Option<String>,
    /// The eviction is due to the state of the node, and not to the pod's own limits.
    is_disrupted: bool,
    /// A container was still running at `activeDeadlineSeconds`.
    overran: bool,
    /// By container name: what people were told last of its being backed off, and which time it was.
    told_back_off: BTreeMap<String, (String, u32)>,
    /// Whether a Service selects the pod. The caller sets it before each step.
    pub is_selected: bool,
    detach: ending::Detach,
    /// The sandbox that is known to hold no address any more.
    released: Option<String>,
    /// The caller sets this and the next two fields before each step.
    pub halt: Option<shutdown::Halt>,
    pub support: Support,
    pub resize_pending: Option<resize::Pending>,
    sizes: resize::Sizes,
}

impl Memory {
    pub fn resumed(interrupted: BTreeMap<String, Timestamp>) -> Memory {
        Memory { interrupted, ..Memory::default() }
    }
}

/// What the container runtime can do for a pod.
#[derive(Clone, Copy, Debug, Default)]
pub struct Support {
    /// It has cgroups and mounts, which the status then describes.
    pub resizing: bool,
    pub recursive_read_only: bool,
}

impl Support {
    /// Whether the mounts below a read-only volume mount are read-only too.
    pub fn is_recursive(self, mount: &Value) -> bool {
        match mount.text("recursiveReadOnly") {
            "Enabled" => true,
            "IfPossible" => self.recursive_read_only,
            _ => false,
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    StartSandbox {
        attempt: u32,
    },
    /// Ends the sandbox and everything in it, and forgets its containers.
    RemoveSandbox {
        id: String,
    },
    /// Frees what a finished pod holds, keeping its containers for their logs.
    StopSandbox {
        id: String,
    },
    /// Gets the image as the pull policy says, then creates and starts the container.
    StartContainer {
        name: String,
        attempt: u32,
    },
    StopContainer {
        id: String,
        name: String,
        grace_s: i64,
    },
    /// Gives the pod's cgroup and these running containers, by name, their size in the spec. Then call `resize::resized`.
    Resize {
        containers: Vec<String>,
    },
    /// Waits until no worker sends new connections to the pod, and then calls `detached`.
    Detach,
    RemoveContainer {
        id: String,
    },
    Probe {
        container: String,
        id: String,
        kind: ProbeKind,
    },
    /// Runs a lifecycle hook beside the pod's life, for at most so many seconds.
    Hook {
        container: String,
        id: String,
        kind: HookKind,
        within_s: i64,
    },
}

/// Something to tell people: an Event's type, reason and message, and the container it is about.
#[derive(Clone, Debug, PartialEq)]
pub struct Note {
    pub ty: &'static str,
    pub reason: &'static str,
    pub message: String,
    pub container: String,
}

#[derive(Clone, Debug, Default)]
pub struct Step {
    pub actions: Vec<Action>,
    /// The whole PodStatus.
    pub status: Value,
    /// Every process has ended and everything is removed: the pod may go.
    pub stopped: bool,
    pub wake: Option<Timestamp>,
    pub notes: Vec<Note>,
}

impl Step {
    fn wake_at(&mut self, at: Timestamp) {
        self.wake = Some(self.wake.map_or(at, |sooner| sooner.min(at)));
    }
}

/// The containers of a pod, each with whether it is an init container.
fn containers(pod: &Value) -> impl Iterator<Item = (&Value, bool)> {
    let inits = pod.items("spec.initContainers").iter().map(|container| (container, true));
    inits.chain(pod.items("spec.containers").iter().map(|container| (container, false)))
}

/// Whether a start time was stored by a clock that was far ahead, or before 2020, and that has been corrected since.
fn is_of_wrong_clock(started: Timestamp, now: Timestamp) -> bool {
    const EARLIEST: Timestamp = Timestamp(1_577_836_800_000);
    const AHEAD_MAX_MS: i64 = 6 * 3_600_000;
    now >= EARLIEST && (started < EARLIEST || started.since_ms(now) > AHEAD_MAX_MS)
}

/// Decides. `pod` is as assigned; `removed` when the cluster no longer knows it.
pub fn step(pod: &Value, removed: bool, world: &World, memory: &mut Memory, now: Timestamp, host_ip: &str) -> Step {
    let mut step = Step::default();
    if memory.started.is_none() {
        probes::resume(pod, world, memory);
        ending::resume(Pod::of(pod), memory);
        restart_policy::resume(Pod::of(pod), memory);
        reset_back_off(world, memory);
    }
    let started = memory.started.or_else(|| Timestamp::parse(pod.text("status.startTime"))).unwrap_or(now);
    memory.started = Some(if is_of_wrong_clock(started, now) { now } else { started });
    // Of attempts that are gone nothing is remembered.
    let known = |id: &String| world.containers.iter().any(|container| container.id == *id);
    memory.probes.retain(|(id, _), _| known(id));
    memory.hooks.retain(|(id, _), _| known(id));
    memory.ending.retain(|id, _| known(id));
    memory.sizes.replaced.retain(known);
    memory.superseded.retain(known);
    ending::forget_uninterrupted(world, memory);
    let is_ending =
        |id: &String| world.containers.iter().any(|container| container.id == *id && must_be_stopped(container));
    let deleting = removed || !pod.at("metadata.deletionTimestamp").is_null();
    // A pod whose container was restarted serves again, and must leave its Services again before the next stop.
    if !deleting && !memory.ending.keys().any(is_ending) {
        memory.detach = ending::Detach::NotAsked;
    }
    let phase_was = pod.text("status.phase");
    let terminal = ["Succeeded", "Failed"].contains(&phase_was);
    if memory.halt == Some(shutdown::Halt::Waiting) {
        // Also a deletion waits, because the masters evict all pods of a node that is not ready.
    } else if deleting {
        if let Some(shutdown::Halt::Until(until)) = memory.halt {
            memory.leaves = Some(memory.leaves.map_or(until, |known| known.min(until)));
        }
        stop(pod, removed, world, memory, now, &mut step);
    } else if let Some(shutdown::Halt::Until(until)) = memory.halt {
        shutdown::stop(Pod::of(pod), world, until, memory, now, &mut step);
    } else if terminal {
        rest(pod, world, memory, now, &mut step);
    } else if memory.evicted.is_some() {
        // It is not asked to end in its own time: it goes on taking meanwhile.
        stop_all(pod, world, 1, memory, now, &mut step);
    } else if past_deadline(pod, memory, now, &mut step) {
        memory.overran |= world.containers.iter().any(must_be_stopped);
        stop_all(pod, world, grace(pod), memory, now, &mut step);
    } else {
        run(pod, world, memory, now, &mut step);
        run_ephemeral(pod, world, memory, now, &mut step);
    }
    step.status = status::status(pod, world, memory, now, host_ip);
    let has_finished = ["Succeeded", "Failed"].contains(&step.status.text("phase"));
    if !deleting && has_finished && memory.halt.is_none() && step.actions.is_empty() {
        rest(pod, world, memory, now, &mut step);
    }
    step
}

fn grace(pod: &Value) -> i64 {
    pod.at("spec.terminationGracePeriodSeconds").as_i64().unwrap_or(30).max(0)
}

fn is_running(container: &Observed) -> bool {
    matches!(container.state, State::Running { .. } | State::Created)
}

/// One that was created and never started has nothing to stop, and goes with its sandbox.
fn must_be_stopped(container: &Observed) -> bool {
    matches!(container.state, State::Running { .. })
}

fn stop_all(pod: &Value, world: &World, grace_s: i64, memory: &mut Memory, now: Timestamp, step: &mut Step) {
    let is_overdue = memory.leaves.is_some_and(|leaves| leaves <= now);
    for running in ending::next_to_stop(Pod::of(pod), world, is_overdue) {
        let container = containers(pod).map(|(container, _)| container).find(|c| c.text("name") == running.name);
        let message = format!("Stopping container {}", running.name);
        hooks::end(container.unwrap_or(&Value::Null), running, (grace_s, message), memory, now, step);
    }
}

/// The way out: stop what runs, remove what is left, then say so.
fn stop(pod: &Value, removed: bool, world: &World, memory: &mut Memory, now: Timestamp, step: &mut Step) {
    let own = pod.at("metadata.deletionGracePeriodSeconds").as_i64().filter(|_| !removed);
    // By this machine's clock alone: the one that wrote `deletionTimestamp` may be behind by more than the whole grace.
    let leaves = now.plus_secs(own.unwrap_or(grace(pod)));
    let leaves = memory.leaves.map_or(leaves, |known| known.min(leaves));
    memory.leaves = Some(leaves);
    let left = (leaves.since_ms(now) + 999) / 1000;
    if world.containers.iter().any(must_be_stopped) {
        stop_all(pod, world, left.max(1), memory, now, step);
        probes::run_while_terminating(pod, world, memory, now, step);
        if now < leaves && pod.items("spec.initContainers").iter().any(is_sidecar) {
            step.wake_at(leaves);
        }
    } else if let Some(sandbox) = &world.sandbox {
        step.actions.push(Action::RemoveSandbox { id: sandbox.id.clone() });
    } else {
        step.stopped = true;
    }
}

/// A finished pod keeps its containers (for logs) and nothing else.
fn rest(pod: &Value, world: &World, memory: &mut Memory, now: Timestamp, step: &mut Step) {
    // An evicted pod gives its disk space back, once the final state of its containers is in its status.
    if pod.text("status.reason") == "Evicted" && !world.containers.iter().any(must_be_stopped) {
        return step
            .actions
            .extend(world.sandbox.iter().map(|sandbox| Action::RemoveSandbox { id: sandbox.id.clone() }));
    }
    // A sandbox that died, as in a reboot, keeps its address until it is stopped.
    let is_held = |sandbox: &&Sandbox| sandbox.ready || memory.released.as_ref() != Some(&sandbox.id);
    if let Some(sandbox) = world.sandbox.as_ref().filter(is_held) {
        if world.containers.iter().any(must_be_stopped) {
            let left = if pod.text("status.reason") == "Evicted" { 1 } else { grace(pod) };
            stop_all(pod, world, left, memory, now, step);
        } else {
            memory.released = Some(sandbox.id.clone());
            step.actions.push(Action::StopSandbox { id: sandbox.id.clone() });
        }
    }
}

fn past_deadline(pod: &Value, memory: &Memory, now: Timestamp, step: &mut Step) -> bool {
    let (Some(seconds), Some(started)) = (pod.at("spec.activeDeadlineSeconds").as_i64(), memory.started) else {
        return false;
    };
    let deadline = started.plus_secs(seconds);
    if now < deadline {
        step.wake_at(deadline);
    }
    now >= deadline
}

/// Takes in how much of the disk the pod's volumes take, in bytes by name. A pod whose `emptyDir` outgrew
/// its limit is evicted; the note says so.
///
/// Rule: kubernetes.io/docs/concepts/storage/volumes, "emptyDir".
pub fn measured(pod: &Value, usage: &BTreeMap<String, i64>, memory: &mut Memory) -> Option<Note> {
    if memory.evicted.is_some() || ["Succeeded", "Failed"].contains(&pod.text("status.phase")) {
        return None;
    }
    let message = pod.items("spec.volumes").iter().find_map(|volume| {
        let text = volume.text("emptyDir.sizeLimit");
        let limit = Quantity::parse(text).map(Quantity::value).filter(|limit| *limit > 0)?;
        let name = volume.text("name");
        let over = usage.get(name).is_some_and(|bytes| *bytes > limit);
        over.then(|| format!("Usage of EmptyDir volume {name:?} exceeds the limit {text:?}. "))
    })?;
    memory.evicted = Some(message.clone());
    Some(Note { ty: "Warning", reason: "Evicted", message, container: String::new() })
}

/// Ends a pod for good. `is_disruption` is true if the cause is pressure on the node.
pub fn evict(message: &str, is_disruption: bool, memory: &mut Memory) {
    if memory.evicted.is_none() {
        (memory.evicted, memory.is_disrupted) = (Some(message.into()), is_disruption);
    }
}

/// Keeps a live pod as it should be.
fn run(pod: &Value, world: &World, memory: &mut Memory, now: Timestamp, step: &mut Step) {
    match &world.sandbox {
        Some(sandbox) if sandbox.ready => {}
        Some(_) if world.containers.iter().any(must_be_stopped) => {
            // The sandbox died under its containers. They stop gracefully, and start over in a new one.
            let is_interrupted = |one: &&Observed| must_be_stopped(one) && ending::must_rerun(Pod::of(pod), &one.name);
            for running in world.containers.iter().filter(is_interrupted) {
                memory.interrupted.entry(running.id.clone()).or_insert(now);
            }
            return stop_all(pod, world, grace(pod), memory, now, step);
        }
        Some(lost) => {
            if may_still_run(pod, world, memory) {
                step.actions.push(Action::RemoveSandbox { id: lost.id.clone() });
            }
            return;
        }
        // Everything ran, ended or got lost, and nothing runs twice.
        None if containers(pod).all(|(container, is_init)| {
            (is_init && is_sidecar(container)) || first_attempt(pod, container.text("name")).is_none()
        }) =>
        {
            return;
        }
        None => {
            match memory.failures.get("") {
                Some(failure) if is_backed_off(failure, now) => step.wake_at(retry_at(failure)),
                _ => {
                    memory.sizes.starts_sandbox(pod);
                    step.actions.push(Action::StartSandbox { attempt: next_sandbox(pod) });
                }
            }
            return;
        }
    }
    resize::run(pod, world, memory, now, step);
    note_changed_images(pod, world, memory);
    if restart_policy::stop_superseded(Pod::of(pod), world, memory, now, step) {
        return;
    }
    let mut inits_done = true;
    // A container whose postStart hook is not done holds up those that have yet to start.
    let mut held = false;
    for (container, is_init) in containers(pod) {
        let name = container.text("name");
        if !is_init && !inits_done {
            break;
        }
        let latest = world.latest(name);
        if is_init && is_sidecar(container) {
            // Once the next container has started, a sidecar that restarts holds nothing up.
            let later = containers(pod).skip_while(|(other, _)| other.text("name") != name).skip(1);
            let mut attempts = later.filter_map(|(other, _)| world.latest(other.text("name")));
            let is_passed = attempts.any(|attempt| !memory.superseded.contains(&attempt.id));
            if !run_sidecar(pod, container, latest, memory, now, step) && !is_passed {
                break;
            }
            continue;
        }
        match latest {
            Some(running @ Observed { state: State::Running { .. }, .. }) => {
                // What has begun to end goes on ending, also when its image is taken back meanwhile.
                let ends = is_outdated(running, memory);
                if !is_init && ends {
                    let message = format!("Container {name} definition changed, will be restarted");
                    hooks::end(container, running, (grace(pod), message), memory, now, step);
                } else if !is_init {
                    match hooks::begin(pod, container, running, grace(pod), memory, now, step) {
                        true => probes::run(container, running, grace(pod), memory, now, step),
                        false => held = true,
                    }
                } else {
                    inits_done = false;
                }
            }
            _ if held => {}
            // Made and not started: the worker ended in between. The runtime goes on with this attempt.
            Some(created @ Observed { state: State::Created, .. }) => {
                inits_done &= !is_init;
                start(container, created.attempt, memory, now, step);
            }
            Some(Observed { state: State::Exited { code: 0, .. }, id, .. })
                if is_init && !memory.superseded.contains(id) => {}
            Some(ended) if memory.sizes.replaced.contains(&ended.id) => {
                start(container, ended.attempt + 1, memory, now, step);
            }
            Some(ended @ Observed { state: State::Exited { started, finished, .. }, .. }) => {
                inits_done &= !is_init;
                if restarts(pod, is_init, ended, memory) {
                    if finished.since_ms(*started) > FORGIVEN_AFTER_MS {
                        memory.forgiven.insert(name.into(), ended.attempt);
                    }
                    restart(pod, container, ended, *finished, memory, now, step);
                }
            }
            None => {
                let attempt = first_attempt(pod, name);
                // What an earlier sandbox saw done, and must not run twice, holds nobody up.
                inits_done &= !is_init || (attempt.is_none() && has_succeeded(pod, name));
                if let Some(attempt) = attempt {
                    // Those before went with the machine, once in this worker's life: they are no failures of its
                    // own, for which it would be backed off. The kubelet's back-off starts anew with it, too.
                    memory.forgiven.entry(name.into()).or_insert(attempt);
                    start(container, attempt, memory, now, step);
                }
            }
        }
        // A container that is just being started has its hook still before it.
        held |= starts(name, step) && !hook(container, HookKind::PostStart).is_null();
        // Init containers run one after the other.
        if is_init && !inits_done {
            break;
        }
    }
    sweep(world, step);
}

/// A container that is stopped for a new image starts again at once, whatever the restart policy.
fn note_changed_images(pod: &Value, world: &World, memory: &mut Memory) {
    for (container, _) in containers(pod).filter(|(container, is_init)| !is_init || is_sidecar(container)) {
        let Some(latest) = world.latest(container.text("name")) else { continue };
        if latest.image.is_empty() || latest.image == container.text("image") {
            continue;
        }
        // The status outlasts a restart of the worker between the stop and the start.
        let is_unfinished = |old: &Value| old.text("containerID") == latest.id && old.at("state.terminated").is_null();
        let is_replaced = match latest.state {
            State::Running { .. } => true,
            State::Exited { .. } => status::old_status(pod, &latest.name).is_some_and(is_unfinished),
            State::Created => false,
        };
        if is_replaced {
            memory.sizes.replaced.insert(latest.id.clone());
        }
    }
}

/// Whether a running attempt must be replaced.
fn is_outdated(running: &Observed, memory: &Memory) -> bool {
    memory.ending.contains_key(&running.id) || memory.sizes.replaced.contains(&running.id)
}

/// An ephemeral container starts at once, even before the init containers have finished, and runs only once.
fn run_ephemeral(pod: &Value, world: &World, memory: &mut Memory, now: Timestamp, step: &mut Step) {
    for container in pod
        .items("spec.ephemeralContainers")
        .iter()
        .filter(|_| world.sandbox.as_ref().is_some_and(|sandbox| sandbox.ready))
    {
        let name = container.text("name");
        let has_run = status::old_status(pod, name).is_some_and(|old| !old.text("containerID").is_empty());
        if world.latest(name).map_or(!has_run, |latest| latest.state == State::Created) {
            start(container, 0, memory, now, step);
        }
    }
}

/// Keeps a sidecar running, whatever the pod's restart policy. Returns whether it has started up.
fn run_sidecar(
    pod: &Value,
    container: &Value,
    latest: Option<&Observed>,
    memory: &mut Memory,
    now: Timestamp,
    step: &mut Step,
) -> bool {
    let name = container.text("name");
    let Some(latest) = latest else {
        let attempt = first_attempt(pod, name).unwrap_or(0);
        memory.forgiven.entry(name.into()).or_insert(attempt);
        start(container, attempt, memory, now, step);
        return false;
    };
    match latest.state {
        State::Created => start(container, latest.attempt, memory, now, step),
        State::Exited { .. } if memory.sizes.replaced.contains(&latest.id) => {
            start(container, latest.attempt + 1, memory, now, step);
        }
        State::Exited { started, finished, .. } => {
            if finished.since_ms(started) > FORGIVEN_AFTER_MS {
                memory.forgiven.insert(name.into(), latest.attempt);
            }
            restart(pod, container, latest, finished, memory, now, step);
        }
        State::Running { .. } if is_outdated(latest, memory) => {
            let message = format!("Container {name} definition changed, will be restarted");
            hooks::end(container, latest, (grace(pod), message), memory, now, step);
        }
        State::Running { .. } => {
            if hooks::begin(pod, container, latest, grace(pod), memory, now, step) {
                probes::run(container, latest, grace(pod), memory, now, step);
                return probes::is_started(container, &latest.id, memory);
            }
        }
    }
    false
}

/// Whether a step starts a container.
fn starts(name: &str, step: &Step) -> bool {
    step.actions.iter().any(|action| matches!(action, Action::StartContainer { name: starts, .. } if starts == name))
}

fn next_sandbox(pod: &Value) -> u32 {
    let restarts = containers(pod).filter_map(|(c, _)| status::old_status(pod, c.text("name")));
    restarts.filter_map(|old| old.at("restartCount").as_u64()).max().map_or(0, |n| n as u32 + 1)
}

/// The attempt with which a container starts here: the first, or the one past what the cluster
/// remembers of it. `None` when it ran and vanished, and no policy lets it run again.
fn first_attempt(pod: &Value, name: &str) -> Option<u32> {
    let ran = status::old_status(pod, name).filter(|old| !old.text("containerID").is_empty());
    let is_init = pod.items("spec.initContainers").iter().any(|container| container.text("name") == name);
    match (ran, restart_policy::of(Pod::of(pod), name)) {
        (Some(old), _) if restart_policy::has_rule_for_lost(Pod::of(pod), ContainerStatus::of(old)) => {
            Some(ContainerStatus::of(old).restart_count().unwrap_or(0) as u32 + 1)
        }
        // A new sandbox needs what the init containers prepare.
        (Some(_), RestartPolicy::Never)
            if !(is_init && has_succeeded(pod, name) && restart_policy::survives_loss(Pod::of(pod))) =>
        {
            None
        }
        (Some(_), RestartPolicy::OnFailure) if !is_init && has_succeeded(pod, name) => None,
        (ran, _) => Some(ran.and_then(|old| old.at("restartCount").as_u64()).map_or(0, |n| n as u32 + 1)),
    }
}

/// Whether the cluster remembers that a container has ended, and well.
fn has_succeeded(pod: &Value, name: &str) -> bool {
    status::old_status(pod, name).is_some_and(|old| old.at("state.terminated.exitCode") == 0)
}

/// Whether a pod whose sandbox is gone has anything left to do.
fn may_still_run(pod: &Value, world: &World, memory: &Memory) -> bool {
    if cannot_initialize(pod, world, memory) {
        return false;
    }
    containers(pod).filter(|(container, is_init)| !is_init || !is_sidecar(container)).any(|(container, is_init)| {
        world
            .latest(container.text("name"))
            .is_none_or(|latest| is_running(latest) || restarts(pod, is_init, latest, memory))
    })
}

/// Whether the loss of the sandbox stopped an init container that may not run again.
fn cannot_initialize(pod: &Value, world: &World, memory: &Memory) -> bool {
    let inits = pod.items("spec.initContainers").iter().filter(|init| !is_sidecar(init));
    let mut attempts = inits.filter_map(|init| world.latest(init.text("name")));
    attempts.any(|attempt| memory.interrupted.contains_key(&attempt.id) && !restarts(pod, true, attempt, memory))
}

fn restarts(pod: &Value, is_init: bool, ended: &Observed, memory: &Memory) -> bool {
    // An attempt that is still being stopped counts as killed.
    let code = if let State::Exited { code, .. } = ended.state { code } else { 137 };
    let has_failed = code != 0 || memory.interrupted.contains_key(&ended.id);
    memory.superseded.contains(&ended.id)
        || restart_policy::applies(Pod::of(pod), &ended.name, is_init, code.into(), has_failed)
}

fn retry_at(failure: &Failure) -> Timestamp {
    // Configuration that is missing may appear any moment: look often. Images are backed off.
    let ms = match failure.reason.as_str() {
        "CreateContainerConfigError" => 2_000,
        "SandboxError" => BACKOFF.delay_ms(failure.n_failures).min(10_000) / 5,
        _ => BACKOFF.delay_ms(failure.n_failures),
    };
    failure.at.plus_ms(ms as i64)
}

/// Not when the clock has been set back since: it may be hours.
fn is_backed_off(failure: &Failure, now: Timestamp) -> bool {
    failure.at <= now && now < retry_at(failure)
}

/// Starts an attempt, or waits until its last failure is long enough ago.
fn start(container: &Value, attempt: u32, memory: &mut Memory, now: Timestamp, step: &mut Step) {
    let name = container.text("name");
    match memory.failures.get(name) {
        Some(failure) if is_backed_off(failure, now) => {
            step.wake_at(retry_at(failure));
            if status::is_image_backed_off(failure) {
                let message = format!("Back-off pulling image {:?}", container.text("image"));
                tell_back_off("Normal", message, name, failure.n_failures, memory, step);
            }
        }
        _ => {
            memory.sizes.starts(container, attempt);
            step.actions.push(Action::StartContainer { name: name.into(), attempt });
        }
    }
}

/// Tells people once that a container is being backed off, `n` saying which time it is.
fn tell_back_off(ty: &'static str, message: String, name: &str, n: u32, memory: &mut Memory, step: &mut Step) {
    let told = Some((message.clone(), n));
    if memory.told_back_off.insert(name.into(), (message.clone(), n)) != told {
        step.notes.push(Note { ty, reason: "BackOff", message, container: name.into() });
    }
}

/// After a restart of the worker, the back-off starts again at its shortest wait. Otherwise it would count every attempt
/// in the pod's life, also those that were forgiven.
fn reset_back_off(world: &World, memory: &mut Memory) {
    for container in &world.containers {
        let forgiven = memory.forgiven.entry(container.name.clone()).or_default();
        *forgiven = container.attempt.saturating_sub(1).max(*forgiven);
    }
}

fn restart(
    pod: &Value,
    container: &Value,
    latest: &Observed,
    finished: Timestamp,
    memory: &mut Memory,
    now: Timestamp,
    step: &mut Step,
) {
    let name = container.text("name");
    let forgiven = memory.forgiven.get(name).copied().unwrap_or(0);
    let due = finished.plus_ms(BACKOFF.delay_ms(latest.attempt.saturating_sub(forgiven)) as i64);
    // Or the clock has been set back.
    if now >= due || now < finished {
        return start(container, latest.attempt + 1, memory, now, step);
    }
    step.wake_at(due);
    let message = format!("Back-off restarting failed container {name} in pod {}", status::full_name(pod));
    tell_back_off("Warning", message, name, latest.attempt, memory, step);
}

/// Attempts older than the previous one are of no use to anybody.
fn sweep(world: &World, step: &mut Step) {
    for container in &world.containers {
        let newest = world.latest(&container.name).map_or(0, |latest| latest.attempt);
        if container.attempt + 1 < newest && !is_running(container) {
            step.actions.push(Action::RemoveContainer { id: container.id.clone() });
        }
    }
}
