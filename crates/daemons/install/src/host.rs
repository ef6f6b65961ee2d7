//! This host's name and addresses.

use anyhow::{Context, Result, bail};
use ipnet::IpNet;
use std::net::{IpAddr, ToSocketAddrs};

/// The starts of the names of bridges for local containers and virtual machines, which other hosts do not reach.
const LOCAL_BRIDGES: [&str; 9] = ["balsa", "br-", "cni", "docker", "incusbr", "lxcbr", "lxdbr", "podman", "virbr"];

#[derive(Clone, Debug)]
pub(crate) struct Interface {
    pub(crate) name: String,
    /// The address, with the prefix length of its network.
    pub(crate) address: IpNet,
    /// The interface is up, and has a carrier.
    pub(crate) is_running: bool,
}

pub(crate) fn interfaces() -> Result<Vec<Interface>> {
    let ip = |address: Option<nix::sys::socket::SockaddrStorage>| -> Option<IpAddr> {
        let address = address?;
        address.as_sockaddr_in().map(|v4| v4.ip().into()).or_else(|| address.as_sockaddr_in6().map(|v6| v6.ip().into()))
    };
    let all = nix::ifaddrs::getifaddrs().context("listing the network interfaces")?.filter_map(|one| {
        let address = IpNet::with_netmask(ip(one.address)?, ip(one.netmask)?).ok()?;
        let is_running = one.flags.contains(nix::net::if_::InterfaceFlags::IFF_RUNNING);
        Some(Interface { name: one.interface_name, address, is_running })
    });
    Ok(all.collect())
}

pub(crate) fn name() -> Result<String> {
    Ok(nix::unistd::gethostname().context("reading the host name")?.to_string_lossy().to_lowercase())
}

/// The interface whose network contains `address`.
pub(crate) fn link_of(interfaces: &[Interface], address: IpAddr) -> Option<&Interface> {
    let is_host =
        |net: &IpNet| net.contains(&address) && ![net.addr(), net.network(), net.broadcast()].contains(&address);
    interfaces.iter().find(|one| is_host(&one.address))
}

/// A member listens on its address. A name that cannot be resolved yet is accepted.
pub(crate) fn check_own(address: &str) -> Result<()> {
    let found =
        Vec::from_iter((address, 0).to_socket_addrs().into_iter().flatten().map(|found| found.ip().to_string()));
    if !found.is_empty() && found.iter().all(|ip| member::fitness::lacks_address(ip)) {
        bail!(
            "--address: this host does not have the address {address}. If NAT or a port forward leads from there to this \
             host, pass --public-address {address} instead"
        );
    }
    Ok(())
}

pub(crate) fn is_public(address: &IpAddr) -> bool {
    !(mesh::is_private(*address) || address.is_loopback() || address.is_unspecified())
}

/// Rejects a worker at `own` that would send plain pod traffic over public networks. It reaches the cluster at `peer`.
pub(crate) fn check_plain_path(own: Option<IpAddr>, peer: IpAddr) -> Result<()> {
    if own == Some(peer) || peer.is_loopback() {
        return Ok(());
    }
    if let Some(public) = own.into_iter().chain([peer]).find(is_public) {
        bail!(
            "the cluster's network is not encrypted, and {public} is a public address, so others could read and forge \
             pod traffic (nothing was changed). Run `balsa network encryption on` first. If the path between the hosts \
             is private, pass --allow-plain-network"
        );
    }
    Ok(())
}

/// Routes to pods would hide a host whose address is in the pod network.
pub(crate) fn check_pod_network(networks: &str, address: &str) -> Result<()> {
    let mut networks = networks.split(',').filter_map(|text| text.trim().parse::<IpNet>().ok());
    match networks.find(|network| address.parse::<IpAddr>().is_ok_and(|address| network.contains(&address))) {
        Some(network) => bail!(
            "the pod network {network} contains this host's address {address}; specify an unused one with --pod-network"
        ),
        None => Ok(()),
    }
}

