//! Keeps a host's replies to other nodes' pods off the network while the worker's nftables rules are missing.
//!
//! Such a pod has its node's address as its source, and only the rules route the replies into the tunnel. They also mark
//! what the host sends. A `tc` filter on each of the host's interfaces drops the unmarked packets that may be such replies.

use crate::Error;
use crate::bpf::{
    Action, Field, ICMPV6, IPV6_NEXT_HEADER, PACKET_MARK, Program, Side, Test, VALUES_MAX, is_ipv4, is_ipv6,
};
use crate::command::{batch, exists, run};
use crate::host::{has_interface, interfaces};
use crate::isolation::queues;
use crate::probes::echo::MESSAGE_BYTES;
use netplan::encryption::{POD_PORTS, Rules};
use netplan::nft::Family;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

/// Other programs can have filters on the same interfaces.
const FILTER: &str = "egress protocol all pref 47710";
const ICMP: u32 = 1;
const TCP: u32 = 6;
const UDP: u32 = 17;
const SCTP: u32 = 132;
/// Hop-by-hop options, routing, fragment and destination options.
const IPV6_EXTENSIONS: [u32; 4] = [0, 43, 44, 60];

/// Whose packets the filter inspects.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Hosts {
    own: BTreeSet<IpAddr>,
    peers: BTreeSet<IpAddr>,
    /// The pods' connections to these ports of this host have TLS, and stay outside the tunnel.
    api_ports: Vec<u32>,
}

impl Hosts {
    /// `None` if plain text is allowed.
    pub(crate) fn of(rules: &Rules, api: &BTreeSet<SocketAddr>) -> Option<Hosts> {
        if rules.phase != mesh::Phase::Enforced {
            return None;
        }
        let own = BTreeSet::from_iter(rules.own.iter().copied());
        let local_api = api.iter().filter(|server| own.contains(&server.ip()));
        let api_ports = local_api.map(|server| server.port().into()).take(VALUES_MAX).collect();
        Some(Hosts { own, peers: rules.peers.clone(), api_ports })
    }
}

/// Passes the packets of one family that are known not to be a reply to a pod.
fn pass_others(hosts: &Hosts, family: Family, program: &mut Program) {
    let probe_bytes = MESSAGE_BYTES as u32;
    let mut pass = |tests: &[&[Test]]| program.add_rule(&tests.concat(), Action::Pass);
    let (protocol, payload) = if family == Family::V4 { (Field::byte(23), 34) } else { (IPV6_NEXT_HEADER, 54) };
    let icmp_type = Field::byte(payload);
    // An ICMP error quotes a packet, and so does an echo reply. Echo requests and neighbour discovery do not.
    let (has_usual_header, icmp, quotes_nothing, is_probe_reply) = if family == Family::V4 {
        pass(&[&[is_ipv4(), !protocol.is_one_of(&[ICMP, TCP, UDP, SCTP])]]);
        let is_first_fragment = Field::half(20).masked(0x1fff).is(0);
        let is_probe_reply = [icmp_type.is(0), Field::half(16).is(20 + probe_bytes)];
        (vec![is_ipv4(), Field::byte(14).is(0x45), is_first_fragment], ICMP, icmp_type.is(8), is_probe_reply)
    } else {
        pass(&[&[is_ipv6(), !protocol.is_one_of(&[ICMPV6, TCP, UDP, SCTP]), !protocol.is_one_of(&IPV6_EXTENSIONS)]]);
        let is_probe_reply = [icmp_type.is(129), Field::half(18).is(probe_bytes)];
        (vec![is_ipv6()], ICMPV6, icmp_type.is_one_of(&[128, 135, 136]), is_probe_reply)
    };
    pass(&[&has_usual_header, &[protocol.is(icmp), quotes_nothing]]);
    pass(&[&has_usual_header, &[protocol.is(icmp)], &is_probe_reply]);
    let source_port = Field::half(payload);
    pass(&[&has_usual_header, &[protocol.is(UDP), source_port.is(mesh::PORT.into())]]);
    pass(&[&has_usual_header, &[protocol.is(TCP), source_port.is_one_of(&hosts.api_ports)]]);
    let port = Field::half(payload + 2);
    for is_outside in
        [!port.is_at_least((*POD_PORTS.start()).into()), port.is_at_least(u32::from(*POD_PORTS.end()) + 1)]
    {
        pass(&[&has_usual_header, &[protocol.is_one_of(&[TCP, UDP]), is_outside]]);
    }
}

