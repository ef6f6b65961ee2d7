//! `bench scheduler`: pods created and bound per second, beside Kubernetes.

use crate::api::{Api, Cluster};
use crate::balsa::Balsa;
use crate::kubernetes::{Kubernetes, Programs};
use crate::namespaces::Namespaces;
use crate::placement::{self, CASES, node, pod};
use crate::process::{Folder, until_quiet};
use crate::row::{ROUNDS, Spread, spread};
use crate::{At, show};
use anyhow::{Context, Result, bail};
use objects::views::{List, Node};
use objects::{Value, ValueExt, json};
use std::time::{Duration, Instant};

const PODS: &str = "/api/v1/pods";
const NODES: usize = 5_000;
const FEW_NODES: usize = 200;
const PLACED: usize = 100_000;
const PREEMPTORS: usize = 1_000;
const PLAIN_SPEED_UP_MIN: f64 = 20.0;
const SPEED_UP_MIN: f64 = 25.0;
const KEPT_MIN: f64 = 0.8;
const CASE_MAX: Duration = Duration::from_secs(200);

/// Create pods with 32 clients and wait until they are bound, on three masters and on Kubernetes with three etcd
/// members. The nodes are Node objects without workers. The systems take turns, and each rate is the median of three.
/// Fails if a target is missed.
#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    at: At,
    #[command(flatten)]
    peer: Programs,
    /// Run only these parts.
    #[arg(long, value_delimiter = ',', default_value = "rates,placed,preemption,alone", value_parser = ["rates", "placed", "preemption", "alone"])]
    parts: Vec<String>,
    /// Run only these cases of the part `rates`.
    #[arg(long, value_delimiter = ',', default_values = CASES, value_parser = CASES)]
    cases: Vec<String>,
    /// Number of pods that each system receives in each measurement.
    #[arg(long, default_value_t = 1_000)]
    pods: usize,
    #[command(flatten)]
    namespaces: Namespaces,
}

impl Options {
    fn wants(&self, part: &str) -> bool {
        self.parts.iter().any(|wanted| wanted == part)
    }
}

async fn rate(api: &Api, namespaces: Namespaces, app: &str, n: usize, pod: impl Fn(usize) -> Value) -> Result<f64> {
    let bound = api
        .count_added(&format!("{PODS}?watch=true&labelSelector=app%3D{app}&fieldSelector=spec.nodeName%21%3D"), n)
        .await?;
    let started = Instant::now();
    let created = namespaces.fill(api, ("/api/v1", "pods"), n, pod);
    tokio::time::timeout(CASE_MAX, futures::future::try_join(created, bound))
        .await
        .with_context(|| format!("the pods {app} were not bound in time"))??;
    Ok(n as f64 / started.elapsed().as_secs_f64())
}

/// Measures one case, and then deletes its pods, so that every measurement starts from the same state.
async fn measure(options: &Options, cluster: &Cluster<'_>, case: &str, round: &str) -> Result<f64> {
    let app = format!("{}-{round}", case.replace(' ', "-"));
    let rate = rate(cluster.api, options.namespaces, &app, options.pods, |i| pod(case, &app, i)).await?;
    let names = |i: usize| format!("{app}-{i}");
    options.namespaces.delete(cluster.api, ("/api/v1", "pods"), options.pods, names).await?;
    until_quiet(&cluster.pids).await?;
    Ok(rate)
}

