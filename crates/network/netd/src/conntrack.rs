//! Deletes tracked UDP flows that lead to the wrong place.
//!
//! A UDP flow has no end, so a steady sender would keep its first translation, or the lack of one, forever.

use netlink_packet_core::{NLM_F_DUMP, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload};
use netlink_packet_netfilter::conntrack::{ConntrackAttribute, ConntrackMessage, IPTuple, ProtoTuple, Protocol, Tuple};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily};
use netplan::{Changes, Frontend};
use socket2::{Domain, Socket, Type};
use std::collections::BTreeSet;
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

pub(crate) type Frontends = Changes<Frontend, BTreeSet<SocketAddr>>;

const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The kernel sends at most 32 KiB of a dump at a time.
const BUFFER_BYTES: usize = 64 << 10;

/// Whether a flow that a client sent to `frontend`, and that is delivered to `target`, must be deleted.
fn is_stale(changes: &Frontends, own: &BTreeSet<IpAddr>, frontend: SocketAddr, target: SocketAddr) -> bool {
    let (address, port) = (frontend.ip(), frontend.port());
    let on_any_address = || changes.get(&Frontend { address: None, port }).filter(|_| own.contains(&address));
    match changes.get(&Frontend { address: Some(address), port }).or_else(on_any_address).map(|change| &change.new) {
        Some(Some(targets)) => !targets.contains(&target),
        Some(None) => target != frontend,
        // The port 0 stands for all ports of an address.
        None => changes.get(&Frontend { address: Some(address), port: 0 }).is_some_and(|change| {
            change.new.as_ref().is_none_or(|targets| !targets.contains(&SocketAddr::new(target.ip(), 0)))
        }),
    }
}

/// The source and destination of a tuple, if it has this protocol.
pub(crate) fn ends(tuple: &[Tuple], wanted: Protocol) -> Option<(SocketAddr, SocketAddr)> {
    let (mut addresses, mut ports, mut is_wanted) = ([None; 2], [0; 2], false);
    for part in tuple {
        match part {
            Tuple::Ip(fields) => fields.iter().for_each(|field| match field {
                IPTuple::SourceAddress(address) => addresses[0] = Some(*address),
                IPTuple::DestinationAddress(address) => addresses[1] = Some(*address),
                _ => {}
            }),
            Tuple::Proto(fields) => fields.iter().for_each(|field| match field {
                ProtoTuple::Protocol(protocol) => is_wanted = *protocol == wanted,
                ProtoTuple::SourcePort(port) => ports[0] = *port,
                ProtoTuple::DestinationPort(port) => ports[1] = *port,
                _ => {}
            }),
            _ => {}
        }
    }
    is_wanted.then_some((SocketAddr::new(addresses[0]?, ports[0]), SocketAddr::new(addresses[1]?, ports[1])))
}

pub(crate) fn open() -> io::Result<Socket> {
    let socket =
        Socket::new(Domain::from(nix::libc::AF_NETLINK), Type::RAW, Some(nix::libc::NETLINK_NETFILTER.into()))?;
    socket.set_read_timeout(Some(READ_TIMEOUT))?;
    Ok(socket)
}

pub(crate) fn send(
    socket: &Socket,
    family: NetfilterProtoFamily,
    flags: u16,
    message: ConntrackMessage,
) -> io::Result<()> {
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST | flags;
    let payload = NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), message);
    let mut packet = NetlinkMessage::new(header, NetlinkPayload::from(payload));
    packet.finalize();
    let mut bytes = vec![0; packet.buffer_len()];
    packet.serialize(&mut bytes);
    socket.send(&bytes).map(drop)
}

