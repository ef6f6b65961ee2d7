//! The tunnel's UDP port, in both IP families.
//!
//! Probes must use WireGuard's port, because that is the one to open in a NAT. When the kernel's WireGuard has bound it,
//! raw sockets send from it, and receive copies of the probes. See raw(7) and udp(7).

use crate::Batch;
use mesh::{PORT, datagram};
use nix::errno::Errno;
use nix::libc::{self, c_int, in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::Range;
use std::os::fd::AsRawFd;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// About 10 ms at 3 Gbit/s.
const BUFFER_BYTES: c_int = 4 << 20;
const UDP_HEADER_BYTES: usize = 8;
const UDP_CHECKSUM_OFFSET: c_int = 6;

pub(crate) struct Port {
    v4: AsyncFd<Socket>,
    /// `None` on a host without IPv6.
    v6: Option<AsyncFd<Socket>>,
    is_raw: bool,
}

#[derive(Clone, Copy)]
pub(crate) struct Route {
    pub(crate) to: SocketAddr,
    /// With `None`, or if the host has lost this address, the kernel chooses.
    pub(crate) from: Option<IpAddr>,
}

/// Datagrams from one source.
pub(crate) struct Arrival {
    pub(crate) source: SocketAddr,
    /// The address of this host at which they arrived.
    pub(crate) local: Option<IpAddr>,
    /// In the caller's buffer.
    pub(crate) range: Range<usize>,
    pub(crate) stride: usize,
}

#[expect(unsafe_code, reason = "nix and socket2 have neither IPV6_CHECKSUM nor IP_MTU_DISCOVER")]
fn set_option(socket: &Socket, level: c_int, name: c_int, value: c_int) -> io::Result<()> {
    // SAFETY: the pointer and the length describe `value`, which outlives the call.
    let result = unsafe {
        libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const value).cast(), size_of::<c_int>() as u32)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Registers a socket or a device for reading only, because a wake-up after each write would cost throughput.
#[expect(deprecated, reason = "the replacement is unsafe only for a type that does not own its descriptor")]
pub(crate) fn watch<T: AsRawFd>(owner: T) -> io::Result<AsyncFd<T>> {
    AsyncFd::with_interest(owner, Interest::READABLE)
}

pub(crate) fn enlarge_buffers(socket: &Socket) -> io::Result<()> {
    // The first option fails in a user namespace.
    for (forced, plain) in [(libc::SO_RCVBUFFORCE, libc::SO_RCVBUF), (libc::SO_SNDBUFFORCE, libc::SO_SNDBUF)] {
        let set = |name| set_option(socket, libc::SOL_SOCKET, name, BUFFER_BYTES);
        set(forced).or_else(|_| set(plain))?;
    }
    Ok(())
}

fn allow_fragments(socket: &Socket, address: IpAddr, is_allowed: bool) -> io::Result<()> {
    if address.is_ipv6() {
        return set_option(socket, libc::IPPROTO_IPV6, libc::IPV6_DONTFRAG, c_int::from(!is_allowed));
    }
    let mode = if is_allowed { libc::IP_PMTUDISC_DONT } else { libc::IP_PMTUDISC_DO };
    set_option(socket, libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, mode)
}

/// Passes the datagrams to `PORT` that start with `MAGIC`. Only in IPv4 does a raw socket see the IP header.
fn probe_filter(is_ipv4: bool) -> [SockFilter; 7] {
    use libc::{BPF_B, BPF_H, BPF_IMM, BPF_IND, BPF_JEQ, BPF_JMP, BPF_LD, BPF_LDX, BPF_MSH, BPF_RET};
    let instruction = |code: u32, skip_if_false, operand| SockFilter::new(code as u16, 0, skip_if_false, operand);
    [
        instruction(BPF_LDX | if is_ipv4 { BPF_B | BPF_MSH } else { BPF_IMM }, 0, 0),
        instruction(BPF_LD | BPF_H | BPF_IND, 0, 2),
        instruction(BPF_JMP | BPF_JEQ, 3, PORT.into()),
        instruction(BPF_LD | BPF_B | BPF_IND, 0, UDP_HEADER_BYTES as u32),
        instruction(BPF_JMP | BPF_JEQ, 1, datagram::MAGIC.into()),
        instruction(BPF_RET, 0, u32::MAX),
        instruction(BPF_RET, 0, 0),
    ]
}

fn open(any: IpAddr, is_raw: bool) -> io::Result<AsyncFd<Socket>> {
    let address = SocketAddr::new(any, PORT);
    let ty = if is_raw { Type::RAW } else { Type::DGRAM };
    let socket = Socket::new(Domain::for_address(address), ty.nonblocking(), Some(Protocol::UDP))?;
    enlarge_buffers(&socket)?;
    allow_fragments(&socket, any, true)?;
    if any.is_ipv4() {
        set_option(&socket, libc::IPPROTO_IP, libc::IP_PKTINFO, 1)?;
    } else {
        set_option(&socket, libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO, 1)?;
    }
    if is_raw {
        socket.attach_filter(&probe_filter(any.is_ipv4()))?;
        if any.is_ipv6() {
            set_option(&socket, libc::IPPROTO_IPV6, libc::IPV6_CHECKSUM, UDP_CHECKSUM_OFFSET)?;
        }
    } else {
        if any.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        socket.bind(&address.into())?;
        if let Err(error) = set_option(&socket, libc::SOL_UDP, libc::UDP_GRO, 1) {
            tracing::debug!(%error, "the kernel does not combine received datagrams");
        }
    }
    watch(socket)
}

pub(crate) fn socket_address(address: &SockaddrStorage) -> Option<SocketAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| SocketAddr::from((v4.ip(), v4.port())));
    v4.or_else(|| address.as_sockaddr_in6().map(|v6| (v6.ip(), v6.port()).into()))
}

