//! Carries WireGuard messages and probes to each peer, on the path that `mesh::paths` chooses.

use crate::Batch;
use crate::backlog::Backlog;
use crate::control::Findings;
use crate::keys::PrivateKey;
use crate::relays::Relays;
use crate::socket::{Port, Route, socket_address};
use crate::sources::Sources;
use aws_lc_rs::hmac;
use mesh::config::{Config, Peer};
use mesh::datagram::{CANDIDATES_MAX, Datagram, Probe, Receipt};
use mesh::frame::Header;
use mesh::paths::{Chosen, Counters, Local, Outgoing, Path, Paths, Received};
use mesh::proofs::{Challenge, Proofs};
use mesh::status::{self, Dropped, PathState};
use mesh::{MTU_MIN, PORT, PublicKey, WIREGUARD_BYTES};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

const TAG_BYTES: usize = 32;
/// WireGuard's `REJECT_AFTER_TIME`.
const SESSION_VALID_FOR: Duration = Duration::from_secs(180);
/// By then the peer's WireGuard session has expired.
const FORGET_AFTER: Duration = Duration::from_secs(200);
const DISCOVER_EVERY: Duration = Duration::from_secs(3);

/// A peer that is in use, or was recently.
struct Contact {
    peer: Peer,
    probe_key: hmac::Key,
    paths: Paths,
    sources: Sources,
    backlog: Backlog,
}

impl Contact {
    fn route(&self, now: Duration, to: SocketAddr) -> Route {
        Route { to, from: self.sources.get(now, to) }
    }
}

pub(crate) struct Transport {
    pub(crate) port: Port,
    pub(crate) relays: Relays,
    pub(crate) dropped: Dropped,
    /// The time of the event that is being handled.
    pub(crate) now: Duration,
    /// This host's address in the datagram that is being handled.
    pub(crate) arrived_at: Option<IpAddr>,
    /// The peers that have lost their sessions. The back end takes them.
    pub(crate) restarted: BTreeSet<PublicKey>,
    /// The peers that accept nothing of the current session. The back end takes them.
    pub(crate) stalled: BTreeSet<PublicKey>,
    key: PrivateKey,
    public: PublicKey,
    pub(crate) config: Arc<Config>,
    /// Positions in `config.peers`.
    positions: BTreeMap<PublicKey, usize>,
    keys_by_name: BTreeMap<String, PublicKey>,
    contacts: BTreeMap<PublicKey, Contact>,
    /// The last measurement for each peer. It also holds while the peer is idle or relayed.
    mtus: BTreeMap<PublicKey, u16>,
    proofs: Proofs,
    local: Local,
    interfaces: Vec<SocketAddr>,
    next_discovery: Duration,
    active_until: Duration,
}

impl Transport {
    pub(crate) fn new(port: Port, relays: Relays, key: &PrivateKey) -> Transport {
        Transport {
            port,
            relays,
            dropped: Dropped::default(),
            now: Duration::ZERO,
            arrived_at: None,
            restarted: BTreeSet::new(),
            stalled: BTreeSet::new(),
            key: key.clone(),
            public: key.public(),
            config: Arc::default(),
            positions: BTreeMap::new(),
            keys_by_name: BTreeMap::new(),
            contacts: BTreeMap::new(),
            mtus: BTreeMap::new(),
            proofs: Proofs::default(),
            local: Local::default(),
            interfaces: Vec::new(),
            next_discovery: Duration::ZERO,
            active_until: Duration::ZERO,
        }
    }

    pub(crate) fn configure(&mut self, key: &PrivateKey, config: &Arc<Config>) {
        if self.key != *key {
            (self.key, self.public) = (key.clone(), key.public());
            self.contacts.clear();
        }
        (self.config, self.local.mtu) = (config.clone(), config.mtu);
        self.positions = config.peers.iter().enumerate().map(|(i, peer)| (peer.key, i)).collect();
        self.keys_by_name = config.peers.iter().map(|peer| (peer.name.clone(), peer.key)).collect();
        self.mtus.retain(|key, _| self.positions.contains_key(key));
        self.contacts.retain(|key, _| self.positions.contains_key(key));
        for peer in &config.peers {
            self.contacts.entry(peer.key).and_modify(|contact| contact.peer = peer.clone());
        }
        self.proofs.configure(&config.peers, rand::random);
        self.send_challenges();
        config.checked.iter().for_each(|key| self.activate(*key));
    }

