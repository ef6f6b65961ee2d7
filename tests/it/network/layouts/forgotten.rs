//! Servers on a host that send after the host has forgotten their pods' connections.

use super::checks::REQUEST_MAX;
use super::sites::{Sites, client, output};
use super::traffic::{Flow, MARKER, Target};
use generators::layouts::{Addresses, Link};
use std::io::{Read, Write};
use std::net::{Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

const TIMEOUTS: [(&str, u32); 2] = [("tcp_timeout_established", 432_000), ("udp_timeout", 30)];

/// The connections that `open` makes are in no conntrack entry of `far` when this returns.
fn forgotten_at_far<T>(sites: &Sites, open: impl FnOnce() -> T) -> T {
    let set = |timeouts: [(&str, u32); 2]| {
        let settings = timeouts.map(|(name, seconds)| format!("net.netfilter.nf_conntrack_{name}={seconds}"));
        output(sites.on("far", "sysctl").args(settings)).unwrap();
    };
    set(TIMEOUTS.map(|(name, _)| (name, 1)));
    let opened = open();
    // The entries of the connection tracker expire.
    std::thread::sleep(Duration::from_millis(1_500));
    set(TIMEOUTS);
    opened
}

/// Returns the client's socket, the server's, and the client as the server sees it.
fn send_datagram(flow: &Flow) -> (UdpSocket, UdpSocket, SocketAddr) {
    let bind = || UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).unwrap();
    let (pod, server) = (flow.from.enter(bind), client("far").enter(bind));
    [&pod, &server].iter().for_each(|socket| socket.set_read_timeout(Some(REQUEST_MAX)).unwrap());
    pod.send_to(b"?", (flow.to.ip(), server.local_addr().unwrap().port())).unwrap();
    let (_, seen) = server.recv_from(&mut [0]).unwrap();
    (pod, server, seen)
}

/// The caller's capture must not show the markers.
pub(super) fn send_late(sites: &Sites, flows: &[Flow]) {
    let topology = &sites.topology;
    if topology.layout.link == Link::Loss {
        return;
    }
    let flows = Vec::from_iter(flows.iter().filter(|flow| flow.hosts == ["near", "far"] && flow.target != Target::Pod));
    let (held, datagrams) = forgotten_at_far(sites, || {
        let to_nodes = flows.iter().filter(|flow| flow.target == Target::Node);
        let held = Vec::from_iter(flows.iter().map(|flow| flow.hold(REQUEST_MAX)));
        (held, Vec::from_iter(to_nodes.map(|flow| send_datagram(flow))))
    });
    // Otherwise the server's host translates the connection, or can choose another source, so it ends with its entry.
    let survives = |seen: SocketAddr| {
        let seen = seen.ip().to_canonical();
        topology.layout.addresses == Addresses::One
            && topology.workers().any(|host| topology.address(host, seen.is_ipv4()) == seen)
    };
    for (pod, server, seen) in datagrams {
        server.send_to(MARKER.as_bytes(), seen).unwrap();
        if survives(seen) {
            pod.recv(&mut [0; MARKER.len()]).unwrap_or_else(|error| panic!("a late reply to {seen}: {error}"));
        }
    }
    for mut held in held {
        let seen = held.server.peer_addr().unwrap();
        held.server.write_all(MARKER.as_bytes()).unwrap();
        if survives(seen) {
            let received = held.client.read_exact(&mut [0; MARKER.len()]);
            received.unwrap_or_else(|error| panic!("a late message to {seen}: {error}"));
        }
    }
}
