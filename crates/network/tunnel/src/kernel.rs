//! The back end for a kernel that has WireGuard.
//!
//! On a direct path, the kernel sends to the peer itself. Otherwise the peer's endpoint is a loopback address of this
//! process, which thereby notices the first packet to an idle peer, and passes packets to and from relays.

use crate::Batch;
use crate::keys::PrivateKey;
use crate::transport::Transport;
use base64::prelude::{BASE64_STANDARD, Engine};
use ipnet::IpNet;
use mesh::config::Config;
use mesh::frame::BATCH_MAX;
use mesh::paths::{Counters, Path};
use mesh::{DEVICE, PORT, PublicKey};
use nix::libc::{in_addr, in_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg, sendmsg, setsockopt, sockopt,
};
use nl_wireguard::{
    WireguardHandle, WireguardIpAddress, WireguardParsed, WireguardParsedPeerFlags, WireguardPeerParsed,
};
use socket2::{Domain, Socket, Type};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::AsRawFd;
use std::time::{Duration, UNIX_EPOCH};
use tokio::io::Interest;
use tokio::net::UdpSocket;

const FIRST_LOOPBACK: Ipv4Addr = Ipv4Addr::new(127, 98, 0, 1);
/// How often the kernel's endpoints and counters are read while a peer is active.
const INSPECT_EVERY: Duration = Duration::from_secs(1);
/// A peer's packet can change an endpoint at any time.
const INSPECT_IDLE_EVERY: Duration = Duration::from_secs(10);

struct Peer {
    loopback: SocketAddrV4,
    subnets: Vec<IpNet>,
    /// The kernel's, as far as known.
    endpoint: Option<SocketAddr>,
    sent_bytes: Option<u64>,
    /// Since the Unix epoch.
    last_handshake: Option<Duration>,
    needs_keepalive: bool,
}

impl Peer {
    fn new(loopback: SocketAddrV4, subnets: Vec<IpNet>) -> Peer {
        Peer { loopback, subnets, endpoint: None, sent_bytes: None, last_handshake: None, needs_keepalive: false }
    }

    /// The change that adds the peer to the kernel, or replaces its subnets.
    fn configuration(&mut self, key: PublicKey) -> WireguardPeerParsed {
        let allowed =
            |net: &IpNet| WireguardIpAddress { ip_addr: net.addr(), prefix_length: net.prefix_len(), flags: None };
        let mut change = change_of(key);
        change.allowed_ips = Some(self.subnets.iter().map(allowed).collect());
        change.flags = Some(vec![WireguardParsedPeerFlags::ReplaceAllowedIps]);
        change.endpoint = Some(*self.endpoint.get_or_insert(self.loopback.into()));
        change
    }
}

pub(crate) struct Kernel {
    netlink: WireguardHandle,
    proxy: UdpSocket,
    peers: BTreeMap<PublicKey, Peer>,
    by_loopback: BTreeMap<Ipv4Addr, PublicKey>,
    inspected: Duration,
}

fn change_of(key: PublicKey) -> WireguardPeerParsed {
    let mut change = WireguardPeerParsed::default();
    change.public_key = Some(key.to_string());
    change
}

