//! A worker's probes of other nodes on simulated links, in virtual time.

use netplan::suspicion::{Findings, Inputs, TICK_MS, Targets, Watch, announcers, serving, standing_by};
use netplan::{Cluster, Dirty};
use objects::json;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use stdx::Rng;

const SEEDS: u64 = 50;

#[derive(Clone, Copy, Default)]
struct Link {
    round_trip_ms: u64,
    jitter_ms: u64,
    loss_percent: u64,
    /// A firewall that rejects has the same effect, because its ICMP error is no response.
    is_cut_outwards: bool,
    is_cut_inwards: bool,
}

/// The worker of node 0. Node N has the address 172.16.0.N+1 and the subnet 10.0.N.0/24, where N can exceed a byte.
struct Worker {
    cluster: Cluster,
    targets: Arc<Targets>,
    watch: Watch,
    used: Vec<IpAddr>,
    links: Vec<Link>,
    /// (arrival, source, time of the probe).
    responses: Vec<(u64, IpAddr, u64)>,
    /// The times of the probes to each node.
    probes: BTreeMap<usize, Vec<u64>>,
    now: u64,
    rng: Rng,
}

fn name(n: usize) -> String {
    format!("n{n:04}")
}

fn in_subnet(n: usize, host: u8) -> IpAddr {
    [10, (n >> 8) as u8, n as u8, host].into()
}

fn node_of(address: IpAddr) -> usize {
    let IpAddr::V4(address) = address else { panic!("{address}") };
    match address.octets() {
        [10, high, low, 1] => usize::from(u16::from_be_bytes([high, low])),
        [172, 16, high, low] => usize::from(u16::from_be_bytes([high, low])) - 1,
        _ => panic!("{address} is neither a gateway nor a node"),
    }
}

impl Worker {
    fn new(n_nodes: usize, used: impl IntoIterator<Item = usize>, seed: u64) -> Worker {
        let mut cluster = Cluster::default();
        for n in 0..n_nodes {
            let address = IpAddr::from([172, 16, ((n + 1) >> 8) as u8, (n + 1) as u8]);
            let (subnet, link) = (format!("{}/24", in_subnet(n, 0)), format!("{address}/16"));
            let node = json!({"addresses": [address], "links": [link], "pod_cidrs": [subnet]}).to_string();
            cluster.set(&format!("node/{}", name(n)), Some(node.as_bytes()), &mut Dirty::default()).unwrap();
        }
        Worker {
            targets: Arc::new(Targets::of(&cluster, &name(0))),
            cluster,
            watch: Watch::default(),
            used: used.into_iter().map(|n| in_subnet(n, 0)).collect(),
            links: vec![Link::default(); n_nodes],
            responses: Vec::new(),
            probes: BTreeMap::new(),
            now: 0,
            rng: Rng::new(seed),
        }
    }

    fn set(&mut self, key: &str, entry: objects::Value) {
        self.cluster.set(key, Some(entry.to_string().as_bytes()), &mut Dirty::default()).unwrap();
    }

    fn tick(&mut self) -> Findings {
        self.now += TICK_MS + self.rng.below(3);
        self.responses.sort_unstable();
        for (arrival, from, sent) in self.responses.extract_if(.., |(arrival, ..)| *arrival <= self.now) {
            self.watch.receive(from, sent, arrival);
        }
        for address in self.watch.tick(self.now) {
            let link = self.links[node_of(address)];
            self.probes.entry(node_of(address)).or_default().push(self.now);
            if !link.is_cut_outwards && !link.is_cut_inwards && !self.rng.chance(link.loss_percent, 100) {
                let round_trip_ms = link.round_trip_ms + self.rng.below(link.jitter_ms + 1);
                self.responses.push((self.now + round_trip_ms, address, self.now));
            }
        }
        self.watch.findings()
    }

    /// Runs for a time, and returns how long it took until a node was avoided.
    fn run(&mut self, ms: u64) -> Option<u64> {
        let inputs = Inputs {
            targets: self.targets.clone(),
            standing_by: standing_by(&self.cluster, &name(0), &announcers(&self.cluster)),
            wanted: serving(&self.cluster, &self.targets, &self.watch.findings().avoided),
            ..Inputs::default()
        };
        self.watch.update(inputs, &self.used);
        let (started, mut first) = (self.now, None);
        while self.now < started + ms {
            if !self.tick().avoided.is_empty() {
                first = first.or(Some(self.now - started));
            }
        }
        first
    }

    fn avoided(&self) -> Vec<String> {
        self.watch.findings().avoided.iter().map(ToString::to_string).collect()
    }
}