fn program(hosts: &Hosts) -> Program {
    let mut program = Program::default();
    program.add_rule(&[PACKET_MARK.is_not(0)], Action::Pass);
    for family in Family::ALL {
        // The packets of a macvlan interface leave through this one, but never pass the host's rules.
        let Some(is_own) = Side::Source.is_among(&hosts.own, family) else { continue };
        let Some(is_for_peer) = Side::Destination.is_among(&hosts.peers, family) else { continue };
        pass_others(hosts, family, &mut program);
        program.add_rule(&[is_own, is_for_peer].concat(), Action::Drop);
    }
    program.add_rule(&[], Action::Pass);
    program.for_any_link()
}

/// Whether the interface can lead to another host outside the worker's tunnels.
fn is_foreign(interface: &str) -> bool {
    interface != "lo" && ![netplan::BRIDGE, netplan::TUNNEL, mesh::DEVICE].contains(&interface)
}

async fn install(hosts: &Hosts) -> Result<(), Error> {
    let mut uplinks = interfaces(&["address", "show"]).await?;
    uplinks.retain(|interface| interface.is_routable() && is_foreign(&interface.ifname));
    let shown = run("tc", &["qdisc", "show"], "").await?;
    let queues = queues(&shown);
    let bytecode = program(hosts).text();
    let mut lines = Vec::new();
    let mut unfiltered = Ok(());
    for name in uplinks.iter().map(|interface| interface.ifname.as_str()) {
        match queues.get(name) {
            None => lines.push(format!("qdisc add dev {name} clsact")),
            Some(&"clsact") => {}
            // The kernel would attach the filter to the packets that arrive.
            Some(kind) => {
                unfiltered = Err(Error::Invalid(format!(
                    "the interface {name} has the qdisc `{kind}`, so replies to other nodes' pods cannot be held back \
                     during a firewall reload; replace that qdisc with `clsact`"
                )));
                continue;
            }
        }
        lines.push(format!("filter replace dev {name} {FILTER} handle 1 bpf direct-action bytecode \"{bytecode}\""));
    }
    match batch("tc", &lines).await {
        // An interface of another program can vanish meanwhile.
        Err(error) if uplinks.iter().all(|interface| has_interface(&interface.ifname)) => Err(error),
        _ => unfiltered,
    }
}

/// The qdiscs stay, because other programs can have added filters to them.
async fn remove() -> Result<(), Error> {
    if !exists("tc") {
        return Ok(());
    }
    let shown = run("tc", &["qdisc", "show"], "").await?;
    // This leaves out the pods' ports.
    let unshared = Vec::from_iter(shown.lines().filter(|line| !line.contains("egress_block"))).join("\n");
    let mut lines = Vec::new();
    for (name, _) in queues(&unshared).into_iter().filter(|(name, kind)| *kind == "clsact" && is_foreign(name)) {
        if !run("tc", &["-batch", "-"], &format!("filter show dev {name} {FILTER}\n")).await?.is_empty() {
            lines.push(format!("filter del dev {name} {FILTER}"));
        }
    }
    batch("tc", &lines).await
}

/// What is known about the filters in the kernel.
#[derive(Default, PartialEq)]
pub(crate) enum ReplyFilters {
    /// An earlier worker may have left some.
    #[default]
    Unknown,
    Absent,
    Installed(Hosts),
}

impl ReplyFilters {
    /// Removes unwanted filters, and returns whether the host's packets need the mark.
    pub(crate) async fn prepare(&mut self, wanted: Option<&Hosts>) -> bool {
        if wanted.is_none() && *self != ReplyFilters::Absent {
            match remove().await {
                Ok(()) => *self = ReplyFilters::Absent,
                Err(error) => tracing::warn!(%error, "cannot remove the filters of the host's interfaces; retrying"),
            }
        }
        wanted.is_some() || *self != ReplyFilters::Absent
    }

