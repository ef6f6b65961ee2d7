//! The WireGuard sessions of the userspace back end, and the check of each packet's source. This does no I/O.

use crate::backlog::Backlog;
use crate::keys::PrivateKey;
use gotatun::noise::errors::WireGuardError;
use gotatun::noise::handshake::parse_handshake_anon;
use gotatun::noise::index_table::IndexTable;
use gotatun::noise::rate_limiter::RateLimiter;
use gotatun::noise::{Tunn, TunnResult};
use gotatun::packet::{Packet, WgKind};
use gotatun::x25519;
use mesh::config::Peer;
use mesh::paths::Counters;
use mesh::status::Dropped;
use mesh::subnets::{IpHeader, Subnets};
use mesh::{MTU_MIN, PublicKey};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Per second and address. Beyond it, a handshake needs a cookie.
const HANDSHAKES_MAX: u64 = 100;
/// WireGuard waits 5 s, because it does not know that the path works.
const HANDSHAKE_RETRY: Duration = Duration::from_millis(400);

struct Session {
    noise: Tunn,
    backlog: Backlog,
    /// When the last handshake message was sent.
    handshake_at: Duration,
    counters: Counters,
}

/// What the caller must send or deliver.
#[derive(Default)]
pub(crate) struct Output {
    pub(crate) encrypted: Vec<(PublicKey, Packet)>,
    pub(crate) decrypted: Vec<Packet>,
}

pub(crate) struct Sessions {
    pub(crate) output: Output,
    pub(crate) key: PrivateKey,
    public: x25519::PublicKey,
    limiter: Arc<RateLimiter>,
    indexes: IndexTable,
    by_index: BTreeMap<u32, PublicKey>,
    peers: BTreeSet<PublicKey>,
    subnets: Subnets<PublicKey>,
    sessions: BTreeMap<PublicKey, Session>,
}

/// The library's own error for this case captures a backtrace, which a flood must not cause.
fn has_valid_size(message: &[u8]) -> bool {
    matches!(
        (message.first_chunk().copied().map(u32::from_le_bytes), message.len()),
        (Some(1), 148) | (Some(2), 92) | (Some(3), 64) | (Some(4), 32..)
    )
}

impl Sessions {
    pub(crate) fn new(key: &PrivateKey) -> Sessions {
        let public = key.public().0.into();
        Sessions {
            output: Output::default(),
            key: key.clone(),
            limiter: Arc::new(RateLimiter::new(&public, HANDSHAKES_MAX)),
            public,
            indexes: IndexTable::from_os_rng(),
            by_index: BTreeMap::new(),
            peers: BTreeSet::new(),
            subnets: Subnets::default(),
            sessions: BTreeMap::new(),
        }
    }

    pub(crate) fn configure(&mut self, peers: &[Peer]) {
        self.peers = peers.iter().map(|peer| peer.key).collect();
        self.sessions.retain(|key, _| self.peers.contains(key));
        self.subnets = Subnets::default();
        for peer in peers {
            for subnet in &peer.subnets {
                self.subnets.insert(*subnet, peer.key);
            }
        }
    }

    pub(crate) fn handshake_age(&self, key: PublicKey) -> Option<Duration> {
        self.sessions.get(&key)?.noise.time_since_last_handshake()
    }

    pub(crate) fn counters(&self, key: PublicKey) -> Counters {
        self.sessions.get(&key).map(|session| session.counters).unwrap_or_default()
    }

    /// Does nothing without a session.
    pub(crate) fn send_keepalive(&mut self, now: Duration, key: PublicKey) {
        let Some(session) = self.sessions.get_mut(&key) else { return };
        if let Ok(keepalive) = session.noise.encapsulate_with_session(Packet::from_bytes(bytes::BytesMut::new())) {
            self.emit(now, key, keepalive.into());
        }
    }

    fn session(&mut self, now: Duration, key: PublicKey) -> &mut Session {
        self.sessions.entry(key).or_insert_with(|| Session {
            noise: Tunn::new(self.key.secret(), key.0.into(), None, None, self.indexes.clone(), self.limiter.clone()),
            backlog: Backlog::default(),
            handshake_at: now,
            counters: Counters::default(),
        })
    }

    fn emit(&mut self, now: Duration, key: PublicKey, message: WgKind) {
        let index = match &message {
            WgKind::HandshakeInit(initiation) => Some(initiation.sender_idx.get()),
            WgKind::HandshakeResp(response) => Some(response.sender_idx.get()),
            WgKind::CookieReply(_) | WgKind::Data(_) => None,
        };
        if let Some(index) = index {
            self.by_index.insert(index, key);
            self.session(now, key).handshake_at = now;
        }
        let message = Packet::from(message);
        self.session(now, key).counters.sent += message.len() as u64;
        self.output.encrypted.push((key, message));
    }

