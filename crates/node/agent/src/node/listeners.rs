//! The ports on which programs of the host listen at the node's addresses. A LoadBalancer Service must not take them.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::net::IpAddr;

const PORTS_MAX: usize = 200;
/// From here on, a UDP socket is most likely a client's.
const FIRST_EPHEMERAL: u16 = 32_768;
const TCP_LISTENING: &str = "0A";
const UDP_UNCONNECTED: &str = "07";

/// The local address and the state in a line of /proc/net/tcp or its like. The address is in words of the host's byte order.
fn parse(line: &str) -> Option<(IpAddr, u16, &str)> {
    let mut fields = line.split_whitespace();
    let ((address, port), state) = (fields.nth(1)?.split_once(':')?, fields.nth(1)?);
    let word = |at: usize| u32::from_str_radix(address.get(at..at + 8)?, 16).ok().map(u32::to_ne_bytes);
    let bytes = Vec::from_iter((0..address.len()).step_by(8).filter_map(word).flatten());
    let v4 = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
    let address = v4.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok()?;
    Some((address.to_canonical(), u16::from_str_radix(port, 16).ok()?, state))
}

fn ports(lines: impl Iterator<Item = String>, protocol: &str, own: &[IpAddr]) -> Vec<u16> {
    let mut found = Vec::new();
    for line in lines.skip(1) {
        let Some((address, port, state)) = parse(&line) else { continue };
        let is_server =
            if protocol == "TCP" { state == TCP_LISTENING } else { state == UDP_UNCONNECTED && port < FIRST_EPHEMERAL };
        // The listening sockets come first, and the rest can be very many.
        if protocol == "TCP" && !is_server {
            break;
        }
        found.extend((is_server && (address.is_unspecified() || own.contains(&address))).then_some(port));
    }
    found
}

/// Such as `53/UDP`, without the ports of the ingress proxy. Blocks briefly.
pub(crate) fn read(own: &[IpAddr], of_proxy: &[u16]) -> Vec<String> {
    let mut all = BTreeSet::new();
    for (file, protocol) in [("tcp", "TCP"), ("tcp6", "TCP"), ("udp", "UDP"), ("udp6", "UDP")] {
        // A host without IPv6 lacks two of the files.
        let Ok(file) = std::fs::File::open(format!("/proc/thread-self/net/{file}")) else { continue };
        let found = ports(BufReader::new(file).lines().map_while(Result::ok), protocol, own);
        all.extend(found.into_iter().filter(|port| !of_proxy.contains(port)).map(|port| (port, protocol)));
    }
    all.iter().take(PORTS_MAX).map(|(port, protocol)| format!("{port}/{protocol}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_at_one_of_the_nodes_addresses_is_listed() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, port) = (server.local_addr().unwrap().ip(), server.local_addr().unwrap().port());
        let is_listed = |own: &[IpAddr], of_proxy: &[u16]| read(own, of_proxy).contains(&format!("{port}/TCP"));
        assert!(is_listed(&[address], &[]) && !is_listed(&[], &[]) && !is_listed(&[address], &[port]));
    }
}
