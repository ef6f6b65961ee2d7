//! `bench scheduler`: pods created and bound per second, beside Kubernetes.

use crate::api::Api;
use crate::balsa::Balsa;
use crate::kubernetes::{Kubernetes, Programs};
use crate::namespaces::Namespaces;
use crate::placement::{self, CASES, node, pod};
use crate::process::{Folder, until_quiet};
use crate::{At, show};
use anyhow::{Context, Result, bail};
use objects::views::{List, Node};
use objects::{Value, ValueExt, json};
use std::time::{Duration, Instant};

const PODS: &str = "/api/v1/pods";
const NODES: usize = 5_000;
const FEW_NODES: usize = 200;
const PLACED: usize = 100_000;
/// Pods in each case. Kubernetes gets fewer, so that the run ends within minutes.
const N_PODS: [usize; 2] = [5_000, 1_000];
const PREEMPTORS: usize = 1_000;
const PLAIN_SPEED_UP_MIN: f64 = 25.0;
const SPEED_UP_MIN: f64 = 30.0;
const KEPT_MIN: f64 = 0.8;
const CASE_MAX: Duration = Duration::from_secs(200);

/// Create pods with 32 clients and wait until they are bound, on three masters and on Kubernetes with three etcd
/// members. The nodes are Node objects without workers. Fails if a target is missed.
#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    at: At,
    #[command(flatten)]
    peer: Programs,
    /// Run only these parts.
    #[arg(long, value_delimiter = ',', default_value = "rates,placed,preemption,alone", value_parser = ["rates", "placed", "preemption", "alone"])]
    parts: Vec<String>,
    #[command(flatten)]
    namespaces: Namespaces,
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

async fn rates(api: &Api, namespaces: Namespaces, cases: &[&str], n: usize) -> Result<Vec<f64>> {
    rate(api, namespaces, "first", 100, |i| pod("plain", "first", i)).await?;
    let mut rates = Vec::new();
    for (case, app) in cases.iter().map(|case| (case, case.replace(' ', "-"))) {
        rates.push(rate(api, namespaces, &app, n, |i| pod(case, &app, i)).await?);
    }
    Ok(rates)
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
    fn compare(&mut self, name: &str, rate: f64, base: Option<(&str, f64, f64)>) {
        let compared =
            base.map(|(what, base, least)| format!("{:>7.2} times {what} ({base:.0}); target {least}", rate / base));
        self.is_missed |= base.is_some_and(|(_, base, least)| rate < least * base);
        self.lines.push(format!("{name:<46}{rate:>7.0} pods/s {}", compared.unwrap_or_default()));
        self.figures.insert(name.into(), json!({"podsPerSecond": rate, "base": base.map(|(_, base, _)| base)}));
    }
}

pub(crate) async fn run(options: &Options) -> Result<()> {
    let (root, mut report) =
        (Folder::create(options.at.dir.join(format!("bench-scheduler-{}", std::process::id())))?, Report::default());
    let wants = |part: &str| options.parts.iter().any(|wanted| wanted == part);
    let (namespaces, mut plain) = (options.namespaces, None);
    if wants("rates") {
        let few = rates(&cluster(options, &root, "few", FEW_NODES, "64").await?.1, namespaces, &CASES[..1], N_PODS[0])
            .await?[0];
        let ours = rates(&cluster(options, &root, "many", NODES, "64").await?.1, namespaces, &CASES, N_PODS[0]).await?;
        let (mut theirs, mut peer) = (Vec::new(), String::new());
        if let Some(kubernetes) = Kubernetes::start(&options.peer, "kube-scheduler", &root.0.join("peer")).await? {
            kubernetes.api.create_all("/api/v1/nodes", NODES, |i| node(i, "64")).await?;
            namespaces.create(&kubernetes.api).await?;
            (theirs, peer) = (
                rates(&kubernetes.api, namespaces, &CASES, N_PODS[1]).await?,
                format!("Kubernetes {}", kubernetes.version),
            );
        }
        for (i, case) in CASES.iter().enumerate() {
            report.compare(
                &format!("{NODES} nodes, {case}"),
                ours[i],
                theirs
                    .get(i)
                    .map(|rate| (peer.as_str(), *rate, if i == 0 { PLAIN_SPEED_UP_MIN } else { SPEED_UP_MIN })),
            );
        }
        report.compare(
            &format!("{NODES} nodes beside {FEW_NODES}, plain"),
            ours[0],
            Some(("the small cluster", few, KEPT_MIN)),
        );
        plain = Some(ours[0]);
    }
    if wants("placed") {
        let (balsa, api) = cluster(options, &root, "placed", NODES, "64").await?;
        fill(&balsa, &api, PLACED, "100m").await?;
        let rate = rates(&api, namespaces, &CASES[..1], N_PODS[0]).await?[0];
        report.compare(
            &format!("{NODES} nodes with {PLACED} pods, plain"),
            rate,
            plain.map(|plain| ("the empty cluster", plain, KEPT_MIN)),
        );
    }
    if wants("preemption") {
        let (seconds, n_victims) = preemption(options, &root).await?;
        report.lines.push(format!("{PREEMPTORS} preemptors on {NODES} full nodes were bound in {seconds:.1} s, with {n_victims} victims; the least is {}", 2 * PREEMPTORS));
        report.figures.insert("preemption".into(), json!({"seconds": seconds, "victims": n_victims}));
        report.is_missed |= n_victims != 2 * PREEMPTORS;
    }
    if wants("alone") {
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