    pub(crate) fn key_of(&self, name: &str) -> Option<PublicKey> {
        self.keys_by_name.get(name).copied()
    }

    pub(crate) fn chosen(&self, key: PublicKey) -> Option<Chosen> {
        self.contacts.get(&key)?.paths.chosen()
    }

    /// The peers that have a working path.
    pub(crate) fn connected(&self) -> impl Iterator<Item = (PublicKey, Chosen)> {
        self.contacts.iter().filter_map(|(key, contact)| Some((*key, contact.paths.chosen()?)))
    }

    /// The peers whose paths are being checked.
    pub(crate) fn active(&self) -> Vec<PublicKey> {
        let active = self.contacts.iter().filter(|(_, contact)| self.now < contact.paths.active_until());
        active.map(|(key, _)| *key).collect()
    }

    /// Records a reading of the back end's counters. Returns whether the back end must send a keepalive.
    pub(crate) fn count(&mut self, key: PublicKey, counters: Counters) -> bool {
        let Some(contact) = self.contacts.get_mut(&key) else { return false };
        contact.paths.count(self.now, counters);
        contact.paths.take_keepalive(self.now)
    }

    pub(crate) fn is_active(&self) -> bool {
        self.now < self.active_until
    }

    fn contact(&mut self, key: PublicKey) -> Option<&mut Contact> {
        if !self.contacts.contains_key(&key) {
            let peer = self.config.peers[*self.positions.get(&key)?].clone();
            let (probe_key, paths) = (self.key.probe_key(key)?, Paths::new(rand::random()));
            let (sources, backlog) = (Sources::default(), Backlog::default());
            self.contacts.insert(key, Contact { peer, probe_key, paths, sources, backlog });
        }
        self.contacts.get_mut(&key)
    }

    /// Starts or continues to check the paths to a peer.
    pub(crate) fn activate(&mut self, key: PublicKey) {
        let now = self.now;
        let Some(contact) = self.contact(key) else { return };
        let was_idle = now >= contact.paths.active_until();
        contact.paths.note_traffic(now);
        if was_idle {
            self.proofs.hurry(key);
            self.poll(key);
        }
    }

    pub(crate) fn activate_all(&mut self) {
        self.config.clone().peers.iter().for_each(|peer| self.activate(peer.key));
    }

    pub(crate) fn send(&mut self, key: PublicKey, batch: Batch) {
        let is_keepalive = batch.bytes.len() == usize::from(WIREGUARD_BYTES);
        if !is_keepalive || self.chosen(key).is_none() {
            self.activate(key);
        }
        let n_peers = self.contacts.len();
        let Some(contact) = self.contacts.get_mut(&key) else { return };
        let is_sent = match contact.paths.chosen().map(|chosen| chosen.path) {
            Some(Path::Direct(address)) => self.port.send(contact.route(self.now, address), batch).is_ok(),
            Some(Path::Relay(id)) => NonZeroU16::new(batch.stride as u16).is_some_and(|stride| {
                self.relays.send(id, &Header::Data { peer: contact.peer.name.clone(), stride }, batch.bytes)
            }),
            None => {
                let n_dropped = batch.messages().map(|message| contact.backlog.push(self.now, message, n_peers));
                self.dropped.undeliverable += n_dropped.sum::<u64>();
                true
            }
        };
        if !is_sent {
            self.dropped.undeliverable += batch.messages().len() as u64;
        }
    }

    fn send_probe(&self, key: PublicKey, Outgoing { path, probe, mtu, receipt }: Outgoing) {
        let Some(contact) = self.contacts.get(&key) else { return };
        let padded_to = mtu.map_or(0, |mtu| usize::from(mtu + WIREGUARD_BYTES) - TAG_BYTES);
        let mut bytes = Datagram::Probe { sender: self.public.0, probe }.encode(padded_to);
        if let Some(receipt) = receipt {
            bytes = receipt.append_to(bytes);
        }
        bytes.extend_from_slice(hmac::sign(&contact.probe_key, &bytes).as_ref());
        let is_sent = match path {
            Path::Direct(address) if !self.config.is_outer(address.ip()) => false,
            Path::Direct(address) if mtu > Some(MTU_MIN) => {
                self.port.send_unfragmented(contact.route(self.now, address), &bytes).is_ok()
            }
            Path::Direct(address) => self.port.send(contact.route(self.now, address), Batch::single(&bytes)).is_ok(),
            Path::Relay(id) => self.relays.send(id, &Header::Probe { peer: contact.peer.name.clone() }, &bytes),
        };
        tracing::trace!(peer = contact.peer.name, ?path, mtu, is_sent, "probe");
    }

