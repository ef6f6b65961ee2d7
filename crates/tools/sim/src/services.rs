//! A client that creates, changes and deletes Services through any master.
//!
//! The cluster's ranges are small, so concurrent requests often choose the same address or port, and ranges run out.

use crate::cluster::{Asked, Cluster};
use crate::mix::pick;
use crate::tenants::{call, request};
use api::{Patch, Request, Verb};
use objects::{json, registry};
use std::sync::Arc;
use std::time::Duration;
use stdx::Rng;
use tokio::time::{Instant, sleep};

const SERVICES_PER_CLIENT: u64 = 5;
const PAUSE_MS_MAX: u64 = 1_500;

fn next(app: &str, rng: &mut Rng) -> Request {
    let name = format!("{app}-{}", rng.below(SERVICES_PER_CLIENT));
    let ty = pick(rng, &["ClusterIP", "NodePort", "LoadBalancer"]);
    match rng.below(5) {
        0 => request(Verb::Delete, registry::SERVICE, &name),
        1 => {
            let mut patch = request(Verb::Patch, registry::SERVICE, &name);
            (patch.patch, patch.body.value) = (Some(Patch::Merge), json!({"spec": {"type": ty}}));
            patch
        }
        _ => {
            let mut spec = json!({"type": ty, "selector": {"app": app}, "ports": [{"port": 80}]});
            if rng.chance(1, 3) {
                spec["clusterIP"] = format!("10.96.0.{}", 2 + rng.below(3)).into();
            }
            let mut create = request(Verb::Create, registry::SERVICE, "");
            create.body.value = json!({"metadata": {"name": name}, "spec": spec});
            create
        }
    }
}

/// Sends requests until `until`. Each holds a clone of `held` while a master works on it.
pub(crate) async fn run(cluster: Arc<Cluster>, app: String, held: Arc<()>, until: Instant) {
    let mut rng = cluster.fork_rng();
    while Instant::now() < until {
        sleep(Duration::from_millis(rng.below(PAUSE_MS_MAX))).await;
        // Two at once, through different masters, which decide on their own views.
        let first = rng.below(cluster.n_masters() as u64) as usize;
        let calls =
            [first, (first + 1) % cluster.n_masters()].map(|i| call(&cluster, i, next(&app, &mut rng), held.clone()));
        for answer in futures::future::join_all(calls).await {
            if let Asked::Answered(Err(status)) = answer {
                cluster.trace.note(format_args!("a Service of {app} is rejected: {} {}", status.code, status.message));
            }
        }
    }
}
