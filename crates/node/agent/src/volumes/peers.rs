//! Connects the two workers of a move.
//!
//! The target always opens a stream through the masters first. They connect it only to the job's source, which also works
//! behind NAT. Over that stream, the source offers its kubelet port, with a certificate and a secret for this attempt alone.

use super::State;
use crate::connection::frames::param;
use crate::connection::masters::Incoming;
use anyhow::{Context, Result, anyhow, ensure};
use disks::transfer::{Frame, Link, Wire};
use futures::StreamExt;
use parking_lot::Mutex;
use prost::Message;
use protos::dispatch as pb;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::{StartHandshake, TlsConnector};
use volume_protocol::{Job, TRANSFER_CHANNEL};

/// For the other worker to start its job.
const PEER_MAX: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// After this, the transfer goes through the masters.
const DIRECT_MAX: Duration = Duration::from_secs(3);
const ADDRESSES_MAX: usize = 4;
/// A peer that acknowledges nothing for this long is gone.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The UID of a job's subject, and the attempt.
type JobId = (String, String);

#[derive(Default)]
pub(crate) struct Peers {
    /// The master of the current session.
    pub(crate) master: watch::Sender<Option<String>>,
    /// The port and the addresses at which other workers can try to connect.
    pub(crate) endpoints: Mutex<Vec<SocketAddr>>,
    /// The sources that wait for the stream through the masters.
    relayed: Mutex<BTreeMap<JobId, oneshot::Sender<Link>>>,
    /// Those that wait for a direct connection, by the name in their certificate.
    direct: Mutex<BTreeMap<String, Awaited>>,
}

#[derive(Clone)]
struct Awaited {
    tls: Arc<ServerConfig>,
    secret: String,
    links: mpsc::Sender<Link>,
}

#[derive(Serialize, Deserialize)]
struct Offer {
    addresses: Vec<SocketAddr>,
    name: String,
    certificate: String,
    secret: String,
}

fn random_text() -> io::Result<String> {
    let mut bytes = [0; 16];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}

fn over_stream(sender: mpsc::Sender<pb::Frame>, mut stream: Incoming<pb::Frame>) -> Link {
    let (link, Wire { mut outgoing, incoming, dropped }) = Link::new();
    let sending = async move {
        while let Some(Frame { channel, data }) = outgoing.recv().await {
            sender.send(pb::Frame { channel, data }).await.ok()?;
        }
        Some(())
    };
    // Dropping the stream would cancel the call, and with it the frames that are still on their way.
    let receiving = async move {
        while let Some(Ok(pb::Frame { channel, data })) = stream.next().await {
            drop(incoming.send(Frame { channel, data }).await);
        }
    };
    tokio::spawn(dropped.limit(futures::future::join(sending, receiving)));
    link
}

