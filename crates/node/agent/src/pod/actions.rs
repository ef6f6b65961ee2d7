//! Performs the actions that `podlife` selects.

use super::NotStarted;
use super::{Event, Task, boot, fence, twins};
use crate::probes::command::{Executor, HiddenWords};
use crate::probes::{hook, probe};
use crate::{logs, network};
use objects::resources::Limits;
use objects::views::Pod;
use podlife::{Action, Answer, Failure, HookKind, ProbeKind, World};
use std::time::Duration;

/// The key of the sandbox among the failures of containers.
const SANDBOX: &str = "";

/// What the actions of a step leave to wait for.
#[derive(Default)]
pub(super) struct Performed {
    /// The status can have changed, also if the runtime reports nothing new.
    pub(super) is_step_due: bool,
    /// A container may be waiting for a volume.
    pub(super) is_starting: bool,
    pub(super) needs_lease: bool,
    /// Another instance of the pod may still run, here or on another node, or has filled the disk.
    pub(super) awaits_predecessor: bool,
    /// The time until a clean-up that has failed may be retried.
    pub(super) retry_in: Option<Duration>,
}

#[derive(PartialEq)]
enum Effect {
    /// The runtime's list of sandboxes and containers can have changed.
    OnRuntime,
    OnStatus,
    /// The work continues beside the task, or waits for something that wakes it.
    Later,
}

fn is_start(action: &Action) -> bool {
    matches!(action, Action::StartSandbox { .. } | Action::StartContainer { .. })
}

/// The name of a clean-up in logs and events.
fn clean_up(action: &Action) -> Option<&'static str> {
    match action {
        Action::RemoveSandbox { .. } => Some("removing a sandbox"),
        Action::StopSandbox { .. } => Some("stopping a sandbox"),
        Action::RemoveContainer { .. } => Some("removing a container"),
        Action::StopContainer { .. } => Some(super::stop::OPERATION),
        _ => None,
    }
}

