//! The Prometheus metrics that a master reads from Raft and from the state at the time of a scrape.

use crate::backup;
use dispatch::Hub;
use front::Front;
use front::accounting::{Component, NamespaceUsage};
use member::files::DataDir;
use objects::kinds::node::condition;
use objects::registry;
use raft_node::Node;
use state::View;
use std::collections::BTreeMap;
use telemetry::Scrape;

const NAMESPACES_MAX: usize = 50;
const PROBLEMS_MAX: usize = 1_000;

fn add_raft(node: &Node, scrape: &mut Scrape) {
    let (status, leadership) = (node.status(), node.store().leadership());
    let is_leader = leadership.borrow().active.is_some();
    scrape.add(
        "balsa_raft_has_leader",
        "Whether this master has a leader with a quorum.",
        &[],
        leadership.borrow().leader.is_some().into(),
    );
    scrape.add("balsa_raft_is_leader", "Whether this master is the leader.", &[], is_leader.into());
    scrape.add("balsa_raft_term", "The current term.", &[], status.term as f64);
    scrape.add("balsa_raft_last_index", "The index of the last log entry.", &[], status.last_index as f64);
    scrape.add("balsa_raft_applied_index", "The index of the last applied entry.", &[], status.applied_index as f64);
    scrape.add(
        "balsa_raft_failures_tolerated",
        "How many more voters may fail: those that are reachable and caught up, less a quorum.",
        &[],
        raft_node::margin(&status.members).into(),
    );
    for member in status.members.iter().filter(|member| member.voter) {
        let is_sound = member.standing.is_some_and(|known| known.is_reachable && known.is_caught_up != Some(false));
        scrape.add(
            "balsa_raft_voter_caught_up",
            "Whether a voter is reachable from this master, and caught up.",
            &[("member", member.member.name.as_str()), ("id", &format!("{:x}", member.id))],
            is_sound.into(),
        );
    }
    for member in status.members.iter().filter(|member| is_leader && member.id != node.id()) {
        let labels = [("member", member.member.name.as_str()), ("id", &format!("{:x}", member.id))];
        scrape.add(
            "balsa_raft_follower_lag_entries",
            "Entries by which a member is behind. Only the leader reports it.",
            &labels,
            member.lag.unwrap_or(status.last_index) as f64,
        );
    }
}

/// Only the leader reports these, so that they are not counted once for each master.
fn add_cluster(view: &View, scrape: &mut Scrape) {
    for kind in registry::kinds().iter().filter(|kind| !kind.create_only && !kind.internal) {
        scrape.add(
            "balsa_objects",
            "Stored objects.",
            &[("resource", &kind.resource())],
            view.list(kind.id, "", None).count() as f64,
        );
    }
    let mut phases = BTreeMap::from(["Pending", "Running", "Succeeded", "Failed"].map(|phase| (phase, 0.0)));
    let mut n_unscheduled = 0.0;
    for pod in view.list(registry::POD, "", None) {
        phases.entry(pod.header.phase.as_deref().unwrap_or("")).and_modify(|n| *n += 1.0);
        n_unscheduled += f64::from(pod.header.node_name.is_none());
    }
    phases.into_iter().for_each(|(phase, n)| scrape.add("balsa_pods", "Pods in the cluster.", &[("phase", phase)], n));
    scrape.add("balsa_scheduler_pending_pods", "Pods without a node.", &[], n_unscheduled);
    for node in view.list(registry::NODE, "", None) {
        scrape.add(
            "balsa_node_ready",
            "Whether a node is Ready.",
            &[("node", &node.key.name)],
            (condition(&node.value(), "Ready") == "True").into(),
        );
    }
    for record in view.list(registry::PERSISTENT_VOLUME_CLAIM, "", None) {
        let Ok(policy) = api::backup_policy::of(record, view) else { continue };
        let claim = record.value();
        if let Ok(status) = objects::volumes::backup::Status::of(&claim)
            && (status.checked_ms.is_some() || status.verification.is_some())
        {
            let has_failed = status.verification.is_some_and(|last| !last.error.is_empty());
            scrape.add(
                "balsa_volume_backup_check_failed",
                "Whether the last check of a claim's repository, or the last verification of its backup, failed.",
                &[("namespace", &record.key.namespace), ("persistentvolumeclaim", &record.key.name)],
                (has_failed || !status.check_error.is_empty()).into(),
            );
        }
        if let Some(at) = api::backup_policy::overdue_at(&policy, &claim, view) {
            scrape.add(
                "balsa_volume_backup_deadline_timestamp_seconds",
                "When the next scheduled backup of a claim is overdue.",
                &[("namespace", &record.key.namespace), ("persistentvolumeclaim", &record.key.name)],
                at.0 as f64 / 1e3,
            );
        }
    }
    if let Some(backup) = backup::status(view) {
        scrape.add(
            "balsa_backup_last_success_timestamp_seconds",
            "When the last scheduled backup was written; 0 if none was.",
            &[],
            backup.last_at_ms as f64 / 1e3,
        );
        scrape.add(
            "balsa_backup_interval_seconds",
            "The time between scheduled backups.",
            &[],
            backup.interval_ms as f64 / 1e3,
        );
    }
}

