//! The back end for a kernel without WireGuard: a TUN device, and `sessions`.
//!
//! The device exchanges TCP segments of up to 64 KiB, and their encrypted pieces travel in one system call.

use crate::Batch;
use crate::keys::PrivateKey;
use crate::sessions::Sessions;
use crate::transport::Transport;
use mesh::PublicKey;
use mesh::config::Config;
use mesh::frame::{BATCH_MAX, PAYLOAD_BYTES_MAX};
use std::io;
use std::net::SocketAddr;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tun_rs::{DeviceBuilder, ExpandBuffer, GROTable, SyncDevice, VIRTIO_NET_HDR_LEN};

const SEGMENT_BYTES_MAX: usize = 65_535;
/// Enough for a full segment with the default MSS of 536 bytes.
const PIECES_MAX: usize = 128;

/// A packet for the device. It grows only if the following packets are appended to it.
struct Growing(Vec<u8>);

impl AsRef<[u8]> for Growing {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl AsMut<[u8]> for Growing {
    fn as_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }
}

impl ExpandBuffer for Growing {
    fn buf_capacity(&self) -> usize {
        SEGMENT_BYTES_MAX
    }

    fn buf_resize(&mut self, length: usize, value: u8) {
        self.0.resize(length, value);
    }

    fn buf_extend_from_slice(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }
}

pub(crate) struct Userspace {
    pub(crate) sessions: Sessions,
    device: AsyncFd<SyncDevice>,
    segment: Vec<u8>,
    pieces: Vec<Vec<u8>>,
    sizes: [usize; PIECES_MAX],
    batch: Vec<u8>,
    deliveries: Vec<Growing>,
    /// Allocated with the first packet, because it has half a megabyte.
    flows: Option<GROTable>,
}

impl Userspace {
    /// The device is persistent, so its routes outlive this process.
    pub(crate) fn open(key: &PrivateKey) -> io::Result<Userspace> {
        let device = DeviceBuilder::new().name(mesh::DEVICE).offload(true).build_sync()?;
        device.persist()?;
        device.set_nonblocking(true)?;
        Ok(Userspace {
            sessions: Sessions::new(key),
            device: crate::socket::watch(device)?,
            segment: vec![0; VIRTIO_NET_HDR_LEN + SEGMENT_BYTES_MAX + 40],
            pieces: vec![Vec::new(); PIECES_MAX],
            sizes: [0; PIECES_MAX],
            batch: Vec::new(),
            deliveries: Vec::new(),
            flows: None,
        })
    }

    pub(crate) fn configure(&mut self, key: &PrivateKey, config: &Config) {
        if self.sessions.key != *key {
            self.sessions = Sessions::new(key);
        }
        self.sessions.configure(&config.peers);
        for piece in &mut self.pieces {
            piece.resize(piece.len().max(config.mtu.into()), 0);
        }
    }

    pub(crate) async fn readable(&self) -> io::Result<()> {
        self.device.readable().await.map(drop)
    }

    /// Encrypts and sends about one batch of the device's packets.
    pub(crate) fn read(&mut self, transport: &mut Transport) -> io::Result<()> {
        let mut n_packets = 0;
        while n_packets < BATCH_MAX / 2 {
            let read =
                |device: &SyncDevice| device.recv_multiple(&mut self.segment, &mut self.pieces, &mut self.sizes, 0);
            let n_pieces = match self.device.try_io(Interest::READABLE, read) {
                Ok(n_pieces) => n_pieces,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.raw_os_error() == Some(nix::libc::EBADFD) => return Err(error),
                Err(_) => {
                    transport.dropped.malformed += 1;
                    0
                }
            };
            for (piece, size) in self.pieces.iter().zip(self.sizes).take(n_pieces) {
                self.sessions.encrypt(transport.now, &piece[..size], &mut transport.dropped);
            }
            n_packets += n_pieces.max(1);
        }
        Ok(())
    }

    pub(crate) fn receive_direct(&mut self, source: SocketAddr, message: &[u8], transport: &mut Transport) {
        if let Some(cookie) = self.sessions.decrypt(transport.now, source, message, &mut transport.dropped) {
            transport.respond(source, &cookie);
        }
    }

    pub(crate) fn receive_relayed(&mut self, sender: PublicKey, message: &[u8], transport: &mut Transport) {
        // The rate limit of handshakes needs an address for each sender.
        let source = SocketAddr::from((std::array::from_fn::<u8, 16, _>(|i| sender.0[i]), 0));
        if let Some(cookie) = self.sessions.decrypt(transport.now, source, message, &mut transport.dropped) {
            transport.send(sender, Batch::single(&cookie));
        }
    }

    pub(crate) fn tick(&mut self, transport: &mut Transport) {
        self.sessions.tick(transport.now, &mut transport.dropped);
        for key in &std::mem::take(&mut transport.restarted) | &std::mem::take(&mut transport.stalled) {
            self.sessions.initiate(transport.now, key, true);
        }
        for key in transport.active() {
            if transport.count(key, self.sessions.counters(key)) {
                self.sessions.send_keepalive(transport.now, key);
            }
        }
        for (key, chosen) in transport.connected() {
            self.sessions.establish(transport.now, key, chosen.round_trip);
        }
        if !transport.is_active() {
            (self.deliveries, self.flows) = (Vec::new(), None);
        }
    }

    /// Sends and delivers what the other methods have produced.
    pub(crate) fn flush(&mut self, transport: &mut Transport) {
        let output = &mut self.sessions.output;
        let mut messages = output.encrypted.drain(..).peekable();
        while let Some((key, first)) = messages.next() {
            let stride = first.len();
            self.batch.clear();
            self.batch.extend_from_slice(&first);
            while self.batch.len().is_multiple_of(stride)
                && self.batch.len() + stride <= PAYLOAD_BYTES_MAX.min(stride * BATCH_MAX)
                && let Some((_, next)) = messages.next_if(|(other, next)| *other == key && next.len() <= stride)
            {
                self.batch.extend_from_slice(&next);
            }
            transport.send(key, Batch { bytes: &self.batch, stride });
        }
        for packets in output.decrypted.chunks(BATCH_MAX) {
            self.deliveries.resize_with(BATCH_MAX, || Growing(Vec::new()));
            for (Growing(buffer), packet) in self.deliveries.iter_mut().zip(packets) {
                buffer.clear();
                buffer.resize(VIRTIO_NET_HDR_LEN, 0);
                buffer.extend_from_slice(packet);
            }
            let (flows, buffers) = (self.flows.get_or_insert_default(), &mut self.deliveries[..packets.len()]);
            let written = self.device.get_ref().send_multiple(flows, buffers, VIRTIO_NET_HDR_LEN);
            transport.dropped.undeliverable += u64::from(written.is_err());
        }
        output.decrypted.clear();
    }
}
