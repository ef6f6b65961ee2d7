//! Measures the node, its containers and its ingress proxy: as reports for the masters, and as Prometheus metrics.

pub(crate) mod archive;
pub(crate) mod awaited;
mod cadvisor;
mod estimates;
mod filesystems;
mod measured;
mod own;
mod paths;
pub(crate) mod port;
pub(crate) mod probes;
pub(crate) mod storage;
mod summary;

pub use storage::disk_space;

use crate::assigned::Pods;
use crate::connection::Up;
use crate::network::IngressCounts;
use crate::node::health::Outage;
use crate::volumes::drivers::Mounts;
use crate::{Base, Options, Worlds};
use metering::{Amount, CanaryTraffic, Page, REPORT_EVERY_MS, Report, Responses, Traffic};
use netplan::routes::Origin;
use parking_lot::Mutex;
use runtime::counters::{self, Counters};
use runtime::{ContainerInfo, ContainerState, ContainerUsage, SandboxInfo, cgroup};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The latest measurements.
pub(crate) struct State {
    options: Arc<Options>,
    pods: Arc<Pods>,
    worlds: Worlds,
    up: Up,
    health: watch::Receiver<Option<Outage>>,
    pressure: watch::Receiver<crate::node::protection::Pressure>,
    storage: Mutex<storage::Measured>,
    /// The part of the history that is not on the disk yet.
    bucket: Mutex<metering::archive::Bucket>,
    ingress_counts: IngressCounts,
    tunnel: crate::network::TunnelHealth,
    mounts: Arc<Mounts>,
    /// The usage report that waits for the next heartbeat, or nothing.
    pub(crate) usage: Mutex<Vec<u8>>,
    pub(crate) probe_counts: Arc<probes::Counts>,
    pub(crate) last_report: Mutex<metering::Report>,
    /// The usage of containers that only the runtime can measure, by ID.
    pub(crate) told_counters: Mutex<BTreeMap<String, runtime::counters::Counters>>,
}

impl State {
    pub(crate) fn new(
        Base { options, pods, worlds }: Base,
        up: Up,
        node: &crate::node::State,
        network: &crate::network::State,
        mounts: Arc<Mounts>,
    ) -> State {
        State {
            usage: Mutex::default(),
            probe_counts: Arc::default(),
            last_report: Mutex::default(),
            told_counters: Mutex::default(),
            up,
            health: node.health.subscribe(),
            pressure: node.pressure.subscribe(),
            storage: Mutex::default(),
            bucket: Mutex::default(),
            ingress_counts: network.ingress_counts.clone(),
            tunnel: network.tunnel_health(),
            mounts,
            options,
            pods,
            worlds,
        }
    }
}

/// Request rates are averaged over this many reports.
const RATE_REPORTS: usize = 3;

struct Sample {
    at: Instant,
    machine: Counters,
    /// By container ID.
    containers: BTreeMap<String, Counters>,
    /// (received, pending).
    requests: BTreeMap<Arc<Origin>, (u64, u64)>,
    canaries: BTreeMap<Arc<Origin>, Responses>,
}

fn running(sandboxes: &[SandboxInfo]) -> impl Iterator<Item = (&SandboxInfo, &ContainerInfo)> {
    let all = sandboxes.iter().flat_map(|sandbox| sandbox.containers.iter().map(move |container| (sandbox, container)));
    all.filter(|(_, container)| matches!(container.state, ContainerState::Running { .. }))
}

/// Whether a container's cgroup on the host says nothing about it, as with gVisor and Kata.
fn is_hidden(counters: Option<&Counters>) -> bool {
    counters.is_none_or(|counters| counters.cpu_ns == 0)
}

/// Replaces the counters of such containers with the runtime's statistics. Returns those that it replaced.
fn complete(
    containers: &mut BTreeMap<String, Counters>,
    usage: BTreeMap<String, ContainerUsage>,
) -> BTreeMap<String, Counters> {
    let hidden = usage.into_iter().filter(|(id, usage)| usage.cpu_ns > 0 && is_hidden(containers.get(id)));
    let told: BTreeMap<String, Counters> =
        hidden.map(|(id, usage)| (id, Counters { cpu_ns: usage.cpu_ns, working_set: usage.memory })).collect();
    // No figure is better than a figure of zero, on which an autoscaler would act.
    containers.retain(|_, counters| !is_hidden(Some(counters)));
    containers.extend(told.clone());
    told
}

