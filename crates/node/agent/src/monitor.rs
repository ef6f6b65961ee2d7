//! Measures the node, its containers and its ingress proxy: as reports for the masters, and as Prometheus metrics.

use crate::Shared;
use metering::{Amount, REPORT_EVERY_MS, Report, Traffic};
use netplan::routes::Origin;
use objects::ValueExt;
use runtime::counters::{self, Counters};
use runtime::{ContainerInfo, ContainerState, SandboxInfo, cgroup};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use telemetry::Scrape;

/// Request rates are averaged over this many reports.
const RATE_REPORTS: usize = 3;

struct Sample {
    at: Instant,
    machine: Counters,
    /// By container ID.
    containers: BTreeMap<String, Counters>,
    /// (received, pending).
    requests: BTreeMap<Arc<Origin>, (u64, u64)>,
}

fn running(sandboxes: &[SandboxInfo]) -> impl Iterator<Item = (&SandboxInfo, &ContainerInfo)> {
    let all = sandboxes.iter().flat_map(|sandbox| sandbox.containers.iter().map(move |container| (sandbox, container)));
    all.filter(|(_, container)| matches!(container.state, ContainerState::Running { .. }))
}

fn sample(shared: &Shared, sandboxes: &[SandboxInfo]) -> Sample {
    let layout = cgroup::layout(cgroup::root());
    let read = |(sandbox, container): (&SandboxInfo, &ContainerInfo)| {
        let group = shared.options.runtime.cgroup(&sandbox.uid, &container.id)?;
        Some((container.id.clone(), counters::of_cgroup(cgroup::root(), layout, &group)?))
    };
    let counts = shared.ingress_counts.get().map(|counts| counts.all()).unwrap_or_default();
    Sample {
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
    report
}

/// Leaves each report for the next heartbeat.
pub(crate) async fn keep(shared: &Arc<Shared>) {
    if !shared.options.measures {
        return std::future::pending().await;
    }
    let mut samples = VecDeque::new();
    loop {
        let (sandboxes, own) = (shared.worlds.borrow().clone(), shared.clone());
        let seen = sandboxes.clone();
        let Some(now) = crate::tasks::off_thread(move || sample(&own, &seen)).await else { continue };
        if let Some((oldest, previous)) = samples.front().zip(samples.back()) {
            let report = Report { sequence: shared.now().0 as u64, ..report(&sandboxes, [oldest, previous, &now]) };
            *shared.usage.lock() = serde_json::to_vec(&report).unwrap_or_default();
        }
        samples.push_back(now);
        samples.drain(..samples.len().saturating_sub(RATE_REPORTS));
        tokio::time::sleep(Duration::from_millis(REPORT_EVERY_MS as u64)).await;
    }
}

fn add_containers(shared: &Shared, sandboxes: &[SandboxInfo], now: &Sample, scrape: &mut Scrape) {
    let mut last_pod = "";
    for (sandbox, container) in running(sandboxes) {
        let labels =
            [("namespace", sandbox.namespace.as_str()), ("pod", &sandbox.name), ("container", &container.name)];
        // A pod that was force-deleted can still run beside its successor of the same name.
        if shared.pods.lock().get(&sandbox.uid).is_none_or(|pod| pod.borrow().removed) {
            continue;
        }
        scrape.add(
            "balsa_container_restarts_total",
            "Restarts of a running container.",
            &labels,
            container.attempt.into(),
        );
        let Some(counters) = now.containers.get(&container.id) else { continue };
        scrape.add(
            "container_cpu_usage_seconds_total",
            "CPU time of a container.",
            &labels,
            counters.cpu_ns as f64 / 1e9,
        );
        scrape.add(
            "container_memory_working_set_bytes",
            "Working set of a container.",
            &labels,
            counters.working_set as f64,
        );
        let is_first = std::mem::replace(&mut last_pod, &sandbox.uid) != sandbox.uid
            && !sandbox.ips.contains(&shared.options.node.address);
        let group = shared.options.runtime.cgroup(&sandbox.uid, &container.id).filter(|_| is_first);
        if let Some((received, sent)) = group.as_deref().and_then(counters::network) {
            scrape.add(
                "container_network_receive_bytes_total",
                "Bytes that a pod received.",
                &labels[..2],
                received as f64,
            );
            scrape.add("container_network_transmit_bytes_total", "Bytes that a pod sent.", &labels[..2], sent as f64);
        }
    }
}

/// The worker's metrics in the Prometheus text format. This reads files.
pub(crate) fn scrape(shared: &Shared) -> String {
    let (sandboxes, mut scrape) = (shared.worlds.borrow().clone(), Scrape::default());
    let now = sample(shared, &sandboxes);
    scrape.add("node_cpu_usage_seconds_total", "CPU time of the node.", &[], now.machine.cpu_ns as f64 / 1e9);
    scrape.add("node_memory_working_set_bytes", "Memory in use on the node.", &[], now.machine.working_set as f64);
    scrape.add(
        "balsa_worker_runtime_up",
        "Whether the container runtime is ready.",
        &[],
        shared.health.borrow().is_none().into(),
    );
    for phase in ["Pending", "Running", "Succeeded", "Failed"] {
        let n = shared.pods.lock().values().filter(|pod| pod.borrow().pod.text("status.phase") == phase).count();
        scrape.add("balsa_worker_pods", "Pods that are assigned to this worker.", &[("phase", phase)], n as f64);
    }
    let certificate = std::fs::read_to_string(shared.options.dir.join("worker.crt")).unwrap_or_default();
    if let Some(at) = pki::expires_at(&certificate).ok().and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok()) {
        scrape.add(
            "balsa_certificate_expiration_timestamp_seconds",
            "When a certificate expires.",
            &[("certificate", "worker")],
            at.as_secs_f64(),
        );
    }
    add_containers(shared, &sandboxes, &now, &mut scrape);
    for (origin, count) in shared.ingress_counts.get().map(|counts| counts.all()).unwrap_or_default() {
        for (class, n) in ["1xx", "2xx", "3xx", "4xx", "5xx"].into_iter().zip(count.responses).filter(|(_, n)| *n > 0) {
            let labels = [
                ("namespace", origin.namespace.as_str()),
                ("ingress", &origin.ingress),
                ("service", &origin.service),
                ("code", class),
            ];
            scrape.add(
                "balsa_ingress_requests_total",
                "Requests that the ingress proxy responded to.",
                &labels,
                n as f64,
            );
        }
    }
    scrape.text()
}
