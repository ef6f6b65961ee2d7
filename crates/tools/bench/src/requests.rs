//! `bench api`: the rates of create, get, apply and list, for pods and for custom resources.

use crate::api::Api;
use crate::balsa::Balsa;
use crate::guards::{self, Kept};
use crate::kubernetes::{Kubernetes, Programs};
use crate::process::{Folder, largest_rss_mib};
use crate::{At, show};
use anyhow::{Result, bail};
use objects::{Value, json};
use std::time::{Duration, Instant};

const SPEED_UP_MIN: f64 = 5.0;
const WRITE_SPEED_UP_MIN: f64 = 7.0;
const MEMORY_SHARE_MAX: f64 = 1.0 / 3.0;
const N_LISTS: usize = 24;
/// With 32 at once, kube-apiserver ends lists after its time limit of one minute.
const LISTS_AT_ONCE: usize = 4;
const ROWS: [&str; 4] = ["create", "get", "apply", "list"];
pub(crate) const KINDS: [(&str, &str); 2] = [
    ("pods", "/api/v1/namespaces/default/pods"),
    ("custom resources", "/apis/bench.example/v1/namespaces/default/widgets"),
];

/// Create, get, apply and list pods and custom resources with 32 clients, on three masters and on kube-apiserver with
/// three etcd members. Also compares the writes with a quota, and with a webhook for another kind. Fails if a target is missed.
#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    at: At,
    #[command(flatten)]
    peer: Programs,
    /// Number of objects of each kind.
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

/// Requests per second, in the order of `KINDS` and `ROWS`.
async fn measure(api: &Api, n: usize) -> Result<Vec<f64>> {
    api.create_all("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", 1, |_| definition()).await?;
    // kube-apiserver delays creations during the first five seconds of a definition.
    tokio::time::sleep(Duration::from_secs(6)).await;
    let rate = async |method: &str, n: usize, request: &dyn Fn(usize) -> (String, String)| {
        let started = Instant::now();
        api.send_all(method, n, request).await.map(|()| n as f64 / started.elapsed().as_secs_f64())
    };
    let mut rates = Vec::new();
    for (kind, path) in KINDS {
        rates.push(rate("POST", n, &|i| (path.into(), object(kind, i, "first"))).await?);
        rates.push(rate("GET", 4 * n, &|i| (format!("{path}/o-{}", i % n), String::new())).await?);
        rates.push(
            rate("PATCH", n, &|i| (format!("{path}/o-{i}?fieldManager=bench"), object(kind, i, "second"))).await?,
        );
        let started = Instant::now();
        for _ in 0..N_LISTS / LISTS_AT_ONCE {
            api.send_all("GET", LISTS_AT_ONCE, |_| (path.into(), String::new())).await?;
        }
        rates.push(N_LISTS as f64 / started.elapsed().as_secs_f64());
    }
    Ok(rates)
}

pub(crate) async fn run(options: &Options) -> Result<()> {
    let root = Folder::create(options.at.dir.join(format!("bench-api-{}", std::process::id())))?;
    let (ours, our_mib, kept) = {
        let balsa = Balsa::start(&options.at.balsa, &root.0.join("balsa")).await?;
        let api = Api::connect(balsa.access(), balsa.api()).await?;
        (
            measure(&api, options.objects).await?,
            largest_rss_mib(&balsa.pids())?,
            guards::measure(&api, options.objects.div_ceil(5)).await?,
        )
    };
    let (mut theirs, mut their_mib, mut version) = (Vec::new(), f64::NAN, String::new());
    if let Some(kubernetes) = Kubernetes::start(&options.peer, "", &root.0.join("peer")).await? {
        theirs = measure(&kubernetes.api, options.objects).await?;
        their_mib = kubernetes.pids().iter().map(|pids| largest_rss_mib(pids)).sum::<Result<f64>>()?;
        version.clone_from(&kubernetes.version);
    }
    let names = KINDS.iter().flat_map(|(kind, _)| ROWS.map(|row| format!("{row} {kind}")));
    let rows: Vec<(String, f64, f64)> =
        names.enumerate().map(|(i, name)| (name, ours[i], theirs.get(i).copied().unwrap_or(f64::NAN))).collect();
    let text = || {
        let line = |name: &str, ours: f64, theirs: f64| {
            format!("{name:<26}{ours:>10.1}{theirs:>12.1}{:>8.2}\n", ours / theirs)
        };
        let rates: String = rows.iter().map(|(name, ours, theirs)| line(name, *ours, *theirs)).collect();
        format!(
            "{:<26}{:>10}{:>12}{:>8}\n{rates}{}\nMemory is the largest master, and kube-apiserver {version} with its largest etcd member.\nTargets: {WRITE_SPEED_UP_MIN} times the rate of writes, {SPEED_UP_MIN} times that of reads, and a third of the memory.\n",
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
    let targets = [WRITE_SPEED_UP_MIN, SPEED_UP_MIN].into_iter().cycle();
    if rows.iter().zip(targets).any(|((_, ours, theirs), target)| *ours < target * theirs)
        || our_mib > MEMORY_SHARE_MAX * their_mib
        || kept.iter().any(Kept::is_missed)
    {
        bail!("a target was missed");
    }
    Ok(())
}
