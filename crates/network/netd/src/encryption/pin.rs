//! Lets masqueraded TCP connections survive the move of their route into the tunnel.
//!
//! The kernel deletes such a connection's entry when its outgoing device changes (`nf_nat_oif_changed`). An entry that
//! netlink creates with the same translation has no device.

use crate::command::run;
use crate::conntrack::{dump, ends, open, send};
use crate::{Error, failed};
use mesh::subnets::Subnets;
use netlink_packet_core::{
    DefaultNla, Emitable, NLA_F_NESTED, NLM_F_ACK, NLM_F_CREATE, NLM_F_EXCL, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute, ConntrackMessage, IPTuple, ProtoInfo, ProtoInfoTCP, ProtoTuple, Protocol, Status, TCPFlags,
    Tuple,
};
use netlink_packet_netfilter::{NetfilterMessage, NetfilterProtoFamily};
use netplan::encryption::{PINNED_MARK, Rules};
use socket2::Socket;
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};

// From linux/netfilter/nfnetlink_conntrack.h and nf_conntrack_tcp.h.
const CTA_NAT_SRC: u16 = 6;
const CTA_NAT_DST: u16 = 13;
const CTA_NAT_V4_MINIP: u16 = 1;
const CTA_NAT_PROTO: u16 = 3;
const CTA_NAT_V6_MINIP: u16 = 4;
const CTA_PROTONAT_PORT_MIN: u16 = 1;
const TCP_ESTABLISHED: u8 = 3;
const TCP_TIME_WAIT: u8 = 7;
const TCP_BE_LIBERAL: u8 = 0x08;

const RELEASE: &str = "add table inet balsa_hold\ndelete table inet balsa_hold\n";
/// A segment that arrives between the deletion and the creation of its entry must not reset the connection.
const HOLD: &str = "table inet balsa_hold {
    chain hold { tcp flags & ack != 0 ct state new,invalid drop; }
    chain prerouting { type filter hook prerouting priority -150; jump hold; }
    chain output { type filter hook output priority -150; jump hold; }
}\n";

#[derive(Default)]
struct Entry {
    original: Vec<Tuple>,
    reply: Vec<Tuple>,
    status: Option<Status>,
    state: u8,
    timeout: u32,
    mark: u32,
}

struct Replacement {
    family: NetfilterProtoFamily,
    delete: ConntrackMessage,
    create: ConntrackMessage,
}

fn nested(kind: u16, attributes: &[DefaultNla]) -> DefaultNla {
    let mut bytes = vec![0; attributes.buffer_len()];
    attributes.emit(&mut bytes);
    DefaultNla::new(kind | NLA_F_NESTED, bytes)
}

fn translation(kind: u16, to: SocketAddr) -> ConntrackAttribute {
    let address = match to.ip() {
        IpAddr::V4(v4) => DefaultNla::new(CTA_NAT_V4_MINIP, v4.octets().into()),
        IpAddr::V6(v6) => DefaultNla::new(CTA_NAT_V6_MINIP, v6.octets().into()),
    };
    let port = nested(CTA_NAT_PROTO, &[DefaultNla::new(CTA_PROTONAT_PORT_MIN, to.port().to_be_bytes().into())]);
    ConntrackAttribute::Other(nested(kind, &[address, port]))
}

fn tuple(from: SocketAddr, to: SocketAddr) -> Vec<Tuple> {
    let ports = vec![
        ProtoTuple::Protocol(Protocol::Tcp),
        ProtoTuple::SourcePort(from.port()),
        ProtoTuple::DestinationPort(to.port()),
    ];
    vec![Tuple::Ip(vec![IPTuple::SourceAddress(from.ip()), IPTuple::DestinationAddress(to.ip())]), Tuple::Proto(ports)]
}

