//! The ports on which programs of the host listen at the node's addresses. A LoadBalancer Service must not take them.

use host_os::sockets::{listening_tcp, unconnected_udp};
use std::collections::BTreeSet;
use std::net::IpAddr;

const PORTS_MAX: usize = 200;
/// From here on, a UDP socket is most likely a client's.
const FIRST_EPHEMERAL: u16 = 32_768;

/// Such as `53/UDP`, without the ports of the ingress proxy. Blocks briefly.
pub(crate) fn read(own: &[IpAddr], of_proxy: &[u16]) -> Vec<String> {
    let tcp = listening_tcp().into_iter().map(|socket| (socket, "TCP"));
    let udp = unconnected_udp().into_iter().filter(|socket| socket.port() < FIRST_EPHEMERAL);
    let mut all = BTreeSet::new();
    for (socket, protocol) in tcp.chain(udp.map(|socket| (socket, "UDP"))) {
        let is_at_node = socket.ip().is_unspecified() || own.contains(&socket.ip());
        if is_at_node && !of_proxy.contains(&socket.port()) {
            all.insert((socket.port(), protocol));
        }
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
