//! Whether nodes stay ready when the master that has their sessions loses its leader, in virtual time.

use crate::cluster::Cluster;
use crate::mix::Mix;
use crate::workers;
use objects::{Key, kinds::node::Summary, registry};
use raft_node::Profile;
use std::sync::Arc;
use std::time::Duration;
use stdx::Rng;
use tokio::time::sleep;

const SEEDS: u64 = 2;
const N_MASTERS: usize = 3;
const N_WORKERS: usize = 3;

#[derive(Clone, Copy, Debug)]
enum Loss {
    Removal,
    /// From the other masters. The workers still reach it.
    Isolation,
}

fn n_ready(cluster: &Cluster, master: usize) -> usize {
    let view = cluster.network.host(master).unwrap().node.store().view();
    let nodes = (0..N_WORKERS).filter_map(|worker| view.get(&Key::new(registry::NODE, "", &workers::label(worker))));
    nodes.filter(|node| Summary::of(node).ready == "True").count()
}

/// Every worker has failed to reach the `others`, and has its session with the remaining master.
async fn start(seed: u64, others: &[usize]) -> Arc<Cluster> {
    let mut rng = Rng::new(seed);
    let drawn = Mix::draw(&mut rng);
    let mix = Mix { n_masters: N_MASTERS, n_workers: N_WORKERS, profile: Profile::Lan, disk_ms_min: 0, ..drawn };
    let cluster = Cluster::new(mix, rng, None, false);
    cluster.calm_down();
    cluster.found().await;
    for worker in 0..N_WORKERS {
        cluster.network.cut_worker(worker, others);
        cluster.workers.start(worker);
    }
    sleep(Duration::from_millis(10_000 + 500 * seed)).await;
    (0..N_WORKERS).for_each(|worker| cluster.network.mend_worker(worker, others));
    cluster
}

/// The smallest number of ready nodes during the 10 s after the loss.
async fn fewest_ready(seed: u64, master: usize, loss: Loss) -> usize {
    let others = Vec::from_iter((0..N_MASTERS).filter(|other| *other != master));
    let cluster = start(seed, &others).await;
    assert_eq!((cluster.leader(), n_ready(&cluster, others[0])), (Some(0), N_WORKERS));
    match loss {
        Loss::Removal => cluster.remove(master).await,
        Loss::Isolation => others.iter().for_each(|&other| cluster.network.cut(&[(master, other), (other, master)])),
    }
    let mut fewest = N_WORKERS;
    for _ in 0..1_000 {
        sleep(Duration::from_millis(10)).await;
        fewest = fewest.min(n_ready(&cluster, others[0]));
    }
    fewest
}

#[test]
fn the_nodes_of_a_removed_master_or_an_isolated_leader_stay_ready() {
    let mut lost = Vec::new();
    for seed in 0..SEEDS {
        for (master, loss) in [(0, Loss::Removal), (1, Loss::Removal), (0, Loss::Isolation)] {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
            if runtime.unwrap().block_on(fewest_ready(seed, master, loss)) < N_WORKERS {
                lost.push((seed, master, loss));
            }
            runtime::tree::remove(&workers::folder()).unwrap();
        }
    }
    assert!(lost.is_empty(), "{lost:?}");
}
