//! The base chains, and the maps and sets that the other owners fill.

use super::{Context, MASQUERADE, SERVICE_MARK, mark_connection, of_family, outside};
use crate::nft::{Family, Items};
use crate::planner::Contribution;
use crate::{BRIDGE, DNS_PORT, Frontend, TUNNEL_PORT};
use std::net::{IpAddr, SocketAddr};

pub(crate) fn plan(context: Context, out: &mut Contribution) {
    for family in Family::ALL {
        if context.has(family) || context.local.has_tunnel {
            node_addresses(context, family, &mut out.items);
        }
        tunnel_guard(context, family, &mut out.items);
        if context.has(family) {
            sets(family, &mut out.items);
            super::usage::plan(context, family, &mut out.items);
            nat(context, family, &mut out.items);
            filter(context, family, &mut out.items);
            super::proxy_peer::plan(context, family, &mut out.items);
            super::encryption::plan(context, family, &mut out.items);
        }
    }
    if let Some(dns) = context.cluster.settings.dns {
        out.udp.insert(Frontend { address: Some(dns), port: 53 }, [SocketAddr::new(dns, DNS_PORT)].into());
    }
}

fn dns_address(context: Context, family: Family) -> Option<IpAddr> {
    context.cluster.settings.dns.filter(|address| Family::of(*address) == family)
}

fn node_addresses(context: Context, family: Family, items: &mut Items) {
    items.set(family, "nodes", format!("type {}", family.address_type()));
    let addresses = context.cluster.nodes.values().flat_map(|node| &node.addresses);
    addresses
        .filter(|address| Family::of(**address) == family)
        .for_each(|address| items.element(family, "nodes", address, ""));
}

fn sets(family: Family, items: &mut Items) {
    let address = family.address_type();
    let frontend = format!("type {address} . inet_proto . inet_service");
    items.set(family, "services", format!("{frontend} : verdict"));
    items.set(family, "all_ports", format!("type {address} : verdict"));
    items.set(family, "node_ports", "type inet_proto . inet_service : verdict");
    // External addresses and ports of Services that have no endpoints.
    items.set(family, "closed", frontend);
    // Addresses from the load balancer pool.
    items.set(family, "virtual", format!("type {address}"));
    items.set(family, super::evicted::SET, format!("type {address}"));
    items.set(family, "hairpin", format!("type {address} . {address}"));
    items.set(family, "isolated_ingress", format!("type {address} : verdict"));
    items.set(family, "isolated_egress", format!("type {address} : verdict"));
}

fn nat(context: Context, family: Family, items: &mut Items) {
    let (f, settings) = (family, &context.cluster.settings);
    let loopback = if family == Family::V4 { "127.0.0.0/8" } else { "::1" };
    let mut dispatch = Vec::new();
    if context.local.encryption.is_some() {
        // No Service or host port may capture the tunnel's own packets.
        let outer = outside(&format!("{f} daddr"), &of_family(&settings.service_cidrs, family));
        dispatch.push(format!("meta l4proto {{ tcp, udp }} th dport {} {outer}return", mesh::PORT));
    }
    if let Some(dns) = dns_address(context, family) {
        let server = SocketAddr::new(dns, DNS_PORT);
        dispatch.push(format!("{f} daddr {dns} meta l4proto {{ tcp, udp }} th dport 53 dnat to {server}"));
    }
    dispatch.push(format!("{f} daddr . meta l4proto . th dport vmap @services"));
    dispatch.push(format!("{f} daddr vmap @all_ports"));
    dispatch.push(format!("fib daddr type local {f} daddr != {loopback} meta l4proto . th dport vmap @node_ports"));
    dispatch.push("fib daddr type local jump host_ports".into());
    items.chain(family, "dispatch", &dispatch);
    // A neighbour must not reach a host port that is bound to a loopback address.
    let prerouting =
        ["type nat hook prerouting priority -100".into(), format!("{f} daddr != {loopback} jump dispatch")];
    items.chain(family, "prerouting", &prerouting);
    // IPv6 cannot route a packet from ::1 to a pod, so such a connection is left alone and refused at once.
    let routable = if family == Family::V4 { "" } else { "ip6 daddr != ::1 " };
    items.chain(family, "output", &["type nat hook output priority -100".into(), format!("{routable}jump dispatch")]);

    let (pods, masquerade) = (of_family(&settings.pod_cidrs, family), super::encryption::masquerade(context));
    let mut lines = vec![
        "type nat hook postrouting priority 100".into(),
        format!("ct mark & {SERVICE_MARK:#x} != 0 jump {}", super::usage::CHAIN),
        format!("meta mark & {MASQUERADE} != 0 meta mark set meta mark ^ {MASQUERADE} {masquerade}"),
        format!("ct status dnat {f} saddr . {f} daddr @hairpin masquerade fully-random"),
        format!("ct status dnat {f} saddr {loopback} oifname \"{BRIDGE}\" masquerade fully-random"),
    ];
    lines.extend(super::proxy_peer::source_rule(context, family, items));
    for services in of_family(&settings.service_cidrs, family) {
        let from_outside = outside(&format!("{f} saddr"), &pods);
        lines.push(format!("ct original {f} daddr {services} {from_outside}oifname != \"lo\" {masquerade}"));
    }
    for own in of_family(&context.node.pod_cidrs, family) {
        if !context.local.bridge_is_filtered {
            // Replies between pods of one bridge bypass netfilter unless they are addressed to the node.
            lines.push(format!("ct status dnat {f} saddr {own} {f} daddr {own} masquerade fully-random"));
        }
        if !pods.is_empty() {
            let leaving = outside(&format!("{f} daddr"), &pods);
            lines.push(format!("{f} saddr {own} {leaving}oifname != \"{BRIDGE}\" oifname != \"lo\" {masquerade}"));
        }
    }
    items.chain(family, "postrouting", &lines);
}

