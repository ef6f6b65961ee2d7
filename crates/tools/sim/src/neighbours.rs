//! A noisy namespace whose objects are expensive to reconcile, and a quiet one that also resizes a pod.

use crate::cluster::{Asked, Cluster};
use crate::network::LATE_MS_MAX;
use crate::tenants::{call, request};
use api::{Patch, Request, Verb};
use futures::future::join_all;
use objects::{Key, KindId, Record, Value, ValueExt, json, registry};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const NOISY: &str = "noisy";
pub(crate) const QUIET: &str = "quiet";
const N_SETS: usize = 40;
/// Just within the budget of a key, so that the noisy sets share a queue with the quiet one.
const SET_COST: Duration = Duration::from_millis(24);
/// The first set takes the slow lane.
const FIRST_SET_COST: Duration = Duration::from_millis(600);
const WAVE_EVERY: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(200);
const PROGRESS_MAX: Duration = Duration::from_secs(60);
const FIRST_CPU_MILLI: u64 = 20;

/// What the leader's work on an object costs.
pub(crate) fn cost_of(key: &Key) -> Duration {
    match key.name.as_str() {
        _ if key.namespace != NOISY || key.kind != registry::REPLICA_SET => Duration::ZERO,
        "set-0" => FIRST_SET_COST,
        _ => SET_COST,
    }
}

fn create(kind: KindId, namespace: &str, object: Value) -> Request {
    let mut create = Request { namespace: namespace.into(), ..request(Verb::Create, kind, "") };
    create.body.value = object;
    create
}

fn patch(kind: KindId, namespace: &str, name: &str, spec: Value) -> Request {
    let mut patch = Request { namespace: namespace.into(), ..request(Verb::Patch, kind, name) };
    (patch.patch, patch.body.value) = (Some(Patch::Strategic), json!({"spec": spec}));
    patch
}

fn containers(cpu_milli: u64) -> Value {
    json!([{"name": "main", "image": "hollow", "resources": {"requests": {"cpu": format!("{cpu_milli}m")}}}])
}

fn new_set(namespace: &str, number: usize) -> Request {
    let labels = json!({"set": number.to_string()});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": containers(1)}});
    let spec = json!({"replicas": 0, "selector": {"matchLabels": labels}, "template": template});
    create(registry::REPLICA_SET, namespace, json!({"metadata": {"name": format!("set-{number}")}, "spec": spec}))
}

fn changed_set(namespace: &str, number: usize, version: u64) -> Request {
    patch(registry::REPLICA_SET, namespace, &format!("set-{number}"), json!({"minReadySeconds": version}))
}

/// Repeats a request until it has a definite result.
async fn insist(cluster: &Arc<Cluster>, request: Request, held: &Arc<()>) {
    let mut rng = cluster.fork_rng();
    loop {
        match call(cluster, rng.below(cluster.n_masters() as u64) as usize, request.clone(), held.clone()).await {
            Asked::Answered(Ok(_)) => return,
            Asked::Answered(Err(status)) if status.code < 500 && status.reason != "Conflict" => return,
            _ => sleep(RETRY).await,
        }
    }
}

/// Keeps the noisy namespace busy, and shrinks the quiet namespace's pod, until `until`.
pub(crate) async fn run(cluster: Arc<Cluster>, until: Instant) {
    let held = Arc::default();
    for name in [NOISY, QUIET] {
        insist(&cluster, create(registry::NAMESPACE, "", json!({"metadata": {"name": name}})), &held).await;
    }
    let spec = json!({"containers": containers(FIRST_CPU_MILLI), "tolerations": [{"operator": "Exists"}]});
    let pod = create(registry::POD, QUIET, json!({"metadata": {"name": "resized"}, "spec": spec}));
    let creations = (0..N_SETS).map(|number| new_set(NOISY, number)).chain([new_set(QUIET, 0), pod]);
    join_all(creations.map(|request| insist(&cluster, request, &held))).await;
    for wave in 1..FIRST_CPU_MILLI {
        // A larger pod could race with a binding to its node, which the invariant `capacity` would report.
        let resize = patch(registry::POD, QUIET, "resized", json!({"containers": containers(FIRST_CPU_MILLI - wave)}));
        let changes = (0..N_SETS).map(|number| changed_set(NOISY, number, wave));
        let requests = changes.chain([Request { subresource: "resize".into(), ..resize }]);
        join_all(requests.map(|request| insist(&cluster, request, &held))).await;
        if Instant::now() + WAVE_EVERY >= until {
            break;
        }
        sleep(WAVE_EVERY).await;
    }
    while Arc::strong_count(&held) > 1 {
        sleep(RETRY).await;
    }
    sleep(Duration::from_millis(LATE_MS_MAX)).await;
}

/// In a healthy cluster, a change in the quiet namespace must not wait for the backlog of the noisy one.
pub(crate) async fn expect_progress(cluster: &Arc<Cluster>) {
    const VERSION: u64 = 100;
    let (held, deadline) = (Arc::default(), Instant::now() + PROGRESS_MAX);
    join_all((0..N_SETS).map(|number| insist(cluster, changed_set(NOISY, number, VERSION), &held))).await;
    insist(cluster, changed_set(QUIET, 0, VERSION), &held).await;
    // The revisions at which the controller has observed the changes, by namespace.
    let observed = |namespace: &str| -> Vec<u64> {
        let is_observed = |set: &Record| {
            let object = set.value();
            object.at("spec.minReadySeconds") == VERSION
                && object.at("status.observedGeneration") == set.header.generation
        };
        let chronicle = cluster.chronicle.lock();
        let events = chronicle.events.iter().filter(|(_, (_, event))| event.key.namespace == namespace);
        events
            .filter(|(_, (_, event))| event.new.as_deref().is_some_and(is_observed))
            .map(|(revision, _)| *revision)
            .collect()
    };
    while observed(QUIET).is_empty() {
        if Instant::now() >= deadline {
            return cluster.problem("progress", format!("the quiet namespace was not served within {PROGRESS_MAX:?}"));
        }
        sleep(RETRY).await;
    }
    let quiet = observed(QUIET)[0];
    // The first set is in the slow lane.
    if observed(NOISY).iter().filter(|revision| **revision < quiet).count() >= N_SETS - 1 {
        cluster.problem("progress", "the quiet namespace waited for the whole backlog of the noisy one".into());
    }
}
