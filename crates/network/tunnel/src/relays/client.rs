//! Keeps a connection to one address of a relay.

use super::{Event, Identity};
use crate::Member;
use bytes::Bytes;
use mesh::config::Config;
use mesh::frame::{ALPN, Header, QUEUE_DELAY_MAX, Welcome};
use mesh::paths::RelayId;
use packet_relay::Reader;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, BufReader, WriteHalf};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;

const HEARTBEAT_EVERY: Duration = Duration::from_millis(1_500);
/// A connection fails silently when the address of a NAT changes.
const SILENCE_MAX: Duration = Duration::from_millis(3_500);
const CONNECT_MAX: Duration = Duration::from_secs(4);
const RETRY: stdx::Backoff = stdx::Backoff::new(50, 2_000);
/// Between the attempts to reach another master at the same address.
const SEARCH: stdx::Backoff = stdx::Backoff::new(10, 60_000);
const QUEUE_BYTES_MAX: usize = 2 << 20;
const QUEUE_FRAMES_MAX: usize = 4_096;

type Stream = tokio_rustls::client::TlsStream<BufReader<TcpStream>>;

struct Queued {
    frame: Bytes,
    at: Instant,
    _room: OwnedSemaphorePermit,
}

pub(crate) struct Connection {
    pub(super) name: String,
    pub(super) address: SocketAddr,
    pub(super) welcome: Welcome,
    pub(super) reflected: Option<SocketAddr>,
    probes: mpsc::Sender<Bytes>,
    data: mpsc::Sender<Queued>,
    room: Arc<Semaphore>,
}

impl Connection {
    /// Returns whether the frame was queued.
    pub(super) fn send(&self, header: &Header, payload: &[u8]) -> bool {
        if matches!(header, Header::Probe { .. }) {
            return self.probes.try_send(header.frame(payload)).is_ok();
        }
        let Ok(_room) = self.room.clone().try_acquire_many_owned(payload.len() as u32) else { return false };
        self.data.try_send(Queued { frame: header.frame(payload), at: Instant::now(), _room }).is_ok()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.data.is_closed()
    }
}

#[derive(Clone)]
pub(super) struct Client {
    pub(super) identity: Identity,
    pub(super) events: mpsc::Sender<Event>,
    /// A relay keeps one connection per node, and can have several addresses, such as the virtual IP.
    pub(super) connected: watch::Sender<BTreeSet<Member>>,
    pub(super) config: watch::Receiver<Arc<Config>>,
}

/// Holds a relay's place in `Client::connected`.
struct Claim<'a>(&'a Client, &'a Member);

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.0.connected.send_if_modified(|connected| connected.remove(self.1));
    }
}

impl Client {
    pub(super) async fn run(self, address: String) {
        let mut n_failures = 0;
        loop {
            if let Err(error) = self.connect(&address, &mut n_failures).await {
                tracing::debug!(address, %error, "no connection to a relay");
            }
            n_failures = n_failures.saturating_add(1);
            tokio::time::sleep(Duration::from_millis(RETRY.delay_ms(n_failures))).await;
        }
    }

    async fn handshake(&self, address: &str) -> io::Result<Stream> {
        let tcp = TcpStream::connect(address).await?;
        packet_relay::configure_socket(&tcp)?;
        let mut config = self.identity.read(|credentials, dir| credentials.client(dir)).await?;
        config.alpn_protocols = vec![ALPN.into()];
        let name = tcp.peer_addr()?.ip().into();
        TlsConnector::from(Arc::new(config)).connect(name, BufReader::with_capacity(64 << 10, tcp)).await
    }

    /// Returns once another attempt at an address that has led to `member` may lead to a relay without a connection.
    async fn wait_for_chance(&self, member: &Member, n_failures: u32) {
        let is_master = |member: &&Member| matches!(member, Member::Master { .. });
        let mut connected = self.connected.subscribe();
        loop {
            let pause = Duration::from_millis(SEARCH.delay_ms(n_failures.saturating_add(1)));
            if timeout(pause, connected.wait_for(|connected| !connected.contains(member))).await.is_ok() {
                return;
            }
            let n_connected = connected.borrow().iter().filter(is_master).count();
            if is_master(&member) && n_connected < self.config.borrow().masters.own.len() {
                return;
            }
            drop(connected.changed().await);
        }
    }

    async fn connect(&self, address: &str, n_failures: &mut u32) -> io::Result<()> {
        let stream = timeout(CONNECT_MAX, self.handshake(address)).await??;
        let (member, address) = (self.identity.peer(stream.get_ref().1)?, stream.get_ref().0.get_ref().peer_addr()?);
        if !self.connected.send_if_modified(|connected| connected.insert(member.clone())) {
            drop(stream);
            self.wait_for_chance(&member, *n_failures).await;
            return Ok(());
        }
        let _claim = Claim(self, &member);
        let (Member::Master { name } | Member::Worker { name, .. }) = member.clone();
        let (reader, writer) = tokio::io::split(stream);
        let ((probes, queued_probes), (data, queued_data)) =
            (mpsc::channel(QUEUE_FRAMES_MAX), mpsc::channel(QUEUE_FRAMES_MAX));
        let reading = async {
            let (id, mut reader) = (RelayId(rand::random()), Reader::new(reader, SILENCE_MAX));
            let welcome = loop {
                if let Header::Welcome(welcome) = reader.next().await?.header {
                    break welcome;
                }
            };
            *n_failures = 0;
            let room = Arc::new(Semaphore::new(QUEUE_BYTES_MAX));
            let connection = Connection { name, address, welcome, reflected: None, probes, data, room };
            let mut event = Event::Connected(id, connection);
            while self.events.send(event).await.is_ok() {
                event = Event::Frame(id, reader.next().await?);
            }
            Ok(())
        };
        tokio::select! {
            result = reading => result,
            result = write(writer, queued_probes, queued_data) => result,
        }
    }
}

async fn write(
    mut writer: WriteHalf<Stream>,
    mut probes: mpsc::Receiver<Bytes>,
    mut data: mpsc::Receiver<Queued>,
) -> io::Result<()> {
    let mut heartbeats = tokio::time::interval(HEARTBEAT_EVERY);
    heartbeats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let frame = tokio::select! {
            biased;
            _ = heartbeats.tick() => Header::Register.frame(&[]),
            Some(frame) = probes.recv() => frame,
            Some(queued) = data.recv() => if queued.at.elapsed() < QUEUE_DELAY_MAX { queued.frame } else { continue },
        };
        writer.write_all(&frame).await?;
        writer.flush().await?;
    }
}
