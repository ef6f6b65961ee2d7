//! What pongs have shown about one path: that it works, its round trip, and its MTU.

use super::PING_EVERY;
use crate::MTU_MIN;
use std::collections::BTreeMap;
use std::time::Duration;

const MEASURE_EVERY: Duration = Duration::from_secs(2);
/// Three measurements can be lost.
const SIZE_VALID_FOR: Duration = Duration::from_secs(4);
/// The MTUs that are tried below that of the device.
const SIZES: [u16; 6] = [MTU_MIN, 1_320, 1_340, 1_380, 1_400, 1_420];

#[derive(Debug)]
pub(super) struct Health {
    pub(super) round_trip: Duration,
    last_pong: Duration,
    /// When each MTU was last confirmed.
    sizes: BTreeMap<u16, Duration>,
    measured: Option<Duration>,
}

impl Health {
    pub(super) fn new(now: Duration, round_trip: Duration) -> Health {
        Health { round_trip, last_pong: now, sizes: BTreeMap::new(), measured: None }
    }

    pub(super) fn record(&mut self, now: Duration, round_trip: Duration, mtu: Option<u16>) {
        self.last_pong = now;
        self.round_trip = (self.round_trip * 3 + round_trip) / 4;
        self.sizes.extend(mtu.map(|mtu| (mtu, now)));
    }

    /// One pong is missing.
    pub(super) fn is_late(&self, now: Duration) -> bool {
        now > self.last_pong + PING_EVERY * 3 / 2 + self.round_trip
    }

    pub(super) fn has_failed(&self, now: Duration) -> bool {
        now > self.last_pong + PING_EVERY * 3 + self.round_trip * 2
    }

    fn largest(&self, now: Duration) -> Option<(&u16, &Duration)> {
        self.sizes.iter().rfind(|(_, at)| now < **at + SIZE_VALID_FOR)
    }

    pub(super) fn mtu(&self, now: Duration) -> Option<u16> {
        self.largest(now).map(|(mtu, _)| *mtu)
    }

    /// The MTUs to try now. The smaller ones are tried only when the known one has not been confirmed.
    pub(super) fn measure(&mut self, now: Duration, device_mtu: u16) -> Vec<u16> {
        let (smallest, pause) = match self.largest(now) {
            Some((mtu, at)) if Some(*at) >= self.measured => (*mtu, MEASURE_EVERY),
            _ => (MTU_MIN, PING_EVERY + self.round_trip),
        };
        if self.measured.is_some_and(|at| now < at + pause) {
            return Vec::new();
        }
        self.measured = Some(now);
        let smaller = SIZES.into_iter().rev().filter(|size| (smallest..device_mtu).contains(size));
        std::iter::once(device_mtu).chain(smaller).collect()
    }
}
