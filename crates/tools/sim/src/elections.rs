//! When the masters replace their leader, in virtual time: after an exit, a silent loss, and behind firewalls.

use futures::channel::mpsc::Receiver;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use objects::Timestamp;
use parking_lot::Mutex;
use protos::raft as pb;
use raft_node::{Changes, Joiner, Lane, Member, MemoryDisk, Node, Options};
use raft_node::{PeerReply, PeerRequest, Transport, TransportError};
use state::Txn;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

const SEEDS: u64 = 6;
const ONE_WAY: Duration = Duration::from_millis(1);

/// What a link does to the calls in one direction.
#[derive(Clone, Copy, PartialEq)]
enum Filter {
    Drops,
    Rejects,
}

/// A master's address is its position, and the first one leads.
#[derive(Default)]
struct Masters {
    nodes: Mutex<Vec<Node>>,
    disks: Mutex<Vec<Arc<MemoryDisk>>>,
    filters: Mutex<BTreeMap<(usize, usize), Filter>>,
    /// The master whose process has exited last, which closes its connections.
    exited: watch::Sender<Option<usize>>,
}

struct Link(Arc<Masters>, usize);

impl Link {
    async fn reach(&self, address: &str) -> Result<Node, TransportError> {
        let to = address.parse().unwrap();
        sleep(ONE_WAY).await;
        let filter = self.0.filters.lock().get(&(self.1, to)).copied();
        match filter {
            None => Ok(self.0.node(to)),
            Some(Filter::Rejects) => Err(TransportError::Refused("refused".into())),
            Some(Filter::Drops) => std::future::pending().await,
        }
    }
}

#[async_trait::async_trait]
impl Transport for Link {
    async fn call(
        &self,
        _: Lane,
        address: &str,
        request: PeerRequest,
        limit: Duration,
    ) -> Result<PeerReply, TransportError> {
        let call = async { self.reach(address).await?.handle(request).await.map_err(crate::network::as_status) };
        let reply = timeout(limit, call).await.map_err(|elapsed| TransportError::Failed(elapsed.to_string()))?;
        sleep(ONE_WAY).await;
        reply
    }

    fn appends<'a>(
        &'a self,
        address: &'a str,
        requests: Receiver<pb::AppendRequest>,
    ) -> BoxStream<'a, Result<pb::AppendResponse, TransportError>> {
        let (masters, link) = (self.0.clone(), (self.1, address.parse().unwrap()));
        let passes = move |_: &_| std::future::ready(masters.filters.lock().get(&link).is_none());
        let mut exited = self.0.exited.subscribe();
        let closed = async move { drop(exited.wait_for(|master| *master == Some(link.0)).await) };
        // As a server does, the peer keeps the stream until the connection closes.
        let requests = requests.filter(passes).chain(stream::pending()).take_until(closed).boxed();
        let opened = self.reach(address).map(move |node| {
            let node = match node {
                Ok(node) => node,
                Err(error) => return stream::iter([Err(error)]).boxed(),
            };
            let (sender, responses) = futures::channel::mpsc::unbounded();
            let mut served = node.appends(requests);
            tokio::spawn(async move {
                while let Some(response) = served.next().await {
                    drop(sender.unbounded_send(response.map_err(crate::network::as_status)));
                }
            });
            responses.boxed()
        });
        opened.flatten_stream().boxed()
    }
}

impl Masters {
    async fn boot(self: &Arc<Self>, i: usize, seed: u64) -> Node {
        let options = Options {
            cluster_id: "test".into(),
            node_id: i as u64 + 1,
            name: i.to_string(),
            profile: Default::default(),
            checkpoints: Default::default(),
            seed: seed * 10 + i as u64,
            disk: self.disks.lock()[i].clone(),
            transport: Arc::new(Link(self.clone(), i)),
            spawn_writer: raft_node::spawn_task(|| [Duration::ZERO, ONE_WAY].map(sleep)),
            feature_level: 1,
            clock: Arc::new(|| Timestamp(0)),
        };
        let node = Node::start(options).await.unwrap();
        node.serve();
        node
    }

