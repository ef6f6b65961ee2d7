//! A client that runs StatefulSets, a Job, a CronJob and the other workload kinds, and cuts off the nodes of its
//! StatefulSets.

use crate::Twin;
use crate::cluster::{Asked, Cluster};
use crate::hollow::TASK;
use crate::invariants::at_most_one::{PREFIX, holders};
use crate::mix::pick;
use crate::network::LATE_MS_MAX;
use crate::tenants::{call, request};
use crate::workers::label;
use api::{Patch, Request, Verb};
use objects::{KindId, Value, fence, json, registry, scheduling};
use std::sync::Arc;
use std::time::Duration;
use stdx::Rng;
use tokio::time::{Instant, sleep, sleep_until};

const PLAIN: &str = "set-plain";
const FENCED: &str = "set-fenced";
const GANG: &str = "set-gang";
const MOVABLE: &str = "movable";
const RETRY: Duration = Duration::from_millis(200);
/// Longer than it takes to detect a silent node, to evict its pods and to wait for their leases.
const LONG_CUT: Duration = Duration::from_secs(17);
const MOVE_MAX: Duration = Duration::from_secs(30);

fn template(app: &str, container: &str) -> Value {
    let containers = json!([{"name": container, "image": "hollow", "imagePullPolicy": "IfNotPresent"}]);
    let policy = if container == TASK { "Never" } else { "Always" };
    json!({"metadata": {"labels": {"app": app}}, "spec": {"terminationGracePeriodSeconds": 2, "restartPolicy": policy, "containers": containers}})
}

fn objects() -> Vec<(KindId, &'static str, Value)> {
    let selecting = |app: &str| json!({"selector": {"matchLabels": {"app": app}}, "template": template(app, "main")});
    let mut fenced = selecting(FENCED);
    fenced["template"]["metadata"]["annotations"] = json!({fence::AFTER: "5s"});
    fenced["podManagementPolicy"] = "Parallel".into();
    let job = json!({"completionMode": "Indexed", "completions": 8, "parallelism": 3, "backoffLimitPerIndex": 1, "template": template("job", TASK)});
    let tick = json!({"spec": {"backoffLimit": 0, "template": template("tick", TASK)}});
    let modes = json!(["ReadWriteOnce"]);
    let (mut gang, mut movable) = (selecting(GANG), selecting(MOVABLE));
    (gang["replicas"], gang["podManagementPolicy"], movable["replicas"]) = (2.into(), "Parallel".into(), 3.into());
    gang["template"]["metadata"]["labels"][scheduling::GANG] = GANG.into();
    gang["template"]["metadata"]["annotations"] = json!({scheduling::GANG_SIZE: "2"});
    movable["template"]["metadata"]["annotations"] = json!({scheduling::REBALANCE: "true"});
    vec![
        (registry::STATEFUL_SET, GANG, gang),
        (registry::REPLICA_SET, MOVABLE, movable),
        (
            registry::POD_DISRUPTION_BUDGET,
            MOVABLE,
            json!({"minAvailable": 2, "selector": {"matchLabels": {"app": MOVABLE}}}),
        ),
        (registry::STATEFUL_SET, FENCED, fenced),
        (registry::STATEFUL_SET, PLAIN, selecting(PLAIN)),
        (
            registry::CRON_JOB,
            "tick",
            json!({"schedule": "@every 2s", "concurrencyPolicy": "Replace", "successfulJobsHistoryLimit": 0, "jobTemplate": tick}),
        ),
        (registry::JOB, "job", job),
        (registry::DAEMON_SET, "daemon", selecting("daemon")),
        (registry::REPLICATION_CONTROLLER, "legacy", json!({"template": template("legacy", "main")})),
        (
            registry::POD_DISRUPTION_BUDGET,
            "budget",
            json!({"maxUnavailable": 1, "selector": {"matchLabels": {"app": PLAIN}}}),
        ),
        (
            registry::PERSISTENT_VOLUME_CLAIM,
            "claim",
            json!({"accessModes": modes, "storageClassName": "static", "resources": {"requests": {"storage": "1Gi"}}}),
        ),
        (
            registry::PERSISTENT_VOLUME,
            "volume",
            json!({"accessModes": modes, "storageClassName": "static", "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/data"}}),
        ),
    ]
}

fn patch(kind: KindId, name: &str, spec: Value) -> Request {
    let mut patch = request(Verb::Patch, kind, name);
    (patch.patch, patch.body.value) = (Some(Patch::Merge), json!({"spec": spec}));
    patch
}

fn fast_rebalancing() -> Request {
    let mut settings = request(Verb::Create, registry::CONFIG_MAP, "");
    settings.namespace = scheduling::key().namespace.into();
    settings.body.value = json!({"metadata": {"name": scheduling::key().name}, "data": {"rebalanceInterval": "2s"}});
    settings
}

