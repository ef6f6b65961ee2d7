//! What happens to a cluster in its first year.

use super::zoo::{DATABASE, insist};
use crate::cluster::Cluster;
use crate::invariants::at_most_one::holders;
use crate::mix::pick;
use crate::tenants::request;
use crate::workers::label;
use api::{Patch, Verb};
use objects::{json, registry};
use std::sync::Arc;
use std::time::Duration;
use stdx::Rng;
use tokio::time::{Instant, sleep};

const LENGTH_MAX_S: f64 = 600.0;
/// Longer than a node needs to be marked, and its pods to be replaced.
const TAKEOVER: Duration = Duration::from_secs(20);

#[derive(Clone, Debug)]
pub(super) enum Kind {
    /// These workers reach no master.
    CutWorkers(Vec<usize>),
    /// The processes end, and their containers continue.
    StopWorkers(Vec<usize>),
    /// The host is off, and then boots.
    Boot(usize),
    /// These masters reach no other master, and no worker.
    CutMasters(Vec<usize>),
    /// This master reaches its workers, but no other master.
    IsolateMaster(usize),
    FreezeMasters(Vec<usize>),
    StopMasters(Vec<usize>),
    /// Every host loses power. Either the workers or the masters return at once.
    Blackout {
        workers_first: bool,
    },
    /// The database's host fails, the operator marks it as out of service, and it boots without reaching a master.
    Takeover,
}

#[derive(Clone, Debug)]
pub(super) struct Event {
    pub(super) kind: Kind,
    pub(super) length: Duration,
}

/// One of them, or all.
fn some(n: usize, one: usize, rng: &mut Rng) -> Vec<usize> {
    if rng.chance(1, 4) { (0..n).collect() } else { vec![one] }
}

impl Event {
    /// Lengths are spread evenly over their logarithm.
    pub(super) fn draw(cluster: &Cluster, rng: &mut Rng) -> Event {
        let (n_workers, n_masters) = (cluster.workers.len(), cluster.n_masters());
        let (worker, any) = (rng.below(n_workers as u64) as usize, rng.below(n_masters as u64) as usize);
        let master = pick(rng, &[any, cluster.leader().unwrap_or(any)]);
        let (workers, masters) = (some(n_workers, worker, rng), some(n_masters, master, rng));
        let kind = match rng.below(10) {
            0 | 1 => Kind::CutWorkers(workers),
            2 | 3 => Kind::StopWorkers(workers),
            4 => Kind::Boot(worker),
            5 if n_masters > 1 && worker > 0 => Kind::IsolateMaster(master),
            5 => Kind::CutMasters(masters),
            6 => Kind::FreezeMasters(masters),
            7 => Kind::StopMasters(masters),
            8 if n_workers > 1 => Kind::Takeover,
            _ => Kind::Blackout { workers_first: rng.chance(1, 2) },
        };
        Event { kind, length: Duration::from_secs_f64(LENGTH_MAX_S.powf(rng.below(1_001) as f64 / 1_000.0)) }
    }

    /// The only worker that is silent while the masters work, if the event is of that kind.
    pub(super) fn lone_victim(&self) -> Option<usize> {
        match &self.kind {
            Kind::CutWorkers(workers) | Kind::StopWorkers(workers) if workers.len() == 1 => Some(workers[0]),
            Kind::Boot(worker) => Some(*worker),
            _ => None,
        }
    }

    /// Returns when the event is over.
    pub(super) async fn happen(&self, cluster: &Arc<Cluster>) {
        let (network, workers) = (&cluster.network, &cluster.workers);
        let (all_masters, all_workers) = (Vec::from_iter(0..cluster.n_masters()), Vec::from_iter(0..workers.len()));
        let wait = sleep(self.length);
        match &self.kind {
            Kind::CutWorkers(cut) => while_cut(cluster, cut, &all_masters, wait).await,
            Kind::StopWorkers(stopped) => {
                stopped.iter().for_each(|worker| _ = workers.crash(*worker));
                wait.await;
            }
            Kind::Boot(worker) => {
                workers.reboot(*worker);
                wait.await;
            }
            Kind::CutMasters(cut) => while_isolated(cluster, cut, while_cut(cluster, &all_workers, cut, wait)).await,
            Kind::IsolateMaster(master) => while_isolated(cluster, &[*master], wait).await,
            Kind::FreezeMasters(frozen) => {
                frozen.iter().for_each(|master| network.stall(*master, Instant::now() + self.length));
                wait.await;
            }
            Kind::StopMasters(stopped) => {
                stopped.iter().for_each(|master| _ = cluster.crash(*master));
                wait.await;
            }
            Kind::Blackout { workers_first } => {
                all_masters.iter().for_each(|master| _ = cluster.crash(*master));
                all_workers.iter().for_each(|worker| workers.reboot_with_synced_disk(*worker));
                if *workers_first {
                    start_workers(cluster)
                } else {
                    start_masters(cluster).await
                }
                wait.await;
            }
            Kind::Takeover => take_over(cluster, self.length).await,
        }
        start_masters(cluster).await;
        start_workers(cluster);
    }
}

pub(super) fn start_workers(cluster: &Cluster) {
    (0..cluster.workers.len()).for_each(|worker| cluster.workers.start(worker));
}

async fn start_masters(cluster: &Arc<Cluster>) {
    for master in 0..cluster.n_masters() {
        cluster.start(master).await;
    }
}

async fn while_cut(cluster: &Cluster, workers: &[usize], masters: &[usize], wait: impl Future<Output = ()>) {
    workers.iter().for_each(|worker| cluster.network.cut_worker(*worker, masters));
    wait.await;
    workers.iter().for_each(|worker| cluster.network.mend_worker(*worker, masters));
}

async fn while_isolated(cluster: &Cluster, masters: &[usize], wait: impl Future<Output = ()>) {
    let pairs =
        masters.iter().flat_map(|one| (0..cluster.n_masters()).flat_map(|other| [(*one, other), (other, *one)]));
    let links = Vec::from_iter(pairs.filter(|(from, to)| from != to));
    cluster.network.cut(&links);
    wait.await;
    cluster.network.mend(&links);
}

async fn take_over(cluster: &Arc<Cluster>, length: Duration) {
    let node = holders(&cluster.workers.worlds(), &format!("{DATABASE}-0")).next().map(|(node, _)| node.to_string());
    let Some(worker) = (0..cluster.workers.len()).find(|worker| Some(label(*worker)) == node) else { return };
    let set_taints = async |taints| {
        let mut patch = request(Verb::Patch, registry::NODE, &label(worker));
        (patch.patch, patch.body.value) = (Some(Patch::Merge), json!({"spec": {"taints": taints}}));
        insist(cluster, patch).await;
    };
    cluster.workers.reboot_with_synced_disk(worker);
    set_taints(json!([{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}])).await;
    sleep(TAKEOVER).await;
    let boot = async {
        cluster.workers.start(worker);
        sleep(length).await;
    };
    while_cut(cluster, &[worker], &Vec::from_iter(0..cluster.n_masters()), boot).await;
    set_taints(json!([])).await;
}