impl Task<'_> {
    pub(super) async fn perform_all(&mut self, actions: Vec<Action>, world: &World) -> Performed {
        let is_first_start = world.containers.is_empty() && actions.iter().any(is_start);
        let mut performed = Performed {
            is_starting: actions.iter().any(|action| matches!(action, Action::StartContainer { .. })),
            awaits_predecessor: is_first_start && self.awaits_predecessor(),
            ..Performed::default()
        };
        for action in actions {
            if is_start(&action) && performed.awaits_predecessor {
                continue;
            }
            if is_start(&action) && !fence::may_start(&self.shared.fence, &self.assignment) {
                performed.needs_lease = true;
                continue;
            }
            if let Some(pause) = clean_up(&action).and_then(|what| self.pause_before(what)) {
                performed.retry_in = Some(performed.retry_in.map_or(pause, |other| other.min(pause)));
                continue;
            }
            let effect = self.perform(action, world).await;
            performed.is_step_due |= effect != Effect::Later;
            if effect == Effect::OnRuntime {
                // With the earlier list, a new sandbox would be started again, or be left behind when the pod is removed.
                self.shared.refreshed().await;
            }
        }
        performed
    }

    fn awaits_predecessor(&mut self) -> bool {
        let awaited = boot::obstacle(&self.assignment).or_else(|| twins::awaited(self.shared, &self.assignment));
        let full =
            || Some(("WaitingForDiskSpace", self.shared.protection.writers.obstacle(Pod::of(&self.assignment.pod))?));
        let Some((reason, why)) = awaited.map(|why| ("WaitingForPredecessor", why)).or_else(full) else { return false };
        if self.reports.predecessor.as_ref() != Some(&why) {
            tracing::info!(pod = Pod::of(&self.assignment.pod).name(), why, "a pod waits to start");
            self.note("Warning", reason, why.clone(), "");
            self.reports.predecessor = Some(why);
        }
        true
    }

    async fn perform(&mut self, action: Action, world: &World) -> Effect {
        let (runtime, what) = (self.shared.options.runtime.clone(), clean_up(&action).unwrap_or_default());
        match action {
            Action::StartSandbox { attempt } => self.start_sandbox(attempt).await,
            Action::RemoveSandbox { id } => self.cleaned(what, runtime.remove_sandbox(&id).await),
            Action::StopSandbox { id } => self.cleaned(what, runtime.stop_sandbox(&id).await),
            Action::StartContainer { name, attempt } => self.start_container(&name, attempt, world).await,
            Action::RemoveContainer { id } => {
                let removed = runtime.remove_container(&id).await;
                if let (Ok(()), Some(gone)) = (&removed, world.containers.iter().find(|container| container.id == id)) {
                    self.forget_attempt(&gone.name, gone.attempt);
                }
                self.cleaned(what, removed)
            }
            Action::StopContainer { id, grace_s, .. } => {
                self.stop(id, grace_s);
                Effect::Later
            }
            Action::Resize { containers } => self.resize(&containers, world).await,
            Action::Detach => self.detach(world),
            Action::Probe { container, id, kind } => self.probe(container, id, kind, world),
            Action::Hook { container, id, kind, within_s } => {
                self.hook(container, id, (kind, Duration::from_secs(u64::try_from(within_s).unwrap_or(0))), world)
            }
        }
    }

    async fn start_sandbox(&mut self, attempt: u32) -> Effect {
        let started = match self.prepare_sandbox().and_then(|()| self.sandbox_spec(attempt)) {
            Ok(spec) => {
                let pod = runtime::host_logs::Pod { namespace: &spec.namespace, name: &spec.name, uid: &spec.uid };
                logs::host::prepare(&self.shared.logs, pod);
                self.shared.options.runtime.start_sandbox(&spec).await.map_err(|error| error.to_string())
            }
            Err(why) => Err(why),
        };
        match started {
            Ok(_) => drop(self.memory.failures.remove(SANDBOX)),
            Err(why) => {
                self.note("Warning", "FailedCreatePodSandBox", format!("Failed to create pod sandbox: {why}"), "");
                self.record_failure(SANDBOX, "SandboxError", why);
            }
        }
        Effect::OnRuntime
    }

    async fn start_container(&mut self, name: &str, attempt: u32, world: &World) -> Effect {
        match self.start(name, attempt, world).await {
            Ok(()) => drop(self.memory.failures.remove(name)),
            Err(NotStarted::Waiting(wait)) => {
                tracing::debug!(pod = %self.uid, container = name, ?wait, "a container waits to start");
                return Effect::Later;
            }
            Err(NotStarted::Failed(reason, message)) => {
                self.note("Warning", "Failed", format!("Error: {message}"), name);
                self.record_failure(name, reason.as_str(), message);
            }
        }
        Effect::OnRuntime
    }

    fn record_failure(&mut self, container: &str, reason: &str, message: String) {
        let n_failures = self.memory.failures.get(container).map_or(0, |failure| failure.n_failures) + 1;
        let failure = Failure { reason: reason.into(), message, n_failures, at: self.shared.now() };
        self.memory.failures.insert(container.into(), failure);
    }

    async fn resize(&mut self, names: &[String], world: &World) -> Effect {
        let pod = &self.assignment.pod;
        let limits =
            |name: &String| Some((world.latest(name)?.id.clone(), Limits::of_container(pod, &self.container(name))));
        let containers: Vec<_> = names.iter().filter_map(limits).collect();
        let result = self.shared.options.runtime.resize(&self.uid, self.cgroup(), &containers).await;
        let result = result.map_err(|error| error.to_string());
        if let Some(note) = podlife::resize::resized((pod, world), names, result, &mut self.memory, self.shared.now()) {
            self.tell(&note);
        }
        Effect::OnStatus
    }

    fn detach(&mut self, world: &World) -> Effect {
        let (shared, namespace) = (self.shared.clone(), Pod::of(&self.assignment.pod).namespace().to_string());
        let addresses: Vec<_> =
            world.sandbox.iter().flat_map(|sandbox| &sandbox.ips).filter_map(|ip| ip.parse().ok()).collect();
        self.n_detachments += 1;
        let (wait, limit) = (self.n_detachments, Duration::from_millis(podlife::DETACH_MAX_MS as u64));
        self.spawn(async move {
            drop(tokio::time::timeout(limit, network::detach::wait(&shared.network, &namespace, &addresses)).await);
            Event::Detached(wait)
        });
        Effect::Later
    }

    fn probe(&mut self, container: String, id: String, kind: ProbeKind, world: &World) -> Effect {
        let (shared, spec, ip, uid) =
            (self.shared.clone(), self.container(&container), self.ip(world), self.uid.clone());
        let hidden = HiddenWords::of(&self.assignment);
        self.spawn(async move {
            // A pod cannot respond while it is paused for a copy of its volume.
            let is_paused = || shared.volumes.paused.contains(&uid);
            let mut answer = Answer::Unasked;
            if !is_paused() {
                let executor = Executor { runtime: &*shared.options.runtime, id: &id, hidden: &hidden };
                answer = probe::ask(executor, &spec, kind, &ip).await;
            }
            if is_paused() {
                answer = Answer::Unasked;
            }
            if shared.options.measures {
                shared.monitor.probe_counts.add(&uid, &container, kind, &answer);
            }
            Event::Probed { container, id, kind, answer }
        });
        Effect::Later
    }

    fn hook(&mut self, container: String, id: String, (kind, within): (HookKind, Duration), world: &World) -> Effect {
        let (runtime, spec, ip) = (self.shared.options.runtime.clone(), self.container(&container), self.ip(world));
        let hidden = HiddenWords::of(&self.assignment);
        self.spawn(async move {
            let executor = Executor { runtime: &*runtime, id: &id, hidden: &hidden };
            let result = hook::carry_out(executor, &spec, (kind, within), &ip).await;
            Event::Hooked { container, id, kind, result }
        });
        Effect::Later
    }

    /// The pod's address, or the node's if the pod has none of its own.
    fn ip(&self, world: &World) -> String {
        let own = world.sandbox.as_ref().and_then(|sandbox| sandbox.ips.first().cloned());
        own.unwrap_or_else(|| self.shared.node.address())
    }

    /// A later step repeats a clean-up that failed, because it still sees what is left.
    fn cleaned(&mut self, what: &'static str, result: Result<(), runtime::Error>) -> Effect {
        if let Err(error) = &result {
            tracing::warn!(pod = %self.uid, %error, "{what} failed");
        }
        self.report_lasting(what, result.map_err(|error| error.to_string()));
        Effect::OnRuntime
    }
}
