//! The rules of the encrypted network: they send traffic for other nodes' addresses into the tunnel, and drop plain text.
//!
//! The hosts' own traffic to each other, such as Raft and SSH, does not use the tunnel. Nor do the pods' connections to
//! the API, so that they do not depend on the tunnel of a master's host.

use super::proxy_peer::PROXY_MARK;
use super::{Context, SERVICE_MARK, of_family, outside};
use crate::BRIDGE;
use crate::encryption::{API_MARK, HOST_MARK, PINNED_MARK, POD_PORTS, Rules, TUNNEL_MARK};
use crate::nft::{Family, Items};
use mesh::{DEVICE, Phase};
use std::net::IpAddr;

fn pod_ports() -> String {
    format!("{}-{}", POD_PORTS.start(), POD_PORTS.end())
}

pub(super) fn plan(context: Context, f: Family, items: &mut Items) {
    let Some(rules) = &context.local.encryption else { return };
    let address = f.address_type();
    items.set(f, "wg_sources", format!("type {address} : {address}; flags interval"));
    for (destination, source) in rules.sources.iter().filter(|(_, source)| Family::of(**source) == f) {
        items.element(f, "wg_sources", destination, source);
    }
    let sets = [
        ("wg_hosts", &rules.hosts),
        ("wg_peers", &rules.peers),
        ("wg_replies_only", &rules.replies_only),
        ("wg_unlisted", &rules.unlisted),
        ("wg_own", &rules.reachable_at),
    ];
    for (name, hosts) in sets {
        items.set(f, name, format!("type {address}"));
        for host in hosts.iter().filter(|host| Family::of(**host) == f) {
            items.element(f, name, host, "");
        }
    }
    items.set(f, "wg_api", format!("type {address} . inet_service"));
    for master in context.local.api.iter().filter(|master| Family::of(master.ip()) == f) {
        items.element(f, "wg_api", format_args!("{} . {}", master.ip(), master.port()), "");
    }
    translate(context, rules, f, items);
    route(context, rules, f, items);
    let forward = [
        "type filter hook forward priority -20".into(),
        // A peer must not use this node as a gateway into its network.
        format!("iifname \"{DEVICE}\" oifname != \"{BRIDGE}\" ct status & dnat == 0 drop"),
        format!("iifname \"{DEVICE}\" oifname != \"{BRIDGE}\" ct state invalid,untracked drop"),
        format!("oifname \"{DEVICE}\" tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu"),
    ];
    items.chain(f, "wg_forward", &forward);
    if rules.phase == Phase::Enforced {
        drop_plain_text(context, f, items);
    }
}

/// The statement that gives a connection an address of this node as its source.
pub(super) fn masquerade(context: Context) -> &'static str {
    if context.local.encryption.is_some() { "goto wg_masquerade" } else { "masquerade fully-random" }
}

fn translate(context: Context, rules: &Rules, f: Family, items: &mut Items) {
    // The kernel forgets a masqueraded connection when its route moves to another device.
    let snat = format!("ct mark set ct mark | {PINNED_MARK:#x} snat to {f} daddr map @wg_sources");
    let otherwise = format!("ct mark set ct mark & {:#x} masquerade fully-random", !PINNED_MARK);
    let to_host = format!("{f} daddr @wg_hosts meta l4proto {{ tcp, udp }} {snat} : {} fully-random", pod_ports());
    let is_tunneled = format!("ct mark & {API_MARK:#x} == 0");
    let lines = [format!("{is_tunneled} {to_host}"), format!("{is_tunneled} {snat} fully-random"), otherwise];
    items.chain(f, "wg_masquerade", &lines);
    // These two chains see only the connections that the base chains have not translated.
    let own = of_family(&context.node.pod_cidrs, f);
    let foreign = format!("oifname \"{DEVICE}\" {}", outside(&format!("{f} saddr"), &own));
    let lines = [
        "type nat hook postrouting priority 101".into(),
        format!("{foreign}ct status dnat {to_host}"),
        format!("{foreign}ct status dnat {snat}"),
        format!("{foreign}fib saddr type local {snat}"),
    ];
    items.chain(f, "wg_snat", &lines);
    // The tunnel address also leads to servers that listen only on the node's own address.
    let address = rules.own.iter().find(|address| Family::of(**address) == f);
    let dnat = own.first().zip(address).map(|(own, address)| format!("{f} daddr {} dnat to {address}", own.network()));
    for hook in ["prerouting", "output"] {
        let mut lines = Vec::from_iter([format!("type nat hook {hook} priority -99")].into_iter().chain(dnat.clone()));
        if let ("prerouting", Some(address)) = (hook, address) {
            lines.extend(from_public_addresses(rules, *address));
        }
        items.chain(f, &format!("wg_dnat_{hook}"), &lines);
    }
}

/// Does for the packets in the tunnel what the node's router does for the others.
fn from_public_addresses(rules: &Rules, own: IpAddr) -> Vec<String> {
    let (f, mut lines) = (Family::of(own), Vec::new());
    for public in rules.translated.iter().filter(|public| Family::of(**public) == f) {
        let actions = ["meta l4proto . th dport vmap @node_ports", "jump host_ports", &format!("dnat to {own}")];
        lines.extend(actions.map(|action| format!("iifname \"{DEVICE}\" {f} daddr {public} {action}")));
    }
    lines
}

