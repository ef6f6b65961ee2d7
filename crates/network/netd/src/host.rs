//! Applies the host plan: kernel settings, the bridge, the tunnel, routes and the CNI configuration.

use crate::command::{batch, run};
use crate::{Error, Options, failed};
use ipnet::IpNet;
use netplan::host::{Host, Link, ROUTE_PROTOCOL, Tunnel, mac};
use netplan::{BRIDGE, TUNNEL, TUNNEL_PORT};
use nix::sys::socket::SockaddrStorage;
use serde::Deserialize;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;

#[derive(Deserialize)]
pub(crate) struct Interface {
    pub(crate) ifname: String,
    #[serde(default)]
    pub(crate) mtu: u32,
    #[serde(default)]
    addr_info: Vec<Address>,
    /// The bridge, bond or VRF that it belongs to.
    master: Option<String>,
}

impl Interface {
    /// Whether the host can route packets through it. A bridge's port has only a link-local address.
    pub(crate) fn is_routable(&self) -> bool {
        let is_link_local = |address: &Address| matches!(address.local, IpAddr::V6(v6) if v6.is_unicast_link_local());
        self.addr_info.iter().any(|address| self.master.is_none() || !is_link_local(address))
    }
}

#[derive(Deserialize)]
struct Address {
    local: IpAddr,
    prefixlen: u8,
}

/// The interfaces that an `ip` command lists.
pub(crate) async fn interfaces(command: &[&str]) -> Result<Vec<Interface>, Error> {
    let shown = run("ip", &[&["-json"], command].concat(), "").await?;
    serde_json::from_str(&shown).map_err(|error| Error::Invalid(format!("cannot read the output of `ip`: {error}")))
}

/// The addresses of this machine's interfaces.
pub(crate) async fn links() -> Result<Vec<Link>, Error> {
    let interfaces = interfaces(&["address", "show"]).await?;
    let links = interfaces.iter().flat_map(|interface| {
        let networks =
            interface.addr_info.iter().filter_map(|address| IpNet::new(address.local, address.prefixlen).ok());
        networks.map(|network| Link { name: interface.ifname.clone(), network, mtu: interface.mtu })
    });
    Ok(links.collect())
}

/// The address from which the kernel would send to `peer`. Connecting a UDP socket sends nothing.
pub fn source_for(peer: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if peer.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect(peer).and_then(|()| socket.local_addr()).ok().map(|local| local.ip())
}

/// The addresses of this machine with their prefix lengths, each with the name of its interface.
pub fn networks() -> Vec<(String, IpNet)> {
    let ip = |socket: SockaddrStorage| {
        let v4 = socket.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        v4.or_else(|| Some(socket.as_sockaddr_in6()?.ip().into()))
    };
    let network = |one: nix::ifaddrs::InterfaceAddress| {
        // An IPv4 address can have a label, such as `eth0:1`.
        let interface = one.interface_name.split(':').next()?.to_string();
        Some((interface, IpNet::with_netmask(ip(one.address?)?, ip(one.netmask?)?).ok()?))
    };
    nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(network).collect()
}

/// The names of the interfaces that are down, or have no carrier.
pub fn links_without_carrier() -> std::collections::BTreeSet<String> {
    let all = nix::ifaddrs::getifaddrs().into_iter().flatten();
    all.filter(|one| !one.flags.contains(nix::net::if_::InterfaceFlags::IFF_RUNNING))
        .map(|one| one.interface_name)
        .collect()
}

/// An address of this machine with its prefix length.
pub fn network_of(address: IpAddr) -> Option<IpNet> {
    networks().into_iter().map(|(_, network)| network).find(|network| network.addr() == address)
}

pub(crate) fn read_setting(path: &str) -> String {
    std::fs::read_to_string(Path::new("/proc/sys/net").join(path)).unwrap_or_default().trim().into()
}

pub(crate) fn write_setting(path: &str, value: &str) -> Result<(), Error> {
    if read_setting(path) == value {
        return Ok(());
    }
    std::fs::write(Path::new("/proc/sys/net").join(path), value).map_err(failed(format!("set net/{path} to {value}")))
}

/// Makes the kernel pass bridged packets through netfilter, and returns whether it does. Without that, policies
/// cannot be enforced between pods of one node.
pub async fn filter_bridges() -> bool {
    let settings = ["bridge/bridge-nf-call-iptables", "bridge/bridge-nf-call-ip6tables"];
    if read_setting(settings[0]).is_empty()
        && let Err(error) = run("modprobe", &["br_netfilter"], "").await
    {
        tracing::warn!(%error, "the kernel module br_netfilter is not loaded: pods with a NetworkPolicy do not start");
    }
    settings.iter().all(|setting| write_setting(setting, "1").is_ok())
}

