//! Announces load balancer addresses on a link, and responds to ARP requests and neighbour solicitations for them.
//!
//! The address is not assigned to an interface: the rules translate it. So a worker that dies stops claiming it.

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
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// The pauses between announcements. The last one repeats, which corrects caches after a partition heals.
const PAUSES_MS: [u64; 5] = [200, 500, 1_000, 2_000, 10_000];
/// Longer than any ARP request or neighbour solicitation.
const FRAME_BYTES_MAX: usize = 512;

/// The addresses to announce, each with its task once it runs.
#[derive(Default)]
pub(crate) struct Announcers(BTreeMap<IpAddr, Option<Task>>);

impl Announcers {
    pub(crate) fn update(&mut self, changes: Changes<IpAddr, ()>) {
        apply_changes(&mut self.0, changes, |task, ()| task.flatten());
    }

    /// Starts the announcers that are not running, and returns the failures.
    pub(crate) fn start(&mut self, links: &[Link]) -> Vec<Error> {
        let mut problems = Vec::new();
        for (address, task) in self.0.iter_mut().filter(|(_, task)| task.as_ref().is_none_or(|task| task.is_finished()))
        {
            // An address outside the node's networks is routed to the nodes by other means.
            let Some(link) = links.iter().find(|link| link.network.contains(address)) else { continue };
            match Responder::open(*address, &link.name) {
                Ok(responder) => *task = Some(Task::spawn(responder.run())),
                Err(error) => problems.push(failed(format!("announce {address} on {}", link.name))(error)),
            }
        }
        problems
    }
}

struct Responder {
    socket: AsyncFd<Socket>,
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

impl Responder {
    fn open(address: IpAddr, interface: &str) -> io::Result<Responder> {
        let mut entries = nix::ifaddrs::getifaddrs()?.filter(|entry| entry.interface_name == interface);
        let link = entries.find_map(|entry| entry.address?.as_link_addr().copied());
        let (link, mac) = link
            .and_then(|link| Some((link, link.addr()?)))
            .ok_or_else(|| io::Error::other("not an Ethernet interface"))?;
        let ether_type = if address.is_ipv4() { libc::ETH_P_ARP } else { libc::ETH_P_IPV6 } as u16;
        let socket = Socket::new(Domain::PACKET, Type::RAW, Some(i32::from(ether_type.to_be()).into()))?;
        let mut group = None;
        if let IpAddr::V6(v6) = address {
            let filter = neighbour::solicitations_only(v6);
            socket
                .attach_filter(&Vec::from_iter(filter.iter().map(|op| SockFilter::new(op.code, op.jt, op.jf, op.k))))?;
            let member = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?;
            member.join_multicast_v6(&neighbour::solicited_node(v6), link.ifindex() as u32)?;
            group = Some(member);
        }
        nix::sys::socket::bind(socket.as_raw_fd(), &link)?;
        socket.set_nonblocking(true)?;
        #[expect(unsafe_code, reason = "tokio has no safe way to watch a packet socket")]
        // SAFETY: a `Socket` owns its descriptor, which stays open and the same until the socket is dropped.
        let socket = unsafe { AsyncFd::register(socket) }.map_err(|error| error.into_parts().1)?;
        Ok(Responder { socket, address, mac, _group: group })
    }

    fn send(&self, frame: &[u8]) {
        if let Err(error) = self.socket.get_ref().send(frame) {
            tracing::debug!(%error, address = %self.address, "cannot announce an address");
        }
    }

    async fn announce(&self) {
        let frame = match self.address {
            IpAddr::V4(v4) => neighbour::gratuitous_arp(self.mac, v4),
            IpAddr::V6(v6) => neighbour::unsolicited_advertisement(self.mac, v6),
        };
        for turn in 0.. {
            self.send(&frame);
            tokio::time::sleep(Duration::from_millis(PAUSES_MS[turn.min(PAUSES_MS.len() - 1)])).await;
        }
    }

    /// Returns when the socket fails, as it does when the interface goes down.
    async fn respond(&self) {
        let mut frame = [0; FRAME_BYTES_MAX];
        while let Ok(size) = self.socket.async_io(Interest::READABLE, |mut socket| socket.read(&mut frame)).await {
            let response = match self.address {
                IpAddr::V4(v4) => arp_reply(&frame[..size], self.mac, v4),
                IpAddr::V6(v6) => neighbour::answer(&frame[..size], self.mac, v6),
            };
            response.into_iter().for_each(|response| self.send(&response));
        }
    }

    async fn run(self) {
        tracing::info!(address = %self.address, "announcing a load balancer address");
        tokio::select! {
            () = self.announce() => {}
            () = self.respond() => {}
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
