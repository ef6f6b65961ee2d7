//! Finds, checks and chooses the path to one peer.
//!
//! Only a pong to a recent ping makes a path usable, so a forged or replayed packet cannot redirect traffic. A ping through
//! a relay makes the peer probe too, which opens both NATs. Without traffic, nothing is sent.
//!
//! Probes only find candidates. A path stays in use while the peer's receipts show that WireGuard's packets arrive on it.
//!
//! Times are durations since any fixed instant.

mod delivery;
mod health;
mod losses;
mod penalties;
mod quality;
#[cfg(test)]
mod simulator;
#[cfg(test)]
mod tests;
mod window;

pub use quality::Counters;

use crate::datagram::{CANDIDATES_MAX, PingId, Probe, Receipt};
use crate::status::PathFault;
use health::Health;
use losses::PING_LOSSY_EVERY;
use quality::Quality;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;
use window::Window;

/// The caller polls at least this often while the peer is active.
pub const POLL_EVERY: Duration = Duration::from_millis(50);
const PING_EVERY: Duration = Duration::from_millis(500);
/// Longer than the 10 s after which WireGuard acknowledges the last packet with a keepalive.
const IDLE_AFTER: Duration = Duration::from_secs(15);
/// How long a ping from a peer with traffic keeps this side active.
const REQUEST_VALID_FOR: Duration = Duration::from_secs(3);
const PONG_WAIT_MAX: Duration = Duration::from_secs(5);
/// A path of the same kind replaces the current one if it has half of its round trip, and saves this much.
const GAIN_MIN: Duration = Duration::from_millis(3);

/// One connection to a relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RelayId(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Path {
    Direct(SocketAddr),
    Relay(RelayId),
}

