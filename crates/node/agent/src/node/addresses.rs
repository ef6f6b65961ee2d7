//! The addresses of this host that the masters and the other workers need to know.

use super::State;
use crate::Options;
use ipnet::IpNet;
use netplan::encryption::LINKS_MAX;
use objects::{Event, Value, json};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// A name of dynamic DNS usually has this time to live.
const RESOLVE_EVERY: Duration = Duration::from_secs(60);
const LOOKUP_MAX: Duration = Duration::from_secs(2);

pub(super) fn for_status(state: &State) -> Vec<Value> {
    let (node, entry) = (&state.options.node, |ty: &str, address: String| json!({"type": ty, "address": address}));
    let mut all = Vec::from_iter(state.addresses().into_iter().map(|address| entry("InternalIP", address)));
    all.extend(state.public_ips.lock().iter().map(|address| entry("ExternalIP", address.to_string())));
    let name = node.public_address.iter().filter(|public| public.parse::<IpAddr>().is_err());
    all.extend(name.map(|name| entry("ExternalDNS", name.clone())));
    all.push(entry("Hostname", node.name.clone()));
    all
}

/// One address of each family. Debian's /etc/hosts leads a host's own name to loopback, and AWS's DNS to its `own` private
/// address.
fn choose_public(found: impl Iterator<Item = IpAddr>, own: &[IpAddr]) -> Vec<IpAddr> {
    let is_own_private = |address: IpAddr| mesh::is_private(address) && own.contains(&address);
    let mut addresses =
        Vec::from_iter(found.filter(|address| mesh::is_routable(*address) && !is_own_private(*address)));
    addresses.sort();
    addresses.dedup_by_key(|address| address.is_ipv4());
    addresses
}

/// Looks the public address up. After a failure, the earlier result stays.
pub(crate) async fn resolve_public(state: &State) {
    let Some(public) = &state.options.node.public_address else { return };
    let found = tokio::time::timeout(LOOKUP_MAX, tokio::net::lookup_host((public.as_str(), 0))).await;
    let own = Vec::from_iter(state.addresses().iter().filter_map(|address| address.parse().ok()));
    let addresses = choose_public(found.into_iter().flatten().flatten().map(|address| address.ip()), &own);
    if addresses.is_empty() {
        let message = format!("publicAddress: {public} has no usable IP address on this host; check its DNS record");
        return state.events.about_node(Event::warning("PublicAddressUnknown", message));
    }
    *state.public_ips.lock() = addresses;
}

/// Runs as long as the worker does.
pub(crate) async fn keep(state: &State) {
    if state.options.node.public_address.is_none() {
        return std::future::pending().await;
    }
    loop {
        tokio::time::sleep(RESOLVE_EVERY).await;
        resolve_public(state).await;
    }
}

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

/// The host's usable addresses with their prefix lengths. They show whether another worker or a pool address is on one
/// of its links, and whether its session is translated.
pub(crate) fn links(options: &Options) -> Vec<String> {
    let Some(network) = &options.network else { return Vec::new() };
    let own = Vec::from_iter(options.node.address.parse().into_iter().chain(options.node.secondary_address));
    let (mut all, dead) = (netd::networks(), netd::links_without_carrier());
    // The other nodes' routes depend on the own addresses, and their probes notice when that link fails.
    all.retain(|(interface, network)| !dead.contains(interface) || own.contains(&network.addr()));
    choose_links(all, &own, &network.masters)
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

    #[test]
    fn a_public_name_gives_one_usable_address_of_each_family() {
        let found = ["2001:db8::1", "127.0.1.1", "203.0.113.9", "203.0.113.1"].map(|text| text.parse().unwrap());
        assert_eq!(choose_public(found.into_iter(), &found), [found[3], found[0]]);
        let private = [IpAddr::from([172, 31, 0, 20])];
        assert_eq!(choose_public(private.into_iter(), &[]), private);
        assert!(choose_public(private.into_iter(), &private).is_empty());
    }
}
