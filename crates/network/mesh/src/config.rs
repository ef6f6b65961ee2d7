//! The configuration of a node's tunnel.

use crate::PublicKey;
use crate::status::Exception;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Config {
    pub name: String,
    /// As in `Peer`.
    pub generation: u64,
    /// Of the device.
    pub mtu: u16,
    /// Their keys are distinct, and their subnets do not overlap.
    pub peers: Vec<Peer>,
    /// The relays to connect to, as `HOST:PORT`.
    pub relays: Vec<String>,
    /// `Some` if this node relays for others.
    pub relaying: Option<Relaying>,
    /// The pod and Service networks.
    pub inner_networks: Vec<IpNet>,
    /// The peers whose paths are checked without traffic.
    pub checked: Vec<PublicKey>,
    /// The tunnel only reports these.
    pub exceptions: Vec<Exception>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Peer {
    pub name: String,
    pub key: PublicKey,
    /// The destinations that are sent to the peer, which are also the only sources that are accepted from it.
    pub subnets: Vec<IpNet>,
    /// Where it may be reachable without the help of a relay.
    pub endpoints: Vec<SocketAddr>,
    /// The peer's certificates of earlier generations are revoked.
    pub generation: u64,
    /// The addresses that it lists, and that need a proof before they are tunneled.
    pub unproven: Vec<IpAddr>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Relaying {
    /// For all senders together. `None` is no limit.
    pub bytes_per_second: Option<u64>,
}

impl Config {
    /// Whether outer packets may be sent to an address. An inner address would lead back into the tunnel.
    pub fn is_outer(&self, address: IpAddr) -> bool {
        crate::is_routable(address) && !self.inner_networks.iter().any(|network| network.contains(&address))
    }
}
