//! Writes per disk sync on real processes. The simulator's test of it cannot see thread priorities.

use crate::client::Writer;
use crate::cluster::{Cluster, wanted};
use std::time::Duration;

const N_CLIENTS: usize = 32;
const WRITES_PER_CLIENT: usize = 150;
/// Without pacing, a sync has two or three writes.
const WRITES_PER_SYNC_MIN: usize = 6;

#[test]
fn concurrent_writes_share_a_followers_sync_exclusive() {
    if !wanted("concurrent_writes_share_a_followers_sync_exclusive") {
        return;
    }
    let cluster = Cluster::up_with(&["--workers", "0"]);
    let leader = cluster.leader();
    let follower = if leader == "master-1" { "master-2" } else { "master-1" };
    let n_syncs = || -> usize {
        let metrics = cluster.kubectl(&["--context", follower, "get", "--raw", "/metrics"], "");
        metrics
            .lines()
            .find_map(|line| line.strip_prefix("balsa_disk_fsync_duration_seconds_count "))
            .unwrap()
            .parse()
            .unwrap()
    };
    let before = n_syncs();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let writer = Writer::new(&cluster.dir.join("kubeconfig"), &leader, Duration::from_secs(20));
        let client = async |client: usize| {
            for i in 0..WRITES_PER_CLIENT {
                writer.create(&format!("w-{client}-{i}")).await.unwrap();
            }
        };
        futures::future::join_all((0..N_CLIENTS).map(client)).await;
    });
    let writes_per_sync = N_CLIENTS * WRITES_PER_CLIENT / (n_syncs() - before);
    println!("{writes_per_sync} writes per sync");
    assert!(writes_per_sync >= WRITES_PER_SYNC_MIN, "{writes_per_sync} writes per sync");
}
