//! The datagrams that share the tunnel's UDP port with WireGuard.
//!
//! Each is `MAGIC`, a `Datagram` in postcard, and padding. The sender of a probe appends a tag over all of that. These
//! cross versions, so append variants only. A pong has a `Receipt` instead of padding.

use crate::Malformed;
use crate::status::PathFault;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// A WireGuard message starts with a byte from 1 to 4.
pub const MAGIC: u8 = 0xb5;
pub const CANDIDATES_MAX: usize = 12;
/// The limit for a datagram without its padding. A ping with `CANDIDATES_MAX` IPv6 addresses has 300 bytes.
pub const BYTES_MAX: usize = 512;
/// The smallest size of a `Reflect`, which exceeds that of its response.
pub const REFLECT_BYTES: usize = 48;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Datagram {
    Probe {
        /// Its public key.
        sender: [u8; 32],
        probe: Probe,
    },
    /// Asks a relay for the address that this datagram came from. The ticket is that of its `Welcome`.
    Reflect {
        ticket: u64,
        nonce: u64,
    },
    Reflected {
        nonce: u64,
        address: SocketAddr,
    },
    /// See `proofs`. Both have a tag, as a probe does.
    Challenge {
        sender: [u8; 32],
        nonce: u64,
    },
    Proof {
        sender: [u8; 32],
        nonce: u64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct PingId {
    /// Random. It changes when the sender loses its state for the receiver.
    pub instance: u64,
    pub sequence: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Probe {
    Ping {
        id: PingId,
        /// The receiver must probe too, which opens its NAT.
        has_traffic: bool,
        /// The sender's endpoints. They are sent only through relays.
        candidates: Vec<SocketAddr>,
    },
    Pong {
        ping: PingId,
        instance: u64,
    },
}

/// What the sender of a pong has seen of the WireGuard traffic between the two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Receipt {
    /// The bytes of the messages that it has authenticated. The counter can start again.
    pub received: u64,
    /// The time since it has read that counter.
    pub age_ms: u32,
    /// Why it prefers a relay to a direct path that passes probes.
    pub avoids: Option<PathFault>,
}

impl Receipt {
    /// `pong` is an encoded datagram without padding.
    pub fn append_to(self, mut pong: Vec<u8>) -> Vec<u8> {
        postcard::to_extend(&Some(self), &mut pong).expect("a receipt has only plain fields");
        pong
    }

    /// `signed` is a datagram without its tag.
    pub fn parse(signed: &[u8]) -> Option<Receipt> {
        let (_, rest) = postcard::take_from_bytes::<Datagram>(signed.get(1..signed.len().min(BYTES_MAX))?).ok()?;
        postcard::from_bytes(rest).ok()?
    }
}

impl Datagram {
    pub fn encode(&self, padded_to: usize) -> Vec<u8> {
        let mut bytes = vec![MAGIC];
        postcard::to_extend(self, &mut bytes).expect("a datagram has only plain fields");
        bytes.resize(padded_to.max(bytes.len()), 0);
        bytes
    }

    pub fn parse(bytes: &[u8]) -> Result<Datagram, Malformed> {
        let [MAGIC, body @ ..] = &bytes[..bytes.len().min(BYTES_MAX)] else { return Err(Malformed("datagram")) };
        match postcard::from_bytes(body).map_err(|_| Malformed("datagram"))? {
            Datagram::Reflect { .. } if bytes.len() < REFLECT_BYTES => Err(Malformed("reflection request")),
            Datagram::Probe { probe: Probe::Ping { candidates, .. }, .. } if candidates.len() > CANDIDATES_MAX => {
                Err(Malformed("candidate list"))
            }
            datagram => Ok(datagram),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reflection_is_smaller_than_its_request() {
        let response = Datagram::Reflected { nonce: u64::MAX, address: "[fd00::1]:65535".parse().unwrap() };
        assert!(response.encode(0).len() < REFLECT_BYTES);
        assert!(Datagram::parse(&Datagram::Reflect { ticket: 1, nonce: 1 }.encode(REFLECT_BYTES - 1)).is_err());
    }

    #[test]
    fn a_receipt_is_optional_and_leaves_the_pong_as_it_was() {
        let probe = Probe::Pong { ping: PingId { instance: 1, sequence: 2 }, instance: 3 };
        let pong = Datagram::Probe { sender: [1; 32], probe };
        let receipt = Receipt { received: 1 << 40, age_ms: 50, avoids: Some(PathFault::Lossy) };
        let bytes = receipt.append_to(pong.encode(0));
        assert_eq!(
            [&bytes, &pong.encode(0), &pong.encode(200)].map(|one| Receipt::parse(one)),
            [Some(receipt), None, None]
        );
        assert_eq!(Datagram::parse(&bytes), Ok(pong));
    }
}