fn route(context: Context, rules: &Rules, f: Family, items: &mut Items) {
    let mut encrypted = Vec::new();
    if rules.phase >= Phase::Sending {
        encrypted.push(format!("ct mark & {TUNNEL_MARK:#x} != 0"));
        encrypted.push(format!("ct direction original ct mark & {SERVICE_MARK:#x} != 0"));
        encrypted.push(format!("meta mark {PROXY_MARK}"));
        for own in of_family(&context.node.pod_cidrs, f) {
            // This leaves out the replies to a host that is an ordinary client of a node port.
            encrypted.push(format!("{f} saddr {own} ct status & dnat == 0"));
            encrypted.push(format!("{f} saddr {own} ct direction original"));
        }
    }
    if rules.phase == Phase::Enforced {
        // A masqueraded connection from before the switch looks like a host's own until its client sends again.
        let is_unknown = format!("ct direction reply ct mark & {HOST_MARK:#x} == 0");
        encrypted.push(format!("{is_unknown} {f} daddr @wg_peers ct original {f} daddr @wg_own"));
    }
    let mark = |matches: &String| format!("{matches} meta mark set meta mark | {TUNNEL_MARK:#x}");
    let for_api = format!("ct mark & {API_MARK:#x} != 0 return");
    let is_own_connection = format!("ct state new ct mark & {TUNNEL_MARK:#x} == 0 meta mark & {TUNNEL_MARK:#x} != 0");
    let to_unproven = format!("{is_own_connection} {f} daddr @wg_replies_only counter drop");
    let marks = std::iter::once(for_api).chain(encrypted.iter().map(mark));
    items.chain(f, "wg_mark", &Vec::from_iter(marks.chain([to_unproven])));
    // Only an opening segment counts, so that an open connection keeps its way. One that has arrived through the tunnel
    // needs it for the replies.
    let is_opening = format!("ct state new ct mark & {TUNNEL_MARK:#x} == 0 tcp flags & (syn | ack) == syn");
    let to_api = format!("{is_opening} {f} daddr . tcp dport @wg_api ct mark set ct mark | {API_MARK:#x}");
    let to_hosts = format!("{f} daddr @wg_hosts jump wg_mark");
    let remember = format!("iifname \"{DEVICE}\" ct direction original ct mark set ct mark | {TUNNEL_MARK:#x}");
    items.chain(
        f,
        "wg_prerouting",
        &["type filter hook prerouting priority -90".into(), remember, to_api.clone(), to_hosts.clone()],
    );
    let outer = format!("udp sport {} accept", mesh::PORT);
    let mut lines = vec!["type route hook output priority -90".into(), outer, to_api];
    if rules.phase == Phase::Enforced {
        lines.extend(to_forgotten_pods(f));
    }
    lines.push(to_hosts);
    items.chain(f, "wg_output", &lines);
}

/// Marks what a server of this host sends on a pod's connection whose conntrack entry has expired or was flushed.
fn to_forgotten_pods(f: Family) -> [String; 3] {
    let (to_peer, remember) = (format!("{f} daddr @wg_peers"), format!("ct mark set ct mark | {TUNNEL_MARK:#x}"));
    let ports = pod_ports();
    [
        format!("ct state new {to_peer} udp dport {ports} {remember}"),
        format!("ct state new {to_peer} tcp dport {ports} tcp flags & syn == 0 {remember}"),
        // Such as a segment with FIN, which gets no entry.
        format!("ct state invalid {to_peer} tcp dport {ports} meta mark set meta mark | {TUNNEL_MARK:#x}"),
    ]
}

fn drop_plain_text(context: Context, f: Family, items: &mut Items) {
    let inside = format!("{{ \"{DEVICE}\", \"{BRIDGE}\", \"lo\" }} accept");
    let mut arriving = vec!["type filter hook prerouting priority -300".into(), format!("iifname {inside}")];
    let mut leaving = vec!["type filter hook postrouting priority 90".into(), format!("oifname {inside}")];
    leaving.push(format!("meta mark & {TUNNEL_MARK:#x} != 0 {f} daddr @wg_hosts counter drop"));
    // The tunnel does not accept these addresses, so an older connection from one must show that it is a host's own.
    leaving.push(format!("{f} daddr @wg_unlisted ct direction reply ct mark & {HOST_MARK:#x} == 0 counter drop"));
    // The source has been translated by then.
    let mut translated = vec!["type filter hook postrouting priority 110".into(), format!("oifname {inside}")];
    for pods in of_family(&context.cluster.settings.pod_cidrs, f) {
        translated.push(format!("{f} saddr {pods} counter drop"));
        arriving.push(format!("{f} saddr {pods} counter drop"));
        // This is before translation, so it spares node ports and the replies to masqueraded connections.
        arriving.push(format!("{f} daddr {pods} counter drop"));
        leaving.push(format!("{f} daddr {pods} counter drop"));
    }
    items.chain(f, "wg_plain_input", &arriving);
    items.chain(f, "wg_plain_output", &leaving);
    items.chain(f, "wg_plain_source", &translated);

    // Conntrack and the translation of the destination come before this chain.
    let mut from_peers = vec![
        format!("ct mark & {API_MARK:#x} != 0 return"),
        format!("ct direction original ct mark & {TUNNEL_MARK:#x} != 0 counter drop"),
        format!("ct direction original ct mark set ct mark | {HOST_MARK:#x} return"),
        format!("ct direction reply ct mark & {SERVICE_MARK:#x} != 0 counter drop"),
    ];
    for own in of_family(&context.node.pod_cidrs, f) {
        from_peers.push(format!("ct direction reply ct original {f} saddr {own} counter drop"));
    }
    items.chain(f, "wg_plain_peer", &from_peers);
    let lines = [
        "type filter hook prerouting priority -95".into(),
        format!("iifname {inside}"),
        format!("{f} saddr @wg_peers jump wg_plain_peer"),
        format!("{f} saddr @wg_unlisted ct direction original ct mark set ct mark | {HOST_MARK:#x}"),
    ];
    items.chain(f, "wg_plain_tracked", &lines);
}