#[test]
fn a_node_that_is_cut_either_way_is_avoided_within_half_a_second_and_trusted_again() {
    for seed in 0..SEEDS {
        let mut worker = Worker::new(4, [1, 2], seed);
        worker.links.fill(Link { round_trip_ms: seed % 10, jitter_ms: 5, ..Link::default() });
        assert_eq!(worker.run(2_000 + 10 * seed), None, "seed {seed}");
        (worker.links[2].is_cut_outwards, worker.links[2].is_cut_inwards) = (seed % 3 != 0, seed % 3 != 1);
        assert!(worker.run(3_000).is_some_and(|ms| ms <= 450), "seed {seed}");
        assert_eq!(worker.avoided(), [name(2)], "seed {seed}");
        worker.links[2] = Link::default();
        worker.run(1_500);
        assert_eq!(worker.avoided(), [name(2)], "seed {seed}: the endpoints of a host that has booted are outdated");
        worker.run(1_000);
        assert_eq!((worker.avoided().len(), worker.probes.get(&3)), (0, None), "seed {seed}");
    }
}

#[test]
fn a_distant_lossy_or_filtered_node_is_not_suspected() {
    let links = [
        Link { round_trip_ms: 600, jitter_ms: 300, ..Link::default() },
        Link { round_trip_ms: 20, jitter_ms: 250, ..Link::default() },
        Link { round_trip_ms: 80, loss_percent: 10, ..Link::default() },
        Link { is_cut_outwards: true, ..Link::default() },
    ];
    for (seed, link) in (0..SEEDS).zip(links.into_iter().cycle()) {
        let mut worker = Worker::new(2, [1], seed);
        worker.links[1] = link;
        assert_eq!(worker.run(60_000), None, "seed {seed}");
    }
}

#[test]
fn a_pause_of_the_worker_itself_accuses_no_node() {
    let mut worker = Worker::new(2, [1], 1);
    for pause_ms in [0, 300, 5_000, 0, 400] {
        worker.links[1].loss_percent = 100;
        assert_eq!(worker.run(1), None);
        (worker.now, worker.links[1].loss_percent) = (worker.now + pause_ms, 0);
        assert_eq!(worker.run(1_050), None);
    }
}

#[test]
fn a_suspect_is_probed_for_as_long_as_it_has_a_serving_endpoint() {
    let mut worker = Worker::new(2, [1], 1);
    let slice = |serving: bool| {
        let endpoint = json!({"address": in_subnet(1, 7), "ready": serving, "serving": serving, "terminating": false});
        json!({"service": "web", "endpoints": [endpoint]})
    };
    worker.set("endpointslice/shop/web", slice(true));
    worker.run(1_000);
    worker.links[1].is_cut_outwards = true;
    worker.run(1_000);
    worker.used.clear();
    worker.run(60_000);
    assert_eq!(worker.avoided(), [name(1)]);
    worker.set("endpointslice/shop/web", slice(false));
    worker.probes.clear();
    assert_eq!((worker.run(1_000), worker.probes.len()), (None, 0));
}

#[test]
fn only_the_next_neighbours_probe_and_report_an_announcing_node() {
    let mut worker = Worker::new(10, [3], 1);
    for n in [0, 5, 6] {
        worker.set(&format!("service/shop/{n}"), json!({"external": {"announcer": name(n)}}));
    }
    worker.run(1_000);
    assert_eq!(Vec::from_iter(worker.probes.keys().copied()), [3, 6]);
    worker.links.fill(Link { is_cut_inwards: true, ..Link::default() });
    worker.run(450);
    assert_eq!(worker.avoided(), [name(3), name(6)]);
    assert_eq!(Vec::from_iter(worker.watch.findings().silent_announcers), [name(6)]);
}

#[test]
fn among_5000_nodes_the_probes_stay_below_1000_per_second_and_reach_only_used_nodes() {
    let mut worker = Worker::new(5_000, 1..4_000, 1);
    worker.run(6_000);
    worker.links[1..2_000].fill(Link { is_cut_outwards: true, ..Link::default() });
    worker.run(6_000);
    assert!(worker.avoided().len() > 100 && worker.avoided().iter().all(|node| *node < name(2_000)));
    assert_eq!(Vec::from_iter(worker.probes.keys().copied()), Vec::from_iter(1..4_000));
    let mut times = Vec::from_iter(worker.probes.values().flatten().copied());
    times.sort_unstable();
    assert!(times.windows(1_001).all(|probes| probes[1_000] - probes[0] > 1_000));
}
