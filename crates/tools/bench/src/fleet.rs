//! `bench hollow`: the cost of thousands of workers with running pods, and a leader kill among them.

use crate::api::Api;
use crate::balsa::Balsa;
use crate::process::{Folder, Meter, Server, largest_rss_mib, thread_cpu_seconds};
use crate::{At, show};
use anyhow::{Context, Result, bail};
use objects::{Value, ValueExt, json};
use std::process::Command;
use std::time::{Duration, Instant};

const PODS: &str = "/api/v1/namespaces/default/pods";
const REPLICAS: usize = 50;
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
const SPREAD_MAX: Duration = Duration::from_secs(1);
const MEMORY_MAX_MIB: f64 = 900.0;
const N_CHANGES: usize = 5;
const BINDING_MAX: Duration = Duration::from_secs(1);
const STEP_MAX: Duration = Duration::from_secs(360);
/// Several times what it takes to declare a node dead.
const OBSERVED: Duration = Duration::from_secs(20);
/// The model of problems examines every object once in this time.
const IDLE: Duration = Duration::from_secs(30);
const MODEL_PERCENT_MAX: f64 = 5.0;

/// Connect hollow workers to three masters and run pods on them. Prints the masters' memory and idle CPU, then kills the
/// leader. Fails if an endpoint change or the next binding takes over 1 s, a master needs over 900 MiB, the model of
/// problems needs over 5 % of a core, or a node is declared dead.
#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    at: At,
    /// Number of workers.
    #[arg(long, default_value_t = 5_000)]
    nodes: usize,
    /// Number of pods, in Deployments of 50.
    #[arg(long, default_value_t = 50_000)]
    pods: usize,
    /// Number of Services. Each selects one Deployment.
    #[arg(long, default_value_t = 1_000)]
    services: usize,
    /// Number of NetworkPolicies. Each lets one Deployment reach another.
    #[arg(long, default_value_t = 100)]
    policies: usize,
}

fn template(app: &str) -> Value {
    json!({"metadata": {"labels": {"app": app}}, "spec": {"containers": [{"name": "c", "image": "app:1", "resources": {"requests": {"cpu": "100m"}}}]}})
}

/// A few Deployments at a time, as a busy team would create them.
async fn run_pods(api: &Api, n_pods: usize) -> Result<()> {
    for first in (0..n_pods / REPLICAS).step_by(20) {
        let (n, wave) = ((n_pods / REPLICAS - first).min(20), format!("w{first}"));
        let running = api
            .count_added(
                &format!("{PODS}?watch=true&labelSelector=wave%3D{wave}&fieldSelector=status.phase%3DRunning"),
                n * REPLICAS,
            )
            .await?;
        let deployment = |i: usize| {
            let name = format!("app-{}", first + i);
            let mut template = template(&name);
            template.set("metadata.labels.wave", wave.as_str());
            json!({"metadata": {"name": name}, "spec": {"replicas": REPLICAS, "selector": {"matchLabels": {"app": name}}, "template": template}})
        };
        futures::future::try_join(
            api.create_all("/apis/apps/v1/namespaces/default/deployments", n, deployment),
            running,
        )
        .await?;
    }
    Ok(())
}

async fn connect_pods(api: &Api, options: &Options) -> Result<()> {
    let app = |i: usize| json!({"app": format!("app-{i}")});
    let policy = |i: usize| {
        let from = json!([{"podSelector": {"matchLabels": app(i + 1)}}]);
        json!({"metadata": {"name": format!("p{i}")}, "spec": {"podSelector": {"matchLabels": app(i)}, "ingress": [{"from": from}]}})
    };
    api.create_all("/apis/networking.k8s.io/v1/namespaces/default/networkpolicies", options.policies, policy).await?;
    let slices = api.count_added(&format!("{SLICES}?watch=true&labelSelector=bench"), options.services).await?;
    let service = |i: usize| json!({"metadata": {"name": format!("s{i}"), "labels": {"bench": ""}}, "spec": {"selector": app(i), "ports": [{"port": 80}]}});
    futures::future::try_join(api.create_all("/api/v1/namespaces/default/services", options.services, service), slices)
        .await
        .map(drop)
}

/// The time from a write to an EndpointSlice until `balsa hollow` reports that 99 % of its workers have it.
async fn spread(api: &Api, log: &std::path::Path, i: usize) -> Result<Duration> {
    let address = format!("198.19.255.{}", i + 1);
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4", "endpoints": [{"addresses": [address]}],
        "metadata": {"name": "probe", "labels": {"kubernetes.io/service-name": "probe"}},
    });
    let started = Instant::now();
    api.send_all("PATCH", 1, |_| (format!("{SLICES}/probe?fieldManager=bench"), slice.to_string())).await?;
    while !std::fs::read_to_string(log)?.contains(&format!("\"{address}\"")) {
        anyhow::ensure!(started.elapsed() < STEP_MAX, "an endpoint change did not reach the workers in time");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(started.elapsed())
}

