//! The logic of the encrypted network: its phases, its messages, and the choice of a path to each peer.
//!
//! Pure. The crate `tunnel` does the I/O on workers, and `packet-relay` on the members that relay.

pub mod config;
pub mod datagram;
pub mod frame;
#[cfg(test)]
mod fuzz;
mod key;
pub mod paths;
mod phase;
pub mod proofs;
pub mod status;
pub mod subnets;

pub use key::PublicKey;
pub use phase::{Phase, Progress};

use std::net::IpAddr;

/// The WireGuard device.
pub const DEVICE: &str = "balsa-wg";
/// The UDP port of the tunnel, and the TCP port of a worker that relays. 51820 is left to the host's own WireGuard.
pub const PORT: u16 = 51_871;
/// WireGuard's header and tag.
pub const WIREGUARD_BYTES: u16 = 32;
/// The outer IPv6 and UDP headers, and `WIREGUARD_BYTES`.
pub const OVERHEAD_BYTES: u16 = 40 + 8 + WIREGUARD_BYTES;
/// The smallest MTU of IPv6. On a path that has no room for it, the outer packets are fragmented.
pub const MTU_MIN: u16 = 1_280;
pub const MTU_MAX: u16 = 9_000;

/// Whether an address can belong to one host, and be reached from another link.
pub fn is_routable(address: IpAddr) -> bool {
    let is_special = match address {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.to_ipv4_mapped().is_some(),
    };
    !(is_special || address.is_loopback() || address.is_multicast() || address.is_unspecified())
}

/// Whether an address is from a range that the Internet does not route.
pub fn is_private(address: IpAddr) -> bool {
    match address {
        // The last range is that of carrier-grade NAT, which VPNs also use.
        IpAddr::V4(v4) => v4.is_private() || v4.is_link_local() || matches!(v4.octets(), [100, 64..128, ..]),
        IpAddr::V6(v6) => v6.is_unique_local() || v6.is_unicast_link_local(),
    }
}

/// Input that does not have the expected format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed {0}")]
pub struct Malformed(pub &'static str);
