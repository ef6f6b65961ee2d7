//! ICMP echo requests that carry their time of sending, and the responses to them.

use crate::checksum;
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{IpAddr, SocketAddr};
use tokio::net::UdpSocket;

const REQUEST_V4: u8 = 8;
const REPLY_V4: u8 = 0;
const REQUEST_V6: u8 = 128;
const REPLY_V6: u8 = 129;
/// The header, the time and the tag.
pub(crate) const MESSAGE_BYTES: usize = 24;
/// Probes wait here while the kernel looks for a dead neighbour, and must leave room for the others.
const SEND_BUFFER_BYTES: usize = 4 << 20;

/// The source of a response, and the time at which its request was sent.
type Response = (IpAddr, u64);

/// Builds and checks the messages.
#[derive(Default)]
struct Codec {
    /// Keys the tags, so that a pod or a stranger cannot respond for another address.
    hasher: RandomState,
}

/// Raw sockets. tokio's `UdpSocket` only provides `sendto` and `recvfrom` for them.
pub(super) struct Echo {
    v4: UdpSocket,
    /// `None` on a host without IPv6.
    v6: Option<UdpSocket>,
    codec: Codec,
}

impl Codec {
    /// All probes have the same, so that those to one address share a conntrack entry.
    fn identifier(&self) -> u16 {
        self.hasher.hash_one(()) as u16
    }

    fn request(&self, to: IpAddr, now: u64) -> Vec<u8> {
        let ty = if to.is_ipv4() { REQUEST_V4 } else { REQUEST_V6 };
        let (identifier, tag) = (self.identifier().to_be_bytes(), self.hasher.hash_one((to, now)).to_be_bytes());
        let mut message = [&[ty, 0, 0, 0][..], &identifier, &[0, 0], &now.to_be_bytes(), &tag].concat();
        // The kernel computes the checksum of ICMPv6.
        if to.is_ipv4() {
            let sum = checksum::of(&[&message]);
            message[2..4].copy_from_slice(&sum.to_be_bytes());
        }
        message
    }

    /// An IPv4 packet starts with its IP header.
    fn response(&self, from: IpAddr, packet: &[u8]) -> Option<Response> {
        let message: &[u8; MESSAGE_BYTES] = packet.last_chunk()?;
        let (sent, tag) =
            (u64::from_be_bytes(*message[8..].first_chunk()?), u64::from_be_bytes(*message.last_chunk()?));
        // An ICMP error ends with the request that it rejects.
        let is_reply = message[0] == if from.is_ipv4() { REPLY_V4 } else { REPLY_V6 };
        (is_reply && tag == self.hasher.hash_one((from, sent))).then_some((from, sent))
    }
}

/// A socket that receives only the messages with this identifier.
fn open(domain: Domain, protocol: Protocol, identifier: u16) -> io::Result<UdpSocket> {
    let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(protocol))?;
    // Load the length of the IPv4 header, or 0, and then the identifier that follows it.
    let header = if domain == Domain::IPV4 { SockFilter::new(0xb1, 0, 0, 0) } else { SockFilter::new(0x01, 0, 0, 0) };
    let (load, compare) = (SockFilter::new(0x48, 0, 0, 4), SockFilter::new(0x15, 0, 1, identifier.into()));
    socket.attach_filter(&[header, load, compare, SockFilter::new(0x06, 0, 0, 128), SockFilter::new(0x06, 0, 0, 0)])?;
    nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::SndBufForce, &SEND_BUFFER_BYTES).ok();
    UdpSocket::from_std(socket.into())
}

impl Echo {
    pub(super) fn open() -> io::Result<Echo> {
        let codec = Codec::default();
        let v4 = open(Domain::IPV4, Protocol::ICMPV4, codec.identifier())?;
        Ok(Echo { v4, v6: open(Domain::IPV6, Protocol::ICMPV6, codec.identifier()).ok(), codec })
    }

    /// A probe that cannot be sent counts as missed.
    pub(super) fn send(&self, to: IpAddr, now: u64) {
        let Some(socket) = (if to.is_ipv4() { Some(&self.v4) } else { self.v6.as_ref() }) else { return };
        socket2::SockRef::from(socket).send_to(&self.codec.request(to, now), &SocketAddr::new(to, 0).into()).ok();
    }

    /// `None` if no message waits, and `Some(None)` for one that is no response.
    pub(super) fn try_receive(&self) -> Option<Option<Response>> {
        let mut packet = [0; 128];
        let (size, from) =
            [&self.v4].into_iter().chain(&self.v6).find_map(|one| one.try_recv_from(&mut packet).ok())?;
        Some(self.codec.response(from.ip(), &packet[..size]))
    }

    /// Waits until a message may have arrived.
    pub(super) async fn receive(&self) -> Option<Response> {
        let v6 = futures::future::OptionFuture::from(self.v6.as_ref().map(UdpSocket::readable));
        tokio::select! {
            _ = self.v4.readable() => {}
            Some(_) = v6 => {}
        }
        self.try_receive()?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_reply_of_the_probed_address_is_a_response() {
        let (codec, peer, other) = (Codec::default(), IpAddr::from([10, 0, 2, 1]), IpAddr::from([10, 0, 3, 1]));
        let request = codec.request(peer, 77);
        assert_eq!(checksum::of(&[&request]), 0);
        let reply = [&[0x45; 20][..], &[REPLY_V4], &request[1..]].concat();
        assert_eq!(codec.response(peer, &reply), Some((peer, 77)));
        assert_eq!((codec.response(other, &reply), codec.response(peer, &reply[..20])), (None, None));
        let rejection = [&[0x45; 20][..], &[3, 13, 0, 0, 0, 0, 0, 0], &[0x45; 20], &request].concat();
        assert_eq!(codec.response(peer, &rejection), None);
    }
}