/// What is the same for all peers of a node.
#[derive(Clone, Debug, Default)]
pub struct Local {
    /// The connected relays, and whether each carries data.
    pub relays: BTreeMap<RelayId, bool>,
    /// At most `CANDIDATES_MAX`.
    pub candidates: Vec<SocketAddr>,
    pub mtu: u16,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Outgoing {
    pub path: Path,
    pub probe: Probe,
    /// The probe must be as large as an encrypted packet of this size. Only `MTU_MIN` may be fragmented.
    pub mtu: Option<u16>,
    /// Only a pong has one.
    pub receipt: Option<Receipt>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Received {
    Respond(Outgoing),
    Confirmed,
    /// As `Confirmed`, and the peer may have lost its WireGuard session.
    PeerRestarted,
    Replayed,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Chosen {
    pub path: Path,
    pub round_trip: Duration,
    /// `None` for a relay, and before the first measurement.
    pub mtu: Option<u16>,
    /// Whether WireGuard's packets arrive, once that is known.
    pub is_delivering: Option<bool>,
}

impl Chosen {
    pub fn is_verified(self) -> bool {
        self.is_delivering == Some(true)
    }
}

/// From best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Direct,
    Relayed,
    /// No firewall can see into a relay, so its silence is more likely that of the session than a direct path's is.
    SilentRelay(Duration),
    /// Direct, but another direct path has just dropped WireGuard's packets.
    Suspect,
    /// Direct, but only small packets are known to pass.
    Unmeasured,
    /// Of two paths with a fault, the one that had it longer ago is tried.
    Faulty(PathFault, Duration),
}

#[derive(Debug)]
struct Pending {
    path: Path,
    sent: Duration,
    mtu: Option<u16>,
    /// It is one of the regular pings on a working path, whose loss counts.
    is_regular: bool,
}

#[derive(Debug, Default)]
pub struct Paths {
    instance: u64,
    sequence: u64,
    peer_instance: Option<u64>,
    window: Window,
    /// The candidates in the peer's last ping through a relay.
    advertised: Vec<SocketAddr>,
    /// Where the peer's direct pings came from.
    sources: VecDeque<SocketAddr>,
    pending: BTreeMap<u64, Pending>,
    working: BTreeMap<Path, Health>,
    quality: Quality,
    chosen: Option<Chosen>,
    traffic_until: Duration,
    requested_until: Duration,
    next_ping: Duration,
    next_lossy_ping: Duration,
    searched: Option<Duration>,
    /// Since the last new candidate or change of the path.
    n_searches: u32,
}

impl Paths {
    /// `instance` must be random.
    pub fn new(instance: u64) -> Paths {
        Paths { instance, ..Paths::default() }
    }

    /// Records that this node has traffic for the peer.
    pub fn note_traffic(&mut self, now: Duration) {
        self.traffic_until = now + IDLE_AFTER;
    }

    pub fn active_until(&self) -> Duration {
        self.traffic_until.max(self.requested_until)
    }

    /// As of the last poll.
    pub fn chosen(&self) -> Option<Chosen> {
        self.chosen
    }

    /// Records a reading of the back end's counters.
    pub fn count(&mut self, now: Duration, counters: Counters) {
        self.quality.count(now, counters);
    }

    /// Returns whether the back end must send a WireGuard keepalive now.
    pub fn take_keepalive(&mut self, now: Duration) -> bool {
        self.chosen.is_some() && self.quality.take_keepalive(now)
    }

    /// Returns whether the back end must start a new session, because the peer accepts nothing of the current one.
    pub fn take_stall(&mut self) -> bool {
        std::mem::take(&mut self.quality.needs_new_session)
    }

    /// What either node has found wrong with a direct path, unless a good one is in use.
    pub fn direct_fault(&self, now: Duration) -> Option<PathFault> {
        match self.chosen?.path {
            Path::Relay(_) => self.quality.direct_fault(now),
            direct => self.quality.fault(now, direct).map(|(fault, _)| fault),
        }
    }

    /// Handles an authenticated probe. The caller then polls.
    pub fn receive(&mut self, now: Duration, from: Path, probe: Probe, receipt: Option<Receipt>) -> Received {
        match probe {
            Probe::Ping { id, has_traffic, candidates } => {
                if !self.window.admit(id) {
                    return Received::Replayed;
                }
                if has_traffic {
                    self.requested_until = now + REQUEST_VALID_FOR;
                }
                self.learn(from, candidates);
                let probe = Probe::Pong { ping: id, instance: self.instance };
                let is_relayed = self.chosen.is_some_and(|chosen| matches!(chosen.path, Path::Relay(_)));
                let receipt = self.quality.receipt(now, is_relayed);
                Received::Respond(Outgoing { path: from, probe, mtu: None, receipt })
            }
            Probe::Pong { ping, .. } if ping.instance != self.instance => Received::Replayed,
            Probe::Pong { ping, instance } => {
                let Some(pending) = self.pending.remove(&ping.sequence) else { return Received::Replayed };
                let round_trip = now.saturating_sub(pending.sent);
                let health = self.working.entry(pending.path).or_insert_with(|| Health::new(now, round_trip));
                health.record(now, round_trip, pending.mtu);
                let has_restarted = self.peer_instance.replace(instance).is_some_and(|known| known != instance);
                if has_restarted {
                    self.quality.record_restart();
                }
                self.quality.record_peer(now, receipt);
                if pending.is_regular {
                    self.measure_quality(now, ping.sequence, &pending, receipt);
                }
                if has_restarted { Received::PeerRestarted } else { Received::Confirmed }
            }
        }
    }

    /// Handles the pong to a regular ping.
    fn measure_quality(&mut self, now: Duration, sequence: u64, ping: &Pending, receipt: Option<Receipt>) {
        let mut n_lost = 0;
        for (_, earlier) in self.pending.range_mut(..sequence) {
            if earlier.path == ping.path && std::mem::take(&mut earlier.is_regular) {
                n_lost += 1;
            }
        }
        if matches!(ping.path, Path::Direct(_)) {
            self.quality.record_pong(now, ping.path, n_lost);
        }
        if self.chosen.is_none_or(|chosen| chosen.path != ping.path) {
            return;
        }
        if n_lost > 0 {
            self.quality.record_outage();
        }
        if let Some(receipt) = receipt
            && self.quality.record_receipt(now, ping.path, ping.sent, receipt)
        {
            self.searched = None;
        }
    }

    fn learn(&mut self, from: Path, candidates: Vec<SocketAddr>) {
        match from {
            Path::Relay(_) if candidates != self.advertised => self.advertised = candidates,
            Path::Direct(source) if !self.sources.contains(&source) => {
                self.sources.truncate(CANDIDATES_MAX - 1);
                self.sources.push_front(source);
            }
            _ => return,
        }
        self.n_searches = 0;
    }

    /// Chooses the path, and returns the pings that are due. `endpoints` are those of the peer's configuration.
    pub fn poll(&mut self, now: Duration, local: &Local, endpoints: &[SocketAddr]) -> Vec<Outgoing> {
        self.pending.retain(|_, pending| now < pending.sent + PONG_WAIT_MAX);
        if now >= self.active_until() {
            self.working.clear();
            self.quality.change_path(now);
            (self.chosen, self.searched, self.n_searches) = (None, None, 0);
            return Vec::new();
        }
        self.choose(now, local);
        let mut due = BTreeSet::new();
        if self.searched.is_none_or(|at| now >= at + self.search_pause(now)) {
            (self.searched, self.n_searches) = (Some(now), self.n_searches.saturating_add(1));
            due.extend(endpoints.iter().chain(&self.advertised).chain(&self.sources).copied().map(Path::Direct));
            due.extend(local.relays.keys().copied().map(Path::Relay));
        }
        let regular = self.regular_pings(now);
        due.extend(&regular);
        let mut pings = Vec::from_iter(due.into_iter().map(|path| (path, None)));
        for (path, health) in self.working.iter_mut().filter(|(path, _)| matches!(path, Path::Direct(_))) {
            if health.mtu(now).is_none() || self.chosen.is_some_and(|chosen| chosen.path == *path) {
                pings.extend(health.measure(now, local.mtu).into_iter().map(|mtu| (*path, Some(mtu))));
            }
        }
        let pending = |(path, mtu): (Path, Option<u16>)| Pending {
            path,
            sent: now,
            mtu,
            is_regular: mtu.is_none() && regular.contains(&path),
        };
        pings.into_iter().map(pending).map(|ping| self.ping(ping, local)).collect()
    }

    /// The paths that are due for a ping: the chosen one, and those that wait to recover from losses.
    fn regular_pings(&mut self, now: Duration) -> BTreeSet<Path> {
        let mut due = BTreeSet::new();
        if now >= self.next_ping {
            self.next_ping = now + PING_EVERY;
            due.extend(self.chosen.map(|chosen| chosen.path));
        }
        if now >= self.next_lossy_ping {
            self.next_lossy_ping = now + PING_LOSSY_EVERY;
            due.extend(self.working.keys().filter(|path| self.quality.loses_pings(**path)));
        }
        due
    }

    fn ping(&mut self, pending: Pending, local: &Local) -> Outgoing {
        let Pending { path, sent, mtu, .. } = pending;
        self.sequence += 1;
        self.pending.insert(self.sequence, pending);
        let id = PingId { instance: self.instance, sequence: self.sequence };
        let candidates = if matches!(path, Path::Relay(_)) { local.candidates.clone() } else { Vec::new() };
        let probe = Probe::Ping { id, has_traffic: sent < self.traffic_until, candidates };
        Outgoing { path, probe, mtu, receipt: None }
    }

    /// The time between two rounds of pings on all paths.
    fn search_pause(&self, now: Duration) -> Duration {
        let is_late = |chosen: &Chosen| self.working.get(&chosen.path).is_none_or(|health| health.is_late(now));
        Duration::from_millis(match (self.chosen, self.n_searches) {
            (Some(chosen), _) if is_late(&chosen) => 250,
            (Some(chosen), _) if self.quality.fault(now, chosen.path).is_some() => 1_000,
            (Some(Chosen { mtu: Some(_), .. }), _) => 30_000,
            (_, 0) => 50,
            (None, ..20) | (Some(_), ..4) => 250,
            (None, _) => 1_000,
            (Some(_), _) => 3_000,
        })
    }

    fn choose(&mut self, now: Duration, local: &Local) {
        self.working.retain(|path, health| match path {
            Path::Relay(id) if local.relays.get(id) != Some(&true) => false,
            _ => !health.has_failed(now),
        });
        let current = self.chosen.map(|chosen| chosen.path);
        let is_dropped = self.quality.direct_fault(now) == Some(PathFault::DropsWireGuard);
        let cost = |chosen: &Chosen| {
            let rank = match (self.quality.fault(now, chosen.path), chosen.path) {
                (Some((_, seen)), Path::Relay(_)) if is_dropped => Rank::SilentRelay(seen),
                (Some((fault, seen)), _) => Rank::Faulty(fault, seen),
                (None, Path::Relay(_)) => Rank::Relayed,
                (None, Path::Direct(_)) if chosen.mtu.is_none() => Rank::Unmeasured,
                (None, path) if self.quality.is_suspect(now, path) => Rank::Suspect,
                (None, Path::Direct(_)) => Rank::Direct,
            };
            let delay = if Some(chosen.path) == current { chosen.round_trip } else { chosen.round_trip * 2 + GAIN_MIN };
            (rank, self.quality.n_failures(chosen.path), delay)
        };
        let all = self.working.iter().map(|(path, health)| Chosen {
            path: *path,
            round_trip: health.round_trip,
            mtu: health.mtu(now),
            is_delivering: None,
        });
        self.chosen = all.min_by_key(cost);
        if self.chosen.map(|chosen| chosen.path) != current {
            self.n_searches = 0;
            self.quality.change_path(now);
        }
        if let Some(chosen) = &mut self.chosen {
            chosen.is_delivering = self.quality.is_delivering();
        }
    }
}