    /// Call this once the packets are marked. After an error, the next inspection tries again.
    pub(crate) async fn complete(&mut self, wanted: Option<&Hosts>, is_inspecting: bool) -> Result<(), Error> {
        let Some(hosts) = wanted else { return Ok(()) };
        if !is_inspecting && matches!(self, ReplyFilters::Installed(installed) if installed == hosts) {
            return Ok(());
        }
        *self = ReplyFilters::Installed(hosts.clone());
        install(hosts).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bpf::fixture::{frame, run};

    /// This host, a peer, and a host outside the cluster.
    const ADDRESSES: [[&str; 3]; 2] = [["192.0.2.1", "192.0.2.2", "192.0.2.9"], ["fd00::1", "fd00::2", "fd00::9"]];

    fn hosts() -> Hosts {
        let column = |i: usize| ADDRESSES.iter().map(|row| row[i].parse().unwrap()).collect();
        Hosts { own: column(0), peers: column(1), api_ports: vec![6443] }
    }

    fn with_ports(source: &str, destination: &str, protocol: u32, ports: [u16; 2]) -> Vec<u8> {
        frame(source, destination, protocol as u8, 64, &ports.map(u16::to_be_bytes).concat())
    }

    #[test]
    fn only_what_may_be_a_reply_to_a_pod_is_dropped() {
        let program = program(&hosts());
        let cases = [
            (TCP, [80, 10_000], Action::Drop),
            (UDP, [53, 29_999], Action::Drop),
            (SCTP, [80, 40_000], Action::Drop),
            (UDP, [6443, 20_000], Action::Drop),
            (TCP, [22, 9_999], Action::Pass),
            (UDP, [53, 30_000], Action::Pass),
            (TCP, [6443, 20_000], Action::Pass),
            (UDP, [mesh::PORT, 20_000], Action::Pass),
            (112, [80, 20_000], Action::Pass),
        ];
        for [own, peer, stranger] in ADDRESSES {
            for (protocol, ports, expected) in cases {
                let action = |from, to, mark| run(&program, &with_ports(from, to, protocol, ports), mark);
                assert_eq!(action(own, peer, 0), expected, "{own}: {protocol} {ports:?}");
                assert_eq!(
                    [action(own, peer, 0x20), action(own, stranger, 0), action(stranger, peer, 0)],
                    [Action::Pass; 3]
                );
            }
        }
    }

    #[test]
    fn icmp_passes_only_if_it_cannot_quote_a_pod() {
        let program = program(&hosts());
        let v4 = [(8, 64, Action::Pass), (0, 24, Action::Pass), (0, 64, Action::Drop), (3, 24, Action::Drop)];
        let v6 = [(128, 64, Action::Pass), (136, 32, Action::Pass), (129, 24, Action::Pass), (129, 64, Action::Drop)];
        for (ty, n_bytes, expected) in v4 {
            let mut packet = frame("192.0.2.1", "192.0.2.2", 1, 64, &[ty; 8]);
            packet[17] = 20 + n_bytes;
            assert_eq!(run(&program, &packet, 0), expected, "type {ty} with {n_bytes} bytes");
        }
        for (ty, n_bytes, expected) in [&v6[..], &[(1, 24, Action::Drop)]].concat() {
            let mut packet = frame("fd00::1", "fd00::2", 58, 64, &[ty; 8]);
            packet[19] = n_bytes;
            assert_eq!(run(&program, &packet, 0), expected, "type {ty} with {n_bytes} bytes");
        }
    }

    #[test]
    fn a_packet_whose_ports_cannot_be_read_is_dropped() {
        let program = program(&hosts());
        for (offset, byte) in [(14, 0x46), (21, 1)] {
            let mut packet = with_ports("192.0.2.1", "192.0.2.2", UDP, [53, 53]);
            packet[offset] = byte;
            assert_eq!(run(&program, &packet, 0), Action::Drop, "{offset}");
            packet[33] = 9;
            assert_eq!(run(&program, &packet, 0), Action::Pass, "{offset}, to a stranger");
        }
        assert_eq!(run(&program, &with_ports("fd00::1", "fd00::2", 44, [53, 53]), 0), Action::Drop);
    }

    #[test]
    fn any_number_of_peers_fits_into_a_message_of_tc() {
        for n_peers in [255, 5_000] {
            let peers = (0..n_peers).flat_map(|n| [format!("10.0.{}.{}", n / 256, n % 256), format!("fd00:1::{n:x}")]);
            let program = program(&Hosts { peers: peers.map(|peer| peer.parse().unwrap()).collect(), ..hosts() });
            assert!(program.bytes().len() < 16_000, "{n_peers}");
            assert_eq!(run(&program, &with_ports("192.0.2.1", "10.0.0.7", TCP, [80, 20_000]), 0), Action::Drop);
        }
    }
}