fn filter(context: Context, family: Family, items: &mut Items) {
    let (f, dns) = (family, dns_address(context, family));
    // A TCP client notices a reset at once, and an ICMP error only after a retransmission.
    items.chain(family, "refuse", &["meta l4proto tcp reject with tcp reset".into(), "reject".into()]);
    let mut unserved = Vec::from_iter(dns.map(|dns| format!("{f} daddr {dns} return")));
    let ranges = of_family(&context.cluster.settings.service_cidrs, family);
    unserved.extend(ranges.iter().map(|services| format!("{f} daddr {services} goto refuse")));
    unserved.push(format!("{f} daddr @virtual goto refuse"));
    unserved.push(format!("{f} daddr @{} goto refuse", super::evicted::SET));
    unserved.push(format!("{f} daddr . meta l4proto . th dport @closed goto refuse"));
    items.chain(family, "unserved", &unserved);

    let mut forward = vec!["type filter hook forward priority -10".into()];
    // A connection that a worker of feature level 4 translated has no mark.
    for pods in of_family(&context.cluster.settings.pod_cidrs, family) {
        let unmarked = format!("ct status dnat ct mark & {SERVICE_MARK:#x} == 0 ct state established");
        forward.push(format!("{unmarked} ct reply {f} saddr {pods} {}", mark_connection()));
    }
    forward.push("ct state established,related accept".into());
    // An invalid reply is not translated back, and would make the client reset the connection.
    let own = of_family(&context.node.pod_cidrs, family);
    forward.extend(own.iter().map(|own| format!("{f} saddr {own} ct state invalid drop")));
    forward.push("jump unserved".into());
    if family == Family::V6 {
        forward.push("icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept".into());
    }
    forward.push(format!("{f} saddr . {f} daddr @hairpin accept"));
    forward.push(format!("{f} saddr vmap @isolated_egress"));
    forward.push(format!("{f} daddr vmap @isolated_ingress"));
    items.chain(family, "filter_forward", &forward);

    let mut input = vec!["type filter hook input priority -10".to_string()];
    if family == Family::V4 {
        // `route_localnet` on the bridge serves host ports. It must not let pods reach the node's loopback services.
        input.push(format!("iifname \"{BRIDGE}\" ip daddr 127.0.0.0/8 ct status & dnat == 0 drop"));
        input.push(format!("iifname \"{BRIDGE}\" ip saddr 127.0.0.0/8 drop"));
    }
    input.extend(dns.map(|dns| format!("{f} daddr {dns} iifname != {{ \"{BRIDGE}\", \"lo\" }} drop")));
    input.push("ct state new jump unserved".into());
    items.chain(family, "filter_input", &input);
    items.chain(
        family,
        "filter_output",
        &["type filter hook output priority -10".into(), "ct state new jump unserved".into()],
    );
    // The DNS server is on the node, but egress policies apply to it as to a pod. This runs before translation.
    let mut queries = vec!["type filter hook prerouting priority -110".to_string()];
    queries.extend(dns.map(|dns| format!("{f} daddr {dns} ct state new {f} saddr vmap @isolated_egress")));
    items.chain(family, "filter_dns", &queries);
}

/// Accepts tunnel packets only from nodes, because their payload bypasses source address checks.
fn tunnel_guard(context: Context, family: Family, items: &mut Items) {
    if !context.local.has_tunnel {
        return;
    }
    let input = format!("udp dport {TUNNEL_PORT} {family} saddr != @nodes drop");
    items.chain(family, "tunnel_input", &["type filter hook input priority -20".into(), input]);
    // A forwarded packet may be masqueraded, and would then look like the node's own.
    let forward = format!("udp dport {TUNNEL_PORT} {family} daddr @nodes drop");
    items.chain(family, "tunnel_forward", &["type filter hook forward priority -20".into(), forward]);
}

/// The host ports and hairpin pairs of the local pods.
pub(crate) fn plan_pods(context: Context, out: &mut Contribution) {
    for family in Family::ALL.into_iter().filter(|family| context.has(*family)) {
        let mut rules = Vec::new();
        for local in context.local.pods.values() {
            for address in local.pod.addresses.iter().filter(|address| Family::of(**address) == family) {
                // A pod that reaches itself through a Service must not see its own address as the source.
                out.items.element(family, "hairpin", format_args!("{address} . {address}"), "");
                for port in
                    local.host_ports.iter().filter(|port| port.host_ip.is_none_or(|ip| Family::of(ip) == family))
                {
                    let target = SocketAddr::new(*address, port.pod_port);
                    let only = port.host_ip.map(|ip| format!("{family} daddr {ip} ")).unwrap_or_default();
                    rules.push(format!("{only}{} dport {} dnat to {target}", port.protocol, port.host_port));
                    out.add_udp(port.protocol, Frontend { address: port.host_ip, port: port.host_port }, &[target]);
                }
            }
        }
        out.items.chain(family, "host_ports", &rules);
    }
}