    /// Starts a handshake. Without `is_forced`, one that is in progress continues instead.
    pub(crate) fn initiate(&mut self, now: Duration, key: PublicKey, is_forced: bool) {
        if self.peers.contains(&key)
            && let Some(initiation) = self.session(now, key).noise.format_handshake_initiation(is_forced)
        {
            self.emit(now, key, initiation.into());
        }
    }

    /// Makes sure that a peer with a working path gets a session.
    pub(crate) fn establish(&mut self, now: Duration, key: PublicKey, round_trip: Duration) {
        // The two sides wait for different times, so that their handshakes do not keep crossing.
        let wait = (HANDSHAKE_RETRY + 2 * round_trip) * if key.0 < self.public.to_bytes() { 1 } else { 2 };
        let session = self.session(now, key);
        if session.noise.time_since_last_handshake().is_none() && now >= session.handshake_at + wait {
            self.initiate(now, key, true);
        }
    }

    pub(crate) fn encrypt(&mut self, now: Duration, packet: &[u8], dropped: &mut Dropped) {
        let Ok(header) = IpHeader::parse(packet) else { return dropped.malformed += 1 };
        let Some(key) = self.subnets.owner(header.destination).copied() else {
            // The kernel sends multicast on every IPv6 interface.
            return dropped.undeliverable += u64::from(!header.destination.is_multicast());
        };
        // Padding must not exceed the MTU of any path.
        let padded = packet.len().next_multiple_of(16).min(MTU_MIN.into()).max(packet.len());
        let mut bytes = bytes::BytesMut::with_capacity(padded);
        bytes.extend_from_slice(packet);
        bytes.resize(padded, 0);
        let n_peers = self.sessions.len();
        let session = self.session(now, key);
        match session.noise.encapsulate_with_session(Packet::from_bytes(bytes)) {
            Ok(message) => {
                let message = message.into_bytes();
                session.counters.sent += message.len() as u64;
                self.output.encrypted.push((key, message));
            }
            Err(_) => {
                dropped.undeliverable += session.backlog.push(now, packet, n_peers);
                self.initiate(now, key, false);
            }
        }
    }

    fn sender_of(&self, message: &WgKind) -> Option<PublicKey> {
        let index = match message {
            WgKind::HandshakeInit(initiation) => {
                let parsed = parse_handshake_anon(&self.key.secret(), &self.public, initiation).ok()?;
                return Some(PublicKey(parsed.peer_static_public));
            }
            WgKind::HandshakeResp(response) => response.receiver_idx,
            WgKind::CookieReply(reply) => reply.receiver_idx,
            WgKind::Data(data) => data.header.receiver_idx,
        };
        self.by_index.get(&index.get()).copied()
    }

    /// Returns a cookie reply, if one must go back to `source`.
    pub(crate) fn decrypt(
        &mut self,
        now: Duration,
        source: SocketAddr,
        message: &[u8],
        dropped: &mut Dropped,
    ) -> Option<Packet> {
        if !has_valid_size(message) {
            dropped.malformed += 1;
            return None;
        }
        match self.limiter.verify_packet(source, Packet::from_bytes(message.into())) {
            Ok(verified) => self.accept(now, verified, message.len(), dropped),
            Err(TunnResult::WriteToNetwork(cookie)) => return Some(cookie.into()),
            Err(_) => dropped.unauthenticated += 1,
        }
        None
    }

    fn accept(&mut self, now: Duration, message: WgKind, size: usize, dropped: &mut Dropped) {
        use WireGuardError::{DuplicateCounter, InvalidCounter, WrongTai64nTimestamp};
        let Some(key) = self.sender_of(&message).filter(|key| self.peers.contains(key)) else {
            return dropped.unauthenticated += 1;
        };
        let session = self.session(now, key);
        let result = session.noise.handle_incoming_packet(message);
        if !matches!(result, TunnResult::Err(_)) {
            session.counters.received += size as u64;
        }
        match result {
            TunnResult::Done => {}
            TunnResult::Err(DuplicateCounter | InvalidCounter | WrongTai64nTimestamp) => dropped.replayed += 1,
            TunnResult::Err(_) => dropped.unauthenticated += 1,
            TunnResult::WriteToNetwork(response) => self.emit(now, key, response),
            TunnResult::WriteToTunnel(keepalive) if keepalive.is_empty() => {}
            TunnResult::WriteToTunnel(mut packet) => match IpHeader::parse(&packet) {
                Ok(header) if self.subnets.owner(header.source) == Some(&key) => {
                    packet.truncate(header.length);
                    self.output.decrypted.push(packet);
                }
                Ok(_) => dropped.forged_source += 1,
                Err(_) => dropped.malformed += 1,
            },
        }
        let session = self.session(now, key);
        if !session.backlog.is_empty() && session.noise.time_since_last_handshake().is_some() {
            session.backlog.take().for_each(|packet| self.encrypt(now, &packet, dropped));
        }
    }