/// Namespaces take turns for the series, so that tenants can neither multiply them nor push out those of another.
fn add_problems(view: &View, scrape: &mut Scrape) {
    let mut all = stdx::fair::FairQueue::default();
    let open = view.list(registry::PROBLEM, "", None).map(|record| problems::stored(record));
    open.filter(|problem| !problem.is_copy).for_each(|problem| all.push(&problem.metadata.namespace.clone(), problem));
    std::iter::from_fn(|| all.pop()).take(PROBLEMS_MAX).for_each(|problem| add_problem(&problem, scrape));
}

fn add_problem(problem: &objects::problem::Problem, scrape: &mut Scrape) {
    let severity = problem.severity.as_str().to_lowercase();
    let labels = [
        ("namespace", problem.metadata.namespace.as_str()),
        ("problem", &problem.metadata.name),
        ("reason", &problem.reason),
        ("severity", &severity),
        ("silenced", if problem.silenced_until.is_some() { "true" } else { "false" }),
    ];
    scrape.add("balsa_problem", "An open problem. `balsa problems` has its cause.", &labels, 1.0);
}

/// No leader can store a lost quorum. An election does not count as one.
fn add_lost_quorum(front: &Front, scrape: &mut Scrape) {
    let outage = front.services.blind_spot.get().and_then(|look| look()?.problem);
    if let Some(problem) = outage.filter(|problem| front.now().since_ms(problem.since.0) >= problems::outage::HOLD_MS) {
        add_problem(&problem, scrape);
    }
}

/// The namespaces with the highest values. The others have no series, so that tenants cannot multiply the series.
fn highest<T: Ord>(
    all: &BTreeMap<String, NamespaceUsage>,
    value: impl Fn(&NamespaceUsage) -> T,
) -> Vec<(&String, &NamespaceUsage)> {
    let mut sorted = Vec::from_iter(all);
    sorted.sort_by_key(|(_, usage)| std::cmp::Reverse(value(usage)));
    sorted.truncate(NAMESPACES_MAX);
    sorted
}

fn add_namespaces(all: &BTreeMap<String, NamespaceUsage>, is_leader: bool, scrape: &mut Scrape) {
    let recent_microcores =
        |usage: &NamespaceUsage| usage.cpu.iter().map(|cpu| (cpu.recent_cores * 1e6) as u64).sum::<u64>();
    for (namespace, usage) in highest(all, recent_microcores) {
        for (component, cpu) in Component::ALL.iter().zip(usage.cpu) {
            scrape.add(
                "balsa_namespace_cpu_seconds_total",
                "CPU time that this master has spent on each of the 50 recently most expensive namespaces.",
                &[("namespace", namespace), ("component", component.name())],
                cpu.total.as_secs_f64(),
            );
        }
    }
    if !is_leader {
        return;
    }
    for (namespace, usage) in highest(all, |usage| usage.stored_bytes) {
        scrape.add(
            "balsa_namespace_stored_bytes",
            "The size of the objects in each of the 50 largest namespaces.",
            &[("namespace", namespace)],
            usage.stored_bytes as f64,
        );
    }
}

pub(crate) fn scrape(
    node: &Node,
    hub: &Hub,
    dir: &DataDir,
    front: &Front,
    images: &image_registry::Registry,
    relay: &crate::relay::MasterRelay,
) -> String {
    let mut scrape = Scrape::default();
    relay.add_metrics(&mut scrape);
    crate::images::add_metrics(images, &mut scrape);
    add_raft(node, &mut scrape);
    scrape.add("balsa_clock_timestamp_seconds", "This master's clock.", &[], front.now().0 as f64 / 1e3);
    let is_leader = node.store().leadership().borrow().active.is_some();
    add_namespaces(&front.namespace_usage(&node.store().view()), is_leader, &mut scrape);
    if is_leader {
        add_cluster(&node.store().view(), &mut scrape);
        add_problems(&node.store().view(), &mut scrape);
    }
    add_lost_quorum(front, &mut scrape);
    scrape.add("balsa_worker_sessions", "Workers that are connected to this master.", &[], hub.n_sessions() as f64);
    if let Ok(disk) = nix::sys::statvfs::statvfs(&dir.0) {
        scrape.add(
            "balsa_disk_available_bytes",
            "Free space on the file system of the data directory.",
            &[],
            (disk.blocks_available() * disk.fragment_size()) as f64,
        );
    }
    for (name, pem) in
        [("ca", dir.ca().ok()), ("master", dir.credential("master").ok().map(|credential| credential.certificate))]
    {
        if let Some(at) = pem.and_then(|pem| pki::expires_at(&pem).ok()?.duration_since(std::time::UNIX_EPOCH).ok()) {
            scrape.add(
                "balsa_certificate_expiration_timestamp_seconds",
                "When a certificate expires.",
                &[("certificate", name)],
                at.as_secs_f64(),
            );
        }
    }
    scrape.text()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_largest_namespaces_have_series() {
        let usage = |i: u64| (format!("n{i}"), NamespaceUsage { stored_bytes: i, ..Default::default() });
        let mut scrape = Scrape::default();
        add_namespaces(&(0..1_000).map(usage).collect(), true, &mut scrape);
        let text = scrape.text();
        assert_eq!(text.lines().filter(|line| line.starts_with("balsa_namespace_")).count(), 4 * NAMESPACES_MAX);
        assert!(text.contains("balsa_namespace_stored_bytes{namespace=\"n999\"} 999\n"));
    }
}