/// The address at which other hosts reach this one: that on the VIP's network, or else the source address of the route to
/// them, or else the only candidate in IPv4 or, without any, in IPv6.
pub(crate) fn choose(interfaces: &[Interface], vip: Option<IpAddr>, routed: Option<IpAddr>) -> Result<IpAddr> {
    let on_link = vip.and_then(|vip| link_of(interfaces, vip)).map(|link| link.address.addr());
    let is_usable = |ip: &IpAddr| match ip {
        IpAddr::V4(v4) => !v4.is_loopback() && !v4.is_link_local(),
        IpAddr::V6(v6) => !v6.is_loopback() && !v6.is_unicast_link_local(),
    };
    let outward = interfaces
        .iter()
        .filter(|one| one.is_running && !LOCAL_BRIDGES.iter().any(|start| one.name.starts_with(start)));
    let mut candidates: Vec<IpAddr> = outward.map(|one| one.address.addr()).filter(is_usable).collect();
    if candidates.iter().any(IpAddr::is_ipv4) {
        candidates.retain(IpAddr::is_ipv4);
    }
    let only = (candidates.len() == 1).then(|| candidates[0]);
    on_link.or(routed.filter(|routed| Some(*routed) != vip)).or(only).with_context(|| {
        format!("cannot choose among this host's addresses {candidates:?}; specify one with --address")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusable_addresses_are_rejected() {
        let links = [Interface { name: "eth".into(), address: "10.0.0.1/24".parse().unwrap(), is_running: true }];
        let is_vip = |text: &str| link_of(&links, text.parse().unwrap()).is_some();
        assert_eq!(["10.0.0.9", "10.0.0.1", "10.0.0.0", "10.0.0.255"].map(is_vip), [true, false, false, false]);
        assert!(check_own("127.0.0.1").is_ok());
        assert!(check_own("198.51.100.77").unwrap_err().to_string().contains("--public-address 198.51.100.77"));
        assert!(check_pod_network("10.224.0.0/11", "10.0.0.1").is_ok());
        assert!(check_pod_network("fd00::/48,10.0.0.0/16", "10.0.0.1").is_err());
    }

    #[test]
    fn the_address_is_never_the_vip_and_is_not_guessed() {
        let of = |addresses: &[&str], vip: &str, routed: &str| {
            let all: Vec<Interface> = addresses
                .iter()
                .map(|text| Interface { name: "eth".into(), address: text.parse().unwrap(), is_running: true })
                .collect();
            choose(&all, vip.parse().ok(), routed.parse().ok()).map(|ip| ip.to_string()).ok()
        };
        let leader = ["127.0.0.1/8", "10.0.0.100/24", "10.0.0.1/24", "192.168.1.5/24"];
        assert_eq!(of(&leader, "10.0.0.100", "10.0.0.100").unwrap(), "10.0.0.1");
        assert_eq!(of(&leader, "", "192.168.1.5").unwrap(), "192.168.1.5");
        assert_eq!(of(&leader, "", ""), None);
        assert_eq!(of(&["127.0.0.1/8", "fe80::1/64", "10.0.0.1/24"], "", "").unwrap(), "10.0.0.1");
        assert_eq!(of(&["fd00::1/64", "10.0.0.1/24"], "", "").unwrap(), "10.0.0.1");
        assert_eq!(of(&["127.0.0.1/8", "fd00::1/64"], "", "").unwrap(), "fd00::1");
    }

    #[test]
    fn local_bridges_and_dead_links_are_no_candidates() {
        for (name, is_running) in [("docker0", true), ("br-1a2b", true), ("lxdbr0", true), ("eth1", false)] {
            let uplink = Interface { name: "eth0".into(), address: "fd00::1/64".parse().unwrap(), is_running: true };
            let other = Interface { name: name.into(), address: "172.17.0.1/16".parse().unwrap(), is_running };
            assert_eq!(choose(&[uplink, other], None, None).unwrap().to_string(), "fd00::1", "{name}");
        }
    }

    #[test]
    fn plain_traffic_stays_between_private_addresses() {
        let is_allowed = |own: &str, peer: &str| check_plain_path(own.parse().ok(), peer.parse().unwrap()).is_ok();
        assert!(is_allowed("10.0.0.2", "10.0.0.1") && is_allowed("203.0.113.1", "203.0.113.1"));
        assert!(!is_allowed("203.0.113.2", "10.0.0.1") && !is_allowed("10.0.0.2", "203.0.113.1"));
    }
}
