//! The cost gate: fails if a count of `costs.txt` rises.

use super::cluster::Cluster;
use super::meter::{self, COUNTS, Counts, STAGES, Stage};
use super::samples;
use api::Verb;
use std::collections::BTreeMap;

const BASELINE: &str = include_str!("costs.txt");
/// The objects of each workload.
const N: usize = 20;

/// Runs a workload whose names start with the prefix. A workload calls `meter::take` to discard its preparation.
type Workload = fn(&mut Cluster, &str);

const WORKLOADS: [(&str, Workload); 8] = [
    ("pod", create_pods),
    ("pod-with-quota", |cluster, prefix| create_pods_after(cluster, prefix, &[samples::quota(1_000)])),
    ("pod-with-other-webhook", |cluster, prefix| create_pods_after(cluster, prefix, &samples::unrelated_webhooks())),
    ("pod-apply", apply_pods),
    ("deployment-pod", |cluster, prefix| cluster.create(&samples::workload("Deployment", prefix, N))),
    ("status-report", |cluster, prefix| report_statuses(cluster, prefix, N)),
    ("config-map-update", update_config_maps),
    ("custom-resource", |cluster, prefix| names(prefix).for_each(|name| cluster.create(&samples::widget(&name)))),
];

fn names(prefix: &str) -> impl Iterator<Item = String> {
    (0..N).map(move |i| format!("{prefix}-{i}"))
}

fn end_preparation(cluster: &mut Cluster) {
    cluster.settle();
    meter::take();
}

fn create_pods(cluster: &mut Cluster, prefix: &str) {
    for name in names(prefix) {
        cluster.create(&samples::pod(&name));
        cluster.settle();
    }
}

fn create_pods_after(cluster: &mut Cluster, prefix: &str, objects: &[objects::Value]) {
    objects.iter().for_each(|object| cluster.apply(object));
    end_preparation(cluster);
    create_pods(cluster, prefix);
}

fn apply_pods(cluster: &mut Cluster, prefix: &str) {
    create_pods(cluster, prefix);
    end_preparation(cluster);
    for name in names(prefix) {
        let mut pod = samples::pod(&name);
        pod["metadata"]["labels"]["edition"] = "second".into();
        cluster.apply(&pod);
    }
}

/// `N` pods of a Deployment become ready, one at a time.
fn report_statuses(cluster: &mut Cluster, prefix: &str, replicas: usize) {
    cluster.create(&samples::workload("Deployment", prefix, replicas));
    end_preparation(cluster);
    for (i, pod) in cluster.pods().iter().filter(|pod| pod.key.name.starts_with(prefix)).take(N).enumerate() {
        cluster.report(pod, &samples::running(i));
        cluster.settle();
    }
}

fn update_config_maps(cluster: &mut Cluster, prefix: &str) {
    names(prefix).for_each(|name| cluster.create(&samples::config_map(&name, "first")));
    end_preparation(cluster);
    for object in names(prefix).map(|name| samples::config_map(&name, "second")) {
        cluster.send(cluster.request(Verb::Update, &object), &object.to_string()).unwrap();
    }
}

/// The first run fills the caches.
fn measure(workload: Workload) -> [Counts; STAGES.len()] {
    let mut cluster = Cluster::new();
    let [_, counts] = ["a", "b"].map(|prefix| {
        workload(&mut cluster, prefix);
        cluster.settle();
        meter::take()
    });
    counts
}

fn row(workload: &str, stage: &str, cells: [String; COUNTS.len()]) -> String {
    format!("{workload:<24}{stage:<12}{}\n", cells.map(|cell| format!("{cell:>12}")).concat())
}

/// The counts per object, for each stage that did any work.
fn rows(workload: &str, by_stage: [Counts; STAGES.len()]) -> String {
    let total: Counts = std::array::from_fn(|i| by_stage.iter().map(|counts| counts[i]).sum());
    let stages = STAGES.iter().map(|stage| format!("{stage:?}").to_lowercase()).zip(by_stage);
    let used = stages.filter(|(_, counts)| *counts != Counts::default()).chain([("total".into(), total)]);
    used.map(|(stage, counts)| row(workload, &stage, counts.map(|count| (count as f64 / N as f64).to_string())))
        .collect()
}

fn parse(table: &str) -> BTreeMap<String, f64> {
    let mut counts = BTreeMap::new();
    for line in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let cells = Vec::from_iter(line.split_whitespace());
        for (name, cell) in COUNTS.iter().zip(&cells[2..]) {
            counts.insert(format!("{} {} {name}", cells[0], cells[1]), cell.parse().unwrap());
        }
    }
    counts
}

fn rises(baseline: &str, table: &str) -> Vec<String> {
    let (baseline, mut found) = (parse(baseline), Vec::new());
    for (name, count) in parse(table) {
        let before = baseline.get(&name).copied().unwrap_or(0.0);
        if count > before {
            found.push(format!("{name}: from {before} to {count}"));
        }
    }
    found
}

#[test]
fn no_count_rises() {
    let head = row("# per object", "stage", COUNTS.map(String::from));
    let table = head + &WORKLOADS.map(|(name, workload)| rows(name, measure(workload))).join("\n");
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        return expect_test::expect_file!["costs.txt"].assert_eq(&table);
    }
    let found = rises(BASELINE, &table).join("\n");
    assert!(
        found.is_empty(),
        "{found}\nRemove the added work, or set UPDATE_EXPECT=1 and give the reason in the commit."
    );
}

#[test]
fn a_planted_parse_is_found() {
    let counts = measure(|cluster, prefix| {
        create_pods(cluster, prefix);
        let pods = cluster.pods();
        meter::within(Stage::Binding, || pods[0].value());
    });
    let found = rises(BASELINE, &rows("pod", counts));
    assert!(found.iter().any(|line| line.starts_with("pod binding trees")), "{found:?}");
}

#[test]
fn a_status_costs_no_more_allocations_in_a_large_replica_set() {
    let allocations = |replicas: usize| {
        report_statuses(&mut Cluster::new(), "a", replicas);
        parse(&rows("report", meter::take()))["report controllers allocations"]
    };
    let (small, large) = (allocations(N), allocations(10 * N));
    assert!(large < 1.1 * small, "{small} and {large}");
}
