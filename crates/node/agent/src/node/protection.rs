//! Measures the node and its pods, reports pressure, and evicts the pods that `podlife::pressure` selects.

use crate::assigned::Pods;
use crate::assigned::assignment::Evicted;
use crate::connection::events::Events;
use crate::{Base, Options, Worlds};
use crate::{assigned::paths, volumes::usage};
use crate::{images, logs};
use objects::views::{Pod, Volume};
use objects::{Event, Value};
use podlife::pressure::{self, Resource, Threshold, Usage};
use runtime::cgroup;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// For freeing resources and evicting pods.
pub(crate) struct State {
    options: Arc<Options>,
    pods: Arc<Pods>,
    worlds: Worlds,
    events: Events,
    images: Arc<images::State>,
    logs: Arc<logs::State>,
    pressure: watch::Sender<Vec<Resource>>,
}

impl State {
    pub(crate) fn new(
        Base { options, pods, worlds }: Base,
        events: Events,
        images: Arc<images::State>,
        logs: Arc<logs::State>,
        pressure: watch::Sender<Vec<Resource>>,
    ) -> State {
        State { events, images, logs, pressure, options, pods, worlds }
    }
}

const CHECK_EVERY: Duration = Duration::from_secs(1);
const LIMITS_EVERY: Duration = Duration::from_secs(10);
/// The longest wait for an evicted pod to free its resources before the next is evicted.
const RECLAIM_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
pub struct Protection {
    pub memory: Threshold,
    pub disk: Threshold,
    pub inodes: Threshold,
    pub pids: Threshold,
    /// How long a pressure condition stays true after the pressure has ended.
    pub transition: Duration,
}

/// (available, capacity).
fn amounts(state: &State, resource: Resource) -> Option<(i64, i64)> {
    let machine = &state.options.node.machine;
    match resource {
        Resource::Memory => {
            let text = std::fs::read_to_string("/proc/meminfo").ok()?;
            let kib: i64 = text
                .lines()
                .find_map(|line| line.strip_prefix("MemAvailable:"))?
                .split_whitespace()
                .next()?
                .parse()
                .ok()?;
            let (limit, used) = (state.options.node.memory_for_pods(), state.options.runtime.memory_of_pods());
            Some((pressure::available_memory(kib * 1024, limit, used), machine.memory_bytes))
        }
        Resource::Disk => {
            let stat = nix::sys::statvfs::statvfs(&state.options.dir).ok()?;
            Some((i64::try_from(stat.blocks_available() * stat.fragment_size()).ok()?, machine.disk_bytes))
        }
        Resource::Inodes => {
            // A file system that allocates inodes on demand reports none.
            let stat = nix::sys::statvfs::statvfs(&state.options.dir).ok().filter(|stat| stat.files() > 0)?;
            Some((i64::try_from(stat.files_available()).ok()?, i64::try_from(stat.files()).ok()?))
        }
        Resource::Pids => {
            // The fourth field is RUNNING/ALL, in threads.
            let load = std::fs::read_to_string("/proc/loadavg").ok()?;
            let used: i64 = load.split([' ', '/']).nth(4)?.parse().ok()?;
            (machine.pids > 0).then_some((machine.pids - used, machine.pids))
        }
    }
}

/// The usage of the active pods that `is_wanted` selects. Directories are read only if `resource` needs it.
async fn measure(state: &State, is_wanted: fn(&Value) -> bool, resource: Resource) -> Vec<(Value, Usage)> {
    let pods: Vec<Value> = {
        let pods = state.pods.lock();
        let assignments = pods.values().map(|pod| pod.borrow());
        assignments
            .filter(|one| one.holds_its_place() && one.evicted.is_none() && is_wanted(&one.pod))
            .map(|one| one.pod.clone())
            .collect()
    };
    if pods.is_empty() {
        return Vec::new();
    }
    let containers = match state.options.runtime.usage().await {
        Ok(containers) => containers,
        Err(_) if resource == Resource::Pids => Default::default(),
        // Without their usage, an eviction would pick the wrong pod.
        Err(error) => {
            tracing::warn!(%error, "failed to read container usage");
            return Vec::new();
        }
    };
    let (sandboxes, volumes, logs) =
        (state.worlds.borrow().clone(), paths::volumes_dir(&state.options.dir), paths::logs_dir(&state.options.dir));
    let (runtime, messages) = (state.options.runtime.clone(), paths::messages_dir(&state.options.dir));
    let of_pod = move |pod: Value| {
        let (uid, mut used) = (Pod::of(&pod).uid(), Usage::default());
        for container in sandboxes.iter().filter(|sandbox| sandbox.uid == uid).flat_map(|sandbox| &sandbox.containers) {
            let own = containers.get(&container.id).copied().unwrap_or_default();
            used.memory += own.memory;
            used.inodes += own.inodes;
            used.pids += runtime.cgroup(uid, &container.id).and_then(|group| cgroup::n_tasks(&group)).unwrap_or(0);
            let largest = used.containers.entry(container.name.clone()).or_default();
            *largest = own.writable_layer.max(*largest);
        }
        let is_on_disk = |volume: &Volume| {
            let is_scratch = volume.empty_dir().is_set() && volume.empty_dir().medium().is_empty();
            is_scratch || volume.config_map().is_set() || volume.downward_api().is_set()
        };
        let on_disk = Pod::of(&pod).spec().volumes().iter().filter(is_on_disk);
        let on_disk: Vec<String> = on_disk.map(|volume| volume.name().into()).collect();
        if resource == Resource::Disk {
            let names: Vec<String> = used.containers.keys().cloned().collect();
            usage::measure(&logs.join(uid), &names)
                .into_iter()
                .chain(usage::measure(&messages.join(uid), &names))
                .for_each(|(name, bytes)| *used.containers.entry(name).or_default() += bytes);
            used.volumes = usage::total(&volumes.join(uid), &on_disk);
        } else if resource == Resource::Inodes {
            used.inodes += usage::count_files(&volumes.join(uid), &on_disk);
        } else if resource == Resource::Memory {
            used.memory += crate::volumes::memory::total(&pod, &volumes.join(uid));
        }
        (pod, used)
    };
    crate::tasks::off_thread(move || pods.into_iter().map(of_pod).collect()).await.unwrap_or_default()
}

