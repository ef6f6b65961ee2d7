//! Connections from pods, nodes and this machine, with their expected results.
//!
//! A client is a thread that has entered a network namespace, so a probe starts no process.

use super::fixture::ECHO_PORT;
use nix::sched::{CloneFlags, setns};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

/// Shorter than the first retransmission, so that a lost SYN is a failure. The kernel completes a handshake without
/// the server's process, so load does not delay it.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(900);
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The wait for a connection that is expected to be dropped.
const DROP_TIMEOUT: Duration = Duration::from_millis(300);
/// A probe makes at least this many connections. An unexpected second backend is missed once in 1,024 rounds.
const CONNECTIONS_MIN: usize = 10;
/// Each expected backend must reply within this many connections. One of four is missed once in 10^12 rounds.
const CONNECTIONS_MAX: usize = 100;

/// Waits until all probes get their expected results, and then requires the same results again without a retry.
pub(super) fn check(what: &str, probes: &[Probe]) {
    check_within(Duration::MAX, what, probes);
}

/// Like `check`, for a behavior that has a time limit. The first successful round must start within `limit`.
pub(super) fn check_within(limit: Duration, what: &str, probes: &[Probe]) {
    let started = Instant::now();
    let waited = testkit::eventually(what, || {
        let waited = started.elapsed();
        round(what, probes).map(|()| waited)
    });
    assert!(waited < limit, "{what}: the probes succeeded only after {waited:?}, and the limit is {limit:?}");
    check_now(&format!("{what} (second round)"), probes);
}

/// Requires the expected results without waiting for them.
pub(super) fn check_now(what: &str, probes: &[Probe]) {
    round(what, probes).unwrap_or_else(|error| panic!("{error}"));
}

/// Runs the probes concurrently.
pub(super) fn round(what: &str, probes: &[Probe]) -> Result<(), String> {
    assert!(!probes.is_empty(), "{what}: no probes");
    let errors: Vec<String> = std::thread::scope(|scope| {
        let threads: Vec<_> = probes.iter().map(|probe| scope.spawn(|| probe.run())).collect();
        threads.into_iter().filter_map(|thread| thread.join().unwrap().err()).collect()
    });
    match errors.len() {
        0 => Ok(()),
        n => Err(format!("{what}: {n} of {} probes failed\n  {}", probes.len(), errors.join("\n  "))),
    }
}

#[derive(Clone, Debug)]
pub(super) struct Client {
    pub(super) name: String,
    /// `None` is the network namespace of this machine.
    namespace: Option<PathBuf>,
}

impl Client {
    pub(super) fn new(name: &str, namespace: Option<PathBuf>) -> Client {
        Client { name: name.into(), namespace }
    }

    /// Runs `work` on a new thread in the client's network namespace. A socket stays in the namespace that created it.
    pub(super) fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let entered = || {
            if let Some(path) = &self.namespace {
                let file = std::fs::File::open(path).unwrap_or_else(|error| panic!("{} is gone: {error}", self.name));
                setns(file, CloneFlags::CLONE_NEWNET).unwrap();
            }
            work()
        };
        std::thread::scope(|scope| scope.spawn(entered).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    pub(super) fn connect(&self, to: SocketAddr) -> io::Result<TcpStream> {
        self.enter(|| connect(to, CONNECT_TIMEOUT))
    }

    pub(super) fn tcp(&self, address: IpAddr, port: u16) -> Probe {
        let to = SocketAddr::new(address, port);
        Probe {
            from: self.clone(),
            to,
            is_udp: false,
            expected: Expected::Pods(BTreeSet::new()),
            peer: None,
            port: None,
            connections_min: CONNECTIONS_MIN,
        }
    }

    pub(super) fn udp(&self, address: IpAddr, port: u16) -> Probe {
        Probe { is_udp: true, ..self.tcp(address, port) }
    }

    /// A TCP probe and a UDP probe.
    pub(super) fn both(&self, address: IpAddr, [tcp, udp]: [u16; 2]) -> [Probe; 2] {
        [self.tcp(address, tcp), self.udp(address, udp)]
    }

    /// Sends a megabyte to a fixture pod and back, which needs packets of the full size in both directions.
    pub(super) fn transfer(&self, address: IpAddr) {
        let result = self.connect((address, ECHO_PORT).into()).and_then(|stream| echo(&stream, 1 << 20));
        result.unwrap_or_else(|error| panic!("a large transfer from {} to {address} failed: {error}", self.name));
    }
}

#[derive(Clone, Debug)]
enum Expected {
    /// Every connection reaches one of these pods, and each of them gets a connection.
    Pods(BTreeSet<String>),
    Error(ErrorKind),
}

#[derive(Clone, Debug)]
pub(super) struct Probe {
    pub(super) from: Client,
    pub(super) to: SocketAddr,
    is_udp: bool,
    expected: Expected,
    peer: Option<IpAddr>,
    port: Option<u16>,
    connections_min: usize,
}

impl Probe {
    pub(super) fn reaches(self, pods: &[&str]) -> Probe {
        Probe { expected: Expected::Pods(pods.iter().map(ToString::to_string).collect()), ..self }
    }

