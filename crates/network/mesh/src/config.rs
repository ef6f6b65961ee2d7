//! The configuration of a node's tunnel.

use crate::PublicKey;
use crate::status::Exception;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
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
    /// The workers that relay, as `HOST:PORT`.
    pub relays: Vec<String>,
    pub masters: Masters,
    /// `Some` if this node relays for others.
    pub relaying: Option<Relaying>,
    /// The pod and Service networks.
    pub inner_networks: Vec<IpNet>,
    /// The peers whose paths are checked without traffic.
    pub checked: Vec<PublicKey>,
    /// The tunnel only reports these.
    pub exceptions: Vec<Exception>,
}

/// The addresses of the masters' relays, as `HOST:PORT`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Masters {
    /// Of the worker's configuration.
    pub configured: Vec<String>,
    /// One for each master.
    pub own: Vec<String>,
    /// Their public addresses, if this worker is at another site.
    #[serde(default)]
    pub public: Vec<String>,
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
    /// The connections to keep, each as an address and a number. An address that is no master's own can be that of a load
    /// balancer. It gets a connection for each master, because two workers need a relay in common.
    pub fn relay_connections(&self) -> BTreeSet<(String, usize)> {
        let Masters { configured, own, public } = &self.masters;
        let addresses = self.relays.iter().chain(configured).chain(own).chain(public);
        let mut all = BTreeSet::from_iter(addresses.map(|one| (one.clone(), 0)));
        for shared in configured.iter().filter(|address| !own.contains(address)) {
            all.extend((1..own.len()).map(|number| (shared.clone(), number)));
        }
        all
    }

    /// Whether outer packets may be sent to an address. An inner address would lead back into the tunnel.
    pub fn is_outer(&self, address: IpAddr) -> bool {
        crate::is_routable(address) && !self.inner_networks.iter().any(|network| network.contains(&address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_address_gets_a_connection_for_each_master() {
        let (configured, own) = (vec!["lb".into(), "a".into()], vec!["a".into(), "b".into()]);
        let masters = Masters { configured, own, public: vec!["p".into()] };
        let config = Config { relays: vec!["w".into()], masters, ..Config::default() };
        let addresses = Vec::from_iter(config.relay_connections().into_iter().map(|(address, _)| address));
        assert_eq!(addresses, ["a", "b", "lb", "lb", "p", "w"]);
    }
}
