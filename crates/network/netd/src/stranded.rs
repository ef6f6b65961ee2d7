//! Frees the tracked connections that lead to a dead node, or that began while the rules were missing.

use crate::checksum;
use crate::conntrack::{dump, ends, open, send};
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::conntrack::{ConntrackAttribute, ConntrackMessage, Protocol, Status, Tuple};
use netplan::suspicion::Suspects;
use socket2::{Domain, Socket, Type};
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};

#[derive(Clone, Copy, Debug)]
struct Flow {
    is_tcp: bool,
    client: SocketAddr,
    /// The address that the client has connected to.
    frontend: SocketAddr,
    /// The address that it was translated to.
    target: SocketAddr,
    has_reply: bool,
    /// For TCP: the handshake is complete.
    is_assured: bool,
}

/// Returns a TCP or UDP flow with its original tuple.
fn parse(attributes: Vec<ConntrackAttribute>) -> Option<(Flow, Vec<Tuple>)> {
    let (mut original, mut reply, mut status) = (Vec::new(), Vec::new(), None);
    for attribute in attributes {
        match attribute {
            ConntrackAttribute::CtaTupleOrig(tuple) => original = tuple,
            ConntrackAttribute::CtaTupleReply(tuple) => reply = tuple,
            ConntrackAttribute::CtaStatus(bits) => status = Some(bits),
            _ => {}
        }
    }
    let protocol = if ends(&original, Protocol::Tcp).is_some() { Protocol::Tcp } else { Protocol::Udp };
    let ((client, frontend), (target, _)) = (ends(&original, protocol)?, ends(&reply, protocol)?);
    let (is_tcp, has_reply) = (protocol == Protocol::Tcp, status?.contains(Status::SeenReply));
    Some((
        Flow { is_tcp, client, frontend, target, has_reply, is_assured: status?.contains(Status::Assured) },
        original,
    ))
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

/// Ends the flows to these addresses, and resets the TCP connections among them, also idle ones. Blocks.
///
/// A reset needs the client's sequence number, so the client is made to send a segment. Without its entry, that reaches
/// another endpoint or the rule for evicted pods, and either responds with a reset.
pub(crate) fn reset(evicted: &BTreeSet<IpAddr>) -> io::Result<()> {
    let flows = delete(|flow| evicted.contains(&flow.target.ip()))?;
    for domain in [Domain::IPV4, Domain::IPV6] {
        let is_open = |flow: &&Flow| flow.is_tcp && flow.has_reply && Domain::for_address(flow.client) == domain;
        let mut open = flows.iter().filter(is_open).peekable();
        if open.peek().is_none() {
            continue;
        }
        let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(nix::libc::IPPROTO_RAW.into()))?;
        for flow in open {
            let Some(packet) = challenge(flow.frontend, flow.client) else { continue };
            // A client that misses it is reset when it next sends.
            socket.send_to(&packet, &SocketAddr::new(flow.client.ip(), 0).into()).ok();
        }
    }
    Ok(())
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
            let flow = Flow { is_tcp: true, client, frontend, target, has_reply, is_assured: false };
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
            let flow = Flow { is_tcp: true, client, frontend: target, target, has_reply, is_assured };
            assert_eq!(is_unchecked(&flow, &isolated), expected, "{flow:?}");
        }
    }
}