    async fn start(n_masters: usize, seed: u64) -> Arc<Masters> {
        let masters = Arc::new(Masters::default());
        for i in 0..n_masters {
            masters.disks.lock().push(Arc::default());
            let (node, name) = (masters.boot(i, seed).await, i.to_string());
            masters.nodes.lock().push(node.clone());
            let member = Member { name: name.clone(), peer_addr: name.clone(), api_addr: name, feature_level: 1 };
            if i == 0 {
                node.initialize(member).await.unwrap();
                node.store().leadership().wait_for(|now| now.active.is_some()).await.unwrap();
            } else {
                let joiner = Joiner { id: node.id(), member, learner: false, replaces: String::new() };
                Changes::new(masters.node(0)).take_in(joiner).await.unwrap();
            }
        }
        // The fault comes at any point between two heartbeats.
        sleep(Duration::from_millis(500 + 7 * seed)).await;
        masters
    }

    fn node(&self, i: usize) -> Node {
        self.nodes.lock()[i].clone()
    }

    /// Stops the first master. Calls to it then meet `filter`.
    async fn stop_leader(&self, filter: Filter) {
        for other in 1..self.nodes.lock().len() {
            self.filters.lock().extend([((other, 0), filter), ((0, other), Filter::Drops)]);
        }
        if filter == Filter::Rejects {
            self.exited.send_replace(Some(0));
        }
        self.node(0).shutdown().await;
    }

    /// The milliseconds that a write through the second master takes, and the number of terms that start meanwhile.
    async fn write(&self) -> (u128, u64) {
        let (started, term) = (Instant::now(), self.node(1).status().term);
        self.node(1).store().propose(Txn::default()).await.unwrap();
        (started.elapsed().as_millis(), self.node(1).status().term - term)
    }

    async fn shut_down(&self) {
        let nodes = self.nodes.lock().clone();
        futures::future::join_all(nodes.iter().map(Node::shutdown)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_exited_leader_is_replaced_in_one_term_and_long_before_the_timeout() {
    for (n_masters, seed) in (0..SEEDS).flat_map(|seed| [(3, seed), (5, seed)]) {
        let masters = Masters::start(n_masters, seed).await;
        masters.stop_leader(Filter::Rejects).await;
        let (ms, n_terms) = masters.write().await;
        assert!(ms < 50 && n_terms == 1, "{n_masters} masters, seed {seed}: {ms} ms and {n_terms} terms");
        masters.shut_down().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_to_a_silent_leader_follows_the_election() {
    for seed in 0..SEEDS {
        let masters = Masters::start(3, seed).await;
        masters.stop_leader(Filter::Drops).await;
        let (store, started) = (masters.node(2).store(), Instant::now());
        let ((ms, _), read) = tokio::join!(masters.write(), store.read());
        // The lease and the longest timeout are 160 ms each.
        assert!(ms >= 200 && started.elapsed().as_millis() < 400, "seed {seed}: {ms} ms, {:?}", started.elapsed());
        read.unwrap();
        masters.shut_down().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_restarts_at_once_still_causes_an_election() {
    let masters = Masters::start(3, 1).await;
    masters.node(0).shutdown().await;
    let restarted = masters.boot(0, 2).await;
    masters.nodes.lock()[0] = restarted;
    masters.exited.send_replace(Some(0));
    masters.exited.send_replace(None);
    let (ms, n_terms) = masters.write().await;
    assert!(ms < 400 && n_terms >= 1, "{ms} ms and {n_terms} terms");
}

#[tokio::test(start_paused = true)]
async fn the_evidence_of_a_minority_does_not_depose_a_healthy_leader() {
    for (n_masters, seed) in (0..SEEDS).flat_map(|seed| [(3, seed), (5, seed)]) {
        let (masters, mut rng) = (Masters::start(n_masters, seed).await, stdx::Rng::new(seed));
        let term = masters.node(0).status().term;
        // Each follower has its turn, so evidence that outlived its cause would add up to a majority.
        for turn in 0..2 * n_masters {
            for follower in (turn..turn + n_masters / 2).map(|i| 1 + i % (n_masters - 1)) {
                let from_leader = crate::mix::pick(&mut rng, &[None, Some(Filter::Drops), Some(Filter::Rejects)]);
                masters.filters.lock().insert((follower, 0), Filter::Rejects);
                masters.filters.lock().extend(from_leader.map(|filter| ((0, follower), filter)));
            }
            sleep(Duration::from_millis(70 + rng.below(400))).await;
            masters.filters.lock().clear();
            sleep(Duration::from_millis(300)).await;
        }
        let terms = Vec::from_iter((0..n_masters).map(|i| masters.node(i).status().term));
        assert_eq!(terms, vec![term; n_masters], "seed {seed}");
        masters.shut_down().await;
    }
}