    pub(crate) fn tick(&mut self, now: Duration, dropped: &mut Dropped) {
        self.limiter.try_reset_count();
        let keys = Vec::from_iter(self.sessions.keys().copied());
        for key in &keys {
            let session = self.session(now, *key);
            dropped.undeliverable += session.backlog.trim(now, keys.len());
            match session.noise.update_timers() {
                Ok(Some(message)) => self.emit(now, *key, message),
                Ok(None) => {}
                Err(_) => drop(self.sessions.remove(key)),
            }
        }
        self.by_index.retain(|index, _| self.indexes.in_use(*index));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node N owns 10.0.N.0/24.
    struct Pair {
        nodes: [Sessions; 2],
        dropped: Dropped,
        /// What node 1 has received.
        captured: Vec<Vec<u8>>,
    }

    fn packet(source_subnet: u8) -> Vec<u8> {
        [&[0x45, 0, 0, 26, 0, 0, 0, 0, 64, 17, 0, 0, 10, 0, source_subnet, 2, 10, 0, 1, 2][..], b"marker"].concat()
    }

    impl Pair {
        fn new() -> Pair {
            let keys = [0, 1].map(|_| PrivateKey::generate());
            let nodes = [0, 1].map(|i| {
                let (mut sessions, subnets) =
                    (Sessions::new(&keys[i]), vec![format!("10.0.{}.0/24", 1 - i).parse().unwrap()]);
                let key = keys[1 - i].public();
                let (endpoints, unproven) = (Vec::new(), Vec::new());
                sessions.configure(&[Peer { name: String::new(), key, subnets, endpoints, generation: 0, unproven }]);
                sessions
            });
            Pair { nodes, dropped: Dropped::default(), captured: Vec::new() }
        }

        fn receive(&mut self, i: usize, message: &[u8]) -> Option<Packet> {
            self.nodes[i].decrypt(Duration::ZERO, ([192, 0, 2, 1], 1).into(), message, &mut self.dropped)
        }

        /// Returns what node 1 delivers.
        fn send(&mut self, packet: &[u8]) -> Vec<Vec<u8>> {
            self.nodes[0].encrypt(Duration::ZERO, packet, &mut self.dropped);
            for i in [0, 1, 0] {
                for (_, message) in std::mem::take(&mut self.nodes[i].output.encrypted) {
                    self.captured.extend((i == 0).then(|| message.to_vec()));
                    self.receive(1 - i, &message);
                }
            }
            self.nodes[1].output.decrypted.drain(..).map(|packet| packet.to_vec()).collect()
        }
    }

    #[test]
    fn a_peer_sends_only_from_its_subnets_and_only_while_it_is_configured() {
        let mut pair = Pair::new();
        assert_eq!(pair.send(&packet(0)), [packet(0)]);
        assert!(pair.send(&packet(7)).is_empty());
        pair.nodes[1].configure(&[]);
        assert!(pair.send(&packet(0)).is_empty());
        assert_eq!(pair.dropped, Dropped { forged_source: 1, unauthenticated: 1, ..Dropped::default() });
        assert!(!pair.captured.concat().windows(6).any(|window| window == b"marker"));
    }

    #[test]
    fn replayed_and_damaged_messages_are_dropped_and_counted() {
        let (mut pair, mut rng) = (Pair::new(), stdx::Rng::new(1));
        pair.send(&packet(0));
        let captured = pair.captured.clone();
        assert!(captured.iter().all(|message| pair.receive(1, message).is_none()));
        assert_eq!(pair.dropped, Dropped { replayed: 3, ..Dropped::default() });
        let mut n_cookies = 0;
        for mut message in captured.into_iter().cycle().take(3_000) {
            let at = rng.below(message.len() as u64) as usize;
            if rng.chance(1, 3) {
                message.truncate(at)
            } else {
                message[at] ^= 1 << rng.below(8)
            }
            n_cookies += u64::from(pair.receive(1, &message).is_some());
        }
        assert_eq!(pair.dropped.by_reason().iter().map(|(_, n)| n).sum::<u64>() + n_cookies, 3_003);
        assert_eq!(pair.send(&packet(0)), [packet(0)]);
    }

    #[test]
    fn the_counters_agree_on_what_was_authenticated() {
        let mut pair = Pair::new();
        let [first, second] = pair.nodes.each_ref().map(|node| node.key.public());
        pair.send(&packet(0));
        pair.nodes[0].send_keepalive(Duration::ZERO, second);
        pair.send(&packet(0));
        for replayed in pair.captured.clone() {
            pair.receive(1, &replayed);
        }
        let bytes = pair.captured.concat().len() as u64;
        assert_eq!([pair.nodes[0].counters(second).sent, pair.nodes[1].counters(first).received], [bytes; 2]);
        assert_eq!(pair.captured.iter().filter(|message| message.len() == 32).count(), 2);
    }
}
