//! Frees the tracked connections that lead to a dead node, that began while the rules were missing, or
//! that could leave the encrypted network.

use crate::checksum;
use crate::conntrack::{dump, ends, open, send};
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::conntrack::{ConntrackAttribute, ConntrackMessage, Protocol, Status, Tuple};
use netplan::SERVICE_MARK;
use netplan::encryption::{API_MARK, POD_PORTS, Plan, TUNNEL_MARK};
use netplan::suspicion::Suspects;
use socket2::{Domain, Socket, Type};
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
struct Flow {
    is_tcp: bool,
    client: SocketAddr,
    /// The address that the client has connected to.
    frontend: SocketAddr,
    /// The address that it was translated to.
    target: SocketAddr,
    /// The client's address as the target sees it.
    source: SocketAddr,
    mark: u32,
    has_reply: bool,
    /// For TCP: the handshake is complete.
    is_assured: bool,
}

/// Returns a TCP or UDP flow with its original tuple.
fn parse(attributes: Vec<ConntrackAttribute>) -> Option<(Flow, Vec<Tuple>)> {
    let (mut original, mut reply, mut status, mut mark) = (Vec::new(), Vec::new(), None, 0);
    for attribute in attributes {
        match attribute {
            ConntrackAttribute::CtaTupleOrig(tuple) => original = tuple,
            ConntrackAttribute::CtaTupleReply(tuple) => reply = tuple,
            ConntrackAttribute::CtaStatus(bits) => status = Some(bits),
            ConntrackAttribute::CtaMark(bits) => mark = bits,
            _ => {}
        }
    }
    let protocol = if ends(&original, Protocol::Tcp).is_some() { Protocol::Tcp } else { Protocol::Udp };
    let ((client, frontend), (target, source)) = (ends(&original, protocol)?, ends(&reply, protocol)?);
    let (is_tcp, has_reply) = (protocol == Protocol::Tcp, status?.contains(Status::SeenReply));
    let is_assured = status?.contains(Status::Assured);
    Some((Flow { is_tcp, client, frontend, target, source, mark, has_reply, is_assured }, original))
}

/// Calls `visit` with the client, the target and the protocol of each flow that has had a reply. Blocks.
pub fn each_connection(mut visit: impl FnMut(IpAddr, SocketAddr, netplan::model::Protocol)) -> io::Result<()> {
    use netplan::model::Protocol::{Tcp, Udp};
    dump(&open()?, |attributes| {
        if let Some((flow, _)) = parse(attributes).filter(|(flow, _)| flow.has_reply) {
            visit(flow.client.ip(), flow.target, if flow.is_tcp { Tcp } else { Udp });
        }
    })
}

/// Deletes the selected flows, and returns them. Blocks.
fn delete(is_selected: impl Fn(&Flow) -> bool) -> io::Result<Vec<Flow>> {
    let (socket, mut selected) = (open()?, Vec::new());
    dump(&socket, |attributes| selected.extend(parse(attributes).filter(|(flow, _)| is_selected(flow))))?;
    let delete_one = |(flow, tuple): (Flow, Vec<Tuple>)| {
        let family = if flow.frontend.is_ipv4() { NetfilterProtoFamily::IPv4 } else { NetfilterProtoFamily::IPv6 };
        send(&socket, family, 0, ConntrackMessage::Delete(vec![ConntrackAttribute::CtaTupleOrig(tuple)]))?;
        Ok(flow)
    };
    selected.into_iter().map(delete_one).collect()
}

fn is_unanswered(flow: &Flow, suspects: &Suspects) -> bool {
    !flow.has_reply && flow.target != flow.frontend && suspects.contains(flow.target.ip())
}

/// A repeated SYN follows its entry. Without one, it is balanced again. Blocks.
pub(crate) fn forget_unanswered(suspects: &Suspects) -> io::Result<()> {
    delete(|flow| is_unanswered(flow, suspects)).map(drop)
}

/// Whether a flow may have missed its translation or its policy. A reply would let it pass as established.
fn is_unchecked(flow: &Flow, isolated: &BTreeSet<IpAddr>) -> bool {
    let is_untranslated = flow.is_tcp && !flow.has_reply && flow.target == flow.frontend;
    is_untranslated || (!flow.is_assured && isolated.contains(&flow.client.ip()))
}

/// The next packet of a deleted flow passes the rules as a new one. Blocks.
pub(crate) fn forget_unchecked(isolated: &BTreeSet<IpAddr>) -> io::Result<()> {
    delete(|flow| is_unchecked(flow, isolated)).map(drop)
}

