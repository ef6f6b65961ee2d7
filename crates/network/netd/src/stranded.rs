//! Frees the tracked connections that lead to a dead node.

use crate::conntrack::{dump, ends, open, send};
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::conntrack::{ConntrackAttribute, ConntrackMessage, Protocol, Status, Tuple};
use netplan::suspicion::Suspects;
use std::io;
use std::net::SocketAddr;

#[derive(Clone, Copy, Debug)]
struct Flow {
    /// The address that the client has connected to.
    frontend: SocketAddr,
    /// The address that it was translated to.
    target: SocketAddr,
    has_reply: bool,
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
    let ((_, frontend), (target, _)) = (ends(&original, protocol)?, ends(&reply, protocol)?);
    Some((Flow { frontend, target, has_reply: status?.contains(Status::SeenReply) }, original))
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
            let flow = Flow { frontend: frontend.parse().unwrap(), target: target.parse().unwrap(), has_reply };
            assert_eq!(is_unanswered(&flow, &suspects), expected, "{flow:?}");
        }
    }
}
