//! Measures the node and its pods, reports pressure, and evicts the pods that `podlife::pressure` selects.

use super::full_disk::{Episode, Writers};
use crate::assigned::Pods;
use crate::assigned::assignment::Evicted;
use crate::connection::events::Events;
use crate::{Base, Options, Worlds};
use crate::{assigned::paths, volumes::claims, volumes::usage};
use crate::{images, logs};
use host_os::processes::Process;
use objects::views::{Pod, Volume};
use objects::{Event, Value};
use podlife::full_disk::Shortage;
use podlife::pressure::{self, Resource, Threshold, Usage};
use runtime::cgroup;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Pressure {
    pub(crate) short: Vec<Resource>,
    /// The disk is short because of claims, and has room for other pods.
    pub(crate) is_of_claims: bool,
    /// A resource is short now. `short` also has those of the transition period.
    pub(crate) is_acute: bool,
}

/// For freeing resources and evicting pods.
pub(crate) struct State {
    options: Arc<Options>,
    pods: Arc<Pods>,
    worlds: Worlds,
    events: Events,
    images: Arc<images::State>,
    logs: Arc<logs::State>,
    pressure: watch::Sender<Pressure>,
    pub(crate) writers: Writers,
}

impl State {
    pub(crate) fn new(
        Base { options, pods, worlds }: Base,
        events: Events,
        images: Arc<images::State>,
        logs: Arc<logs::State>,
        pressure: watch::Sender<Pressure>,
    ) -> State {
        let writers = Writers::load(&options.dir);
        State { events, images, logs, pressure, options, pods, worlds, writers }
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

/// Which pods are measured.
#[derive(Clone, Copy, PartialEq)]
enum Scope {
    WithStorageLimit,
    /// With their claims.
    All,
}

/// The usage of the active pods. Directories are read only if `resource` needs it.
async fn measure(state: &State, scope: Scope, resource: Resource) -> Vec<(Value, Usage)> {
    let pods: Vec<crate::Assignment> = {
        let pods = state.pods.lock();
        let assignments = pods.values().map(|pod| pod.borrow());
        let is_wanted = |pod: &Value| scope == Scope::All || pressure::has_storage_limit(pod);
        assignments
            .filter(|one| one.holds_its_place() && one.evicted.is_none() && is_wanted(&one.pod))
            .map(|one| one.clone())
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
    let data = state.options.dir.clone();
    let of_pod = move |assignment: crate::Assignment| {
        let claims = if scope == Scope::All { measure_claims(&assignment, &data, resource) } else { Vec::new() };
        let pod = assignment.pod;
        let (uid, mut used) = (Pod::of(&pod).uid(), Usage { claims, ..Usage::default() });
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
        if !used.claims.is_empty() {
            used.written = runtime.cgroup_of_pod(uid).map_or(0, |group| bytes_written(&group));
        }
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

fn bytes_written(group: &str) -> i64 {
    let counts = cgroup::processes(group).into_iter().filter_map(|id| Process { id }.bytes_written());
    i64::try_from(counts.fold(0, u64::saturating_add)).unwrap_or(i64::MAX)
}

/// What all local volumes hold, also those that no pod uses.
async fn measure_store(state: &State, resource: Resource) -> i64 {
    let store = disks::Store::in_data_dir(&state.options.dir).0;
    let measure = if resource == Resource::Disk { usage::below } else { usage::files_below };
    crate::tasks::off_thread(move || measure(&store)).await.unwrap_or(0)
}

fn measure_claims(assignment: &crate::Assignment, data: &std::path::Path, resource: Resource) -> Vec<(i64, i64)> {
    let all = || claims::on_disk_of(assignment, data).into_iter();
    match resource {
        Resource::Disk => all().map(|(dir, request)| (usage::below(&dir), request)).collect(),
        Resource::Inodes => all().map(|(dir, _)| (usage::files_below(&dir), 0)).collect(),
        Resource::Memory | Resource::Pids => Vec::new(),
    }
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
        for (pod, usage) in measure(state, Scope::WithStorageLimit, Resource::Disk).await {
            if let Some(message) = pressure::over_limit(&pod, &usage) {
                evict(state, Pod::of(&pod), Evicted { message, is_disruption: false });
            }
        }
    }
}

fn is_of_disk(resource: Resource) -> bool {
    matches!(resource, Resource::Disk | Resource::Inodes)
}

fn shortages(state: &State, protection: Protection) -> Vec<(Resource, Shortage)> {
    let shortage = |(resource, threshold): (Resource, Threshold)| {
        let (available, capacity) = amounts(state, resource)?;
        let threshold = threshold.of(capacity);
        (available < threshold).then_some((resource, Shortage { available, threshold }))
    };
    let thresholds = [
        (Resource::Memory, protection.memory),
        (Resource::Pids, protection.pids),
        (Resource::Disk, protection.disk),
        (Resource::Inodes, protection.inodes),
    ];
    thresholds.into_iter().filter_map(shortage).collect()
}

/// Evicts a pod, and waits until it has freed its resources.
async fn evict_for(state: &State, pod: Pod<'_>, resource: Resource, Shortage { available, threshold }: Shortage) {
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
    evict(state, pod, Evicted { message, is_disruption: true });
    let (uid, deadline) = (pod.uid(), Instant::now() + RECLAIM_MAX);
    while Instant::now() < deadline
        && (paths::volumes_dir(&state.options.dir).join(uid).exists()
            || state.worlds.borrow().iter().any(|sandbox| sandbox.uid == uid))
    {
        tokio::time::sleep(CHECK_EVERY / 4).await;
    }
}

async fn relieve_disk(state: &State, episode: &mut Episode, shortage: Shortage) {
    let data = state.options.dir.clone();
    let has_freed = crate::logs::retention::expire(&state.logs, Duration::ZERO).await
        || crate::tasks::off_thread(move || crate::monitor::archive::shed(&data)).await == Some(true)
        || crate::images::reclaim(&state.images).await;
    if has_freed || !episode.is_due(shortage) {
        return;
    }
    let pods = measure(state, Scope::All, episode.resource).await;
    if episode.needs_store() {
        episode.set_store(measure_store(state, episode.resource).await);
    }
    if let Some(pod) = episode.judge(&pods, shortage, &state.writers) {
        evict_for(state, pod, episode.resource, shortage).await;
    }
}

async fn relieve(state: &State, protection: Protection) {
    let mut last_short: BTreeMap<Resource, Instant> = BTreeMap::new();
    let (mut episode, mut is_of_claims) = (None::<Episode>, false);
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let short = shortages(state, protection);
        last_short.retain(|_, at| at.elapsed() < protection.transition);
        for (resource, _) in &short {
            if last_short.insert(*resource, Instant::now()).is_none() {
                let message = format!("Attempting to reclaim {}", resource.name());
                state.events.about_node(Event::warning("EvictionThresholdMet", message));
            }
        }
        let of_disk = short.iter().find(|(resource, _)| is_of_disk(*resource));
        episode.take_if(|episode| of_disk.is_none_or(|(resource, _)| *resource != episode.resource));
        match of_disk {
            Some((_, shortage)) => {
                is_of_claims = episode.as_ref().is_some_and(|one| one.is_of_claims) && !shortage.is_severe()
            }
            None => state.writers.release(),
        }
        let now = Pressure { short: last_short.keys().copied().collect(), is_of_claims, is_acute: !short.is_empty() };
        state.pressure.send_if_modified(|pressure| std::mem::replace(pressure, now.clone()) != now);
        let Some(&(resource, shortage)) = short.first() else { continue };
        if is_of_disk(resource) {
            relieve_disk(state, episode.get_or_insert_with(|| Episode::new(resource)), shortage).await;
        } else if let Some(pod) = pressure::victim(resource, &measure(state, Scope::All, resource).await) {
            evict_for(state, Pod::of(pod), resource, shortage).await;
        }
    }
}

pub(crate) async fn keep(state: &State) {
    let Some(protection) = state.options.protection else { return std::future::pending().await };
    tokio::join!(enforce_limits(state), relieve(state, protection));
}