impl Entry {
    fn parse(attributes: Vec<ConntrackAttribute>) -> Entry {
        let mut entry = Entry::default();
        for attribute in attributes {
            match attribute {
                ConntrackAttribute::CtaTupleOrig(tuple) => entry.original = tuple,
                ConntrackAttribute::CtaTupleReply(tuple) => entry.reply = tuple,
                ConntrackAttribute::CtaStatus(status) => entry.status = Some(status),
                ConntrackAttribute::CtaTimeout(seconds) => entry.timeout = seconds,
                ConntrackAttribute::CtaMark(mark) => entry.mark = mark,
                ConntrackAttribute::CtaProtoInfo(info) => {
                    if let [ProtoInfo::TCP(fields)] = &info[..]
                        && let Some(ProtoInfoTCP::State(state)) = fields.first()
                    {
                        entry.state = *state;
                    }
                }
                _ => {}
            }
        }
        entry
    }

    fn replacement(self, moving: &Subnets<()>) -> Option<Replacement> {
        let ((client, frontend), (server, source)) =
            (ends(&self.original, Protocol::Tcp)?, ends(&self.reply, Protocol::Tcp)?);
        moving.owner(server.ip())?;
        if source == client || self.mark & PINNED_MARK != 0 || self.state >= TCP_TIME_WAIT {
            return None;
        }
        // The new entry does not know the windows, and a handshake may have completed since the dump.
        let liberal = TCPFlags::parse(&[TCP_BE_LIBERAL; 2]).ok()?;
        let state = ProtoInfoTCP::State(self.state.max(TCP_ESTABLISHED));
        let tcp = vec![state, ProtoInfoTCP::OriginalFlags(liberal.clone()), ProtoInfoTCP::ReplyFlags(liberal)];
        let original = ConntrackAttribute::CtaTupleOrig(self.original);
        Some(Replacement {
            family: if client.is_ipv4() { NetfilterProtoFamily::IPv4 } else { NetfilterProtoFamily::IPv6 },
            delete: ConntrackMessage::Delete(vec![original.clone()]),
            create: ConntrackMessage::New(vec![
                original,
                ConntrackAttribute::CtaTupleReply(tuple(frontend, client)),
                ConntrackAttribute::CtaStatus(self.status?),
                ConntrackAttribute::CtaTimeout(self.timeout),
                ConntrackAttribute::CtaMark(self.mark | PINNED_MARK),
                ConntrackAttribute::CtaProtoInfo(vec![ProtoInfo::TCP(tcp)]),
                translation(CTA_NAT_DST, server),
                translation(CTA_NAT_SRC, source),
            ]),
        })
    }
}

fn request(mut socket: &Socket, family: NetfilterProtoFamily, flags: u16, message: ConntrackMessage) -> io::Result<()> {
    send(socket, family, NLM_F_ACK | flags, message)?;
    let mut response = [0; 1_024];
    let size = socket.read(&mut response)?;
    match NetlinkMessage::<NetfilterMessage>::deserialize(&response[..size]).map_err(io::Error::other)?.payload {
        NetlinkPayload::Error(error) if error.code.is_some() => Err(error.to_io()),
        _ => Ok(()),
    }
}

fn replace_entries(moving: &Subnets<()>) -> io::Result<()> {
    let (socket, mut replacements) = (open()?, Vec::new());
    dump(&socket, |attributes| replacements.extend(Entry::parse(attributes).replacement(moving)))?;
    for Replacement { family, delete, create } in replacements {
        match request(&socket, family, 0, delete) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            deleted => deleted.and_then(|()| request(&socket, family, NLM_F_CREATE | NLM_F_EXCL, create))?,
        }
    }
    Ok(())
}

/// The rules must be in effect, so that no new connection is masqueraded.
pub(super) async fn connections(rules: &Rules) -> Result<(), Error> {
    let mut moving = Subnets::default();
    for subnet in rules.sources.keys() {
        moving.insert(*subnet, ());
    }
    run("nft", &["-f", "-"], &format!("{RELEASE}{HOLD}")).await?;
    let replaced = tokio::task::spawn_blocking(move || replace_entries(&moving)).await;
    run("nft", &["-f", "-"], RELEASE).await?;
    replaced.map_err(io::Error::other).flatten().map_err(failed("prepare open connections for encryption"))
}