fn sample(state: &State, sandboxes: &[SandboxInfo]) -> Sample {
    let layout = cgroup::layout(cgroup::root());
    let read = |(sandbox, container): (&SandboxInfo, &ContainerInfo)| {
        let group = state.options.runtime.cgroup(&sandbox.uid, &container.id)?;
        Some((container.id.clone(), counters::of_cgroup(cgroup::root(), layout, &group)?))
    };
    let counts = state.ingress_counts.get().map(|counts| counts.all()).unwrap_or_default();
    let of_canaries = counts.iter().filter(|(origin, _)| !origin.canary.is_empty());
    let responses = |by_class: [u64; 5]| Responses { total: by_class.iter().sum(), errors: by_class[4] };
    Sample {
        canaries: of_canaries.map(|(origin, count)| (origin.clone(), responses(count.responses))).collect(),
        at: Instant::now(),
        machine: counters::of_machine().unwrap_or_default(),
        containers: running(sandboxes).filter_map(read).collect(),
        requests: counts.into_iter().map(|(origin, count)| (origin, (count.received, count.pending))).collect(),
    }
}

/// A container is reported from its second sample on.
fn report(sandboxes: &[SandboxInfo], [oldest, previous, now]: [&Sample; 3]) -> Report {
    let window = now.at - previous.at;
    let amount = |before: &Counters, after: &Counters| Amount {
        cpu_nano: ((after.cpu_ns - before.cpu_ns).max(0) as f64 / window.as_secs_f64()) as i64,
        memory: after.working_set,
    };
    let mut report = Report {
        window_ms: window.as_millis() as i64,
        node: amount(&previous.machine, &now.machine),
        ..Report::default()
    };
    for (sandbox, container) in running(sandboxes) {
        if let Some((before, after)) = previous.containers.get(&container.id).zip(now.containers.get(&container.id)) {
            report.pods.entry(sandbox.uid.clone()).or_default().insert(container.name.clone(), amount(before, after));
        }
    }
    for (origin, (received, pending)) in &now.requests {
        // A request that waits for a pod keeps the rate above zero, however long the pod takes to start.
        let n = received
            .saturating_sub(oldest.requests.get(origin).map_or(0, |(received, _)| *received))
            .max(u64::from(*pending > 0));
        let (namespace, ingress, service) = (origin.namespace.clone(), origin.ingress.clone(), origin.service.clone());
        report.traffic.extend((n > 0).then(|| Traffic {
            namespace,
            ingress,
            service,
            per_second: n as f64 / (now.at - oldest.at).as_secs_f64(),
        }));
    }
    limit_traffic(&mut report.traffic);
    report.canaries.extend(now.canaries.iter().map(|(origin, all)| CanaryTraffic {
        namespace: origin.namespace.clone(),
        replica_set: origin.canary.clone(),
        recent: all.minus(oldest.canaries.get(origin).copied().unwrap_or_default()),
        all: *all,
    }));
    report
}

/// A master drops a report of over 1 MiB. The namespace with the most backends loses those with the fewest requests.
fn limit_traffic(traffic: &mut Vec<Traffic>) {
    const BACKENDS_MAX: u64 = 1_500;
    if traffic.len() as u64 <= BACKENDS_MAX {
        return;
    }
    traffic.sort_by(|a, b| a.per_second.total_cmp(&b.per_second));
    let mut excess = stdx::excess::of_largest(traffic.iter().map(|one| (one.namespace.as_str(), 1)), BACKENDS_MAX);
    excess.sort_unstable();
    for position in excess.into_iter().rev() {
        traffic.swap_remove(position);
    }
}

/// The workload of each pod, by the pod's UID.
type Workloads = BTreeMap<String, objects::problem::ObjectName>;

fn workloads(state: &State) -> Workloads {
    let assigned = Vec::from_iter(state.pods.lock().iter().map(|(uid, pod)| (uid.to_string(), pod.subscribe())));
    let name = |pod: watch::Receiver<crate::Assignment>| {
        objects::workload_name::of(objects::views::Pod::of(&pod.borrow().pod))
    };
    assigned.into_iter().map(|(uid, pod)| (uid, name(pod))).collect()
}

