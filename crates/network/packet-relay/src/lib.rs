//! Passes encrypted packets between workers that have no direct path.
//!
//! The caller authenticates each connection. The relay never waits for a receiver: it drops what exceeds a limit, as a
//! router does.

mod queues;
mod rate;
mod reader;
#[cfg(test)]
mod tests;

pub use reader::Reader;

use mesh::config::Relaying;
use mesh::datagram::Datagram;
use mesh::frame::{Frame, Header, Welcome};
use parking_lot::Mutex;
use queues::{Flow, Name, Queues};
use rate::Rate;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// A worker that sends no heartbeat for this long, or takes no frame, is disconnected.
const STALL_MAX: Duration = Duration::from_secs(10);
/// Probes have a rate of their own, so that a busy relay does not look dead. This is about 30,000 of them.
const PROBE_BYTES_PER_SECOND: u64 = 4 << 20;

/// What a worker may do. It is checked with each heartbeat.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Access {
    Denied,
    Probes,
    Data(Relaying),
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Counts {
    pub connections: usize,
    pub forwarded_bytes: u64,
    pub dropped_frames: u64,
}

#[derive(Default)]
struct Signals {
    has_frames: Notify,
    is_replaced: Notify,
}

#[derive(Default)]
struct State {
    /// A node's newest connection replaces its earlier one.
    workers: BTreeMap<Name, Arc<Signals>>,
    queues: Queues,
    data_rate: Rate,
    probe_rate: Rate,
    counts: Counts,
}

impl State {
    fn enqueue(&mut self, now: Duration, flow: Flow, receiver: &str, frame: bytes::Bytes) -> bool {
        let Some((receiver, signals)) = self.workers.get_key_value(receiver) else { return false };
        signals.has_frames.notify_one();
        self.queues.push(now, flow, receiver, frame)
    }
}

pub struct Relay {
    state: Mutex<State>,
    started: Instant,
    ticket: u64,
}

impl Default for Relay {
    fn default() -> Relay {
        Relay { state: Mutex::default(), started: Instant::now(), ticket: rand::random() }
    }
}

/// Prepares the socket at either end of a connection to a relay.
pub fn configure_socket(socket: &TcpStream) -> io::Result<()> {
    /// Frames wait in a queue and not in the socket, so that they expire and probes overtake them. 64 ms at 2 Mbit/s.
    const UNSENT_BYTES_MAX: u32 = 16 << 10;
    let socket = socket2::SockRef::from(socket);
    socket.set_tcp_nodelay(true)?;
    socket.set_priority(mesh::frame::SOCKET_PRIORITY)?;
    socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)
}

/// Unregisters a connection when its task ends.
struct Registration<'a> {
    relay: &'a Relay,
    node: Name,
    signals: Arc<Signals>,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut state = self.relay.state.lock();
        if state.workers.get(&self.node).is_some_and(|current| Arc::ptr_eq(current, &self.signals)) {
            state.workers.remove(&self.node);
            state.queues.remove(&self.node);
        }
    }
}

impl Relay {
    pub fn counts(&self) -> Counts {
        let state = self.state.lock();
        let dropped_frames = state.counts.dropped_frames + state.queues.n_expired;
        Counts { connections: state.workers.len(), dropped_frames, ..state.counts }
    }

    /// The response to a datagram, if it is a worker's request for its public endpoint.
    pub fn reflect(&self, request: &[u8], source: SocketAddr) -> Option<Vec<u8>> {
        let Ok(Datagram::Reflect { ticket, nonce }) = Datagram::parse(request) else { return None };
        let address = SocketAddr::new(source.ip().to_canonical(), source.port());
        (ticket == self.ticket).then(|| Datagram::Reflected { nonce, address }.encode(0))
    }

    /// Serves the connection of `node` until it fails, is replaced or loses its access.
    pub async fn serve(
        &self,
        stream: impl AsyncRead + AsyncWrite,
        node: &str,
        seen_at: IpAddr,
        access: impl Fn() -> Access,
    ) {
        let (reader, writer) = tokio::io::split(stream);
        let mut reader = Reader::new(reader, STALL_MAX);
        // A worker that is already connected at another address of this relay closes the connection instead.
        let Ok(Ok(first @ Frame { header: Header::Register, .. })) = timeout(STALL_MAX, reader.next()).await else {
            return;
        };
        if access() == Access::Denied {
            return;
        }
        let own = Registration { relay: self, node: node.into(), signals: Arc::default() };
        if let Some(earlier) = self.state.lock().workers.insert(own.node.clone(), own.signals.clone()) {
            earlier.is_replaced.notify_one();
        }
        let result = tokio::select! {
            result = self.read(first, reader, &own.node, seen_at, access) => result,
            result = self.write(writer, &own) => result,
            () = own.signals.is_replaced.notified() => Ok(()),
        };
        if let Err(error) = result {
            self.state.lock().counts.dropped_frames += u64::from(error.kind() == io::ErrorKind::InvalidData);
            tracing::debug!(node, %error, "relay connection closed");
        }
    }

    async fn read(
        &self,
        mut frame: Frame,
        mut reader: Reader<impl AsyncRead + Unpin>,
        node: &Name,
        seen_at: IpAddr,
        check_access: impl Fn() -> Access,
    ) -> io::Result<()> {
        let (mut access, mut checked) = (Access::Denied, Instant::now());
        loop {
            if frame.header == Header::Register {
                (access, checked) = (check_access(), Instant::now());
                let welcome = Welcome { carries_data: matches!(access, Access::Data(_)), seen_at, ticket: self.ticket };
                let flow = Flow { sender: node.clone(), is_data: false };
                self.state.lock().enqueue(self.started.elapsed(), flow, node, Header::Welcome(welcome).frame(&[]));
            } else {
                self.forward(node, frame, access);
            }
            if access == Access::Denied || checked.elapsed() > STALL_MAX {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            // Senders take turns on the CPU.
            tokio::task::yield_now().await;
            frame = reader.next().await?;
        }
    }

    fn forward(&self, sender: &Name, Frame { mut header, payload }: Frame, access: Access) {
        let (Header::Probe { peer } | Header::Data { peer, .. }) = &mut header else { return };
        let receiver = std::mem::replace(peer, sender.to_string());
        let (frame, now) = (header.frame(&payload), self.started.elapsed());
        let flow = Flow { sender: sender.clone(), is_data: matches!(header, Header::Data { .. }) };
        let mut state = self.state.lock();
        let is_admitted = match (header, access) {
            (Header::Probe { .. }, _) => state.probe_rate.admit(now, PROBE_BYTES_PER_SECOND, sender, frame.len()),
            (_, Access::Data(Relaying { bytes_per_second: None })) => true,
            (_, Access::Data(Relaying { bytes_per_second: Some(rate) })) => {
                state.data_rate.admit(now, rate, sender, frame.len())
            }
            (_, Access::Probes | Access::Denied) => false,
        };
        if is_admitted && state.enqueue(now, flow, &receiver, frame) {
            state.counts.forwarded_bytes += payload.len() as u64;
        } else {
            state.counts.dropped_frames += 1;
        }
    }

    async fn write(&self, mut writer: impl AsyncWrite + Unpin, own: &Registration<'_>) -> io::Result<()> {
        loop {
            let next = self.state.lock().queues.pop(self.started.elapsed(), &own.node);
            let Some(frame) = next else {
                own.signals.has_frames.notified().await;
                continue;
            };
            timeout(STALL_MAX, writer.write_all(&frame)).await??;
            // A frame in the buffer of TLS could no longer expire.
            timeout(STALL_MAX, writer.flush()).await??;
        }
    }
}