/// The source port and the start of the payload of what a raw socket has received.
fn skip_headers(packet: &[u8], is_ipv4: bool) -> Option<(u16, usize)> {
    let start = if is_ipv4 { usize::from(packet.first()? & 0xf) * 4 } else { 0 };
    let [high, low, ..] = *packet.get(start..)?.first_chunk::<UDP_HEADER_BYTES>()?;
    Some((u16::from_be_bytes([high, low]), start + UDP_HEADER_BYTES))
}

/// With `stride`, the kernel divides the bytes into datagrams of that size.
fn send_message(socket: &Socket, Route { to, from }: Route, parts: &[IoSlice], stride: Option<u16>) -> io::Result<()> {
    let send = |source: Option<ControlMessage>| {
        let segments = stride.as_ref().map(ControlMessage::UdpGsoSegments);
        let control = Vec::from_iter(segments.into_iter().chain(source));
        sendmsg(socket.as_raw_fd(), parts, &control, MsgFlags::empty(), Some(&SockaddrStorage::from(to))).map(drop)
    };
    let sent = match from {
        None => return Ok(send(None)?),
        Some(IpAddr::V4(from)) => {
            let from = in_addr { s_addr: u32::from_ne_bytes(from.octets()) };
            let info = in_pktinfo { ipi_ifindex: 0, ipi_spec_dst: from, ipi_addr: from };
            send(Some(ControlMessage::Ipv4PacketInfo(&info)))
        }
        Some(IpAddr::V6(from)) => {
            let info = in6_pktinfo { ipi6_addr: in6_addr { s6_addr: from.octets() }, ipi6_ifindex: 0 };
            send(Some(ControlMessage::Ipv6PacketInfo(&info)))
        }
    };
    // IPv4 and IPv6 report a source that the host lacks with these errors.
    let is_lost = matches!(sent, Err(Errno::ENETUNREACH | Errno::EINVAL));
    Ok(if is_lost { send(None) } else { sent }?)
}

impl Port {
    pub(crate) fn open(is_raw: bool) -> io::Result<Port> {
        let v6 = match open(Ipv6Addr::UNSPECIFIED.into(), is_raw) {
            Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => None,
            other => Some(other?),
        };
        Ok(Port { v4: open(Ipv4Addr::UNSPECIFIED.into(), is_raw)?, v6, is_raw })
    }

