//! What the traffic and the pings have shown about the paths to one peer.

use super::Path;
use super::delivery::{Delivery, Outcome};
use super::losses::Losses;
use super::penalties::Penalties;
use crate::datagram::Receipt;
use crate::status::PathFault;
use std::collections::BTreeMap;
use std::time::Duration;

/// An active path carries a WireGuard message this often, so that its receipts have something to show.
const KEEPALIVE_EVERY: Duration = Duration::from_millis(500);
const PEER_FAULT_VALID_FOR: Duration = Duration::from_secs(3);

/// The bytes of the WireGuard messages that a back end has sent to the peer, and has authenticated from it.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Counters {
    pub sent: u64,
    pub received: u64,
}

#[derive(Debug, Default)]
pub(super) struct Quality {
    /// The last reading, and its time.
    counters: Option<(Counters, Duration)>,
    last_sent: Duration,
    /// Of the chosen path.
    delivery: Delivery,
    /// Whether the last packets on the chosen path have arrived. `None` if that is not known yet.
    is_delivering: Option<bool>,
    /// The peer has restarted, so silence can mean that it lacks the session.
    may_lack_session: bool,
    /// Nothing has arrived since a path was found silent.
    was_silent: bool,
    pub(super) needs_new_session: bool,
    losses: BTreeMap<Path, Losses>,
    penalties: Penalties,
    /// Why the peer avoids direct paths, and when it last reported that.
    peer_fault: Option<(PathFault, Duration)>,
}

impl Quality {
    pub(super) fn count(&mut self, now: Duration, counters: Counters) {
        if let Some((earlier, at)) = self.counters.replace((counters, now))
            && counters.sent > earlier.sent
        {
            self.delivery.record_burst(at, now, counters.sent - earlier.sent);
            self.last_sent = self.last_sent.max(at);
        }
    }

    /// Returns whether a keepalive is due, and then expects the caller to send one.
    pub(super) fn take_keepalive(&mut self, now: Duration) -> bool {
        let is_due = now >= self.last_sent + KEEPALIVE_EVERY;
        if is_due {
            self.last_sent = now;
        }
        is_due
    }

    pub(super) fn change_path(&mut self, now: Duration) {
        (self.delivery, self.is_delivering, self.last_sent) = (Delivery::default(), None, now);
    }

    pub(super) fn record_restart(&mut self) {
        (self.delivery, self.may_lack_session) = (Delivery::default(), true);
    }

    /// Records the pong to a regular ping, and the pings before it that got none.
    pub(super) fn record_pong(&mut self, now: Duration, path: Path, n_lost: usize) {
        self.losses.retain(|_, losses| !losses.is_outdated(now));
        self.losses.entry(path).or_default().record(now, n_lost);
    }

    /// An outage that the probes share says nothing about WireGuard's packets.
    pub(super) fn record_outage(&mut self) {
        self.delivery = Delivery::default();
    }

    /// Handles what came with any pong.
    pub(super) fn record_peer(&mut self, now: Duration, receipt: Option<Receipt>) {
        self.peer_fault = receipt.and_then(|receipt| receipt.avoids).map(|fault| (fault, now));
    }

    /// Handles the receipt for a ping on the chosen path. Returns whether it has shown a fault of that path.
    pub(super) fn record_receipt(&mut self, now: Duration, path: Path, pinged: Duration, receipt: Receipt) -> bool {
        let as_of = pinged.saturating_sub(Duration::from_millis(receipt.age_ms.into()));
        let fault = match self.delivery.record_receipt(now, as_of, receipt.received) {
            Outcome::Unknown => return false,
            Outcome::Lossy if matches!(path, Path::Direct(_)) => PathFault::Lossy,
            // A relay drops packets to slow their senders down.
            Outcome::Delivered | Outcome::Lossy => {
                (self.is_delivering, self.may_lack_session, self.was_silent) = (Some(true), false, false);
                self.penalties.record_delivery(now, path);
                return false;
            }
            Outcome::Silent => PathFault::DropsWireGuard,
        };
        self.delivery = Delivery::default();
        if fault == PathFault::DropsWireGuard {
            // A direct path is suspected before the session, because a new session interrupts the peer's traffic too.
            self.needs_new_session = self.may_lack_session || self.was_silent || matches!(path, Path::Relay(_));
            (self.is_delivering, self.was_silent) = (Some(false), true);
            if std::mem::take(&mut self.may_lack_session) {
                return false;
            }
        }
        self.penalties.add(now, path, fault);
        true
    }

    /// `None` before the first reading of the counters.
    pub(super) fn receipt(&self, now: Duration, is_relayed: bool) -> Option<Receipt> {
        let (counters, at) = self.counters?;
        let age_ms = u32::try_from(now.saturating_sub(at).as_millis()).unwrap_or(u32::MAX);
        Some(Receipt {
            received: counters.received,
            age_ms,
            avoids: if is_relayed { self.own_fault(now) } else { None },
        })
    }

    /// See `Chosen::is_delivering`.
    pub(super) fn is_delivering(&self) -> Option<bool> {
        self.is_delivering
    }

    pub(super) fn loses_pings(&self, path: Path) -> bool {
        self.losses.get(&path).is_some_and(|losses| losses.is_lossy)
    }

    fn own_fault(&self, now: Duration) -> Option<PathFault> {
        let is_lossy = self.losses.values().any(|losses| losses.is_lossy && !losses.is_outdated(now));
        self.penalties.of_direct_paths(now).or(is_lossy.then_some(PathFault::Lossy))
    }

    fn peer_fault(&self, now: Duration) -> Option<PathFault> {
        let (fault, at) = self.peer_fault?;
        (now < at + PEER_FAULT_VALID_FOR).then_some(fault)
    }

    /// The worst fault that either node has found on a direct path.
    pub(super) fn direct_fault(&self, now: Duration) -> Option<PathFault> {
        self.own_fault(now).max(self.peer_fault(now))
    }

    /// A firewall that drops WireGuard on one direct path probably does so on the others, and each attempt costs traffic.
    pub(super) fn is_suspect(&self, now: Duration, path: Path) -> bool {
        matches!(path, Path::Direct(_)) && self.penalties.of_direct_paths(now) == Some(PathFault::DropsWireGuard)
    }

    /// How often a direct path has recently lost WireGuard's packets.
    pub(super) fn n_failures(&self, path: Path) -> u32 {
        if matches!(path, Path::Direct(_)) { self.penalties.n_failures(path) } else { 0 }
    }

    /// Why a path is a last resort, and when that was last seen. The kernel's WireGuard replies to wherever a packet came
    /// from, so both nodes avoid the direct paths if one does.
    pub(super) fn fault(&self, now: Duration, path: Path) -> Option<(PathFault, Duration)> {
        if let Some(penalty) = self.penalties.of(now, path) {
            return Some((penalty.fault, penalty.seen));
        }
        let is_avoided = matches!(path, Path::Direct(_)) && self.peer_fault(now).is_some();
        (is_avoided || self.loses_pings(path)).then_some((PathFault::Lossy, Duration::ZERO))
    }
}
