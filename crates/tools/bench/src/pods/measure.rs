//! The measurements that are the same for both systems. Times run from the request until a watch shows the result.

use super::{IMAGE, median};
use crate::api::{Api, Events};
use anyhow::{Context, Result};
use objects::{Value, ValueExt, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

pub(super) const PODS: &str = "/api/v1/namespaces/default/pods";
const N_SINGLE: usize = 11;
const REST: Duration = Duration::from_millis(500);
const STEP_MAX: Duration = Duration::from_secs(600);

/// In the order and units of `ROWS`.
pub(super) type Figures = [f64; 4];

pub(super) fn pod(name: &str, app: &str, script: &str) -> Value {
    let container =
        json!({"name": "main", "image": IMAGE, "imagePullPolicy": "Never", "command": ["sh", "-c", script]});
    // The default of Balsa, so that both runtimes load a filter.
    let security = json!({"seccompProfile": {"type": "RuntimeDefault"}});
    let spec = json!({"containers": [container], "automountServiceAccountToken": false, "securityContext": security});
    json!({"metadata": {"name": name, "labels": {"app": app}}, "spec": spec})
}

pub(super) fn sleeper(name: &str) -> Value {
    pod(name, "sleeper", "trap exit TERM; sleep 9000 & wait")
}

/// The pods of one application, and whether each is ready.
pub(super) struct Watched {
    events: Events,
    pods: BTreeMap<String, bool>,
}

impl Watched {
    pub(super) async fn open(api: &Api, app: &str) -> Result<Watched> {
        Ok(Watched {
            events: api.watch(&format!("{PODS}?watch=true&labelSelector=app%3D{app}")).await?,
            pods: BTreeMap::new(),
        })
    }

    /// Returns when exactly `n` pods exist, and all are ready.
    pub(super) async fn until(&mut self, n: usize) -> Result<()> {
        while self.pods.len() != n || self.pods.values().any(|is_ready| !is_ready) {
            let event = tokio::time::timeout(STEP_MAX, self.events.next()).await;
            let event = event.with_context(|| format!("waiting for {n} ready pods: {:?}", self.pods))??;
            let (name, conditions) = (event.text("object.metadata.name"), event.items("object.status.conditions"));
            let is_ready = conditions.iter().any(|one| one["type"] == "Ready" && one["status"] == "True");
            if event["type"] == "DELETED" {
                self.pods.remove(name);
            } else {
                self.pods.insert(name.into(), is_ready);
            }
        }
        Ok(())
    }

    async fn seconds(&mut self, request: impl Future<Output = Result<()>>, n: usize) -> Result<f64> {
        let started = Instant::now();
        futures::future::try_join(request, self.until(n)).await?;
        Ok(started.elapsed().as_secs_f64())
    }
}

/// The anonymous and kernel memory of the whole machine.
fn used_mib() -> Result<f64> {
    let text = std::fs::read_to_string("/proc/meminfo")?;
    let kib = |line: &str| {
        let (name, amount) = line.split_once(':')?;
        let is_counted = ["AnonPages", "Shmem", "SUnreclaim", "KernelStack", "PageTables"].contains(&name);
        if is_counted { amount.split_whitespace().next()?.parse::<f64>().ok() } else { None }
    };
    Ok(text.lines().filter_map(kib).sum::<f64>() / 1024.0)
}

pub(super) async fn figures(api: &Api, n: usize) -> Result<Figures> {
    let (mut watched, mut single) = (Watched::open(api, "sleeper").await?, Vec::new());
    let remove_all = || api.send_all("DELETE", 1, |_| (format!("{PODS}?labelSelector=app%3Dsleeper"), String::new()));
    for i in 0..N_SINGLE {
        single.push(1e3 * watched.seconds(api.create_all(PODS, 1, |_| sleeper(&format!("single-{i}"))), 1).await?);
        tokio::time::sleep(REST).await;
        watched.seconds(remove_all(), 0).await?;
        tokio::time::sleep(REST).await;
    }
    let before = used_mib()?;
    let burst = watched.seconds(api.create_all(PODS, n, |i| sleeper(&format!("burst-{i}"))), n).await?;
    tokio::time::sleep(Duration::from_secs(15)).await;
    let memory = (used_mib()? - before) / n as f64;
    Ok([median(single), burst, watched.seconds(remove_all(), 0).await?, memory])
}