/// Calls `visit` with the attributes of every tracked flow.
pub(crate) fn dump(mut socket: &Socket, mut visit: impl FnMut(Vec<ConntrackAttribute>)) -> io::Result<()> {
    send(socket, NetfilterProtoFamily::Unspec, NLM_F_DUMP, ConntrackMessage::Get(Vec::new()))?;
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let size = socket.read(&mut buffer)?;
        let mut rest = &buffer[..size];
        while let Some(length) = rest.first_chunk().map(|bytes| u32::from_ne_bytes(*bytes) as usize).filter(|n| *n > 0)
        {
            // A flow of a protocol that the library cannot parse is not a UDP flow.
            match NetlinkMessage::<NetfilterMessage>::deserialize(rest).map(|message| message.payload) {
                Ok(NetlinkPayload::Done(_)) => return Ok(()),
                Ok(NetlinkPayload::Error(error)) => return Err(error.to_io()),
                Ok(NetlinkPayload::InnerMessage(message)) => {
                    if let NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)) = message.inner {
                        visit(attributes);
                    }
                }
                _ => {}
            }
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

fn own_addresses() -> io::Result<BTreeSet<IpAddr>> {
    let address = |entry: nix::ifaddrs::InterfaceAddress| {
        let address = entry.address?;
        address.as_sockaddr_in().map(|v4| v4.ip().into()).or_else(|| address.as_sockaddr_in6().map(|v6| v6.ip().into()))
    };
    Ok(nix::ifaddrs::getifaddrs()?.filter_map(address).collect())
}

/// Deletes the flows to these frontends whose target is no longer valid, and those of the released addresses. Blocks.
pub(crate) fn delete_stale(changes: &Frontends, released: &BTreeSet<IpAddr>) -> io::Result<()> {
    let socket = open()?;
    let (own, mut stale) = (own_addresses()?, Vec::new());
    dump(&socket, |attributes| {
        let (mut original, mut reply) = (Vec::new(), Vec::new());
        for attribute in attributes {
            match attribute {
                ConntrackAttribute::CtaTupleOrig(tuple) => original = tuple,
                ConntrackAttribute::CtaTupleReply(tuple) => reply = tuple,
                _ => {}
            }
        }
        if let (Some((client, frontend)), Some((target, _))) =
            (ends(&original, Protocol::Udp), ends(&reply, Protocol::Udp))
            && (is_stale(changes, &own, frontend, target)
                || [client, target].iter().any(|end| released.contains(&end.ip())))
        {
            stale.push((frontend.is_ipv4(), original));
        }
    })?;
    // The only expected error is for a flow that has expired meanwhile, so no response is read.
    stale.into_iter().try_for_each(|(is_ipv4, tuple)| {
        let family = if is_ipv4 { NetfilterProtoFamily::IPv4 } else { NetfilterProtoFamily::IPv6 };
        send(&socket, family, 0, ConntrackMessage::Delete(vec![ConntrackAttribute::CtaTupleOrig(tuple)]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use netplan::Change;

    #[test]
    fn flows_to_removed_targets_and_untranslated_flows_are_stale() {
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let now = |targets: &[&str]| Change { old: None, new: Some(targets.iter().map(|one| address(one)).collect()) };
        let changes = Frontends::from([
            (Frontend { address: "10.96.0.5".parse().ok(), port: 53 }, now(&["10.1.0.2:53"])),
            (Frontend { address: "10.96.0.7".parse().ok(), port: 0 }, now(&["10.1.0.2:0"])),
            (Frontend { address: None, port: 30053 }, now(&["10.1.0.2:53"])),
            (Frontend { address: None, port: 7 }, Change { old: None, new: None }),
        ]);
        let own = ["192.0.2.1".parse().unwrap()].into();
        for (frontend, target, expected) in [
            ("10.96.0.5:53", "10.1.0.2:53", false),
            ("10.96.0.5:53", "10.1.0.9:53", true),
            ("10.96.0.7:99", "10.1.0.2:99", false),
            ("10.96.0.7:99", "10.1.0.9:99", true),
            ("10.96.0.6:53", "10.1.0.9:53", false),
            ("192.0.2.1:30053", "192.0.2.1:30053", true),
            ("192.0.2.2:30053", "192.0.2.2:30053", false),
            ("192.0.2.1:7", "10.1.0.9:7", true),
            ("192.0.2.1:7", "192.0.2.1:7", false),
        ] {
            assert_eq!(is_stale(&changes, &own, address(frontend), address(target)), expected, "{frontend} {target}");
        }
    }
}
