//! A minimal DNS client and upstream server (RFC 1035), independent of the library that the product uses.

use super::probe::{Client, udp_socket};
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

const TYPES: [(&str, u16); 6] = [("A", 1), ("CNAME", 5), ("PTR", 12), ("TXT", 16), ("AAAA", 28), ("SRV", 33)];
const HEADER_BYTES: usize = 12;
const NXDOMAIN: u8 = 3;
/// The upstream server has this address for every name that ends in `.example.test`, and no other names.
pub(super) const UPSTREAM_ANSWER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 7);

/// Returns the answers in ascending order, such as `A 10.0.0.1` or `SRV 80 name`, or `NXDOMAIN`, or `RCODE n`.
pub(super) fn query(from: &Client, server: IpAddr, is_tcp: bool, ty: &str, name: &str) -> io::Result<Vec<String>> {
    let mut message = vec![0x12, 0x34, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.').chain([""]) {
        message.push(label.len() as u8);
        message.extend(label.bytes());
    }
    message.extend(TYPES.iter().find(|(known, _)| *known == ty).expect("the type is listed").1.to_be_bytes());
    message.extend([0, 1]);
    let (server, mut response) = (SocketAddr::new(server, 53), vec![0; 512]);
    if is_tcp {
        let (mut stream, mut length) = (from.connect(server)?, [0; 2]);
        stream.write_all(&[&(message.len() as u16).to_be_bytes()[..], &message].concat())?;
        stream.read_exact(&mut length)?;
        response.resize(u16::from_be_bytes(length).into(), 0);
        stream.read_exact(&mut response)?;
    } else {
        let socket = from.enter(|| udp_socket(server))?;
        socket.set_read_timeout(Some(Duration::from_secs(1)))?;
        socket.send(&message)?;
        let length = socket.recv(&mut response)?;
        response.truncate(length);
    }
    assert_eq!(response[..2], message[..2], "the response has the ID of the query");
    Ok(answers(&response))
}

/// The name for a PTR query.
pub(super) fn reverse(address: IpAddr) -> String {
    match address {
        IpAddr::V4(v4) => v4.octets().iter().rev().map(|byte| format!("{byte}.")).collect::<String>() + "in-addr.arpa",
        IpAddr::V6(v6) => {
            format!("{:032x}", v6.to_bits()).chars().rev().flat_map(|digit| [digit, '.']).collect::<String>()
                + "ip6.arpa"
        }
    }
}

fn number(message: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([message[at], message[at + 1]])
}

/// Returns the name at an offset, and the offset after it.
fn name(message: &[u8], mut at: usize) -> (String, usize) {
    let mut labels = Vec::new();
    loop {
        match usize::from(message[at]) {
            0 => return (labels.join("."), at + 1),
            0xc0.. => {
                labels.push(name(message, usize::from(number(message, at) & 0x3fff)).0);
                return (labels.join("."), at + 2);
            }
            length => {
                labels.push(String::from_utf8_lossy(&message[at + 1..][..length]).to_lowercase());
                at += 1 + length;
            }
        }
    }
}

fn answers(message: &[u8]) -> Vec<String> {
    match message[3] & 0xf {
        0 => {}
        NXDOMAIN => return vec!["NXDOMAIN".into()],
        code => return vec![format!("RCODE {code}")],
    }
    let (mut at, mut answers) = (name(message, HEADER_BYTES).1 + 4, Vec::new());
    for _ in 0..number(message, 6) {
        let fields = name(message, at).1;
        let (start, length) = (fields + 10, usize::from(number(message, fields + 8)));
        let ty = TYPES.iter().find(|(_, code)| *code == number(message, fields)).map_or("OTHER", |(ty, _)| ty);
        let data = &message[start..][..length];
        let text = match ty {
            "A" => IpAddr::from(<[u8; 4]>::try_from(data).unwrap()).to_string(),
            "AAAA" => IpAddr::from(<[u8; 16]>::try_from(data).unwrap()).to_string(),
            "CNAME" | "PTR" => name(message, start).0,
            "SRV" => format!("{} {}", number(data, 4), name(message, start + 6).0),
            _ => String::from_utf8_lossy(&data[1..]).into_owned(),
        };
        answers.push(format!("{ty} {text}"));
        at = start + length;
    }
    answers.sort();
    answers
}

/// The DNS server that the workers forward to. Its thread exits when this is dropped.
pub(super) struct Upstream {
    names: Arc<Mutex<Vec<String>>>,
}

impl Upstream {
    pub(super) fn start(address: IpAddr) -> Upstream {
        let socket = UdpSocket::bind((address, 53)).unwrap_or_else(|error| panic!("cannot bind {address}:53: {error}"));
        socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        let names = Arc::default();
        let weak = Arc::downgrade(&names);
        std::thread::spawn(move || serve(&socket, &weak));
        Upstream { names }
    }

    /// The names of all queries so far.
    pub(super) fn names(&self) -> Vec<String> {
        self.names.lock().unwrap().clone()
    }
}

fn serve(socket: &UdpSocket, names: &Weak<Mutex<Vec<String>>>) {
    let mut query = [0; 1_500];
    while let Some(names) = names.upgrade() {
        let Ok((_, peer)) = socket.recv_from(&mut query) else { continue };
        let (name, end) = name(&query, HEADER_BYTES);
        let exists = name.ends_with(".example.test");
        let has_answer = exists && number(&query, end) == 1;
        let mut response = query[..end + 4].to_vec();
        let code = if exists { 0 } else { NXDOMAIN };
        response[2..HEADER_BYTES].copy_from_slice(&[0x81, 0x80 | code, 0, 1, 0, has_answer.into(), 0, 0, 0, 0]);
        if has_answer {
            // A pointer to the question's name, type A, class IN, a TTL of 60 seconds, and four bytes of data.
            response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4]);
            response.extend(UPSTREAM_ANSWER.octets());
        }
        names.lock().unwrap().push(name);
        drop(socket.send_to(&response, peer));
    }
}
