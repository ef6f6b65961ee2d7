//! The addresses of this host that the masters and the other workers need to know.

use crate::Options;
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};

/// Every worker receives them.
const LINKS_MAX: usize = 16;

/// `all` is the result of `netd::networks`. The node's own addresses come first.
fn choose_links(mut all: Vec<(String, IpNet)>, own: &[IpAddr], masters: &[SocketAddr]) -> Vec<String> {
    let is_outward = |interface: &str, address: IpAddr| {
        let is_link_local = matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local());
        // The virtual IP is on this host only for a while.
        let is_masters = masters.iter().any(|master| master.ip() == address);
        !(is_link_local || is_masters || ["lo", netplan::BRIDGE, netplan::TUNNEL, mesh::DEVICE].contains(&interface))
    };
    all.retain(|(interface, network)| own.contains(&network.addr()) || is_outward(interface, network.addr()));
    all.sort_by_key(|(_, network)| own.iter().position(|address| *address == network.addr()).unwrap_or(own.len()));
    all.iter().take(LINKS_MAX).map(|(_, network)| network.to_string()).collect()
}

/// The host's addresses with their prefix lengths. They show whether another worker or a pool address is on one of its
/// links, and whether its session is translated.
pub(crate) fn links(options: &Options) -> Vec<String> {
    let Some(network) = &options.network else { return Vec::new() };
    let own = Vec::from_iter(options.node.address.parse().into_iter().chain(options.node.secondary_address));
    choose_links(netd::networks(), &own, &network.masters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_have_every_outward_address_except_the_virtual_ip() {
        let all = [
            ("lo", "127.0.0.1/8"),
            ("eth0", "192.0.2.1/24"),
            ("eth0", "192.0.2.2/24"),
            ("eth0", "192.0.2.100/24"),
            ("eth0", "fe80::1/64"),
            ("eth1", "10.0.0.1/16"),
            ("balsa0", "10.224.0.1/24"),
        ];
        let all = all.map(|(interface, network)| (interface.to_string(), network.parse().unwrap()));
        let masters = ["192.0.2.2:6443", "192.0.2.100:6443"].map(|text| text.parse().unwrap());
        let links = choose_links(all.into(), &[[192, 0, 2, 2].into()], &masters);
        assert_eq!(links, ["192.0.2.2/24", "192.0.2.1/24", "10.0.0.1/16"]);
    }
}
