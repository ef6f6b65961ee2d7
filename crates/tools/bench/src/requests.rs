//! `bench api`: the rates of create, get, apply and list, for pods and for custom resources.

use crate::api::{Api, Cluster};
use crate::balsa::Balsa;
use crate::guards::{self, Kept};
use crate::kubernetes::{Kubernetes, Programs};
use crate::process::{Folder, largest_rss_mib, until_quiet};
use crate::row::{ROUNDS, spread};
use crate::{At, show};
use anyhow::{Result, bail};
use objects::{Value, json};
use std::time::{Duration, Instant};

const SPEED_UP_MIN: f64 = 5.0;
const WRITE_SPEED_UP_MIN: f64 = 7.0;
const POD_CREATION_SPEED_UP_MIN: f64 = 6.0;
const MEMORY_SHARE_MAX: f64 = 1.0 / 3.0;
const N_LISTS: usize = 12;
/// With 32 at once, kube-apiserver ends lists after its time limit of one minute.
const LISTS_AT_ONCE: usize = 4;
const ROWS: [&str; 4] = ["create", "get", "apply", "list"];
pub(crate) const KINDS: [(&str, &str); 2] = [
    ("pods", "/api/v1/namespaces/default/pods"),
    ("custom resources", "/apis/bench.example/v1/namespaces/default/widgets"),
];

/// Create, get, apply and list pods and custom resources with 32 clients, on three masters and on kube-apiserver with
/// three etcd members. The systems take turns, and each rate is the median of three. Also compares the writes with a
/// quota, and with a webhook for another kind. Fails if a target is missed.
#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    at: At,
    #[command(flatten)]
    peer: Programs,
    /// Number of objects of each kind in each round.
    #[arg(long, default_value_t = 5_000)]
    objects: usize,
}

fn definition() -> Value {
    let text = json!({"type": "string", "maxLength": 200});
    let item = json!({"type": "object", "required": ["name"], "properties": {"name": text, "value": text}});
    let spec = json!({"type": "object", "x-kubernetes-validations": [{"rule": "self.replicas <= 100"}], "properties": {
        "image": text, "replicas": {"type": "integer", "default": 1},
        "env": {"type": "array", "items": item, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]},
    }});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "widgets.bench.example"},
        "spec": {"group": "bench.example", "scope": "Namespaced", "names": {"kind": "Widget", "plural": "widgets"}, "versions": [version]},
    })
}

/// An apply of the second `edition` changes a label.
pub(crate) fn object(kind: &str, i: usize, edition: &str) -> String {
    let metadata = json!({"name": format!("o-{i}"), "labels": {"app": "bench", edition: "true"}});
    let env: Value =
        (0..4).map(|n| json!({"name": format!("VARIABLE_{n}"), "value": "a value of ordinary length"})).collect();
    let container = json!({"name": "c", "image": "app:1", "env": env, "ports": [{"containerPort": 80}], "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}}});
    match kind {
        // The peer runs no scheduler, so Balsa's must leave these pods alone.
        "pods" => json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"schedulerName": "none", "automountServiceAccountToken": false, "containers": [container]}}),
        _ => json!({"apiVersion": "bench.example/v1", "kind": "Widget", "metadata": metadata, "spec": {"image": "app:1", "env": env}}),
    }
    .to_string()
}

/// Requests per second for one of `ROWS`, on `n` objects at `path`.
async fn rate(api: &Api, row: &str, (kind, path): (&str, &str), n: usize) -> Result<f64> {
    let started = Instant::now();
    let n_requests = match row {
        "create" => api.send_all("POST", n, |i| (path.into(), object(kind, i, "first"))).await.map(|()| n)?,
        "get" => {
            api.send_all("GET", 2 * n, |i| (format!("{path}/o-{}", i % n), String::new())).await.map(|()| 2 * n)?
        }
        "apply" => {
            let request = |i: usize| (format!("{path}/o-{i}?fieldManager=bench"), object(kind, i, "second"));
            api.send_all("PATCH", n, request).await.map(|()| n)?
        }
        _ => {
            for _ in 0..N_LISTS / LISTS_AT_ONCE {
                api.send_all("GET", LISTS_AT_ONCE, |_| (path.into(), String::new())).await?;
            }
            N_LISTS
        }
    };
    Ok(n_requests as f64 / started.elapsed().as_secs_f64())
}