/// The rates of each cluster for each case. The clusters take turns, because the speed of a shared machine varies.
async fn alternate(options: &Options, clusters: &[Cluster<'_>], cases: &[String]) -> Result<Vec<Vec<Spread>>> {
    for cluster in clusters {
        until_quiet(&cluster.pids).await?;
        measure(options, cluster, CASES[0], "warm-up").await?;
    }
    let mut all = Vec::new();
    for case in cases {
        let mut rates = vec![Vec::new(); clusters.len()];
        for round in 0..ROUNDS {
            for (cluster, rates) in clusters.iter().zip(&mut rates) {
                rates.push(measure(options, cluster, case, &round.to_string()).await?);
            }
        }
        eprintln!("   {case}: {rates:.0?}");
        all.push(rates.into_iter().filter_map(|rates| spread(rates.into_iter())).collect());
    }
    Ok(all)
}

/// Balsa marks each Node without a worker as silent. Those writes must not fall into a timed case.
async fn until_marked(api: &Api) -> Result<()> {
    loop {
        tokio::time::sleep(Duration::from_secs(3)).await;
        let list: Value = serde_json::from_slice(&api.get("/api/v1/nodes").await?)?;
        if List::<Node>::of(&list["items"]).iter().all(|node| node.status().conditions().find("Ready").is_set()) {
            return Ok(());
        }
    }
}

async fn cluster(options: &Options, root: &Folder, name: &str, n_nodes: usize, cpu: &str) -> Result<(Balsa, Api)> {
    let balsa = Balsa::start(&options.at.balsa, &root.0.join(name)).await?;
    let api = Api::connect(balsa.access(), balsa.api()).await?;
    api.create_all("/api/v1/nodes", n_nodes, |i| node(i, cpu)).await?;
    options.namespaces.create(&api).await?;
    tokio::time::timeout(CASE_MAX, until_marked(&api)).await.context("the nodes were not marked as silent")??;
    until_quiet(&balsa.pids()).await?;
    Ok((balsa, api))
}

async fn fill(balsa: &Balsa, api: &Api, n: usize, cpu: &str) -> Result<()> {
    let placed = |i: usize| {
        let mut pod = pod("plain", &format!("old-{}", i / 100), i);
        pod["spec"]["nodeName"] = format!("n{}", i % NODES).into();
        pod["spec"]["containers"][0].set("resources.requests.cpu", cpu);
        pod
    };
    api.create_all("/api/v1/namespaces/default/pods", n, placed).await?;
    until_quiet(&balsa.pids()).await
}

/// Each node is full with four pods, and a preemptor needs the room of two. Returns the seconds and the victims.
async fn preemption(options: &Options, root: &Folder) -> Result<(f64, usize)> {
    let (balsa, api) = cluster(options, root, "preemption", NODES, "4").await?;
    fill(&balsa, &api, 4 * NODES, "1").await?;
    let class = json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": "high"}, "value": 100});
    api.create_all("/apis/scheduling.k8s.io/v1/priorityclasses", 1, |_| class.clone()).await?;
    let preemptor = |i: usize| {
        let mut pod = pod("plain", "high", i);
        pod["spec"]["priorityClassName"] = "high".into();
        pod["spec"]["containers"][0].set("resources.requests.cpu", "2");
        pod
    };
    let seconds = PREEMPTORS as f64 / rate(&api, options.namespaces, "high", PREEMPTORS, preemptor).await?;
    let left: Value = serde_json::from_slice(&api.get(&format!("{PODS}?labelSelector=app%21%3Dhigh")).await?)?;
    Ok((seconds, 4 * NODES - left.items("items").len()))
}

/// The lines of the report, and whether a target was missed.
#[derive(Default)]
struct Report {
    lines: Vec<String>,
    figures: objects::Map<String, Value>,
    is_missed: bool,
}

impl Report {
    /// `rates` has the measured rate and, if there is one, that of the cluster `other`.
    fn compare(&mut self, name: &str, rates: &[Spread], other: &str, least: f64) {
        let (Some(rate), base) = (rates.first(), rates.get(1)) else { return };
        let compared = base
            .map(|base| format!("{:>6.2} times {other}, {}; target {least}", rate.median / base.median, base.text()));
        self.is_missed |= base.is_some_and(|base| rate.median < least * base.median);
        self.lines.push(format!("{name:<40}{:>18} pods/s {}", rate.text(), compared.unwrap_or_default()));
        let figures = json!({
            "podsPerSecond": rate.median, "base": base.map(|base| base.median),
            "rounds": rate.json(), "baseRounds": base.map(|base| base.json()),
        });
        self.figures.insert(name.into(), figures);
    }
}

/// Every case beside Kubernetes.
async fn beside_kubernetes(options: &Options, root: &Folder, ours: Cluster<'_>, report: &mut Report) -> Result<()> {
    let kubernetes = Kubernetes::start(&options.peer, "kube-scheduler", &root.0.join("peer")).await?;
    let (mut clusters, mut peer) = (vec![ours], String::new());
    if let Some(kubernetes) = &kubernetes {
        kubernetes.api.create_all("/api/v1/nodes", NODES, |i| node(i, "64")).await?;
        options.namespaces.create(&kubernetes.api).await?;
        clusters.push(Cluster { api: &kubernetes.api, pids: kubernetes.pids().concat() });
        peer = format!("Kubernetes {}", kubernetes.version);
    }
    for (case, rates) in options.cases.iter().zip(alternate(options, &clusters, &options.cases).await?) {
        let least = if case == CASES[0] { PLAIN_SPEED_UP_MIN } else { SPEED_UP_MIN };
        report.compare(&format!("{NODES} nodes, {case}"), &rates, &peer, least);
    }
    Ok(())
}

/// The parts `rates` and `placed`, which share the empty cluster.
async fn rates(options: &Options, root: &Folder, report: &mut Report) -> Result<()> {
    let plain = [CASES[0].to_string()];
    let (balsa, api) = cluster(options, root, "many", NODES, "64").await?;
    let empty = || Cluster { api: &api, pids: balsa.pids() };
    if options.wants("rates") {
        beside_kubernetes(options, root, empty(), report).await?;
        let (balsa, api) = cluster(options, root, "few", FEW_NODES, "64").await?;
        let rates = alternate(options, &[empty(), Cluster { api: &api, pids: balsa.pids() }], &plain).await?.concat();
        report.compare(&format!("{NODES} nodes beside {FEW_NODES}, plain"), &rates, "the small cluster", KEPT_MIN);
    }
    if options.wants("placed") {
        let (balsa, api) = cluster(options, root, "placed", NODES, "64").await?;
        fill(&balsa, &api, PLACED, "100m").await?;
        let rates = alternate(options, &[Cluster { api: &api, pids: balsa.pids() }, empty()], &plain).await?.concat();
        report.compare(&format!("{NODES} nodes with {PLACED} pods, plain"), &rates, "the empty cluster", KEPT_MIN);
    }
    Ok(())
}

pub(crate) async fn run(options: &Options) -> Result<()> {
    let (root, mut report) =
        (Folder::create(options.at.dir.join(format!("bench-scheduler-{}", std::process::id())))?, Report::default());
    if options.wants("rates") || options.wants("placed") {
        rates(options, &root, &mut report).await?;
    }
    if options.wants("preemption") {
        let (seconds, n_victims) = preemption(options, &root).await?;
        report.lines.push(format!("{PREEMPTORS} preemptors on {NODES} full nodes were bound in {seconds:.1} s, with {n_victims} victims; the least is {}", 2 * PREEMPTORS));
        report.figures.insert("preemption".into(), json!({"seconds": seconds, "victims": n_victims}));
        report.is_missed |= n_victims != 2 * PREEMPTORS;
    }
    if options.wants("alone") {
        report.lines.push("\nThe scheduler alone, in microseconds for each pod\n   nodes     plain  different  anti-affinity  different".into());
        for n_nodes in [1_000, 5_000, 20_000, 100_000] {
            let costs @ [a, b, c, d] = placement::alone(n_nodes, 1_000)?;
            report.lines.push(format!("{n_nodes:>8}{a:>10.1}{b:>11.1}{c:>15.1}{d:>11.1}"));
            report.figures.insert(format!("microseconds at {n_nodes} nodes"), json!(costs));
        }
    }
    show(&options.at, || report.lines.join("\n") + "\n", || report.figures.clone().into())?;
    if report.is_missed {
        bail!("a target was missed");
    }
    Ok(())
}