    fn socket_for(&self, to: SocketAddr) -> io::Result<&Socket> {
        let socket = if to.is_ipv4() { Some(&self.v4) } else { self.v6.as_ref() };
        Ok(socket.ok_or(io::ErrorKind::NetworkUnreachable)?.get_ref())
    }

    pub(crate) fn send(&self, route: Route, batch: Batch) -> io::Result<()> {
        let socket = self.socket_for(route.to)?;
        if self.is_raw {
            let raw = Route { to: SocketAddr::new(route.to.ip(), 0), ..route };
            return batch.messages().try_for_each(|message| {
                let length = (UDP_HEADER_BYTES + message.len()) as u16;
                let header = [PORT, route.to.port(), length, 0].map(u16::to_be_bytes);
                send_message(socket, raw, &[IoSlice::new(header.as_flattened()), IoSlice::new(message)], None)
            });
        }
        // This fails if the datagrams need fragments, and on some devices.
        if batch.bytes.len() > batch.stride
            && send_message(socket, route, &[IoSlice::new(batch.bytes)], Some(batch.stride as u16)).is_ok()
        {
            return Ok(());
        }
        batch.messages().try_for_each(|message| send_message(socket, route, &[IoSlice::new(message)], None))
    }

    pub(crate) fn send_unfragmented(&self, route: Route, datagram: &[u8]) -> io::Result<()> {
        let to = route.to;
        allow_fragments(self.socket_for(to)?, to.ip(), false)?;
        let sent = self.send(route, Batch::single(datagram));
        allow_fragments(self.socket_for(to)?, to.ip(), true).and(sent)
    }

    pub(crate) async fn receive(&self, buffer: &mut [u8]) -> io::Result<Arrival> {
        loop {
            let mut ready = tokio::select! {
                ready = self.v4.readable() => ready?,
                Some(ready) = async { Some(self.v6.as_ref()?.readable().await) } => ready?,
            };
            if let Ok(result) = ready.try_io(|socket| self.read(socket.get_ref(), buffer)) {
                return result;
            }
        }
    }

    fn read(&self, socket: &Socket, buffer: &mut [u8]) -> io::Result<Arrival> {
        let (mut parts, mut space) = ([IoSliceMut::new(buffer)], nix::cmsg_space!(c_int, in6_pktinfo));
        let message = recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut parts, Some(&mut space), MsgFlags::empty())?;
        let source = message.address.as_ref().and_then(socket_address).ok_or(io::ErrorKind::InvalidData)?;
        let mut arrival = Arrival { source, local: None, range: 0..message.bytes, stride: message.bytes };
        for control in message.cmsgs()? {
            match control {
                ControlMessageOwned::UdpGroSegments(stride) => arrival.stride = stride as usize,
                ControlMessageOwned::Ipv4PacketInfo(info) => {
                    arrival.local = Some(info.ipi_spec_dst.s_addr.to_ne_bytes().into());
                }
                ControlMessageOwned::Ipv6PacketInfo(info) => arrival.local = Some(info.ipi6_addr.s6_addr.into()),
                _ => {}
            }
        }
        if self.is_raw {
            let packet = &buffer[arrival.range.clone()];
            let (port, start) = skip_headers(packet, source.is_ipv4()).ok_or(io::ErrorKind::InvalidData)?;
            arrival.source.set_port(port);
            arrival.range.start = start;
        }
        Ok(arrival)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_datagram_has_the_given_source_unless_the_host_lacks_it() {
        let bind = || std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let (sender, receiver) = (Socket::from(bind()), bind());
        for (from, expected) in [([127, 0, 0, 2], "127.0.0.2"), ([192, 0, 2, 77], "127.0.0.1")] {
            let route = Route { to: receiver.local_addr().unwrap(), from: Some(from.into()) };
            send_message(&sender, route, &[IoSlice::new(b"x")], None).unwrap();
            assert_eq!(receiver.recv_from(&mut [0]).unwrap().1.ip().to_string(), expected);
        }
    }
}