fn enable_forwarding(host: &Host) -> Result<(), Error> {
    if host.pod_cidrs.iter().any(|cidr| cidr.addr().is_ipv4()) {
        write_setting("ipv4/ip_forward", "1")?;
    }
    if host.pod_cidrs.iter().any(|cidr| cidr.addr().is_ipv6()) && read_setting("ipv6/conf/all/forwarding") != "1" {
        // A forwarding host ignores router advertisements, and drops its learned default route, unless accept_ra is 2.
        let interfaces = std::fs::read_dir("/proc/sys/net/ipv6/conf").into_iter().flatten().flatten();
        for name in interfaces.map(|entry| entry.file_name().to_string_lossy().into_owned()) {
            let setting = format!("ipv6/conf/{name}/accept_ra");
            let is_uplink = !["all", "default", BRIDGE].contains(&name.as_str()) && !name.starts_with("veth");
            if is_uplink && read_setting(&setting) == "1" {
                write_setting(&setting, "2")?;
            }
        }
        write_setting("ipv6/conf/all/forwarding", "1")?;
    }
    Ok(())
}

pub(crate) fn has_interface(name: &str) -> bool {
    nix::net::if_::if_nametoindex(name).is_ok()
}

/// The `ip -batch` lines that leave the bridge with the pods' gateways. After a restore, the node may get other subnets.
fn gateway_commands(host: &Host, links: &[Link]) -> Vec<String> {
    let gateway = |cidr: &IpNet| IpNet::new(crate::cni::gateway(*cidr), cidr.prefix_len()).ok();
    let wanted: Vec<IpNet> = host.pod_cidrs.iter().filter_map(gateway).collect();
    let is_link_local = |address: &IpNet| matches!(address.addr(), IpAddr::V6(v6) if v6.is_unicast_link_local());
    let present = links.iter().filter(|link| link.name == BRIDGE).map(|link| link.network);
    let stale = present.filter(|address| !wanted.contains(address) && !is_link_local(address));
    let add = |address: &IpNet| {
        format!("address replace {address} dev {BRIDGE}{}", if address.addr().is_ipv6() { " nodad" } else { "" })
    };
    stale
        .map(|address| format!("address flush dev {BRIDGE} to {}", address.addr()))
        .chain(wanted.iter().map(add))
        .collect()
}

/// All network namespaces share one table per family, of 1,024 entries by default, and each pod needs at least two.
fn enlarge_neighbour_tables(host: &Host) -> Result<(), Error> {
    for family in host.pod_cidrs.iter().map(|cidr| if cidr.addr().is_ipv4() { "ipv4" } else { "ipv6" }) {
        for (name, least) in [("gc_thresh2", 8_192), ("gc_thresh3", 16_384)] {
            let setting = format!("{family}/neigh/default/{name}");
            // Only the host's first network namespace has the setting.
            if read_setting(&setting).parse().is_ok_and(|entries: u32| entries < least) {
                write_setting(&setting, &least.to_string())?;
            }
        }
    }
    Ok(())
}

async fn bridge(host: &Host, links: &[Link]) -> Result<(), Error> {
    // With an explicit MAC address the bridge does not adopt that of a pod's interface.
    let create = format!("link add {BRIDGE} address {} type bridge", mac(&format!("{:?}", host.pod_cidrs)));
    let mut lines = Vec::from_iter((!has_interface(BRIDGE)).then_some(create));
    // The host-wide settings can be reset at any time, such as by `sysctl --system` on a host with virtual machines.
    lines.push(format!("link set {BRIDGE} up type bridge nf_call_iptables 1 nf_call_ip6tables 1"));
    lines.extend(gateway_commands(host, links));
    // The address must never be chosen as the source of the node's own connections.
    lines.extend(host.dns.map(|dns| match dns {
        IpAddr::V4(_) => format!("address replace {dns}/32 dev lo scope host"),
        IpAddr::V6(_) => format!("address replace {dns}/128 dev lo nodad preferred_lft 0"),
    }));
    batch("ip", &lines).await?;
    // A pod must not be able to advertise itself as the node's router.
    if !read_setting(&format!("ipv6/conf/{BRIDGE}/accept_ra")).is_empty() {
        write_setting(&format!("ipv6/conf/{BRIDGE}/accept_ra"), "0")?;
    }
    // The Service range is routed to the bridge. A redirect for it would use up the ICMP rate limit, and suppress the
    // error that refuses a UDP datagram. An interface sends redirects if either setting is on, so others still do.
    for interface in ["all", BRIDGE] {
        write_setting(&format!("ipv4/conf/{interface}/send_redirects"), "0")?;
    }
    // Lets connections to 127.0.0.1:hostPort reach a pod. The rules guard the loopback addresses.
    let has_ipv4 = host.pod_cidrs.iter().any(|cidr| cidr.addr().is_ipv4());
    write_setting(&format!("ipv4/conf/{BRIDGE}/route_localnet"), if has_ipv4 { "1" } else { "0" })
}

