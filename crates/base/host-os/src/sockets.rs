//! Lists the servers of this thread's network namespace.

use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};

const TCP_LISTENING: &str = "0A";
const UDP_UNCONNECTED: &str = "07";

/// The local address and the state in a line of /proc/net/tcp or its like. The address is in words of the host's byte order.
fn parse(line: &str) -> Option<(SocketAddr, String)> {
    let mut fields = line.split_whitespace();
    let (address, port) = fields.nth(1)?.split_once(':')?;
    let state = fields.nth(1)?;
    let word = |at: usize| u32::from_str_radix(address.get(at..at + 8)?, 16).ok().map(u32::to_ne_bytes);
    let bytes = Vec::from_iter((0..address.len()).step_by(8).filter_map(word).flatten());
    let v4 = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
    let address = v4.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok()?;
    Some((SocketAddr::new(address.to_canonical(), u16::from_str_radix(port, 16).ok()?), state.into()))
}

/// Reads only as far as the caller iterates, which `procfs` cannot. A host without IPv6 lacks the tables of that family.
fn table(name: &str) -> impl Iterator<Item = (SocketAddr, String)> {
    let file = std::fs::File::open(format!("/proc/thread-self/net/{name}"));
    let lines = file.into_iter().flat_map(|file| BufReader::new(file).lines().map_while(Result::ok));
    lines.skip(1).filter_map(|line| parse(&line))
}

/// The addresses of the listening TCP sockets. This blocks briefly.
pub fn listening_tcp() -> Vec<SocketAddr> {
    // The listening sockets come first, and the rest can be very many.
    let listening = |name| table(name).take_while(|(_, state)| state == TCP_LISTENING);
    ["tcp", "tcp6"].into_iter().flat_map(listening).map(|(address, _)| address).collect()
}

/// The addresses of the UDP sockets that have no peer. This blocks briefly.
pub fn unconnected_udp() -> Vec<SocketAddr> {
    let all = ["udp", "udp6"].into_iter().flat_map(table);
    all.filter(|(_, state)| state == UDP_UNCONNECTED).map(|(address, _)| address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream, UdpSocket};

    #[test]
    fn servers_are_listed_and_clients_are_not() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(server.local_addr().unwrap()).unwrap();
        assert!(listening_tcp().contains(&server.local_addr().unwrap()));
        assert!(!listening_tcp().contains(&client.local_addr().unwrap()));

        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        assert!(unconnected_udp().contains(&socket.local_addr().unwrap()));
        socket.connect(socket.local_addr().unwrap()).unwrap();
        assert!(!unconnected_udp().contains(&socket.local_addr().unwrap()));
    }
}
