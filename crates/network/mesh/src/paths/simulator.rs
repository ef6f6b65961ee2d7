//! Two nodes, their NATs and two relays, with a simulated clock.

use super::*;
use crate::{MTU_MIN, PORT, WIREGUARD_BYTES};
use stdx::Rng;

const STEP: Duration = Duration::from_millis(25);
/// As in Linux, for a flow without a response.
const MAPPING_VALID_FOR: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Nat {
    None,
    KeepsPorts,
    RandomPorts,
    BlocksUdp,
}

pub(super) const NATS: [Nat; 4] = [Nat::None, Nat::KeepsPorts, Nat::RandomPorts, Nat::BlocksUdp];

/// A node's WireGuard. It sends one message in each step while it has traffic.
#[derive(Default)]
pub(super) struct Backend {
    /// How often it reads its counters. `None` is as often as the userspace back end.
    pub(super) read_every: Option<Duration>,
    /// The share of its messages that a direct path loses, besides `World::loss_percent`.
    pub(super) loss_percent: u64,
    /// The peer rejects its messages until one of the two starts a new session.
    pub(super) lacks_session: bool,
    pub(super) counters: Counters,
    next_reading: Duration,
    /// The arrival and the size of the messages that are on their way to it.
    arriving: Vec<(Duration, u64)>,
}

pub(super) struct Node {
    pub(super) backend: Backend,
    pub(super) paths: Paths,
    pub(super) has_traffic: bool,
    nat: Nat,
    public: SocketAddr,
    /// Only without NAT.
    pub(super) ipv6: Option<SocketAddr>,
    /// By destination: the translated source, and its last use.
    mappings: BTreeMap<SocketAddr, (SocketAddr, Duration)>,
}

#[derive(Clone)]
pub(super) struct Packet {
    arrival: Duration,
    pub(super) receiver: usize,
    pub(super) from: Path,
    to: Path,
    pub(super) probe: Probe,
    pub(super) receipt: Option<Receipt>,
}

pub(super) struct World {
    pub(super) now: Duration,
    pub(super) rng: Rng,
    pub(super) nodes: [Node; 2],
    /// A failed relay stays connected, and drops everything.
    pub(super) failed_relay: Option<RelayId>,
    pub(super) carries_data: bool,
    /// The largest inner packet that a direct path carries.
    pub(super) mtu: u16,
    pub(super) loss_percent: u64,
    /// The loss of UDP, which leaves the relays alone.
    pub(super) direct_loss_percent: u64,
    pub(super) n_sent: usize,
    pub(super) n_new_sessions: usize,
    pub(super) delivered: Vec<Packet>,
    delay_ms: u64,
    flying: Vec<Packet>,
}

impl World {
    pub(super) fn new(seed: u64, nats: [Nat; 2]) -> World {
        let mut rng = Rng::new(seed);
        let nodes = [0, 1].map(|i| Node {
            paths: Paths::new(rng.next_u64()),
            backend: Backend::default(),
            has_traffic: i == 0,
            nat: nats[i],
            public: ([192, 0, 2, i as u8], PORT).into(),
            ipv6: None,
            mappings: BTreeMap::new(),
        });
        World {
            now: Duration::ZERO,
            delay_ms: 1 + rng.below(100),
            rng,
            nodes,
            failed_relay: None,
            carries_data: true,
            mtu: 1_420,
            loss_percent: 0,
            direct_loss_percent: 0,
            n_sent: 0,
            n_new_sessions: 0,
            delivered: Vec::new(),
            flying: Vec::new(),
        }
    }

    /// Moves a node to another network.
    pub(super) fn relocate(&mut self, i: usize, nat: Nat) {
        let node = &mut self.nodes[i];
        (node.nat, node.public) = (nat, ((self.rng.next_u64() as u32).to_be_bytes(), PORT).into());
        node.mappings.clear();
    }

    /// The node loses its paths and its WireGuard state.
    pub(super) fn reboot(&mut self, i: usize) {
        let node = &mut self.nodes[i];
        node.paths = Paths::new(self.rng.next_u64());
        node.backend = Backend { read_every: node.backend.read_every, ..Backend::default() };
        self.nodes[1 - i].backend.lacks_session = true;
    }

    pub(super) fn allows_direct(&self) -> bool {
        let nats = self.nodes.each_ref().map(|node| node.nat);
        let is_open = nats.contains(&Nat::None) || nats == [Nat::KeepsPorts; 2];
        is_open && !nats.contains(&Nat::BlocksUdp) && self.mtu >= MTU_MIN
    }

    /// Whether the paths that both nodes have chosen would deliver a packet.
    pub(super) fn is_connected(&self) -> bool {
        [0, 1].into_iter().all(|i| match self.nodes[i].paths.chosen().map(|chosen| chosen.path) {
            Some(Path::Direct(to)) => self.source(i, to).is_some_and(|from| self.admits(1 - i, from, to)),
            Some(Path::Relay(id)) => self.failed_relay != Some(id),
            None => false,
        })
    }

