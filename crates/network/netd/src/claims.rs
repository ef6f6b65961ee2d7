//! Settles which of two hosts announces an address. Pure.
//!
//! A worker that the masters cannot reach does not learn that its address has moved. So each announcement comes with a
//! claim, which has the revision of the worker's feed. The newer feed is right.

use crate::neighbour::Mac;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;
use tokio::time::Instant;

/// IEEE 802 reserves it for local experiments.
pub(crate) const ETHER_TYPE: u16 = 0x88b5;
const MAGIC: &[u8; 8] = b"balsa\0\0\x01";
/// The position of the last four bytes of the address.
pub(crate) const ADDRESS_END_AT: u32 = 14 + 8 + 12;
/// A better claim is repeated every 10 s. After two missed ones, its host counts as gone.
const YIELD_MAX: Duration = Duration::from_secs(25);

/// The greater one wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Claim {
    /// 0 until the worker has reached a master.
    pub(crate) revision: u64,
    pub(crate) mac: Mac,
}

pub(crate) fn as_ipv6(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(v4) => v4.to_ipv6_mapped(),
        IpAddr::V6(v6) => v6,
    }
}

impl Claim {
    /// A broadcast Ethernet frame.
    pub(crate) fn frame(self, address: IpAddr) -> Vec<u8> {
        let (ty, address) = (ETHER_TYPE.to_be_bytes(), as_ipv6(address).octets());
        [&[0xff; 6][..], &self.mac, &ty, MAGIC, &address, &self.revision.to_be_bytes()].concat()
    }

    /// `None` unless the frame claims this address.
    pub(crate) fn parse(frame: &[u8], address: IpAddr) -> Option<Claim> {
        let rest = frame.get(14..)?.strip_prefix(MAGIC)?.strip_prefix(&as_ipv6(address).octets())?;
        Some(Claim { revision: u64::from_be_bytes(*rest.first_chunk()?), mac: *frame[6..].first_chunk()? })
    }
}

/// The last claim of another host that was better than this host's.
#[derive(Default)]
pub(crate) struct Rival(Option<(Claim, Instant)>);

impl Rival {
    /// Returns whether this host must repeat its announcement, because the other one is wrong.
    pub(crate) fn observe(&mut self, own: Claim, other: Claim, now: Instant) -> bool {
        // A switch can reflect a broadcast.
        if other.mac == own.mac {
            return false;
        }
        if other > own {
            self.0 = Some((other, now));
            return false;
        }
        self.0.take_if(|(rival, _)| rival.mac == other.mac);
        !self.wins(own, now)
    }

    /// Whether this host must stay silent.
    pub(crate) fn wins(&self, own: Claim, now: Instant) -> bool {
        self.0.is_some_and(|(rival, at)| rival > own && now < at + YIELD_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(revision: u64, host: u8) -> Claim {
        Claim { revision, mac: [2, 0, 0, 0, 0, host] }
    }

    #[test]
    fn a_claim_names_its_address() {
        let (v4, v6) = (IpAddr::from([192, 0, 2, 7]), IpAddr::from(Ipv6Addr::LOCALHOST));
        let padded = [claim(9, 1).frame(v4), vec![0; 14]].concat();
        assert_eq!([v4, v6].map(|address| Claim::parse(&padded, address)), [Some(claim(9, 1)), None]);
        assert_eq!(padded[ADDRESS_END_AT as usize..][..4], [192, 0, 2, 7]);
        assert!((0..46).all(|length| Claim::parse(&padded[..length], v4).is_none()));
    }

    #[test]
    fn exactly_one_of_two_hosts_yields() {
        let now = Instant::now();
        for (winner, loser) in [(claim(9, 1), claim(8, 2)), (claim(0, 2), claim(0, 1))] {
            let (mut at_winner, mut at_loser) = (Rival::default(), Rival::default());
            assert!(at_winner.observe(winner, loser, now) && !at_loser.observe(loser, winner, now));
            assert!(!at_winner.wins(winner, now) && at_loser.wins(loser, now));
            assert!(!at_winner.observe(winner, Claim { revision: 99, ..winner }, now) && !at_winner.wins(winner, now));
        }
    }

    #[test]
    fn a_host_returns_with_a_newer_feed_or_when_its_rival_is_gone() {
        let (mut rival, now) = (Rival::default(), Instant::now());
        rival.observe(claim(8, 1), claim(9, 2), now);
        assert!(rival.wins(claim(8, 1), now + YIELD_MAX / 2));
        assert!(!rival.wins(claim(8, 1), now + YIELD_MAX) && !rival.wins(claim(10, 1), now));
    }
}
