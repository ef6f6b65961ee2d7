//! `bench controllers`: the time from creating Deployments until all of their pods exist.

use crate::api::Api;
use crate::balsa::Balsa;
use crate::kubernetes::{Kubernetes, Programs};
use crate::namespaces::Namespaces;
use crate::process::{Folder, until_quiet};
use crate::{At, show};
use anyhow::{Context, Result, bail};
use objects::{Value, json};
use std::time::{Duration, Instant};

const REPLICAS: usize = 10;
const SPEED_UP_MIN: f64 = 15.0;
/// The most that ten times the objects may cost.
const GROWTH_MAX: f64 = 12.0;
const RUN_MAX: Duration = Duration::from_secs(400);

/// Create Deployments of 10 replicas on three masters without nodes, and measure the time until all pods exist.
///
/// Repeats this on a new cluster with ten times as many, with one Deployment of 500 and of 5,000 replicas,
/// and on Kubernetes with three etcd members. Fails if a target is missed.
#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    at: At,
    #[command(flatten)]
    peer: Programs,
    /// Number of Deployments.
    #[arg(long, default_value_t = 500)]
    deployments: usize,
    #[command(flatten)]
    namespaces: Namespaces,
}

fn deployment(name: String, replicas: usize) -> Value {
    let template =
        json!({"metadata": {"labels": {"app": name}}, "spec": {"containers": [{"name": "c", "image": "app:1"}]}});
    let spec = json!({"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec})
}

async fn create(
    api: &Api,
    namespaces: Namespaces,
    group: &str,
    n: usize,
    replicas: usize,
    n_existing_pods: usize,
) -> Result<f64> {
    let all_exist = api.count_added("/api/v1/pods?watch=true", n_existing_pods + n * replicas).await?;
    let started = Instant::now();
    let created =
        namespaces.fill(api, ("/apis/apps/v1", "deployments"), n, |i| deployment(format!("{group}-{i}"), replicas));
    tokio::time::timeout(RUN_MAX, futures::future::try_join(created, all_exist))
        .await
        .context("the pods were not created in time")??;
    Ok(started.elapsed().as_secs_f64())
}

/// One Deployment goes first, so that the controllers are known to run.
async fn measure(api: &Api, namespaces: Namespaces, n: usize, replicas: usize) -> Result<f64> {
    create(api, namespaces, "first", 1, REPLICAS, 0).await?;
    create(api, namespaces, "app", n, replicas, REPLICAS).await
}

pub(crate) async fn run(options: &Options) -> Result<()> {
    let (root, n) = (
        Folder::create(options.at.dir.join(format!("bench-controllers-{}", std::process::id())))?,
        options.deployments,
    );
    let of_balsa = async |n: usize, replicas: usize| {
        let balsa = Balsa::start(&options.at.balsa, &root.0.join(format!("{n}-{replicas}"))).await?;
        let api = Api::connect(balsa.access(), balsa.api()).await?;
        options.namespaces.create(&api).await?;
        until_quiet(&balsa.pids()).await?;
        measure(&api, options.namespaces, n, replicas).await
    };
    let (base, tenfold) = (of_balsa(n, REPLICAS).await?, of_balsa(10 * n, REPLICAS).await?);
    let (small, large) = (of_balsa(1, 500).await?, of_balsa(1, 5_000).await?);
    let per_pod = large / small / 10.0;
    let mut peer = None;
    if let Some(mut kubernetes) =
        Kubernetes::start(&options.peer, "kube-controller-manager", &root.0.join("peer")).await?
    {
        options.namespaces.create(&kubernetes.api).await?;
        let seconds = measure(&kubernetes.api, options.namespaces, n, REPLICAS).await;
        kubernetes.check()?;
        peer = Some((kubernetes.version.clone(), seconds?));
    }
    let text = || {
        let compared = peer.as_ref().map(|(version, seconds)| format!("{n} Deployments, Kubernetes {version}: {seconds:.2} s ({:.1} times Balsa; target at least {SPEED_UP_MIN})\n", seconds / base));
        format!(
            "{n} Deployments, Balsa: {base:.2} s\n{}{} Deployments, Balsa: {tenfold:.2} s ({:.1} times; target at most {GROWTH_MAX})\n",
            compared.unwrap_or_default(),
            10 * n,
            tenfold / base
        ) + &format!(
            "One Deployment of 500 replicas: {small:.2} s; of 5,000: {large:.2} s ({per_pod:.2} times the time per pod; target at most {})\n",
            GROWTH_MAX / 10.0
        )
    };
    show(
        &options.at,
        text,
        || json!({"deployments": n, "seconds": base, "tenfoldSeconds": tenfold, "oneDeploymentSeconds": [small, large], "kubernetesSeconds": peer.as_ref().map(|peer| peer.1)}),
    )?;
    if tenfold > GROWTH_MAX * base
        || large > GROWTH_MAX * small
        || peer.is_some_and(|(_, seconds)| seconds < SPEED_UP_MIN * base)
    {
        bail!("a target was missed");
    }
    Ok(())
}