impl Kernel {
    pub(crate) fn open() -> io::Result<Kernel> {
        let (connection, netlink, _) = nl_wireguard::new_connection()?;
        tokio::spawn(connection);
        let socket = Socket::new(Domain::IPV4, Type::DGRAM.nonblocking(), None)?;
        socket.bind_device(Some(b"lo"))?;
        socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)).into())?;
        setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
        crate::socket::enlarge_buffers(&socket)?;
        let proxy = UdpSocket::from_std(socket.into())?;
        Ok(Kernel { netlink, proxy, peers: BTreeMap::new(), by_loopback: BTreeMap::new(), inspected: Duration::ZERO })
    }

    async fn get(&mut self) -> io::Result<BTreeMap<PublicKey, WireguardPeerParsed>> {
        let device = self.netlink.get_by_name(DEVICE).await.map_err(|error| io::Error::other(error.msg))?;
        let with_key = |peer: WireguardPeerParsed| Some((peer.public_key.clone()?.try_into().ok()?, peer));
        Ok(device.peers.into_iter().flatten().filter_map(with_key).collect())
    }

    async fn set(&mut self, mut device: WireguardParsed, peers: Vec<WireguardPeerParsed>) -> io::Result<()> {
        (device.iface_name, device.peers) = (Some(DEVICE.into()), Some(peers));
        self.netlink.set(device).await.map_err(|error| io::Error::other(error.msg))
    }

    /// Unchanged peers keep their sessions, also those that an earlier process has configured.
    pub(crate) async fn configure(&mut self, key: &PrivateKey, config: &Config) -> io::Result<()> {
        let (present, wanted) = (self.get().await?, BTreeSet::from_iter(config.peers.iter().map(|peer| peer.key)));
        let removed = present.keys().filter(|key| !wanted.contains(key));
        let mut changes = Vec::from_iter(removed.map(|key| WireguardPeerParsed::remove(&key.to_string())));
        self.peers.retain(|key, _| wanted.contains(key) && present.contains_key(key));
        self.by_loopback.retain(|_, key| self.peers.contains_key(key));
        let (port, mut free) = (self.proxy.local_addr()?.port(), FIRST_LOOPBACK);
        for configured in &config.peers {
            while self.by_loopback.contains_key(&free) {
                free = Ipv4Addr::from_bits(free.to_bits() + 1);
            }
            let peer = self.peers.entry(configured.key).or_insert(Peer::new(SocketAddrV4::new(free, port), Vec::new()));
            self.by_loopback.insert(*peer.loopback.ip(), configured.key);
            if peer.subnets != configured.subnets {
                peer.subnets = configured.subnets.clone();
                changes.push(peer.configuration(configured.key));
            }
        }
        let mut device = WireguardParsed::default();
        (device.private_key, device.listen_port) = (Some(BASE64_STANDARD.encode(key.0)), Some(PORT));
        self.set(device, changes).await
    }

    pub(crate) fn handshake_age(&self, key: PublicKey) -> Option<Duration> {
        let at = self.peers.get(&key)?.last_handshake.filter(|at| !at.is_zero())?;
        Some(UNIX_EPOCH.elapsed().ok()?.saturating_sub(at))
    }

    pub(crate) async fn readable(&self) -> io::Result<()> {
        self.proxy.readable().await
    }

    /// Returns the size of a message, and its peer if the kernel's WireGuard has sent it.
    fn read_one(&self, buffer: &mut [u8]) -> io::Result<(usize, Option<PublicKey>)> {
        let (mut parts, mut space) = ([IoSliceMut::new(buffer)], nix::cmsg_space!(in_pktinfo));
        let message = recvmsg::<SockaddrIn>(self.proxy.as_raw_fd(), &mut parts, Some(&mut space), MsgFlags::empty())?;
        let key = match (message.cmsgs()?.next(), message.address.map(|source| source.port())) {
            (Some(ControlMessageOwned::Ipv4PacketInfo(info)), Some(PORT)) => {
                self.by_loopback.get(&info.ipi_addr.s_addr.to_ne_bytes().into()).copied()
            }
            _ => None,
        };
        Ok((message.bytes, key))
    }

    pub(crate) fn read(&mut self, buffer: &mut [u8], transport: &mut Transport) {
        for _ in 0..BATCH_MAX {
            match self.proxy.try_io(Interest::READABLE, || self.read_one(buffer)) {
                Ok((size, Some(key))) => {
                    self.peers.entry(key).and_modify(|peer| peer.endpoint = Some(peer.loopback.into()));
                    transport.send(key, Batch::single(&buffer[..size]));
                }
                Ok((_, None)) => transport.dropped.undeliverable += 1,
                Err(_) => return,
            }
        }
    }

    pub(crate) fn receive_relayed(&self, sender: PublicKey, message: &[u8], transport: &mut Transport) {
        let Some(peer) = self.peers.get(&sender) else { return };
        let source = in_addr { s_addr: u32::from_ne_bytes(peer.loopback.ip().octets()) };
        let info = in_pktinfo { ipi_ifindex: 0, ipi_spec_dst: source, ipi_addr: source };
        let (control, to) = ([ControlMessage::Ipv4PacketInfo(&info)], SockaddrIn::new(127, 0, 0, 1, PORT));
        let sent = sendmsg(self.proxy.as_raw_fd(), &[IoSlice::new(message)], &control, MsgFlags::empty(), Some(&to));
        transport.dropped.undeliverable += u64::from(sent.is_err());
    }

    async fn inspect(&mut self, transport: &mut Transport) -> io::Result<()> {
        self.inspected = transport.now;
        for (key, found) in self.get().await? {
            let Some(peer) = self.peers.get_mut(&key) else { continue };
            // Room for a keepalive of this process, and for one of the kernel.
            let without_traffic = peer.sent_bytes.map(|before| before + 2 * u64::from(mesh::WIREGUARD_BYTES));
            if without_traffic.is_some() && found.tx_bytes > without_traffic {
                transport.activate(key);
            }
            let counters = Counters { sent: found.tx_bytes.unwrap_or(0), received: found.rx_bytes.unwrap_or(0) };
            peer.needs_keepalive = transport.count(key, counters);
            (peer.endpoint, peer.sent_bytes, peer.last_handshake) =
                (found.endpoint, found.tx_bytes, found.last_handshake);
        }
        Ok(())
    }

    pub(crate) async fn tick(&mut self, transport: &mut Transport) -> io::Result<()> {
        if transport.now >= self.inspected + if transport.is_active() { INSPECT_EVERY } else { INSPECT_IDLE_EVERY } {
            self.inspect(transport).await?;
        }
        // The side that has lost its session starts the handshake.
        transport.restarted.clear();
        let (stalled, mut changes) = (std::mem::take(&mut transport.stalled), Vec::new());
        for (key, peer) in &mut self.peers {
            if stalled.contains(key) {
                // Only this makes the kernel forget the session, and the time of the peer's last handshake. It ignores
                // handshakes with an earlier time, as they come from a peer whose clock was set back.
                *peer = Peer::new(peer.loopback, std::mem::take(&mut peer.subnets));
                changes.extend([WireguardPeerParsed::remove(&key.to_string()), peer.configuration(*key)]);
            }
            let path = transport.chosen(*key).map(|chosen| chosen.path);
            let wanted = if let Some(Path::Direct(address)) = path { address } else { peer.loopback.into() };
            let needs_handshake = path.is_some() && peer.sent_bytes.unwrap_or(0) == 0;
            let needs_keepalive = std::mem::take(&mut peer.needs_keepalive) || needs_handshake;
            if needs_handshake {
                peer.sent_bytes = Some(1);
            }
            if peer.endpoint.replace(wanted) != Some(wanted) || needs_keepalive {
                let mut change = change_of(*key);
                change.endpoint = Some(wanted);
                if needs_keepalive {
                    // Turning the persistent keepalive on sends one at once, after a handshake if there is no session.
                    change.persistent_keepalive = Some(u16::MAX);
                    changes.push(change.clone());
                }
                change.persistent_keepalive = Some(0);
                changes.push(change);
            }
        }
        if changes.is_empty() { Ok(()) } else { self.set(WireguardParsed::default(), changes).await }
    }
}