    fn source(&self, i: usize, to: SocketAddr) -> Option<SocketAddr> {
        self.nodes[i].mappings.get(&to).map(|(source, _)| *source)
    }

    fn admits(&self, i: usize, from: SocketAddr, to: SocketAddr) -> bool {
        let Node { nat, public, ipv6, .. } = self.nodes[i];
        if nat == Nat::None { to == public || Some(to) == ipv6 } else { self.source(i, from) == Some(to) }
    }

    fn send(&mut self, i: usize, Outgoing { path, probe, mtu, receipt }: Outgoing) {
        self.n_sent += 1;
        let node = &mut self.nodes[i];
        let from = match path {
            Path::Relay(_) => path,
            Path::Direct(_) if node.nat == Nat::BlocksUdp || mtu > Some(self.mtu) => return,
            Path::Direct(to) => {
                let port = if node.nat == Nat::RandomPorts { self.rng.below(50_000) as u16 } else { PORT };
                let own = if to.is_ipv6() { node.ipv6.unwrap_or(node.public) } else { node.public };
                let (source, used) = node.mappings.entry(to).or_insert(((own.ip(), port).into(), self.now));
                *used = self.now;
                Path::Direct(*source)
            }
        };
        if let Some(arrival) = self.arrival(path) {
            self.flying.push(Packet { arrival, receiver: 1 - i, from, to: path, probe, receipt });
        }
    }

    /// `None` if the packet is lost.
    fn arrival(&mut self, path: Path) -> Option<Duration> {
        let direct_loss = if matches!(path, Path::Direct(_)) { self.direct_loss_percent } else { 0 };
        if self.rng.chance(self.loss_percent + direct_loss, 100) {
            return None;
        }
        Some(self.now + Duration::from_millis(self.delay_ms + self.rng.below(30)))
    }

    fn send_message(&mut self, i: usize, bytes: u64) {
        let Some(Chosen { path, .. }) = self.nodes[i].paths.chosen() else { return };
        let backend = &mut self.nodes[i].backend;
        backend.counters.sent += bytes;
        if backend.lacks_session || matches!(path, Path::Direct(_)) && self.rng.chance(backend.loss_percent, 100) {
            return;
        }
        if let Some(arrival) = self.arrival(path) {
            self.nodes[1 - i].backend.arriving.push((arrival, bytes));
        }
    }

    fn run_backend(&mut self, i: usize) {
        let (now, Node { backend, paths, has_traffic, .. }) = (self.now, &mut self.nodes[i]);
        let read_every = backend.read_every.unwrap_or(POLL_EVERY);
        let arrived = backend.arriving.extract_if(.., |(arrival, _)| *arrival <= now);
        backend.counters.received += arrived.map(|(_, bytes)| bytes).sum::<u64>();
        let mut bytes = if *has_traffic { 1_452 } else { 0 };
        if now >= backend.next_reading {
            backend.next_reading = now + read_every;
            paths.count(now, backend.counters);
            if paths.take_keepalive(now) {
                bytes += u64::from(WIREGUARD_BYTES);
            }
        }
        if paths.take_stall() {
            self.n_new_sessions += 1;
            self.nodes.iter_mut().for_each(|node| node.backend.lacks_session = false);
        }
        if bytes > 0 {
            self.send_message(i, bytes);
        }
    }

    fn deliver(&mut self, packet: Packet) {
        let passes = match (packet.from, packet.to) {
            (Path::Direct(from), Path::Direct(to)) => self.admits(packet.receiver, from, to),
            (relay, _) => self.failed_relay.map(Path::Relay) != Some(relay),
        };
        if !passes {
            return;
        }
        self.delivered.push(packet.clone());
        let paths = &mut self.nodes[packet.receiver].paths;
        if let Received::Respond(pong) = paths.receive(self.now, packet.from, packet.probe, packet.receipt) {
            self.send(packet.receiver, pong);
        }
    }

    pub(super) fn run(&mut self, seconds: f64) {
        // Both nodes have this private address.
        let private = SocketAddr::from(([192, 168, 1, 2], PORT));
        let relays = [0, 1].map(|id| (RelayId(id), self.carries_data)).into();
        let mut local = Local { relays, candidates: Vec::new(), mtu: 1_420 };
        let end = self.now + Duration::from_secs_f64(seconds);
        while self.now < end {
            self.now += STEP;
            let now = self.now;
            for packet in Vec::from_iter(self.flying.extract_if(.., |packet| packet.arrival <= now)) {
                self.deliver(packet);
            }
            for i in [0, 1] {
                let node = &mut self.nodes[i];
                node.mappings.retain(|_, (_, used)| now < *used + MAPPING_VALID_FOR);
                if node.has_traffic {
                    node.paths.note_traffic(now);
                }
                local.candidates = [private, node.public].into_iter().chain(node.ipv6).collect();
                for ping in node.paths.poll(now, &local, &[private]) {
                    self.send(i, ping);
                }
                self.run_backend(i);
            }
        }
    }
}
