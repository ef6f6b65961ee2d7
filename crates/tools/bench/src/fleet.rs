//! `bench hollow`: the cost of thousands of workers with running pods, and a leader kill among them.

use crate::api::Api;
use crate::balsa::Balsa;
use crate::process::{Folder, Meter, Server, largest_rss_mib};
use crate::{At, show};
use anyhow::{Context, Result, bail};
use objects::{Value, ValueExt, json};
use std::process::Command;
use std::time::{Duration, Instant};

const PODS: &str = "/api/v1/namespaces/default/pods";
const REPLICAS: usize = 100;
const BINDING_MAX: Duration = Duration::from_secs(1);
const STEP_MAX: Duration = Duration::from_secs(240);
/// Several times what it takes to declare a node dead.
const OBSERVED: Duration = Duration::from_secs(20);

/// Connect hollow workers to three masters and run pods on them. Prints the masters' memory and idle CPU, then kills the
/// leader. Fails if the next binding takes over 1 s, or a node is declared dead.
#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    at: At,
    /// Number of workers.
    #[arg(long, default_value_t = 5_000)]
    nodes: usize,
    /// Number of pods, in Deployments of 100.
    #[arg(long, default_value_t = 50_000)]
    pods: usize,
}

fn template(app: &str) -> Value {
    json!({"metadata": {"labels": {"app": app}}, "spec": {"containers": [{"name": "c", "image": "app:1", "resources": {"requests": {"cpu": "100m"}}}]}})
}

/// A few Deployments at a time, as a busy team would create them.
async fn run_pods(api: &Api, n_pods: usize) -> Result<()> {
    for first in (0..n_pods / REPLICAS).step_by(10) {
        let (n, wave) = ((n_pods / REPLICAS - first).min(10), format!("w{first}"));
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

pub(crate) async fn run(options: &Options) -> Result<()> {
    let root = Folder::create(options.at.dir.join(format!("bench-hollow-{}", std::process::id())))?;
    let mut balsa = Balsa::start(&options.at.balsa, &root.0.join("masters")).await?;
    let (api, pids, started) = (Api::connect(balsa.access(), balsa.api()).await?, balsa.pids(), Instant::now());
    let registered = api.count_added("/api/v1/nodes?watch=true", options.nodes).await?;
    // The same priority as the masters, so that they do not starve their workers.
    let mut command = Command::new("nice");
    command
        .arg("-n-10")
        .arg(&options.at.balsa)
        .args(["hollow", "--no-taint", "--nodes", &options.nodes.to_string(), "--kubeconfig"])
        .arg(balsa.kubeconfig()?);
    let mut workers = Server::start(&mut command, &root.0.join("hollow.log"))?;
    tokio::time::timeout(STEP_MAX, registered).await.context("the workers did not register in time")??;
    let joined_s = started.elapsed().as_secs_f64();
    tokio::time::timeout(STEP_MAX, run_pods(&api, options.pods)).await.context("the pods did not run in time")??;
    let running_s = started.elapsed().as_secs_f64() - joined_s;
    tokio::time::sleep(OBSERVED / 2).await;
    let meters = pids.chunks(1).map(Meter::start).collect::<Result<Vec<_>>>()?;
    tokio::time::sleep(OBSERVED / 2).await;
    let cpu = meters
        .iter()
        .map(|meter| meter.stop().map(|used| (100.0 * used.servers / used.seconds).round()))
        .collect::<Result<Vec<_>>>()?;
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
            "{} workers registered in {joined_s:.1} s, and {} pods ran after another {running_s:.1} s\nidle masters: {mib:?} MiB, {cpu:?} % of a core\n\
             first binding after a leader kill: {binding:.2?} (target {BINDING_MAX:?})\nnodes declared dead: {n_dead}, of them {n_dead_before} before the kill (target 0)\n",
            options.nodes, options.pods
        )
    };
    show(
        &options.at,
        text,
        || json!({"memoryMiB": mib, "idleCpuPercent": cpu, "firstBindingSeconds": binding.as_secs_f64(), "declaredDead": n_dead}),
    )?;
    if binding > BINDING_MAX || n_dead > 0 {
        bail!("a target was missed");
    }
    Ok(())
}
