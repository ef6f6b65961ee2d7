//! The accidents of operators, once the faults are healed: a follower returns from a snapshot, and a worker is cloned.
//!
//! During the faults, either may lose data without any bug: a leader change hides a reversion, and a clone takes the
//! place of a worker that is cut off.

use crate::cluster::{Cluster, label};
use objects::{Key, kinds::node::Summary, registry};
use raft_node::{Batch, Disk, MemoryDisk};
use std::sync::Arc;
use std::time::Duration;
use stdx::Rng;
use tokio::time::{sleep, timeout};

/// For a master to end or to catch up, and for a clone to be rejected.
const NOTICED_MAX: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(50);

/// A copy of what is on a disk now.
pub(crate) fn snapshot(disk: &MemoryDisk) -> Arc<MemoryDisk> {
    let (copy, mut batch) = (MemoryDisk::default(), Batch::default());
    for (key, value) in disk.scan(b"", &[0xFF], usize::MAX).expect("a disk in memory can be read") {
        batch.put(key.to_vec(), value);
    }
    copy.write(batch, true).expect("a disk in memory can be written");
    Arc::new(copy)
}

/// Reverts a follower to the snapshot of it, which has its ID. Returns the follower if it has ended, and must rejoin.
pub(crate) async fn revert(
    cluster: &Arc<Cluster>,
    snapshots: Vec<(u64, Arc<MemoryDisk>)>,
    rng: &mut Rng,
) -> Option<usize> {
    let leader = cluster.leader()?;
    let committed = cluster.network.host(leader)?.node.status().applied_index;
    let is_same = |i: &usize| cluster.network.host(*i).is_some_and(|host| host.node.id() == snapshots[*i].0);
    let followers: Vec<usize> = (0..cluster.n_masters()).filter(|i| *i != leader).filter(is_same).collect();
    let i = *followers.get(rng.below(followers.len().max(1) as u64) as usize)?;
    cluster.revert(i, snapshots[i].1.clone());
    cluster.start(i).await;
    let noticed = async {
        loop {
            match cluster.network.host(i) {
                None => return Some(i),
                Some(host) if host.node.status().applied_index >= committed => return None,
                Some(_) => sleep(POLL).await,
            }
        }
    };
    let noticed = timeout(cluster.mix.patience(NOTICED_MAX), noticed).await;
    noticed.unwrap_or_else(|_| {
        cluster.problem("reversion", format!("{} was reverted, and has neither caught up nor ended", label(i)));
        Some(i)
    })
}

/// Starts a clone of a worker that has a session. It must be rejected, and the Node must stay the original's.
pub(crate) async fn clone(cluster: &Arc<Cluster>, worker: usize) {
    let name = crate::workers::label(worker);
    let holder = || {
        let view = cluster.network.host(cluster.leader()?)?.node.store().view();
        Some(Summary::of(view.get(&Key::new(registry::NODE, "", &name))?).boot_id.clone())
    };
    let original = holder();
    cluster.trace.note(format_args!("{name} is cloned"));
    let ended = timeout(cluster.mix.patience(NOTICED_MAX), cluster.workers.run_clone(worker)).await;
    if ended != Ok(Some(agent::Ended::Duplicate)) || holder().zip(original).is_some_and(|(now, was)| now != was) {
        cluster.problem("clone", format!("the clone of {name} was not rejected: {ended:?}"));
    }
}