async fn bind_one(api: &Api) -> Result<()> {
    let mut pod = template("probe");
    pod.set("metadata.generateName", "probe-");
    let created = loop {
        match api.post(PODS, &pod).await {
            Ok(created) => break serde_json::from_slice::<Value>(&created)?,
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    };
    let path = format!("{PODS}/{}", created.text("metadata.name"));
    while serde_json::from_slice::<Value>(&api.get(&path).await?)?.text("spec.nodeName").is_empty() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}

async fn n_declared_dead(api: &Api) -> Result<usize> {
    Ok(serde_json::from_slice::<Value>(&api.get("/api/v1/events?fieldSelector=reason%3DNodeNotReady").await?)?
        .items("items")
        .len())
}

/// In percent of a core.
struct IdleCpu {
    /// Of each master.
    cpu: Vec<f64>,
    /// Of the model of problems.
    model: f64,
}

async fn idle_cpu(pids: &[u32]) -> Result<IdleCpu> {
    let meters = pids.chunks(1).map(Meter::start).collect::<Result<Vec<_>>>()?;
    let model_before = thread_cpu_seconds(pids, "problems")?;
    tokio::time::sleep(IDLE).await;
    let model = 100.0 * (thread_cpu_seconds(pids, "problems")? - model_before) / IDLE.as_secs_f64();
    let percent = |meter: &Meter| meter.stop().map(|used| (100.0 * used.servers / used.seconds).round());
    Ok(IdleCpu { cpu: meters.iter().map(percent).collect::<Result<_>>()?, model })
}

pub(crate) async fn run(options: &Options) -> Result<()> {
    let root = Folder::create(options.at.dir.join(format!("bench-hollow-{}", std::process::id())))?;
    let mut balsa = Balsa::start(&options.at.balsa, &root.0.join("masters")).await?;
    let (api, pids, started) = (Api::connect(balsa.access(), balsa.api()).await?, balsa.pids(), Instant::now());
    let registered = api.count_added("/api/v1/nodes?watch=true", options.nodes).await?;
    // Real workers have their own CPUs. At the priority of the masters, which have many more threads, these would get too
    // little time to send their heartbeats.
    let mut command = Command::new("nice");
    command
        .arg("-n-20")
        .arg(&options.at.balsa)
        .args([
            "hollow",
            "--no-taint",
            "--trace",
            "endpointslice/default/probe",
            "--nodes",
            &options.nodes.to_string(),
            "--kubeconfig",
        ])
        .arg(balsa.kubeconfig()?);
    let log = root.0.join("hollow.log");
    let mut workers = Server::start(&mut command, &log)?;
    tokio::time::timeout(STEP_MAX, registered).await.context("the workers did not register in time")??;
    let joined_s = started.elapsed().as_secs_f64();
    tokio::time::timeout(STEP_MAX, run_pods(&api, options.pods)).await.context("the pods did not run in time")??;
    let running_s = started.elapsed().as_secs_f64() - joined_s;
    eprintln!("workers registered after {joined_s:.0} s, and pods ran after another {running_s:.0} s");
    eprintln!("the largest master has {:.0} MiB", largest_rss_mib(&pids)?);
    tokio::time::timeout(STEP_MAX, connect_pods(&api, options))
        .await
        .context("the Services got no endpoints in time")??;
    spread(&api, &log, N_CHANGES).await?;
    let connected_s = started.elapsed().as_secs_f64() - joined_s - running_s;
    let mut slowest = Duration::ZERO;
    for i in 0..N_CHANGES {
        tokio::time::sleep(Duration::from_secs(2)).await;
        slowest = slowest.max(spread(&api, &log, i).await?);
    }
    let IdleCpu { cpu, model } = idle_cpu(&pids).await?;
    let (mib, n_dead_before) = (
        pids.chunks(1).map(|pid| largest_rss_mib(pid).map(f64::round)).collect::<Result<Vec<_>>>()?,
        n_declared_dead(&api).await?,
    );
    let survivor = Api::connect(balsa.access(), &balsa.follower_api()).await?;
    let killed = balsa.kill_leader()?;
    tokio::time::timeout(STEP_MAX, bind_one(&survivor)).await.context("no pod was bound after the kill")??;
    let binding = killed.elapsed();
    tokio::time::sleep(OBSERVED).await;
    workers.check()?;
    let n_dead = n_declared_dead(&survivor).await?;
    let text = || {
        format!(
            "{} workers registered in {joined_s:.1} s, and {} pods ran after another {running_s:.1} s\n\
             all workers had {} Services and {} policies after another {connected_s:.1} s\n\
             slowest of {N_CHANGES} endpoint changes to reach 99 % of the workers: {slowest:.2?} (target {SPREAD_MAX:?})\n\
             idle masters: {mib:?} MiB (target {MEMORY_MAX_MIB}), {cpu:?} % of a core\n\
             the model of problems: {model:.1} % of a core (target {MODEL_PERCENT_MAX})\n\
             first binding after a leader kill: {binding:.2?} (target {BINDING_MAX:?})\nnodes declared dead: {n_dead}, of them {n_dead_before} before the kill (target 0)\n",
            options.nodes, options.pods, options.services, options.policies
        )
    };
    show(
        &options.at,
        text,
        || json!({"endpointChangeSeconds": slowest.as_secs_f64(), "memoryMiB": mib, "idleCpuPercent": cpu, "problemsCpuPercent": model, "firstBindingSeconds": binding.as_secs_f64(), "declaredDead": n_dead}),
    )?;
    let is_costly = model > MODEL_PERCENT_MAX || mib.iter().any(|mib| *mib >= MEMORY_MAX_MIB);
    if binding > BINDING_MAX || n_dead > 0 || slowest > SPREAD_MAX || is_costly {
        bail!("a target was missed");
    }
    Ok(())
}