fn evict(state: &State, pod: Pod, evicted: Evicted) {
    tracing::warn!(pod = pod.name(), why = evicted.message, "evicting a pod");
    state.events.about_pod(&pod.tree(), Event::warning("Evicted", &evicted.message), "");
    if let Some(sender) = state.pods.lock().get(pod.uid()) {
        sender.send_modify(|assignment| assignment.evicted = Some(evicted));
    }
    state.pods.save(pod.uid());
}

async fn enforce_limits(state: &State) {
    loop {
        tokio::time::sleep(LIMITS_EVERY).await;
        for (pod, usage) in measure(state, pressure::has_storage_limit, Resource::Disk).await {
            if let Some(message) = pressure::over_limit(&pod, &usage) {
                evict(state, Pod::of(&pod), Evicted { message, is_disruption: false });
            }
        }
    }
}

async fn relieve(state: &State, protection: Protection) {
    let mut last_short: BTreeMap<Resource, Instant> = BTreeMap::new();
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let shortage = |(resource, threshold): (Resource, Threshold)| {
            let (available, capacity) = amounts(state, resource)?;
            (available < threshold.of(capacity)).then_some((resource, threshold.of(capacity), available))
        };
        let short: Vec<_> = [
            (Resource::Memory, protection.memory),
            (Resource::Pids, protection.pids),
            (Resource::Disk, protection.disk),
            (Resource::Inodes, protection.inodes),
        ]
        .into_iter()
        .filter_map(shortage)
        .collect();
        last_short.retain(|_, at| at.elapsed() < protection.transition);
        for (resource, ..) in &short {
            if last_short.insert(*resource, Instant::now()).is_none() {
                state.events.about_node(Event::warning(
                    "EvictionThresholdMet",
                    format!("Attempting to reclaim {}", resource.name()),
                ));
            }
        }
        let now: Vec<Resource> = last_short.keys().copied().collect();
        state.pressure.send_if_modified(|pressure| std::mem::replace(pressure, now.clone()) != now);
        let Some(&(resource, threshold, available)) = short.first() else { continue };
        if matches!(resource, Resource::Disk | Resource::Inodes)
            && (crate::logs::retention::expire(&state.logs, Duration::ZERO).await
                || crate::images::reclaim(&state.images).await)
        {
            continue;
        }
        let pods = measure(state, |_| true, resource).await;
        let Some(pod) = pressure::victim(resource, &pods) else { continue };
        let shown = |amount: i64| match resource {
            Resource::Memory | Resource::Disk => format!("{}Ki", amount / 1024),
            Resource::Inodes | Resource::Pids => amount.to_string(),
        };
        let message = format!(
            "The node was low on resource: {}. Threshold quantity: {}, available: {}. ",
            resource.name(),
            shown(threshold),
            shown(available)
        );
        evict(state, Pod::of(pod), Evicted { message, is_disruption: true });
        let (uid, deadline) = (Pod::of(pod).uid(), Instant::now() + RECLAIM_MAX);
        while Instant::now() < deadline
            && (paths::volumes_dir(&state.options.dir).join(uid).exists()
                || state.worlds.borrow().iter().any(|sandbox| sandbox.uid == uid))
        {
            tokio::time::sleep(CHECK_EVERY / 4).await;
        }
    }
}

pub(crate) async fn keep(state: &State) {
    let Some(protection) = state.options.protection else { return std::future::pending().await };
    tokio::join!(enforce_limits(state), relieve(state, protection));
}