/// An IP packet with a SYN-ACK segment. A client responds to one on an open connection with an ACK (RFC 5961, section 4).
fn challenge(from: SocketAddr, to: SocketAddr) -> Option<Vec<u8>> {
    const TCP: u8 = 6;
    const HOP_LIMIT: u8 = 64;
    // The sequence numbers, a header of five words, the flags, the window, the checksum and the urgent pointer.
    let rest = [0, 0, 0, 0, 0, 0, 0, 0, 5 << 4, 0x12, 0xff, 0xff, 0, 0, 0, 0];
    let mut segment = [&from.port().to_be_bytes()[..], &to.port().to_be_bytes(), &rest].concat();
    let length = segment.len() as u8;
    let (header, addresses) = match (from.ip(), to.ip()) {
        // The kernel fills in the length and the checksum of an IPv4 header.
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            (vec![0x45, 0, 0, 0, 0, 0, 0, 0, HOP_LIMIT, TCP, 0, 0], [from.octets(), to.octets()].concat())
        }
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            (vec![0x60, 0, 0, 0, 0, length, TCP, HOP_LIMIT], [from.octets(), to.octets()].concat())
        }
        _ => return None,
    };
    let sum = checksum::of(&[&addresses, &[0, TCP, 0, length], &segment]);
    segment[16..18].copy_from_slice(&sum.to_be_bytes());
    Some([header, addresses, segment].concat())
}

/// The number of challenges that the kernel certainly responds to in one second. It draws each second's allowance from half
/// to one and a half times this setting, which is 1,000 before Linux 6.0, and unlimited since.
fn challenges_per_second(setting: &str) -> usize {
    setting.trim().parse::<usize>().map_or(500, |limit| (limit / 2).max(1))
}

/// Makes the receiver of each pair send a segment on its connection. One that misses this is reset when it next sends.
/// Those beyond one second's allowance are sent in the background, so that they do not delay the rules.
fn send_challenges(pairs: &[(SocketAddr, SocketAddr)], packet_mark: u32) -> io::Result<()> {
    /// A little more than the kernel's period.
    const PAUSE: Duration = Duration::from_millis(1_100);
    const LATER_BATCHES_MAX: usize = 120;
    let setting = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_challenge_ack_limit").unwrap_or_default();
    let mut batches = pairs.chunks(challenges_per_second(&setting));
    send_batch(batches.next().unwrap_or_default(), packet_mark)?;
    let later = Vec::from_iter(batches.take(LATER_BATCHES_MAX).map(<[_]>::to_vec));
    if later.is_empty() {
        return Ok(());
    }
    let send_later = move || {
        for batch in later {
            std::thread::sleep(PAUSE);
            if let Err(error) = send_batch(&batch, packet_mark) {
                return tracing::warn!(%error, "cannot reset the remaining connections");
            }
        }
    };
    std::thread::Builder::new().spawn(send_later).map(drop)
}

fn send_batch(pairs: &[(SocketAddr, SocketAddr)], packet_mark: u32) -> io::Result<()> {
    for domain in [Domain::IPV4, Domain::IPV6] {
        let mut pairs = pairs.iter().filter(|(_, to)| Domain::for_address(*to) == domain).peekable();
        if pairs.peek().is_none() {
            continue;
        }
        let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(nix::libc::IPPROTO_RAW.into()))?;
        socket.set_mark(packet_mark)?;
        for (from, to) in pairs {
            let Some(packet) = challenge(*from, *to) else { continue };
            socket.send_to(&packet, &SocketAddr::new(to.ip(), 0).into()).ok();
        }
    }
    Ok(())
}

/// Ends the flows to these addresses, and resets the TCP connections among them, also idle ones. Blocks.
///
/// A reset needs the client's sequence number, so the client is made to send a segment. Without its entry, that reaches
/// another endpoint or the rule for evicted pods, and either responds with a reset.
pub(crate) fn reset(evicted: &BTreeSet<IpAddr>) -> io::Result<()> {
    let flows = delete(|flow| evicted.contains(&flow.target.ip()))?;
    let open = flows.iter().filter(|flow| flow.is_tcp && flow.has_reply);
    send_challenges(&Vec::from_iter(open.map(|flow| (flow.frontend, flow.client))), 0)
}

/// Whether the server's host would reply in plain text after it has lost its entry for this flow.
fn predates_encryption(flow: &Flow, Plan { rules, config, .. }: &Plan) -> bool {
    let is_of_pod = config.inner_networks.iter().any(|network| network.contains(&flow.client.ip()));
    let is_of_service = flow.mark & SERVICE_MARK != 0 && !rules.own.contains(&flow.client.ip());
    let is_forwarded = flow.source.ip() != flow.client.ip() && (is_of_pod || is_of_service);
    let is_tunneled = rules.peers.contains(&flow.target.ip()) && flow.mark & API_MARK == 0;
    flow.is_tcp && is_forwarded && is_tunneled && !POD_PORTS.contains(&flow.source.port())
}

