//! The cost of Raft rounds on three healthy masters, in virtual time.

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use objects::{Key, Timestamp, json, record, registry};
use parking_lot::Mutex;
use raft_node::{Batch, Changes, Disk, Joiner, Lane, Member, MemoryDisk, Node, Options, Origin, Row};
use raft_node::{PeerReply, PeerRequest, Transport, TransportError};
use state::{Op, Txn};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

const MILLISECOND: Duration = Duration::from_millis(1);
/// Bytes per millisecond.
const FAST_DISK: u64 = 1 << 20;

#[derive(Default)]
struct CountingDisk {
    disk: MemoryDisk,
    n_syncs: AtomicU64,
    last_write_bytes: AtomicU64,
}

impl Disk for CountingDisk {
    fn write(&self, batch: Batch, sync: bool) -> io::Result<()> {
        self.n_syncs.fetch_add(sync.into(), Relaxed);
        let n_bytes = batch.puts.iter().flat_map(|(_, value)| value).map(|value| value.len() as u64).sum();
        self.last_write_bytes.store(n_bytes, Relaxed);
        self.disk.write(batch, sync)
    }

    fn write_rows(&self, origin: Origin, rows: &mut dyn Iterator<Item = Row>) -> io::Result<()> {
        self.disk.write_rows(origin, rows)
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.disk.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], max: usize) -> io::Result<Vec<(Bytes, Bytes)>> {
        self.disk.scan(from, to, max)
    }

    fn last(&self, from: &[u8], to: &[u8]) -> io::Result<Option<(Bytes, Bytes)>> {
        self.disk.last(from, to)
    }
}

/// A master's address is its position. The first master leads, and messages take no time.
#[derive(Default)]
struct Masters {
    nodes: Mutex<Vec<Node>>,
    disks: [Arc<CountingDisk>; 3],
}

#[async_trait::async_trait]
impl Transport for Masters {
    async fn call(
        &self,
        _: Lane,
        address: &str,
        request: PeerRequest,
        limit: Duration,
    ) -> Result<PeerReply, TransportError> {
        let reply = timeout(limit, self.node(address.parse().unwrap()).handle(request)).await;
        let reply = reply.map_err(|elapsed| TransportError::Failed(elapsed.to_string()))?;
        reply.map_err(|error| TransportError::Failed(error.to_string()))
    }
}

impl Masters {
    /// A write to a disk takes one millisecond, and one more for each `disk_speed` bytes.
    async fn start(disk_speed: u64) -> Arc<Masters> {
        let masters = Arc::new(Masters::default());
        for (i, disk) in masters.disks.iter().cloned().enumerate() {
            let (id, name) = (i as u64 + 1, i.to_string());
            let options = Options {
                cluster_id: "test".into(),
                node_id: id,
                name: name.clone(),
                profile: Default::default(),
                checkpoints: Default::default(),
                seed: id,
                disk: disk.clone(),
                transport: masters.clone(),
                spawn_writer: raft_node::spawn_task(move || {
                    let disk = disk.clone();
                    let sync = async move {
                        sleep(Duration::from_millis(1 + disk.last_write_bytes.load(Relaxed) / disk_speed)).await
                    };
                    [async {}.boxed(), sync.boxed()]
                }),
                feature_level: 1,
                clock: Arc::new(|| Timestamp(0)),
            };
            let node = Node::start(options).await.unwrap();
            node.serve();
            masters.nodes.lock().push(node.clone());
            let member = Member { name: name.clone(), peer_addr: name.clone(), api_addr: name, feature_level: 1 };
            if i == 0 {
                node.initialize(member).await.unwrap();
                node.store().leadership().wait_for(|now| now.active.is_some()).await.unwrap();
            } else {
                let joiner = Joiner { id, member, learner: false, replaces: String::new() };
                Changes::new(masters.node(0)).take_in(joiner).await.unwrap();
            }
        }
        sleep(Duration::from_secs(1)).await;
        masters
    }

    fn node(&self, i: usize) -> Node {
        self.nodes.lock()[i].clone()
    }

    /// Runs 32 clients at a master that admits three writes per millisecond. Returns the writes per sync of a follower.
    async fn writes_per_sync(&self, master: usize) -> u64 {
        const N_WRITES: u64 = 30;
        let (store, cpu, before) = (self.node(master).store(), Semaphore::new(3), self.disks[2].n_syncs.load(Relaxed));
        let client = async |_| {
            for _ in 0..N_WRITES {
                let admission = cpu.acquire().await;
                sleep(MILLISECOND).await;
                drop(admission);
                store.propose(Txn::default()).await.unwrap();
            }
        };
        join_all((0..32).map(client)).await;
        32 * N_WRITES / (self.disks[2].n_syncs.load(Relaxed) - before)
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_writes_share_a_sync() {
    let masters = Masters::start(FAST_DISK).await;
    let found = [masters.writes_per_sync(0).await, masters.writes_per_sync(1).await];
    assert!(found.iter().all(|n| *n >= 10), "writes per sync through the leader and a follower: {found:?}");
}

#[tokio::test(start_paused = true)]
async fn a_lone_client_waits_only_for_the_disk() {
    let masters = Masters::start(FAST_DISK).await;
    for master in [0, 1] {
        masters.writes_per_sync(master).await;
        sleep(20 * MILLISECOND).await;
        let started = Instant::now();
        for _ in 0..20 {
            masters.node(master).store().propose(Txn::default()).await.unwrap();
        }
        assert_eq!(started.elapsed(), 20 * MILLISECOND);
    }
}

/// The load of `disk-full.yaml`, on disks that can store 16 of its 50 writes per second.
#[tokio::test(start_paused = true)]
async fn retrying_clients_do_not_collapse_an_overloaded_cluster() {
    let masters = Masters::start(2 << 10).await;
    let object = record::encode(&json!({"data": {"a": "x".repeat(128 << 10)}}));
    let (started, n_acknowledged) = (Instant::now(), AtomicU64::new(0));
    let client = async |i: usize| {
        sleep(20 * i as u32 * MILLISECOND).await;
        let op = Op::Create { key: Key::new(registry::CONFIG_MAP, "a", &i.to_string()), object: object.clone() };
        let (store, txn) = (masters.node(i % 3).store(), Txn { ops: vec![op], ..Txn::default() });
        while store.propose(txn.clone()).await.is_err() {}
        n_acknowledged.fetch_add((started.elapsed() > Duration::from_secs(5)).into(), Relaxed);
    };
    timeout(Duration::from_secs(10), join_all((0..500).map(client))).await.unwrap_err();
    let rate = n_acknowledged.into_inner() / 5;
    println!("{rate} writes per second");
    assert!(rate >= 11, "{rate} writes per second");
}
