//! Decides from probes and their responses whether an address has fallen silent. Times are monotonic milliseconds.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The shortest time between two calls of `Detector::tick`, and between the probes after a missed one.
pub const TICK_MS: u64 = 50;
const INTERVAL_MS: u64 = 100;
/// For an address that has never responded, after its first probes.
const UNKNOWN_INTERVAL_MS: u64 = 1_000;
/// 900 per second. With more than 90 addresses, each is probed less often.
const PROBES_PER_TICK: usize = 45;
/// The part of a tick's probes that follows missed ones.
const URGENT_PER_TICK: usize = 30;
/// Probes are counted as well as time, so that a pause of this process accuses no peer.
const MISSED_MIN: u32 = 5;
/// From the first missed probe. `ROUND_TRIPS` times the recent peak of the round trip is added.
const SILENCE_MS: u64 = 240;
const ROUND_TRIPS: u64 = 3;
const ROUND_TRIP_MAX_MS: u64 = 2_000;
/// An address is avoided for as long again as it was silent, up to this time. After a boot, its endpoints are outdated.
const RECOVERY_MAX_MS: u64 = 2_000;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Verdict {
    #[default]
    Trusted,
    Silent {
        since: u64,
    },
    /// It responds again.
    Recovering {
        until: u64,
    },
}

#[derive(Debug, Default)]
struct Peer {
    last_sent: Option<u64>,
    /// The probes since the last response, and the time of the first.
    n_missed: u32,
    first_missed: u64,
    /// The shortest round trip since the last tick. Probes that waited for the end of an outage arrive together.
    sample_ms: Option<u64>,
    verdict: Verdict,
}

#[derive(Debug, Default)]
pub(super) struct Detector {
    watched: BTreeMap<IpAddr, Peer>,
    /// The decaying peak of the round trip of each address that has ever responded.
    round_trips: BTreeMap<IpAddr, u64>,
}

impl Peer {
    fn judge(&mut self, round_trip_ms: u64, now: u64) {
        let silence_ms = now.saturating_sub(self.first_missed);
        let is_silent = self.n_missed >= MISSED_MIN && silence_ms >= SILENCE_MS + ROUND_TRIPS * round_trip_ms;
        match self.verdict {
            Verdict::Silent { .. } => {}
            _ if is_silent => self.verdict = Verdict::Silent { since: self.first_missed },
            Verdict::Recovering { until } if now >= until => self.verdict = Verdict::Trusted,
            Verdict::Trusted | Verdict::Recovering { .. } => {}
        }
    }

    fn is_overdue(&self, round_trip_ms: u64, now: u64) -> bool {
        let is_late = self.n_missed > 0 && now.saturating_sub(self.first_missed) > 2 * round_trip_ms;
        is_late && !matches!(self.verdict, Verdict::Silent { .. })
    }
}

impl Detector {
    /// Probes only these addresses from now on.
    pub(super) fn watch(&mut self, addresses: BTreeSet<IpAddr>) {
        self.watched.retain(|address, _| addresses.contains(address));
        for address in addresses {
            self.watched.entry(address).or_default();
        }
    }

    /// Forgets that the other addresses have responded.
    pub(super) fn retain(&mut self, is_kept: impl Fn(IpAddr) -> bool) {
        self.round_trips.retain(|address, _| is_kept(*address));
    }

    pub(super) fn is_idle(&self) -> bool {
        self.watched.is_empty()
    }

    pub(super) fn receive(&mut self, from: IpAddr, sent: u64, now: u64) {
        let Some((peer, round_trip_ms)) = self.watched.get_mut(&from).zip(now.checked_sub(sent)) else { return };
        peer.n_missed = 0;
        peer.sample_ms = Some(peer.sample_ms.unwrap_or(ROUND_TRIP_MAX_MS).min(round_trip_ms));
        if let Verdict::Silent { since } = peer.verdict {
            peer.verdict = Verdict::Recovering { until: now + now.saturating_sub(since).min(RECOVERY_MAX_MS) };
        }
    }

    /// Updates the verdicts, and returns the addresses to probe. All responses that have arrived must have been received.
    pub(super) fn tick(&mut self, now: u64) -> Vec<IpAddr> {
        let (mut urgent, mut due) = (Vec::new(), Vec::new());
        for (address, peer) in &mut self.watched {
            if let Some(sample_ms) = peer.sample_ms.take() {
                let peak_ms = self.round_trips.entry(*address).or_default();
                *peak_ms = sample_ms.max(*peak_ms * 15 / 16);
            }
            let round_trip_ms = self.round_trips.get(address).copied();
            if let Some(round_trip_ms) = round_trip_ms {
                peer.judge(round_trip_ms, now);
            }
            // A firewall may drop the probes of an address that has never responded.
            let is_filtered = round_trip_ms.is_none() && peer.n_missed >= MISSED_MIN;
            let interval_ms = if is_filtered { UNKNOWN_INTERVAL_MS } else { INTERVAL_MS };
            if round_trip_ms.is_some_and(|round_trip_ms| peer.is_overdue(round_trip_ms, now)) {
                urgent.push((peer.first_missed, *address));
            } else if peer.last_sent.is_none_or(|sent| now >= sent + interval_ms) {
                due.push((peer.last_sent, *address));
            }
        }
        urgent.sort_unstable();
        due.sort_unstable();
        let urgent = urgent.into_iter().take(URGENT_PER_TICK).map(|(_, address)| address);
        let probes = Vec::from_iter(urgent.chain(due.into_iter().map(|(_, address)| address)).take(PROBES_PER_TICK));
        for address in &probes {
            let peer = self.watched.entry(*address).or_default();
            if peer.n_missed == 0 {
                peer.first_missed = now;
            }
            (peer.last_sent, peer.n_missed) = (Some(now), peer.n_missed.saturating_add(1));
        }
        probes
    }

    /// The addresses that have missed their recent probes, each with the start of its silence if it has ever responded.
    pub(super) fn failing(&self) -> impl Iterator<Item = (IpAddr, Option<u64>)> {
        self.watched.iter().filter_map(|(address, peer)| match peer.verdict {
            Verdict::Silent { since } => Some((*address, Some(since))),
            _ if peer.n_missed >= MISSED_MIN && !self.round_trips.contains_key(address) => Some((*address, None)),
            _ => None,
        })
    }

    /// Treats an address as one whose probes a firewall drops.
    pub(super) fn mark_filtered(&mut self, address: IpAddr) {
        self.round_trips.remove(&address);
        if let Some(peer) = self.watched.get_mut(&address) {
            peer.verdict = Verdict::Trusted;
        }
    }

    /// The addresses that are silent or recovering.
    pub(super) fn suspects(&self) -> impl Iterator<Item = (IpAddr, Verdict)> {
        let verdicts = self.watched.iter().map(|(address, peer)| (*address, peer.verdict));
        verdicts.filter(|(_, verdict)| *verdict != Verdict::Trusted)
    }
}
