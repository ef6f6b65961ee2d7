//! The tunnel's UDP port, in both IP families.
//!
//! Probes must use WireGuard's port, because that is the one to open in a NAT. When the kernel's WireGuard has bound it,
//! raw sockets send from it, and receive copies of the probes. See raw(7) and udp(7).

use crate::Batch;
use mesh::{PORT, datagram};
use nix::libc::{self, c_int};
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

/// Datagrams from one source.
pub(crate) struct Arrival {
    pub(crate) source: SocketAddr,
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

    pub(crate) fn send(&self, to: SocketAddr, batch: Batch) -> io::Result<()> {
        let socket = self.socket_for(to)?;
        if self.is_raw {
            return batch.messages().try_for_each(|message| {
                let header = [PORT, to.port(), (UDP_HEADER_BYTES + message.len()) as u16, 0].map(u16::to_be_bytes);
                let parts = [IoSlice::new(header.as_flattened()), IoSlice::new(message)];
                socket.send_to_vectored(&parts, &SocketAddr::new(to.ip(), 0).into()).map(drop)
            });
        }
        if batch.bytes.len() > batch.stride {
            let (stride, address) = (batch.stride as u16, SockaddrStorage::from(to));
            let (parts, segments) = ([IoSlice::new(batch.bytes)], [ControlMessage::UdpGsoSegments(&stride)]);
            // This fails if the datagrams need fragments, and on some devices.
            if sendmsg(socket.as_raw_fd(), &parts, &segments, MsgFlags::empty(), Some(&address)).is_ok() {
                return Ok(());
            }
        }
        batch.messages().try_for_each(|message| socket.send_to(message, &to.into()).map(drop))
    }

    pub(crate) fn send_unfragmented(&self, to: SocketAddr, datagram: &[u8]) -> io::Result<()> {
        allow_fragments(self.socket_for(to)?, to.ip(), false)?;
        let sent = self.send(to, Batch::single(datagram));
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
        let (mut parts, mut space) = ([IoSliceMut::new(buffer)], nix::cmsg_space!(c_int));
        let message = recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut parts, Some(&mut space), MsgFlags::empty())?;
        let source = message.address.as_ref().and_then(socket_address).ok_or(io::ErrorKind::InvalidData)?;
        let mut arrival = Arrival { source, range: 0..message.bytes, stride: message.bytes };
        if let Some(ControlMessageOwned::UdpGroSegments(stride)) = message.cmsgs()?.next() {
            arrival.stride = stride as usize;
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