/// Leaves each report for the next heartbeat.
pub(crate) async fn keep(state: &Arc<State>) {
    if !state.options.measures {
        return std::future::pending().await;
    }
    let (mut samples, mut estimates) = (VecDeque::new(), estimates::Estimates::load(state));
    loop {
        let (sandboxes, own) = (state.worlds.borrow().clone(), state.clone());
        state.probe_counts.retain(|uid| sandboxes.iter().any(|sandbox| sandbox.uid == uid));
        let seen = sandboxes.clone();
        let Some(mut now) = crate::tasks::off_thread(move || sample(&own, &seen)).await else { continue };
        let mut usage = BTreeMap::new();
        if running(&sandboxes).any(|(_, container)| is_hidden(now.containers.get(&container.id))) {
            usage = state.options.runtime.usage().await.unwrap_or_default();
        }
        *state.told_counters.lock() = complete(&mut now.containers, usage);
        if let Some((oldest, previous)) = samples.front().zip(samples.back()) {
            let mut report =
                Report { sequence: state.options.now().0 as u64, ..report(&sandboxes, [oldest, previous, &now]) };
            let workloads = workloads(state);
            estimates.update(state, &workloads, &mut report);
            storage::add_to(state, &mut report);
            paths::add_to(state, &mut report).await;
            report.is_relieved = !state.pressure.borrow().is_acute;
            archive::record(state, &workloads, &report).await;
            *state.usage.lock() = serde_json::to_vec(&report).unwrap_or_default();
            *state.last_report.lock() = report;
        }
        samples.push_back(now);
        samples.drain(..samples.len().saturating_sub(RATE_REPORTS));
        tokio::time::sleep(Duration::from_millis(REPORT_EVERY_MS as u64)).await;
    }
}

/// Renders a page. This reads files.
pub(crate) fn render(state: &State, page: Page) -> String {
    let measured = || measured::Node::now(state);
    match page {
        Page::Worker | Page::Resource | Page::Kubelet => own::scrape(state, &measured(), page),
        Page::Cadvisor => cadvisor::scrape(&measured()),
        Page::Probes => state.probe_counts.scrape(&measured()),
        Page::Pods => pod_list(&state.pods),
        Page::Network | Page::NetworkCheck => paths::page(state, page == Page::NetworkCheck),
        Page::Volumes => objects::json!(crate::volumes::usage::of_built_in(&state.options.dir)).to_string(),
        Page::VolumeNeeds => objects::json!(crate::volumes::usage::needs(&state.options.dir)).to_string(),
        Page::Health => telemetry::health_checks(&[("ping", true), ("runtime", state.health.borrow().is_none())]),
        Page::Summary => summary::document(&measured()).to_string(),
    }
}

fn pod_list(pods: &Pods) -> String {
    let assigned = Vec::from_iter(pods.lock().values().map(watch::Sender::subscribe));
    let present = assigned.iter().map(watch::Receiver::borrow).filter(|assignment| !assignment.removed);
    let items = Vec::from_iter(present.map(|assignment| assignment.pod.to_string())).join(",");
    format!(r#"{{"kind":"PodList","apiVersion":"v1","metadata":{{}},"items":[{items}]}}"#)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_runtime_measures_containers_with_empty_cgroups() {
        let own = Counters { cpu_ns: 5, working_set: 6 };
        let mut containers = BTreeMap::from([
            ("plain".into(), own),
            ("empty".into(), Counters::default()),
            ("silent".into(), Counters::default()),
        ]);
        let usage = ContainerUsage { cpu_ns: 1, memory: 2, ..ContainerUsage::default() };
        complete(&mut containers, ["plain", "empty", "absent"].map(|id| (id.to_string(), usage)).into());
        let told = Counters { cpu_ns: 1, working_set: 2 };
        assert_eq!(containers, [("absent".into(), told), ("empty".into(), told), ("plain".into(), own)].into());
    }

    #[test]
    fn many_backends_do_not_displace_those_of_another_namespace() {
        let backend =
            |namespace: &str, per_second| Traffic { namespace: namespace.into(), per_second, ..Traffic::default() };
        let mut traffic = [vec![backend("quiet", 0.1)], vec![backend("busy", 9.0); 5_000]].concat();
        limit_traffic(&mut traffic);
        assert!(traffic.len() == 1_500 && traffic.contains(&backend("quiet", 0.1)));
    }
}
