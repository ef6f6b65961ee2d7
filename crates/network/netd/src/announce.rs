//! Announces load balancer addresses on a link, and responds to ARP requests and neighbour solicitations for them.
//!
//! The address is not assigned to an interface: the rules translate it. So a worker that dies stops claiming it.

use crate::claims::{self, Claim, Rival};
use crate::neighbour::{self, Mac};
use crate::{Error, Task, apply_changes, failed};
use netplan::Changes;
use netplan::host::Link;
use nix::libc;
use socket2::{Domain, SockFilter, Socket, Type};
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{Instant, sleep_until};

/// The pauses between announcements. The last one repeats, which corrects caches after a partition heals.
const PAUSES_MS: [u64; 5] = [200, 500, 1_000, 2_000, 10_000];
/// The time for another host to object to a claim, and the shortest pause between the claims that requests cause.
const CLAIM_PAUSE: Duration = Duration::from_millis(200);
/// How often a host that has yielded checks whether it may announce again.
const YIELD_POLL: Duration = Duration::from_millis(50);
/// Longer than any ARP request or neighbour solicitation.
const FRAME_BYTES_MAX: usize = 512;

#[derive(Default)]
pub(crate) struct Announcers {
    /// The addresses to announce, each with its task once it runs.
    tasks: BTreeMap<IpAddr, Option<Task>>,
    /// The revision of the feed that has these addresses.
    revision: Arc<AtomicU64>,
    /// A link has changed since the last `start`.
    is_restarting: bool,
}

impl Announcers {
    /// Makes `start` announce every address again. Its link can be new, or lead to another switch port.
    pub(crate) fn restart(&mut self) {
        self.tasks.values_mut().for_each(|task| *task = None);
        self.is_restarting = true;
    }

    pub(crate) fn update(&mut self, changes: Changes<IpAddr, ()>, revision: u64) {
        apply_changes(&mut self.tasks, changes, |task, ()| task.flatten());
        self.revision.store(revision, Ordering::Relaxed);
    }

    /// Starts the announcers that are not running, and returns the failures.
    pub(crate) fn start(&mut self, links: &[Link]) -> Vec<Error> {
        let (mut problems, is_restarting) = (Vec::new(), std::mem::take(&mut self.is_restarting));
        for (address, task) in
            self.tasks.iter_mut().filter(|(_, task)| task.as_ref().is_none_or(|task| task.is_finished()))
        {
            // An address outside the node's networks is routed to the nodes by other means.
            let Some(link) = links.iter().find(|link| link.network.contains(address)) else { continue };
            match Responder::open(*address, &link.name, self.revision.clone()) {
                Ok(responder) => *task = Some(Task::spawn(responder.run(is_restarting))),
                Err(error) => problems.push(failed(format!("announce {address} on {}", link.name))(error)),
            }
        }
        problems
    }
}

struct Responder {
    socket: AsyncFd<Socket>,
    claims: AsyncFd<Socket>,
    revision: Arc<AtomicU64>,
    address: IpAddr,
    mac: Mac,
    /// Holds the membership of the multicast group that solicitations are sent to.
    _group: Option<UdpSocket>,
}

/// The response to an ARP request for `address` (RFC 826).
fn arp_reply(frame: &[u8], mac: Mac, address: Ipv4Addr) -> Option<Vec<u8>> {
    let request = frame.get(..42)?;
    // Ethernet, IPv4, address lengths 6 and 4, operation 1.
    let is_for_us = request[12..22] == [8, 6, 0, 1, 8, 0, 6, 4, 0, 1] && request[38..42] == address.octets();
    // An announcement has the same sender and target address, and needs no response.
    if !is_for_us || request[28..32] == address.octets() {
        return None;
    }
    let mut reply = neighbour::gratuitous_arp(mac, address);
    reply[..6].copy_from_slice(&request[22..28]);
    reply[21] = 2;
    reply[32..42].copy_from_slice(&request[22..32]);
    Some(reply)
}

fn packet_socket(ether_type: u16) -> io::Result<Socket> {
    Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(i32::from(ether_type.to_be()).into()))
}

fn listen(socket: Socket, link: &nix::sys::socket::LinkAddr) -> io::Result<AsyncFd<Socket>> {
    nix::sys::socket::bind(socket.as_raw_fd(), link)?;
    #[expect(unsafe_code, reason = "tokio has no safe way to watch a packet socket")]
    // SAFETY: a `Socket` owns its descriptor, which stays open and the same until the socket is dropped.
    unsafe { AsyncFd::register(socket) }.map_err(|error| error.into_parts().1)
}

/// A socket that the claims of other addresses do not wake.
fn claim_socket(address: IpAddr) -> io::Result<Socket> {
    let (socket, end) = (packet_socket(claims::ETHER_TYPE)?, claims::as_ipv6(address).to_bits() as u32);
    let (load, compare) = (SockFilter::new(0x20, 0, 0, claims::ADDRESS_END_AT), SockFilter::new(0x15, 0, 1, end));
    socket.attach_filter(&[load, compare, SockFilter::new(0x06, 0, 0, u32::MAX), SockFilter::new(0x06, 0, 0, 0)])?;
    Ok(socket)
}

async fn receive(socket: &AsyncFd<Socket>) -> io::Result<Vec<u8>> {
    let mut frame = [0; FRAME_BYTES_MAX];
    let size = socket.async_io(Interest::READABLE, |mut socket| socket.read(&mut frame)).await?;
    Ok(frame[..size].to_vec())
}