    /// Sends a datagram with the tag that a peer checks.
    fn send_signed(&mut self, key: PublicKey, route: Route, datagram: &Datagram) {
        let Some(contact) = self.contact(key) else { return };
        let mut bytes = datagram.encode(0);
        bytes.extend_from_slice(hmac::sign(&contact.probe_key, &bytes).as_ref());
        self.send_on(route, &bytes);
    }

    fn send_challenges(&mut self) {
        for Challenge { peer, address, nonce } in self.proofs.poll(self.now) {
            let route = Route { to: (address, PORT).into(), from: None };
            self.send_signed(peer, route, &Datagram::Challenge { sender: self.public.0, nonce });
        }
    }

    /// Sends a datagram that belongs to no peer's path.
    fn send_on(&self, route: Route, datagram: &[u8]) {
        if let Err(error) = self.port.send(route, Batch::single(datagram)) {
            tracing::trace!(address = %route.to, %error, "cannot send a datagram");
        }
    }

    /// Responds to the datagram that is being handled.
    pub(crate) fn respond(&self, to: SocketAddr, datagram: &[u8]) {
        self.send_on(Route { to, from: self.arrived_at }, datagram);
    }

    /// Handles a datagram that is not a WireGuard message.
    pub(crate) fn receive(&mut self, from: Path, bytes: &[u8]) {
        match (Datagram::parse(bytes), from) {
            (Ok(Datagram::Probe { sender, probe }), _) => self.receive_probe(from, PublicKey(sender), probe, bytes),
            (Ok(Datagram::Reflected { nonce, address }), Path::Direct(_)) => {
                self.dropped.unauthenticated += u64::from(!self.relays.reflected(nonce, address));
            }
            (Ok(Datagram::Reflect { .. }), Path::Direct(source)) => match self.relays.own.reflect(bytes, source) {
                Some(response) => self.respond(source, &response),
                None => self.dropped.unauthenticated += 1,
            },
            (Ok(Datagram::Challenge { sender, nonce }), Path::Direct(source)) => {
                if self.config.is_outer(source.ip()) && self.authenticate(PublicKey(sender), bytes).is_some() {
                    let route = Route { to: source, from: self.arrived_at };
                    self.send_signed(PublicKey(sender), route, &Datagram::Proof { sender: self.public.0, nonce });
                }
            }
            (Ok(Datagram::Proof { sender, nonce }), Path::Direct(_)) => {
                if self.authenticate(PublicKey(sender), bytes).is_some() {
                    self.proofs.receive(PublicKey(sender), nonce);
                }
            }
            _ => self.dropped.malformed += 1,
        }
    }