async fn read_frame(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<Frame> {
    let (channel, size) = (reader.read_u32().await?, reader.read_u32().await? as usize);
    if size > Frame::BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut data = vec![0; size];
    reader.read_exact(&mut data).await?;
    Ok(Frame { channel, data: data.into() })
}

/// A frame is its channel, its size and its data.
fn over_tls(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Link {
    let ((mut reader, mut writer), (link, Wire { mut outgoing, incoming, dropped })) =
        (tokio::io::split(stream), Link::new());
    let sending = async move {
        while let Some(Frame { channel, data }) = outgoing.recv().await {
            let header = [channel.to_be_bytes(), (data.len() as u32).to_be_bytes()].concat();
            writer.write_all_buf(&mut bytes::Buf::chain(&header[..], data)).await?;
            writer.flush().await?;
        }
        writer.shutdown().await
    };
    let receiving = async move {
        while let Ok(frame) = read_frame(&mut reader).await {
            drop(incoming.send(frame).await);
        }
    };
    tokio::spawn(dropped.limit(futures::future::join(sending, receiving)));
    link
}

fn configure(stream: &TcpStream) -> io::Result<()> {
    let socket = socket2::SockRef::from(stream);
    socket
        .set_tcp_keepalive(&socket2::TcpKeepalive::new().with_time(SILENCE_MAX / 4).with_interval(SILENCE_MAX / 4))?;
    socket.set_tcp_user_timeout(Some(SILENCE_MAX))?;
    stream.set_nodelay(true)
}

impl Peers {
    /// Gives a stream that a master has asked for to the job that waits for it.
    pub(crate) fn accept_relayed(
        &self,
        open: &pb::OpenStream,
        sender: mpsc::Sender<pb::Frame>,
        stream: Incoming<pb::Frame>,
    ) {
        let id = (
            param(open, "uid").unwrap_or_default().to_string(),
            param(open, "attempt").unwrap_or_default().to_string(),
        );
        // Otherwise the stream closes, and the target tries again.
        if let Some(waiting) = self.relayed.lock().remove(&id) {
            drop(waiting.send(over_stream(sender, stream)));
        }
    }

    /// Takes a connection to the kubelet port if it asks for a source. Returns any other.
    pub(crate) async fn accept_direct(
        &self,
        start: StartHandshake<TcpStream>,
    ) -> Result<Option<StartHandshake<TcpStream>>> {
        let awaited = start.client_hello().server_name().and_then(|name| self.direct.lock().get(name).cloned());
        let Some(Awaited { tls, secret, links }) = awaited else { return Ok(Some(start)) };
        let mut stream = start.into_stream(tls).await?;
        let mut presented = vec![0; secret.len()];
        stream.read_exact(&mut presented).await?;
        // Comparing the digests takes a time that says nothing about the secret.
        let digest = objects::volumes::digest;
        ensure!(digest(&String::from_utf8_lossy(&presented)) == digest(&secret), "the secret is wrong");
        configure(stream.get_ref().0)?;
        drop(links.try_send(over_tls(stream)));
        Ok(None)
    }

    /// The source's side. Returns the link, and whether it is direct.
    pub(super) async fn await_target(&self, job: &Job, attempt: u32) -> Result<(Link, bool)> {
        let (sender, relayed) = oneshot::channel();
        // The entries of attempts that have ended stay until here.
        self.relayed.lock().retain(|_, waiting| !waiting.is_closed());
        self.direct.lock().retain(|_, awaited| !awaited.links.is_closed());
        self.relayed.lock().insert((job.subject.uid.clone(), attempt.to_string()), sender);
        let connecting = async {
            let mut relayed = relayed.await?;
            let (name, secret) = (format!("move-{}.balsa.internal", random_text()?), random_text()?);
            let ((tls, certificate), (links, mut accepted)) =
                (pki::serving::self_signed_for(&name)?, mpsc::channel(ADDRESSES_MAX));
            self.direct.lock().insert(name.clone(), Awaited { tls: Arc::new(tls), secret: secret.clone(), links });
            let addresses = self.endpoints.lock().clone();
            relayed.send(&Offer { addresses, name, certificate, secret }).await?;
            if !relayed.receive::<bool>().await? {
                return Ok((relayed, false));
            }
            Ok((accepted.recv().await.context("the direct connection was closed")?, true))
        };
        tokio::time::timeout(PEER_MAX, connecting).await.context("the target has not connected")?
    }
}

async fn dial(address: SocketAddr, offer: &Offer) -> Result<tokio_rustls::client::TlsStream<BufReader<TcpStream>>> {
    ensure!(!objects::destination::is_forbidden(address.ip()), "{address} is a loopback or link-local address");
    let stream = TcpStream::connect(address).await?;
    configure(&stream)?;
    let tls = TlsConnector::from(Arc::new(pki::tls::user_client(None, &offer.certificate, Vec::new())?));
    // rustls reads 4 KiB at a time.
    Ok(tls.connect(offer.name.clone().try_into()?, BufReader::with_capacity(2 * Frame::BYTES_MAX, stream)).await?)
}

/// Only the source has the certificate's key, so another host at one of the addresses receives no secret.
async fn connect_directly(offer: &Offer) -> Result<Link> {
    ensure!(!offer.addresses.is_empty(), "its metricsPort is disabled");
    let dialing = offer.addresses.iter().take(ADDRESSES_MAX).map(|address| Box::pin(dial(*address, offer)));
    let (mut stream, _) = tokio::time::timeout(DIRECT_MAX, futures::future::select_ok(dialing)).await??;
    stream.write_all(offer.secret.as_bytes()).await?;
    stream.flush().await?;
    Ok(over_tls(stream))
}

async fn open_relayed(state: &State, job: &Job) -> Result<(Link, Offer)> {
    let master = state.peers.master.borrow().clone().context("the worker has no session")?;
    let (sender, outgoing) = mpsc::channel(16);
    let first = pb::Frame { channel: TRANSFER_CHANNEL, data: pb::VolumeJob::from(job.clone()).encode_to_vec().into() };
    sender.send(first).await?;
    let stream = state.options.masters.bulk_stream(&master, outgoing).await;
    let mut link = over_stream(sender, stream.map_err(|status| anyhow!("{}", status.message()))?);
    let offer = link.receive().await?;
    Ok((link, offer))
}

/// The target's side. Returns the link, and whether it is direct.
pub(super) async fn connect_to_source(state: &State, job: &Job) -> Result<(Link, bool)> {
    let deadline = tokio::time::Instant::now() + PEER_MAX;
    let (mut relayed, offer) = loop {
        match tokio::time::timeout_at(deadline, open_relayed(state, job)).await.map_err(Into::into).flatten() {
            Ok(opened) => break opened,
            Err(error) if tokio::time::Instant::now() + RETRY_AFTER >= deadline => {
                return Err(error.context("cannot reach the source through the masters"));
            }
            Err(_) => tokio::time::sleep(RETRY_AFTER).await,
        }
    };
    let direct = connect_directly(&offer).await;
    relayed.send(&direct.is_ok()).await?;
    Ok(match direct {
        Ok(direct) => (direct, true),
        Err(error) => {
            tracing::info!(addresses = ?offer.addresses, "cannot connect to the source of a move; using the masters: {error:#}");
            (relayed, false)
        }
    })
}
