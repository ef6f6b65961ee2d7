//! One pod's task: steps `podlife`, performs what it asks, reports what it sees.

mod actions;
pub(crate) mod assignments;
mod boot;
pub(crate) mod broken;
pub mod caches;
mod env_files;
pub(crate) mod environment;
mod events;
pub(crate) mod fence;
mod files;
mod image_contents;
pub(crate) mod last_words;
mod reports;
mod retries;
pub(crate) mod sizes;
pub mod specs;
pub(crate) mod start;
mod start_error;
pub(crate) mod stop;
pub(crate) mod twins;

pub(crate) use events::Event;
pub(crate) use start_error::{NotStarted, Reason, Wait};

use crate::images::PodImages;
use crate::{Assignment, Shared};
use actions::Performed;
use files::Files;
use objects::resources::sizes;
use objects::views::{Pod, PodStatus};
use objects::{Timestamp, Value};
use podlife::{Memory, Observed, Sandbox, State, Step, World};
use reports::Reports;
use runtime::{ContainerInfo, ContainerState, SandboxInfo};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use stop::Stop;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

/// A wait is computed from the wall clock, which can be corrected meanwhile.
const WAKE_MAX_MS: i64 = 300_000;
/// How often volumes with a limit are measured.
const MEASURE_EVERY: Duration = Duration::from_secs(10);
/// After an action the brain looks again this soon: long enough that a failing one does not spin.
pub(crate) const AGAIN: Duration = Duration::from_millis(50);

pub(crate) struct Task<'a> {
    pub(crate) shared: &'a Arc<Shared>,
    pub(crate) assignment: Assignment,
    pub(crate) uid: String,
    memory: Memory,
    pub(crate) events: mpsc::Sender<Event>,
    /// Probes, hooks and detachments, which end with this task.
    background: JoinSet<()>,
    n_detachments: u64,
    /// By container ID.
    stops: BTreeMap<String, Stop>,
    pub(crate) images: PodImages,
    files: Files,
    reports: Reports,
    /// The termination messages of containers that have exited, by ID.
    last_words: BTreeMap<String, String>,
}

/// Of all that the runtime has, sorted by UID, what is of one pod.
fn own<'a>(uid: &'a str, list: &'a [SandboxInfo]) -> impl Iterator<Item = &'a SandboxInfo> {
    let first = list.partition_point(|sandbox| sandbox.uid.as_str() < uid);
    list[first..].iter().take_while(move |sandbox| sandbox.uid == uid)
}

/// Returns once the runtime has something else of the pod than what was seen: news of one pod are none to the others.
async fn news(uid: &str, seen: &[SandboxInfo], worlds: &mut watch::Receiver<Arc<Vec<SandboxInfo>>>) {
    let is_news = |list: &Arc<Vec<SandboxInfo>>| !own(uid, list).eq(seen);
    // It cannot be over: who waits holds the sender, in `Shared`.
    drop(worlds.wait_for(is_news).await);
}

