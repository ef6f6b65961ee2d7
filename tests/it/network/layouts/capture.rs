//! Watches every link of a layout for plain text, and the link of the worker `far` for WireGuard's datagrams.

use super::sites::client;
use super::traffic::MARKER;
use crate::network::probe::Client;
use generators::layouts::Topology;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, setsockopt, socket, sockopt};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

/// The ingress proxy adds the second on its way to a pod.
const SECRETS: [&str; 2] = [MARKER, "x-forwarded-for"];

#[derive(Default)]
pub(super) struct Capture {
    leaks: Mutex<BTreeSet<String>>,
    /// Of the data messages from and to `far` that are no keepalives.
    direct_bytes: AtomicUsize,
}

struct Packet<'a> {
    ends: [IpAddr; 2],
    protocol: u8,
    payload: &'a [u8],
}

fn parse(frame: &[u8]) -> Option<Packet<'_>> {
    let v4 = |at: usize| frame.get(at..)?.first_chunk::<4>().map(|bytes| IpAddr::from(*bytes));
    let v6 = |at: usize| frame.get(at..)?.first_chunk::<16>().map(|bytes| IpAddr::from(*bytes));
    match frame.get(12..14)? {
        [0x08, 0x00] => Some(Packet { ends: [v4(26)?, v4(30)?], protocol: frame[23], payload: &frame[34..] }),
        [0x86, 0xdd] => Some(Packet { ends: [v6(22)?, v6(38)?], protocol: frame[20], payload: &frame[54..] }),
        _ => None,
    }
}

fn is_pods(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => matches!(v4.octets(), [10, 224..=255, ..]),
        IpAddr::V6(v6) => matches!(v6.segments(), [0xfd00, 0x10, 0x224, ..]),
    }
}

impl Capture {
    pub(super) fn start(topology: &Topology) -> Arc<Capture> {
        let (capture, far) = (Arc::<Capture>::default(), topology.far());
        let routers = topology.networks.iter().map(|network| client(&network.router()));
        for namespace in routers.chain([Client::new("the Internet", None)]) {
            let mut watched = Vec::new();
            if namespace.name == far.network.router() {
                watched
                    .extend(topology.families().iter().flat_map(|is_ipv4| topology.interface_addresses(far, *is_ipv4)));
            }
            let open = || socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::EthAll);
            let (socket, capture) = (namespace.enter(open).unwrap(), capture.clone());
            setsockopt(&socket, sockopt::RcvBufForce, &(256 << 20)).unwrap();
            std::thread::spawn(move || {
                let mut frame = vec![0; 1 << 17];
                while let Ok(size) = recv(socket.as_raw_fd(), &mut frame, MsgFlags::empty()) {
                    capture.inspect(&namespace.name, &watched, &frame[..size]);
                }
            });
        }
        capture
    }

    fn inspect(&self, place: &str, watched: &[IpAddr], frame: &[u8]) {
        let Some(Packet { ends, protocol, payload }) = parse(frame) else { return };
        let is_data = protocol == 17 && payload.len() > 100 && payload[8..12] == [4, 0, 0, 0];
        if is_data && ends.iter().any(|end| watched.contains(end)) {
            self.direct_bytes.fetch_add(payload.len(), Ordering::Relaxed);
        }
        let text = String::from_utf8_lossy(payload);
        if SECRETS.iter().any(|secret| text.contains(secret)) || ends.into_iter().any(is_pods) {
            self.leaks.lock().unwrap().insert(format!("at {place}: {} -> {}, protocol {protocol}", ends[0], ends[1]));
        }
    }

    pub(super) fn direct_bytes(&self) -> usize {
        self.direct_bytes.load(Ordering::Relaxed)
    }

    #[track_caller]
    pub(super) fn assert_no_plain_text(&self, when: &str) {
        let leaks = self.leaks.lock().unwrap().clone();
        assert!(leaks.is_empty(), "plain text {when}: {leaks:#?}");
    }
}