    /// Returns a datagram without its tag, if a peer has sent it.
    fn authenticate<'a>(&mut self, sender: PublicKey, bytes: &'a [u8]) -> Option<&'a [u8]> {
        // A peer can have this node's private address.
        if sender == self.public {
            return None;
        }
        let (signed, tag) = bytes.split_at(bytes.len().saturating_sub(TAG_BYTES));
        if self.contact(sender).is_none_or(|contact| hmac::verify(&contact.probe_key, signed, tag).is_err()) {
            self.dropped.unauthenticated += 1;
            return None;
        }
        Some(signed)
    }

    fn receive_probe(&mut self, from: Path, sender: PublicKey, probe: Probe, bytes: &[u8]) {
        let Some(signed) = self.authenticate(sender, bytes) else { return };
        let Some(contact) = self.contacts.get_mut(&sender) else { return };
        match contact.paths.receive(self.now, from, probe, Receipt::parse(signed)) {
            Received::Replayed => return self.dropped.replayed += 1,
            Received::Respond(pong) => {
                if let (Path::Direct(remote), Some(local)) = (from, self.arrived_at) {
                    contact.sources.record(self.now, remote, local);
                }
                self.send_probe(sender, pong);
            }
            Received::PeerRestarted => self.restarted.extend([sender]),
            Received::Confirmed => {}
        }
        self.poll(sender);
    }

    fn poll(&mut self, key: PublicKey) {
        let n_peers = self.contacts.len();
        let Some(contact) = self.contacts.get_mut(&key) else { return };
        let endpoints = contact.peer.endpoints.iter().copied().chain(self.relays.endpoints_of(&contact.peer.name));
        let pings = contact.paths.poll(self.now, &self.local, &Vec::from_iter(endpoints));
        if contact.paths.take_stall() {
            self.stalled.insert(key);
        }
        self.active_until = self.active_until.max(contact.paths.active_until());
        self.dropped.undeliverable += contact.backlog.trim(self.now, n_peers);
        if let Some(chosen) = contact.paths.chosen() {
            self.mtus.extend(chosen.mtu.map(|mtu| (key, mtu)));
            for message in contact.backlog.take() {
                self.send(key, Batch::single(&message));
            }
        }
        pings.into_iter().for_each(|ping| self.send_probe(key, ping));
    }

    pub(crate) fn tick(&mut self) {
        if self.is_active() && self.now >= self.next_discovery {
            self.discover();
        }
        self.send_challenges();
        self.config.clone().checked.iter().for_each(|key| self.activate(*key));
        self.local.relays = self.relays.prune();
        let public = BTreeSet::from_iter(self.relays.public_endpoints());
        let private = self.interfaces.iter().filter(|address| !public.contains(address));
        let candidates = public.iter().take(CANDIDATES_MAX / 2).chain(private);
        self.local.candidates = candidates.take(CANDIDATES_MAX).copied().collect();
        // A contact that was never active only caches its key, which a forged probe would otherwise make us derive again.
        let is_kept = |until: Duration| until.is_zero() || self.now < until + FORGET_AFTER;
        self.contacts.retain(|_, contact| is_kept(contact.paths.active_until()));
        Vec::from_iter(self.contacts.keys().copied()).into_iter().for_each(|key| self.poll(key));
    }

    /// Looks for this node's own endpoints.
    pub(crate) fn discover(&mut self) {
        self.next_discovery = self.now + DISCOVER_EVERY;
        for (relay, request) in self.relays.reflect() {
            self.send_on(Route { to: relay, from: None }, &request);
        }
        if let Ok(interfaces) = nix::ifaddrs::getifaddrs() {
            let addresses = interfaces.filter_map(|interface| Some(socket_address(&interface.address?)?.ip()));
            self.interfaces = addresses.filter(|ip| self.config.is_outer(*ip)).map(|ip| (ip, PORT).into()).collect();
        }
    }

    pub(crate) fn findings(&self, handshake_age: impl Fn(PublicKey) -> Option<Duration>) -> Findings {
        let is_verified = |key: &PublicKey| self.working(*key, handshake_age(*key)).is_some_and(Chosen::is_verified);
        let reduced = self.mtus.iter().filter(|(_, mtu)| **mtu < self.config.mtu);
        let named = |proof: Challenge| Some((self.contacts.get(&proof.peer)?.peer.name.clone(), proof.address));
        Findings {
            mtus: reduced.map(|(key, mtu)| (*key, *mtu)).collect(),
            proven: self.proofs.proven().filter_map(named).collect(),
            verified: self.config.checked.iter().copied().filter(is_verified).collect(),
        }
    }

    /// The chosen path, unless it is known to carry no traffic.
    fn working(&self, key: PublicKey, handshake_age: Option<Duration>) -> Option<Chosen> {
        if handshake_age? >= SESSION_VALID_FOR {
            return None;
        }
        self.chosen(key).filter(|chosen| chosen.is_delivering != Some(false))
    }

    pub(crate) fn peers(&self, handshake_age: impl Fn(PublicKey) -> Option<Duration>) -> Vec<status::Peer> {
        let status = |peer: &Peer| {
            let paths = self.contacts.get(&peer.key).map(|contact| &contact.paths);
            let (chosen, age) = (self.chosen(peer.key), handshake_age(peer.key));
            let working = self.working(peer.key, age);
            let (path, via) = match working.map(|chosen| chosen.path) {
                Some(Path::Direct(address)) => (PathState::Direct, Some(address.to_string())),
                Some(Path::Relay(id)) => (PathState::Relayed, self.relays.name(id)),
                None if paths.is_some_and(|paths| self.now < paths.active_until()) => (PathState::Unreachable, None),
                None => (PathState::Idle, None),
            };
            status::Peer {
                name: peer.name.clone(),
                path,
                via,
                round_trip_microseconds: chosen.map(|chosen| chosen.round_trip.as_micros() as u64),
                handshake_age_seconds: age.map(|age| age.as_secs()),
                mtu: self.mtus.get(&peer.key).copied(),
                verified: working.is_some_and(Chosen::is_verified),
                direct_fault: paths.and_then(|paths| paths.direct_fault(self.now)),
            }
        };
        self.config.peers.iter().map(status).collect()
    }
}