/// Lives a pod from its assignment until it is gone. With a `failure`, it only stops the pod and reports that message.
pub(crate) async fn live(shared: &Arc<Shared>, mut assigned: watch::Receiver<Assignment>, failure: Option<&str>) {
    let prepared = |assignment: Assignment| match failure {
        Some(message) => broken::reduced(assignment, &shared.options.boot_id, message),
        None => assignment,
    };
    let assignment = prepared(assigned.borrow_and_update().clone());
    if failure.is_none() {
        stdx::contain::panic_if_planted(stdx::contain::Unit::Pod, Pod::of(&assignment.pod).name());
    }
    let (events, mut received) = mpsc::channel(events::EVENTS_MAX);
    let mut task = Task::new(shared, assignment, events);
    let mut measure = tokio::time::interval(MEASURE_EVERY);
    measure.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut worlds, mut renewed) = (shared.worlds.subscribe(), shared.fence.renewed.subscribe());
    let mut shutdown = shared.node.shutdown.subscribe();
    let mut published = shared.volumes.mounts.published.subscribe();
    loop {
        published.mark_unchanged();
        let seen: Vec<SandboxInfo> = own(&task.uid, &worlds.borrow_and_update()).cloned().collect();
        let world = task.world(&seen).await;
        task.memory.halt = shutdown.borrow_and_update().map(|progress| progress.halt(&task.assignment.pod));
        renewed.mark_unchanged();
        let step = task.step(&world, failure.is_some());
        if step.stopped {
            task.clean();
            if task.assignment.removed {
                return;
            }
        }
        step.notes.iter().for_each(|note| task.tell(note));
        let runs = world.containers.iter().any(|container| matches!(container.state, State::Running { .. }));
        let is_finished = !task.is_alive() && !runs && step.actions.is_empty();
        if is_finished {
            task.clean_finished();
        }
        task.refresh_volumes(&world);
        let performed = task.perform_all(step.actions, &world).await;
        let delay = task.delay(step.wake, &performed);
        tokio::select! {
            changed = assigned.changed() => match changed {
                Ok(()) => task.assign(prepared(assigned.borrow_and_update().clone())),
                // The sender of assignments is gone: the worker is stopping.
                Err(_) => return,
            },
            Some(event) = received.recv() => task.handle(event).await,
            _ = measure.tick(), if !is_finished && task.can_measure() => task.measure(),
            () = news(&task.uid, &seen, &mut worlds) => {}
            () = tokio::time::sleep(delay.unwrap_or_default()), if delay.is_some() => {}
            _ = shutdown.changed() => {}
            _ = renewed.changed(), if performed.needs_lease => {}
            _ = published.changed(), if performed.is_starting => {}
        }
    }
}