    /// Like `reaches`, with a single connection. For an address that cannot lead to several pods.
    pub(super) fn reaches_once(self, pod: &str) -> Probe {
        Probe { connections_min: 1, ..self.reaches(&[pod]) }
    }

    pub(super) fn refused(self) -> Probe {
        Probe { expected: Expected::Error(ErrorKind::ConnectionRefused), ..self }
    }

    pub(super) fn dropped(self) -> Probe {
        Probe { expected: Expected::Error(ErrorKind::TimedOut), ..self }
    }

    /// Requires that the server sees this client address.
    pub(super) fn seen_as(self, peer: IpAddr) -> Probe {
        Probe { peer: Some(peer), ..self }
    }

    /// Requires that the connection arrives at this port of the pod.
    pub(super) fn on_port(self, port: u16) -> Probe {
        Probe { port: Some(port), ..self }
    }

    /// Makes one connection and returns the name of the pod that replied.
    pub(super) fn pod(&self) -> Result<String, String> {
        let reply = self.from.enter(|| self.exchange(false)).map_err(|error| format!("{self}: {error}"))?;
        Ok(reply["pod"].as_str().unwrap_or_default().into())
    }

    fn run(&self) -> Result<(), String> {
        let result = self.from.enter(|| match &self.expected {
            Expected::Pods(pods) => self.reach(pods),
            Expected::Error(kind) => match self.exchange(*kind == ErrorKind::TimedOut) {
                Err(error) if error.kind() == *kind => Ok(()),
                Err(error) => Err(error.to_string()),
                Ok(reply) => Err(format!("a reply from {}", reply["pod"])),
            },
        });
        result.map_err(|actual| format!("{self}: expected {:?}, got {actual}", self.expected))
    }

    fn reach(&self, pods: &BTreeSet<String>) -> Result<(), String> {
        let mut seen = BTreeSet::new();
        for n in 1..=CONNECTIONS_MAX {
            let reply = self.exchange(false).map_err(|error| format!("{error} (connection {n})"))?;
            seen.insert(reply["pod"].as_str().unwrap_or_default().to_string());
            if self.peer.is_some_and(|peer| reply["peer"] != peer.to_string())
                || self.port.is_some_and(|port| reply["port"] != port)
            {
                return Err(format!("{reply} instead of peer {:?} and port {:?}", self.peer, self.port));
            }
            if !seen.is_subset(pods) {
                break;
            } else if n >= self.connections_min && seen == *pods {
                return Ok(());
            }
        }
        Err(format!("{seen:?}"))
    }

    /// Must run in the client's namespace.
    fn exchange(&self, expects_drop: bool) -> io::Result<Value> {
        if self.is_udp {
            return ask(&udp_socket(self.to)?, if expects_drop { DROP_TIMEOUT } else { REPLY_TIMEOUT / 2 });
        }
        let stream = connect(self.to, if expects_drop { DROP_TIMEOUT } else { CONNECT_TIMEOUT })?;
        // A timeout after the handshake must not count as a dropped connection.
        get(stream, "fixture").map_err(|error| io::Error::other(format!("after the handshake: {error}")))
    }
}

impl std::fmt::Display for Probe {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        write!(f, "{} -> {}/{}", self.from.name, self.to, if self.is_udp { "udp" } else { "tcp" })
    }
}

fn connect(to: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&to, timeout)?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
    Ok(stream)
}

/// Sends an HTTP request and returns the fixture's reply.
pub(super) fn get(mut stream: TcpStream, host: &str) -> io::Result<Value> {
    stream.write_all(format!("GET / HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    serde_json::from_str(body).map_err(|_| io::Error::other(format!("unexpected response {response:?}")))
}

/// A connected socket. Source ports are not reused soon, because conntrack would treat the datagram as part of an
/// earlier flow.
pub(super) fn udp_socket(to: SocketAddr) -> io::Result<UdpSocket> {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let bind = |_| UdpSocket::bind((any, 10_000 + NEXT.fetch_add(1, Ordering::Relaxed) % 20_000)).ok();
    let socket = (0..100).find_map(bind).ok_or(ErrorKind::AddrInUse)?;
    socket.connect(to)?;
    Ok(socket)
}

/// Sends a datagram and returns the fixture's reply.
pub(super) fn ask(socket: &UdpSocket, timeout: Duration) -> io::Result<Value> {
    socket.set_read_timeout(Some(timeout))?;
    socket.send(b"?")?;
    let mut reply = [0; 512];
    match socket.recv(&mut reply) {
        Ok(length) => Ok(serde_json::from_slice(&reply[..length])?),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Err(ErrorKind::TimedOut.into()),
        Err(error) => Err(error),
    }
}

/// Sends `length` bytes to the fixture's echo port and requires the same bytes back.
pub(super) fn echo(stream: &TcpStream, length: u32) -> io::Result<()> {
    let sent: Vec<u8> = (0..length).map(|i| (i.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let (mut received, mut reader, mut writer) = (vec![0; sent.len()], stream, stream);
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| writer.write_all(&sent));
        reader.read_exact(&mut received).and(writing.join().unwrap())
    })?;
    if received == sent { Ok(()) } else { Err(io::Error::other("the bytes differ")) }
}