impl Responder {
    fn open(address: IpAddr, interface: &str, revision: Arc<AtomicU64>) -> io::Result<Responder> {
        let mut entries = nix::ifaddrs::getifaddrs()?.filter(|entry| entry.interface_name == interface);
        let link = entries.find_map(|entry| entry.address?.as_link_addr().copied());
        let (link, mac) = link
            .and_then(|link| Some((link, link.addr()?)))
            .ok_or_else(|| io::Error::other("not an Ethernet interface"))?;
        let ether_type = if address.is_ipv4() { libc::ETH_P_ARP } else { libc::ETH_P_IPV6 } as u16;
        let socket = packet_socket(ether_type)?;
        let mut group = None;
        if let IpAddr::V6(v6) = address {
            let filter = neighbour::solicitations_only(v6);
            socket
                .attach_filter(&Vec::from_iter(filter.iter().map(|op| SockFilter::new(op.code, op.jt, op.jf, op.k))))?;
            let member = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?;
            member.join_multicast_v6(&neighbour::solicited_node(v6), link.ifindex() as u32)?;
            group = Some(member);
        }
        let (socket, claims) = (listen(socket, &link)?, listen(claim_socket(address)?, &link)?);
        Ok(Responder { socket, claims, revision, address, mac, _group: group })
    }

    fn claim(&self) -> Claim {
        Claim { revision: self.revision.load(Ordering::Relaxed), mac: self.mac }
    }

    fn send_claim(&self) {
        self.claims.get_ref().send(&self.claim().frame(self.address)).ok();
    }

    fn send(&self, frame: &[u8]) {
        if let Err(error) = self.socket.get_ref().send(frame) {
            tracing::debug!(%error, address = %self.address, "cannot announce an address");
        }
    }

    fn announce(&self) {
        self.send_claim();
        self.send(&match self.address {
            IpAddr::V4(v4) => neighbour::gratuitous_arp(self.mac, v4),
            IpAddr::V6(v6) => neighbour::unsolicited_advertisement(self.mac, v6),
        });
    }

    fn response_to(&self, frame: &[u8]) -> Option<Vec<u8>> {
        match self.address {
            IpAddr::V4(v4) => arp_reply(frame, self.mac, v4),
            IpAddr::V6(v6) => neighbour::answer(frame, self.mac, v6),
        }
    }

    /// Returns when a socket fails, as it does when the interface goes down.
    async fn serve(&self, is_restarting: bool) -> io::Result<()> {
        let (mut rival, mut turn, mut claimed, mut due) = (Rival::default(), 0, Instant::now(), Instant::now());
        // After a boot or an outage of the link, the feed can name an address that has moved meanwhile.
        if self.claim().revision == 0 || is_restarting {
            self.send_claim();
            due += CLAIM_PAUSE;
        }
        loop {
            tokio::select! {
                () = sleep_until(due) => {
                    let now = Instant::now();
                    if rival.wins(self.claim(), now) {
                        (turn, due) = (0, now + YIELD_POLL);
                        continue;
                    }
                    self.announce();
                    (claimed, due) = (now, now + Duration::from_millis(PAUSES_MS[turn]));
                    turn = (turn + 1).min(PAUSES_MS.len() - 1);
                }
                frame = receive(&self.socket) => {
                    let (response, now) = (self.response_to(&frame?), Instant::now());
                    if let Some(response) = response && !rival.wins(self.claim(), now) {
                        self.send(&response);
                        // Another host may have responded too.
                        if now >= claimed + CLAIM_PAUSE {
                            self.send_claim();
                            claimed = now;
                        }
                    }
                }
                frame = receive(&self.claims) => {
                    let (Some(other), now) = (Claim::parse(&frame?, self.address), Instant::now()) else { continue };
                    let had_yielded = rival.wins(self.claim(), now);
                    if rival.observe(self.claim(), other, now) {
                        (turn, due) = (0, due.min(now.max(claimed + CLAIM_PAUSE / 2)));
                    } else if !had_yielded && rival.wins(self.claim(), now) {
                        tracing::info!(address = %self.address, "another node has a newer claim to an address; yielding");
                        due = now;
                    }
                }
            }
        }
    }

    async fn run(self, is_restarting: bool) {
        if !is_restarting {
            tracing::info!(address = %self.address, "announcing a load balancer address");
        }
        if let Err(error) = self.serve(is_restarting).await {
            tracing::debug!(%error, address = %self.address, "stopped announcing an address");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_for_the_address_gets_a_reply() {
        let (ours, theirs, address) = ([2, 0, 0, 0, 0, 1], [2, 0, 0, 0, 0, 2], Ipv4Addr::new(192, 0, 2, 7));
        let mut request = neighbour::gratuitous_arp(theirs, Ipv4Addr::new(192, 0, 2, 9));
        assert_eq!(arp_reply(&request, ours, address), None);
        request[41] = 7;
        let reply = arp_reply(&request, ours, address).unwrap();
        assert_eq!(reply[..12], [theirs, ours].concat());
        assert_eq!(reply[20..], [&[0, 2][..], &ours, &[192, 0, 2, 7], &theirs, &[192, 0, 2, 9]].concat());
        assert_eq!(arp_reply(&request[..41], ours, address), None);
        assert_eq!(arp_reply(&neighbour::gratuitous_arp(theirs, address), ours, address), None);
    }
}