impl<'a> Task<'a> {
    fn new(shared: &'a Arc<Shared>, assignment: Assignment, events: mpsc::Sender<Event>) -> Task<'a> {
        Task {
            shared,
            uid: assignment.uid(),
            memory: Memory::resumed(assignment.interrupted.clone()),
            events,
            background: JoinSet::new(),
            n_detachments: 0,
            stops: BTreeMap::new(),
            images: PodImages::default(),
            files: Files::new(shared.now()),
            reports: Reports::after(Pod::of(&assignment.pod), &shared.options.boot_id),
            last_words: BTreeMap::new(),
            assignment,
        }
    }

    /// Selects the next actions, and reports the status. `is_broken` means that an earlier task of this pod has panicked.
    fn step(&mut self, world: &World, is_broken: bool) -> Step {
        self.memory.is_selected = self.is_selected();
        self.memory.support = self.support();
        self.memory.resize_pending = self.assignment.resize_pending.clone();
        if let Some(evicted) = &self.assignment.evicted {
            podlife::evict(&evicted.message, evicted.is_disruption, &mut self.memory);
        }
        let (Assignment { pod, removed, .. }, address) = (&self.assignment, self.shared.node.address());
        let mut step = podlife::step(pod, *removed, world, &mut self.memory, self.shared.now(), &address);
        if is_broken && PodStatus::of(&step.status).reason() == "Evicted" {
            PodStatus::edit(&mut step.status).reason().set(broken::REASON);
        }
        self.report_image_volume(&mut step.status);
        self.remember_interruptions();
        self.report(&step);
        // The next step reads this status, so that conditions keep their times and a final phase stays.
        Pod::edit(&mut self.assignment.pod).status().set(step.status.clone());
        step
    }

    /// The time until the next step, unless something wakes the task earlier.
    fn delay(&self, wake: Option<Timestamp>, performed: &Performed) -> Option<Duration> {
        let until = |at: Timestamp| Duration::from_millis(at.since_ms(self.shared.now()).clamp(1, WAKE_MAX_MS) as u64);
        let delays = [
            wake.map(until),
            self.files.refresh_at.map(until),
            performed.is_step_due.then_some(AGAIN),
            performed.retry_in,
            performed.awaits_predecessor.then_some(twins::CHECK_EVERY),
        ];
        delays.into_iter().flatten().min()
    }

    fn assign(&mut self, new: Assignment) {
        let (old, metadata) = (&self.assignment, Pod::of(&new.pod).metadata());
        // A downward API volume can show the labels, the annotations and the size of a container.
        if (&new.objects, &new.shared) != (&old.objects, &old.shared)
            || metadata.labels() != Pod::of(&old.pod).metadata().labels()
            || metadata.annotations() != Pod::of(&old.pod).metadata().annotations()
            || sizes(&new.pod) != sizes(&old.pod)
        {
            self.files.refresh_at = Some(self.shared.now());
        }
        // The back-off of a container ends with a change of its image.
        let images =
            BTreeMap::from_iter(Pod::of(&old.pod).spec().all_containers().map(|one| (one.name(), one.image())));
        for container in Pod::of(&new.pod).spec().all_containers() {
            if images.get(container.name()) != Some(&container.image()) {
                self.memory.failures.remove(container.name());
            }
        }
        self.assignment = new;
    }

    pub(crate) fn container(&self, name: &str) -> Value {
        let mut containers = Pod::of(&self.assignment.pod).spec().all_containers();
        containers.find(|container| container.name() == name).map(|container| container.to_value()).unwrap_or_default()
    }

    /// What the runtime has of this pod, its sandboxes, with what its ended containers said last.
    async fn world(&mut self, sandboxes: &[SandboxInfo]) -> World {
        let newest = sandboxes.iter().max_by_key(|sandbox| sandbox.attempt);
        let containers = newest.map_or(&[][..], |sandbox| sandbox.containers.as_slice());
        let mut world = World {
            sandbox: newest.map(|sandbox| Sandbox {
                id: sandbox.id.clone(),
                attempt: sandbox.attempt,
                ready: sandbox.ready,
                ips: sandbox.ips.clone(),
            }),
            containers: Vec::new(),
        };
        self.last_words.retain(|id, _| containers.iter().any(|container| container.id == *id));
        for info in containers {
            let state = match info.state.clone() {
                ContainerState::Created => State::Created,
                ContainerState::Running { started } => State::Running { started },
                ContainerState::Exited { started, finished, code, reason, message } => {
                    let said = self.last_words(info, code).await;
                    let message = [message, said].into_iter().filter(|text| !text.is_empty()).collect::<Vec<_>>();
                    State::Exited { started, finished, code, reason, message: message.join(": ") }
                }
            };
            world.containers.push(Observed {
                name: info.name.clone(),
                attempt: info.attempt,
                id: info.id.clone(),
                image: info.image.clone(),
                image_id: crate::images::built_in::image_id(&info.image, &info.image_id),
                state,
            });
        }
        world
    }

    async fn last_words(&mut self, info: &ContainerInfo, code: i32) -> String {
        if let Some(known) = self.last_words.get(&info.id) {
            return known.clone();
        }
        let log = self.log_file(&info.name, info.attempt);
        let said =
            last_words::read(&self.container(&info.name), &self.message_file(&info.name, info.attempt), &log, code)
                .await;
        self.last_words.insert(info.id.clone(), said.clone());
        said
    }

    /// Whether the pod is to run, or something of it still does.
    fn is_alive(&self) -> bool {
        !Pod::of(&self.assignment.pod).status().phase().is_finished()
    }

    /// Whether a Service may be sending connections to the pod.
    fn is_selected(&self) -> bool {
        if self.shared.options.network.is_none() || !self.is_alive() {
            return false;
        }
        let pod = &self.assignment.pod;
        self.shared.network.feed.lock().cluster.selects(Pod::of(pod).namespace(), &crate::network::labels(pod))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn news_of_another_pod_are_none() {
        let sandbox = |uid: &str, ready| SandboxInfo {
            id: format!("{uid}-0"),
            uid: uid.into(),
            name: uid.into(),
            namespace: "default".into(),
            attempt: 0,
            ready,
            ips: Vec::new(),
            containers: Vec::new(),
        };
        let told = watch::Sender::new(Arc::new(vec![sandbox("a", true), sandbox("b", true)]));
        let mut worlds = told.subscribe();
        let seen: Vec<SandboxInfo> = own("a", &worlds.borrow()).cloned().collect();
        assert_eq!(seen, [sandbox("a", true)]);
        told.send_replace(Arc::new(vec![sandbox("a", true), sandbox("b", false)]));
        assert_eq!(news("a", &seen, &mut worlds).now_or_never(), None);
        // What came between two looks counts, too.
        told.send_replace(Arc::new(vec![sandbox("a", false), sandbox("b", false)]));
        assert_eq!(news("a", &seen, &mut worlds).now_or_never(), Some(()));
        told.send_replace(Arc::new(vec![sandbox("b", false)]));
        assert_eq!(news("a", &seen, &mut worlds).now_or_never(), Some(()));
    }
}
