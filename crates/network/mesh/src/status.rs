//! What a node reports about its tunnel. Clients of other versions read this as JSON, so never rename a field.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    pub backend: Backend,
    pub peers: Vec<Peer>,
    /// The connected ones.
    pub relays: Vec<Relay>,
    pub dropped: Dropped,
    pub exceptions: Vec<Exception>,
}

/// An address of another node that this node's pods do not reach through the tunnel.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Exception {
    pub node: String,
    pub address: std::net::IpAddr,
    pub reason: Reason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Reason {
    BehindNat,
    Public,
    OtherNode,
    Unproven,
    Contested,
    NoKey,
}

impl Reason {
    pub fn is_dropped(self) -> bool {
        matches!(self, Reason::Unproven | Reason::Contested | Reason::NoKey)
    }

    /// What happens to the packets for the address.
    pub fn effect(self) -> &'static str {
        match self {
            Reason::OtherNode => "encrypted",
            _ if self.is_dropped() => "dropped",
            _ => "not encrypted",
        }
    }

    pub fn description(self) -> &'static str {
        match self {
            Reason::BehindNat => "a private address behind NAT; use the node's first InternalIP",
            Reason::Public => "a public address that can also lead to other hosts",
            Reason::OtherNode => "another node has this address; use the node's first InternalIP",
            Reason::Unproven => "the node has not been seen there; allow udp/51871 to it, or correct its `address`",
            Reason::Contested => "several nodes list it; delete an outdated Node, or use the node's first InternalIP",
            Reason::NoKey => "the node has no valid key; start its worker, or delete the Node",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Backend {
    Kernel,
    #[default]
    Userspace,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Peer {
    pub name: String,
    pub path: PathState,
    /// The peer's endpoint, or the name of the relay.
    pub via: Option<String>,
    pub round_trip_microseconds: Option<u64>,
    pub handshake_age_seconds: Option<u64>,
    pub mtu: Option<u16>,
    /// The peer has authenticated the last packets on this path.
    pub verified: bool,
    /// What is wrong with a direct path that passes probes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub direct_fault: Option<PathFault>,
}

/// From less to more severe. It is also part of a datagram, so append variants only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PathFault {
    Lossy,
    DropsWireGuard,
}

impl PathFault {
    /// The words that follow "the direct path".
    pub fn description(self) -> &'static str {
        match self {
            PathFault::Lossy => "loses many packets",
            PathFault::DropsWireGuard => "drops WireGuard's packets",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PathState {
    /// Neither node has traffic for the other, so no path is checked.
    #[default]
    Idle,
    Direct,
    Relayed,
    /// No path carries WireGuard's packets, whether or not one passes probes.
    Unreachable,
}

impl PathState {
    pub const ALL: [PathState; 4] = [PathState::Idle, PathState::Direct, PathState::Relayed, PathState::Unreachable];

    pub fn name(self) -> &'static str {
        match self {
            PathState::Idle => "idle",
            PathState::Direct => "direct",
            PathState::Relayed => "relayed",
            PathState::Unreachable => "unreachable",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Relay {
    pub name: String,
    pub address: std::net::SocketAddr,
    pub carries_data: bool,
    /// This node's UDP endpoint as the relay sees it. `None` if the relay does not respond over UDP.
    pub reflected: Option<std::net::SocketAddr>,
}

/// The numbers of dropped packets, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Dropped {
    pub malformed: u64,
    pub replayed: u64,
    /// The key or the session is unknown, or the tag is wrong.
    pub unauthenticated: u64,
    /// A peer used a source address that is not its own.
    pub forged_source: u64,
    /// No peer has the destination, no path works, or a queue is full.
    pub undeliverable: u64,
}

impl Dropped {
    pub fn by_reason(&self) -> [(&'static str, u64); 5] {
        [
            ("malformed", self.malformed),
            ("replayed", self.replayed),
            ("unauthenticated", self.unauthenticated),
            ("forged_source", self.forged_source),
            ("undeliverable", self.undeliverable),
        ]
    }
}