/// Resets both ends of those connections to other hosts that were translated without the rules of the encrypted network.
/// Returns their number. Blocks.
pub(crate) fn reset_unrecognizable(plan: &Plan) -> io::Result<usize> {
    let flows = delete(|flow| predates_encryption(flow, plan))?;
    send_challenges(&Vec::from_iter(flows.iter().map(|flow| (flow.source, flow.target))), TUNNEL_MARK)?;
    send_challenges(&Vec::from_iter(flows.iter().map(|flow| (flow.frontend, flow.client))), 0)?;
    Ok(flows.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspicion_deletes_only_translated_flows_without_a_reply() {
        let suspects = Suspects::from_iter(["10.1.2.0/24".parse().unwrap()]);
        for (frontend, target, has_reply, expected) in [
            ("10.96.0.5:80", "10.1.2.7:8080", false, true),
            ("10.96.0.5:80", "10.1.2.7:8080", true, false),
            ("10.96.0.5:80", "10.1.3.7:8080", false, false),
            ("10.1.2.7:8080", "10.1.2.7:8080", false, false),
        ] {
            let [client, frontend, target] = ["10.1.1.2:4000", frontend, target].map(|text| text.parse().unwrap());
            let flow =
                Flow { is_tcp: true, client, frontend, target, source: client, mark: 0, has_reply, is_assured: false };
            assert_eq!(is_unanswered(&flow, &suspects), expected, "{flow:?}");
        }
    }

    #[test]
    fn restored_rules_delete_only_the_flows_that_are_still_opening() {
        let isolated = BTreeSet::from([IpAddr::from([10, 1, 1, 2])]);
        for (client, has_reply, is_assured, expected) in [
            ("10.1.1.2:4000", true, false, true),
            ("10.1.1.2:4000", true, true, false),
            ("10.1.1.3:4000", true, false, false),
            ("10.1.1.3:4000", false, false, true),
        ] {
            let [client, target] = [client, "10.96.0.5:80"].map(|text| text.parse().unwrap());
            let flow =
                Flow { is_tcp: true, client, frontend: target, target, source: client, mark: 0, has_reply, is_assured };
            assert_eq!(is_unchecked(&flow, &isolated), expected, "{flow:?}");
        }
    }

    #[test]
    fn only_a_pods_older_connection_to_another_host_is_reset() {
        let [own, peer] = [[192, 0, 2, 1], [192, 0, 2, 2]].map(IpAddr::from);
        let mut plan = Plan::default();
        plan.rules.own.push(own);
        plan.rules.peers.insert(peer);
        plan.config.inner_networks.push("10.1.0.0/16".parse().unwrap());
        for (client, source, target, mark, expected) in [
            ("10.1.1.2:4000", "192.0.2.1:40000", "192.0.2.2:80", 0, true),
            ("10.1.1.2:4000", "192.0.2.1:20000", "192.0.2.2:80", 0, false),
            ("10.1.1.2:4000", "192.0.2.1:40000", "192.0.2.2:6443", API_MARK, false),
            ("10.1.1.2:4000", "192.0.2.1:40000", "192.0.2.9:80", 0, false),
            ("192.0.2.1:4000", "192.0.2.1:4000", "192.0.2.2:22", 0, false),
            ("192.0.2.1:4000", "10.1.1.0:4000", "192.0.2.2:80", SERVICE_MARK, false),
            ("198.51.100.7:4000", "192.0.2.1:40000", "192.0.2.2:80", SERVICE_MARK, true),
            // A container of Docker on this host.
            ("172.17.0.2:4000", "192.0.2.1:40000", "192.0.2.2:22", 0, false),
        ] {
            let [client, source, target] = [client, source, target].map(|text| text.parse().unwrap());
            let flow = Flow {
                is_tcp: true,
                client,
                frontend: target,
                target,
                source,
                mark,
                has_reply: true,
                is_assured: true,
            };
            assert_eq!(predates_encryption(&flow, &plan), expected, "{flow:?}");
        }
    }

    #[test]
    fn challenges_stay_within_the_kernels_smallest_allowance() {
        assert_eq!(["1000\n", "2147483647\n", "1", ""].map(challenges_per_second), [500, 1_073_741_823, 1, 500]);
    }
}
