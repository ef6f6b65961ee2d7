//! The WireGuard device, its addresses, and the routing table for marked packets.

use crate::Error;
use crate::command::{batch, run};
use crate::host::{has_interface, read_setting, write_setting};
use ipnet::IpNet;
use mesh::status::Backend;
use mesh::{DEVICE, Phase, PublicKey};
use netplan::PROXY_MARK;
use netplan::encryption::{Plan, TUNNEL_MARK};
use netplan::host::Link;
use std::collections::BTreeMap;

/// Before the rules of Tailscale and wg-quick.
const RULE_PRIORITY: u16 = 98;
const TABLE: u16 = mesh::PORT;

/// Prefers the kernel's WireGuard. The tunnel process creates a TUN device itself.
pub(super) async fn create() -> Result<Backend, Error> {
    if has_interface(DEVICE) {
        let shown = run("ip", &["-details", "-oneline", "link", "show", DEVICE], "").await?;
        return Ok(if shown.contains(" wireguard ") { Backend::Kernel } else { Backend::Userspace });
    }
    let Err(error) = run("ip", &["link", "add", DEVICE, "type", "wireguard"], "").await else {
        return Ok(Backend::Kernel);
    };
    tracing::info!(%error, "the kernel has no WireGuard; using the userspace back end");
    Ok(Backend::Userspace)
}

/// Routes the packets that have this bit in their mark by `TABLE`.
async fn set_rule(family: &str, mark: u32, is_wanted: bool) -> Result<(), Error> {
    let selector = format!("fwmark {mark:#x}/{mark:#x} lookup {TABLE}");
    if run("ip", &[family, "rule", "show"], "").await?.contains(&selector) == is_wanted {
        return Ok(());
    }
    let command = if is_wanted {
        // systemd-networkd removes every rule that it does not know, except the kernel's.
        format!("{family} rule add priority {RULE_PRIORITY} {selector} protocol kernel")
    } else {
        format!("{family} rule del priority {RULE_PRIORITY} {selector}")
    };
    run("ip", &Vec::from_iter(command.split(' ')), "").await.map(drop)
}

/// `mtus` has the peers whose paths need smaller packets.
pub(super) async fn configure(plan: &Plan, links: &[Link], mtus: &BTreeMap<PublicKey, u16>) -> Result<(), Error> {
    let mut lines = vec![format!("link set {DEVICE} mtu {} up", plan.config.mtu)];
    // After a restore, the node may get other subnets.
    let present =
        links.iter().filter(|link| link.name == DEVICE && link.network.prefix_len() == link.network.max_prefix_len());
    for stale in present.filter(|link| !plan.tunnel_addresses.contains(&link.network.addr())) {
        lines.extend([DEVICE, "lo"].map(|device| format!("address flush dev {device} to {}", stale.network)));
    }
    for address in &plan.tunnel_addresses {
        let (family, options) = if address.is_ipv4() { ("-4", "") } else { ("-6", " nodad") };
        // The copy on loopback keeps the node's connections open when encryption is switched off.
        let network = IpNet::from(*address);
        lines.extend([DEVICE, "lo"].map(|device| format!("address replace {network} dev {device}{options}")));
        set_rule(family, TUNNEL_MARK, true).await?;
        // The proxy's sockets have their mark without nftables. They also get the tunnel address as their source, so the
        // replies need no rule either.
        set_rule(family, PROXY_MARK, plan.rules.phase == Phase::Enforced).await?;
    }
    // With `src_valid_mark`, a default route here would make the reverse path filter drop the pods' packets.
    for peer in &plan.config.peers {
        let mtu = mtus.get(&peer.key).unwrap_or(&plan.config.mtu);
        let is_routed =
            |subnet: &&IpNet| plan.rules.hosts.contains(&subnet.addr()) && plan.rules.sources.contains_key(subnet);
        lines.extend(
            peer.subnets
                .iter()
                .filter(is_routed)
                .map(|host| format!("route replace {host} dev {DEVICE} mtu {mtu} table {TABLE}")),
        );
    }
    batch("ip", &lines).await?;
    // WireGuard has checked the source. The main route to a node's address uses another device.
    write_setting(&format!("ipv4/conf/{DEVICE}/rp_filter"), "2")
}

/// In IPv6, the first address of a subnet is also an anycast address of the bridge, to which local pods cannot open TCP
/// connections. This must follow the bridge's setup.
pub(super) async fn remove_anycast_routes(plan: &Plan) -> Result<(), Error> {
    for address in plan.tunnel_addresses.iter().filter(|address| address.is_ipv6()) {
        let command = format!("-6 route flush table local type anycast dev {} exact {address}", netplan::BRIDGE);
        run("ip", &Vec::from_iter(command.split(' ')), "").await?;
    }
    Ok(())
}

pub(super) async fn remove() -> Result<(), Error> {
    for mark in [TUNNEL_MARK, PROXY_MARK] {
        set_rule("-4", mark, false).await?;
        if !read_setting("ipv6/conf/all/forwarding").is_empty() {
            set_rule("-6", mark, false).await?;
        }
    }
    run("ip", &["link", "del", DEVICE], "").await.map(drop)
}