struct Client {
    cluster: Arc<Cluster>,
    rng: Rng,
    /// Held by each request that a master may still work on.
    asked: Arc<()>,
}

impl Client {
    /// Returns whether the request has taken effect.
    async fn ask(&mut self, request: Request) -> bool {
        let master = self.rng.below(self.cluster.n_masters() as u64) as usize;
        match call(&self.cluster, master, request, self.asked.clone()).await {
            Asked::Answered(Ok(_)) => true,
            Asked::Answered(Err(status)) => {
                self.cluster.trace.note(format_args!("a workload request fails: {} {}", status.code, status.message));
                status.reason == "AlreadyExists"
            }
            Asked::Lost | Asked::Down => false,
        }
    }

    async fn insist(&mut self, request: Request) {
        while !self.ask(request.clone()).await {
            sleep(RETRY).await;
        }
    }

    fn next(&mut self) -> Request {
        let set = pick(&mut self.rng, &[PLAIN, FENCED]);
        let roll = json!({"template": {"metadata": {"annotations": {"roll": self.rng.below(3).to_string()}}}});
        let mut deletion = request(Verb::Delete, registry::POD, &format!("{set}-{}", self.rng.below(2)));
        deletion.options.grace_period_seconds = (self.cluster.twin == Some(Twin::Impatient)).then_some(0);
        match self.rng.below(7) {
            5 => patch(registry::STATEFUL_SET, GANG, json!({"replicas": 2 * self.rng.below(2)})),
            6 => fast_rebalancing(),
            0 => patch(registry::STATEFUL_SET, set, json!({"replicas": 1 + self.rng.below(2)})),
            1 => patch(registry::STATEFUL_SET, set, roll),
            2 => patch(registry::DAEMON_SET, "daemon", roll),
            _ => deletion,
        }
    }
}

/// The worker that runs ordinal 0 of a set.
fn worker_of(cluster: &Cluster, set: &str) -> Option<usize> {
    let (worlds, pod) = (cluster.workers.worlds(), format!("{set}-0"));
    let (node, _) = holders(&worlds, &pod).next()?;
    (0..cluster.workers.len()).find(|worker| label(*worker) == node)
}

async fn while_cut_off(cluster: &Cluster, worker: usize, wait: impl Future<Output = ()>) {
    let masters: Vec<usize> = (0..cluster.n_masters()).collect();
    cluster.trace.note(format_args!("{} is cut off from all masters", label(worker)));
    cluster.network.cut_worker(worker, &masters);
    wait.await;
    cluster.network.mend_worker(worker, &masters);
}

/// Creates the workloads and changes them until `until`, while the node of one StatefulSet is cut off.
pub(crate) async fn run(cluster: Arc<Cluster>, until: Instant) {
    let mut client = Client { rng: cluster.fork_rng(), cluster: cluster.clone(), asked: Arc::default() };
    let victim = pick(&mut client.rng, &[PLAIN, FENCED]);
    let partition = async {
        while Instant::now() < until {
            match worker_of(&cluster, victim) {
                Some(worker) => {
                    return while_cut_off(&cluster, worker, sleep_until(until.min(Instant::now() + LONG_CUT))).await;
                }
                None => sleep(RETRY).await,
            }
        }
    };
    let requests = async {
        for (kind, name, spec) in objects() {
            let mut create = request(Verb::Create, kind, "");
            if !registry::must(kind).namespaced {
                create.namespace.clear();
            }
            create.body.value = json!({"metadata": {"name": name}, "spec": spec});
            client.insist(create).await;
        }
        while Instant::now() < until {
            sleep(Duration::from_millis(client.rng.below(3_000))).await;
            let request = client.next();
            client.ask(request).await;
        }
        client.insist(patch(registry::CRON_JOB, "tick", json!({"suspend": true}))).await;
        // At the default interval, three moves would take as long as the cluster has to converge.
        client.insist(fast_rebalancing()).await;
        while Arc::strong_count(&client.asked) > 1 {
            sleep(RETRY).await;
        }
        sleep(Duration::from_millis(LATE_MS_MAX)).await;
    };
    futures::future::join(partition, requests).await;
}

/// In a healthy cluster, a pod with `fence-after` must leave a node that is cut off, without an operator.
pub(crate) async fn expect_move(cluster: &Cluster) {
    debug_assert!(FENCED.starts_with(PREFIX));
    let Some(worker) = worker_of(cluster, FENCED) else {
        return cluster.problem("moved", format!("{FENCED}-0 does not run"));
    };
    let has_moved = || worker_of(cluster, FENCED).is_some_and(|now| now != worker);
    while_cut_off(cluster, worker, async {
        let deadline = Instant::now() + MOVE_MAX;
        while !has_moved() && Instant::now() < deadline {
            sleep(RETRY).await;
        }
        if !has_moved() {
            cluster.problem("moved", format!("{FENCED}-0 has not left {} after {MOVE_MAX:?}", label(worker)));
        }
    })
    .await;
}
