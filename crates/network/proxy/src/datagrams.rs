//! Relays the datagrams of UDPRoutes. Each client has a socket to one endpoint until it has been silent for a while.

use super::send::{self, Preference};
use super::{Shared, filters};
use crate::listeners::sockets;
use crate::listeners::{self, Task};
use nix::libc::in6_pktinfo;
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
};
use socket2::{Domain, Socket, Type};
use std::collections::HashMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// For one port. A new client replaces the one that has been silent longest.
const FLOWS_MAX: usize = 1_024;
const IDLE_MAX: Duration = Duration::from_secs(60);
const DATAGRAM_BYTES_MAX: usize = 65_536;

/// A client, and the address that it sent to. A response must come from that address.
#[derive(Clone, Copy)]
struct Peer {
    address: SockaddrStorage,
    destination: Option<in6_pktinfo>,
}

struct Flow {
    backend: Arc<UdpSocket>,
    target: SocketAddr,
    last_used: Instant,
    _responses: Task,
    _slot: fairness::Slot<compact_str::CompactString>,
}

fn bind(port: u16) -> io::Result<Socket> {
    if let Some(socket) = sockets::take(Type::DGRAM, |own| own.port() == port && own.ip().is_unspecified()) {
        return Ok(socket);
    }
    let Ok(socket) = Socket::new(Domain::IPV6, Type::DGRAM.nonblocking(), None) else {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM.nonblocking(), None)?;
        return socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)).into()).map(|()| socket);
    };
    socket.set_only_v6(false)?;
    setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
    socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)).into()).map(|()| socket)
}

fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, Peer)> {
    let (mut space, mut buffers) = (nix::cmsg_space!(in6_pktinfo), [IoSliceMut::new(buffer)]);
    let message = recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut buffers, Some(&mut space), MsgFlags::empty())?;
    let destination = message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(in6_pktinfo { ipi6_ifindex: 0, ..info }),
        _ => None,
    });
    Ok((message.bytes, Peer { address: message.address.ok_or(io::ErrorKind::InvalidData)?, destination }))
}

async fn relay_responses(backend: Arc<UdpSocket>, listener: Arc<UdpSocket>, peer: Peer) {
    while backend.readable().await.is_ok() {
        let mut buffer = Vec::with_capacity(DATAGRAM_BYTES_MAX);
        if backend.try_recv_buf(&mut buffer).is_ok() {
            let source = peer.destination.as_ref().map(ControlMessage::Ipv6PacketInfo);
            // A datagram that does not fit into the socket's buffer is dropped.
            sendmsg(
                listener.as_raw_fd(),
                &[IoSlice::new(&buffer)],
                source.as_slice(),
                MsgFlags::empty(),
                Some(&peer.address),
            )
            .ok();
        }
    }
}

fn open(port: u16, peer: Peer, listener: &Arc<UdpSocket>, shared: &Shared) -> Option<Flow> {
    let entry = shared.routes.read().find_udp_rule(port)?.clone();
    let (upstream, _slot) = (entry.backend(filters::draw())?, shared.shares.flows.try_take(entry.route.1.0.clone())?);
    let target = send::first(&upstream.targets, Preference::LeastLoad, shared)?.0;
    let socket = crate::dial::socket(target, Type::DGRAM).ok()?;
    socket.connect(&target.into()).ok()?;
    let backend = Arc::new(UdpSocket::from_std(socket.into()).ok()?);
    let responses =
        Task::spawn(listeners::boundary::contained(relay_responses(backend.clone(), listener.clone(), peer)));
    Some(Flow { backend, target, last_used: Instant::now(), _responses: responses, _slot })
}

fn is_routed(port: u16, target: SocketAddr, shared: &Shared) -> bool {
    let routes = shared.routes.read();
    let mut upstreams =
        routes.find_udp_rule(port).into_iter().flat_map(|entry| entry.shares.iter()).flat_map(|share| &share.upstream);
    upstreams.any(|upstream| upstream.targets.contains(&target))
}

pub(super) fn listen(port: u16, shared: Arc<Shared>) -> io::Result<Task> {
    let listener = Arc::new(UdpSocket::from_std(bind(port)?.into())?);
    let offer = sockets::offer(&*listener)?;
    Ok(Task::spawn(async move {
        let (_offer, mut flows, mut buffer) =
            (offer, HashMap::<SockaddrStorage, Flow>::new(), vec![0; DATAGRAM_BYTES_MAX]);
        let mut sweeps = tokio::time::interval(IDLE_MAX / 4);
        loop {
            let received = tokio::select! {
                received = listener.async_io(Interest::READABLE, || receive(&listener, &mut buffer)) => received,
                _ = sweeps.tick() => {
                    flows.retain(|_, flow| flow.last_used.elapsed() < IDLE_MAX);
                    continue;
                }
            };
            let Ok((size, peer)) = received else { continue };
            let known = flows.remove(&peer.address).filter(|flow| is_routed(port, flow.target, &shared));
            let opened =
                || stdx::contain::run(stdx::contain::Unit::Connection, || open(port, peer, &listener, &shared));
            let Some(mut flow) = known.or_else(|| opened().ok()?) else { continue };
            socket2::SockRef::from(&*flow.backend).send(&buffer[..size]).ok();
            flow.last_used = Instant::now();
            if flows.len() >= FLOWS_MAX {
                let oldest = flows.iter().min_by_key(|(_, flow)| flow.last_used).map(|(address, _)| *address);
                flows.retain(|address, _| Some(*address) != oldest);
            }
            flows.insert(peer.address, flow);
        }
    }))
}