/// One round in a new namespace: for each cluster, the rates in the order of `KINDS` and `ROWS`. The systems take turns,
/// because the speed of a shared machine varies.
async fn round(clusters: &[Cluster<'_>], namespace: &str, n: usize) -> Result<Vec<Vec<f64>>> {
    for cluster in clusters {
        cluster.api.post("/api/v1/namespaces", &json!({"metadata": {"name": namespace}})).await?;
    }
    let mut rates = vec![Vec::new(); clusters.len()];
    for (kind, path) in KINDS {
        for row in ROWS {
            for (cluster, rates) in clusters.iter().zip(&mut rates) {
                rates.push(rate(cluster.api, row, (kind, &path.replace("default", namespace)), n).await?);
                until_quiet(&cluster.pids).await?;
            }
        }
    }
    eprintln!("   {namespace}: {rates:.0?}");
    Ok(rates)
}

/// For each cluster, the median rates in the order of `KINDS` and `ROWS`.
async fn measure(clusters: &[Cluster<'_>], n: usize) -> Result<Vec<Vec<f64>>> {
    for cluster in clusters {
        cluster.api.create_all("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", 1, |_| definition()).await?;
    }
    // kube-apiserver delays creations during the first five seconds of a definition.
    tokio::time::sleep(Duration::from_secs(6)).await;
    round(clusters, "warm-up", n.div_ceil(10)).await?;
    let mut rounds = Vec::new();
    for number in 1..=ROUNDS {
        rounds.push(round(clusters, &format!("round-{number}"), n).await?);
    }
    let median = |cluster: usize, row: usize| Some(spread(rounds.iter().map(|rates| rates[cluster][row]))?.median);
    let medians = |cluster: usize| (0..KINDS.len() * ROWS.len()).filter_map(|row| median(cluster, row)).collect();
    Ok((0..clusters.len()).map(medians).collect())
}

/// The least ratio to Kubernetes for a row such as `create pods`.
fn target(row: &str) -> f64 {
    match row.split_once(' ') {
        Some(("create", "pods")) => POD_CREATION_SPEED_UP_MIN,
        Some(("create" | "apply", _)) => WRITE_SPEED_UP_MIN,
        _ => SPEED_UP_MIN,
    }
}

pub(crate) async fn run(options: &Options) -> Result<()> {
    let root = Folder::create(options.at.dir.join(format!("bench-api-{}", std::process::id())))?;
    let balsa = Balsa::start(&options.at.balsa, &root.0.join("balsa")).await?;
    let api = Api::connect(balsa.access(), balsa.api()).await?;
    let kubernetes = Kubernetes::start(&options.peer, "", &root.0.join("peer")).await?;
    let mut clusters = vec![Cluster { api: &api, pids: balsa.pids() }];
    clusters.extend(kubernetes.as_ref().map(|peer| Cluster { api: &peer.api, pids: peer.pids().concat() }));
    let mut rates = measure(&clusters, options.objects).await?.into_iter();
    let (ours, theirs) = (rates.next().unwrap_or_default(), rates.next().unwrap_or_default());
    let (our_mib, mut their_mib, mut version) = (largest_rss_mib(&balsa.pids())?, f64::NAN, String::new());
    if let Some(kubernetes) = kubernetes {
        their_mib = kubernetes.pids().iter().map(|pids| largest_rss_mib(pids)).sum::<Result<f64>>()?;
        version.clone_from(&kubernetes.version);
    }
    let kept = guards::measure(&api, options.objects.div_ceil(5)).await?;
    let names = KINDS.iter().flat_map(|(kind, _)| ROWS.map(|row| format!("{row} {kind}")));
    let rows: Vec<(String, f64, f64)> =
        names.enumerate().map(|(i, name)| (name, ours[i], theirs.get(i).copied().unwrap_or(f64::NAN))).collect();
    let text = || {
        let line = |name: &str, ours: f64, theirs: f64| {
            format!("{name:<26}{ours:>10.1}{theirs:>12.1}{:>8.2}\n", ours / theirs)
        };
        let rates: String = rows.iter().map(|(name, ours, theirs)| line(name, *ours, *theirs)).collect();
        format!(
            "{:<26}{:>10}{:>12}{:>8}\n{rates}{}\nMemory is the largest master, and kube-apiserver {version} with its largest etcd member.\nTargets: {POD_CREATION_SPEED_UP_MIN} times the rate of pod creations, {WRITE_SPEED_UP_MIN} times that of other writes, {SPEED_UP_MIN} times that of reads, and a third of the memory.\n",
            "requests per second",
            "Balsa",
            "Kubernetes",
            "ratio",
            line("memory (MiB)", our_mib, their_mib)
        ) + &kept.each_ref().map(Kept::line).concat()
    };
    show(
        &options.at,
        text,
        || json!({"objects": options.objects, "rates": rows, "kept": kept.each_ref().map(Kept::json), "memoryMiB": [our_mib, their_mib]}),
    )?;
    if rows.iter().any(|(name, ours, theirs)| *ours < target(name) * theirs)
        || our_mib > MEMORY_SHARE_MAX * their_mib
        || kept.iter().any(Kept::is_missed)
    {
        bail!("a target was missed");
    }
    Ok(())
}