async fn tunnel(host: &Host) -> Result<(), Error> {
    let shown = match has_interface(TUNNEL) {
        true => Some(run("ip", &["-details", "-oneline", "link", "show", TUNNEL], "").await?),
        false => None,
    };
    let is_current = |Tunnel { local, mac, .. }: &Tunnel| {
        shown.as_ref().is_some_and(|shown| shown.contains(&format!(" local {local} ")) && shown.contains(mac.as_str()))
    };
    let keep = host.tunnel.as_ref().is_some_and(is_current);
    let mut lines = Vec::from_iter((shown.is_some() && !keep).then(|| format!("link del {TUNNEL}")));
    let mut forwarding = Vec::new();
    if let Some(Tunnel { local, mac, peers }) = &host.tunnel {
        if !keep {
            lines.push(format!(
                "link add {TUNNEL} address {mac} type vxlan id 1 local {local} dstport {TUNNEL_PORT} nolearning"
            ));
        }
        lines.push(format!("link set {TUNNEL} mtu {} up", host.mtu));
        // The source of the node's own connections to remote pods, so that replies return through the tunnel.
        for cidr in &host.pod_cidrs {
            let options = if cidr.addr().is_ipv6() { " nodad" } else { "" };
            lines.push(format!("address replace {} dev {TUNNEL}{options}", IpNet::from(cidr.network())));
        }
        for (remote, (mac, next_hops)) in peers {
            lines.extend(
                next_hops.iter().map(|hop| format!("neighbour replace {hop} lladdr {mac} dev {TUNNEL} nud permanent")),
            );
            forwarding.push(format!("fdb replace {mac} dev {TUNNEL} dst {remote} self permanent"));
        }
    }
    batch("ip", &lines).await?;
    batch("bridge", &forwarding).await
}

async fn routes(host: &Host) -> Result<(), Error> {
    let mut shown = String::new();
    for family in ["-4", "-6"] {
        shown += &run("ip", &[family, "route", "show", "proto", ROUTE_PROTOCOL], "").await?;
    }
    let commands = host.route_commands(&shown);
    batch("ip", &commands).await.map_err(|error| route_conflict(&commands, &error.to_string()).unwrap_or(error))
}

/// Names the first route that `ip -batch` could not add because the host has one.
fn route_conflict(commands: &[String], error: &str) -> Option<Error> {
    let line: usize = error.split_once("File exists\nCommand failed -:")?.1.lines().next()?.parse().ok()?;
    let network = commands.get(line.checked_sub(1)?)?.split(' ').nth(2)?;
    Some(Error::Invalid(format!(
        "the host has its own route to {network}, which was left as it is; delete that route, or the cluster's addresses \
         there stay unreachable from this node"
    )))
}

fn write_cni(host: &Host, options: &Options) -> std::io::Result<()> {
    let plugin = if options.serves_cni { "balsa" } else { "bridge" };
    let (path, text) = (options.cni_conf.join("10-balsa.conflist"), host.cni(plugin, &options.ipam.to_string_lossy()));
    if std::fs::read_to_string(&path).is_ok_and(|old| old == text) {
        return Ok(());
    }
    std::fs::create_dir_all(&options.cni_conf)?;
    host_os::files::replace(&path, text)
}

/// Applies every part, also after one has failed, and returns the failures.
pub(crate) async fn apply(host: &Host, links: &[Link], options: &Options) -> Vec<Error> {
    let results = [
        enable_forwarding(host),
        bridge(host, links).await,
        enlarge_neighbour_tables(host),
        tunnel(host).await,
        routes(host).await,
        // Last: with this file the node accepts pods.
        write_cni(host, options).map_err(failed("write the CNI configuration")),
    ];
    results.into_iter().filter_map(Result::err).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bridge_keeps_only_its_gateways() {
        let host = Host { pod_cidrs: vec!["10.0.4.0/22".parse().unwrap()], ..Host::default() };
        let links = ["10.0.9.1/24", "10.0.4.1/22", "fe80::1/64"].map(|address| Link {
            name: BRIDGE.into(),
            network: address.parse().unwrap(),
            mtu: 1_500,
        });
        assert_eq!(
            gateway_commands(&host, &links),
            [format!("address flush dev {BRIDGE} to 10.0.9.1"), format!("address replace 10.0.4.1/22 dev {BRIDGE}")]
        );
    }

    #[test]
    fn a_route_of_the_host_is_named() {
        let commands = ["route add 10.0.1.0/24 dev a".to_string(), "route add 10.0.2.0/24 dev a".to_string()];
        let conflict = route_conflict(&commands, "RTNETLINK answers: File exists\nCommand failed -:2").unwrap();
        assert!(conflict.to_string().starts_with("the host has its own route to 10.0.2.0/24,"));
        assert!(route_conflict(&commands, "Network is unreachable\nCommand failed -:2").is_none());
    }
}
