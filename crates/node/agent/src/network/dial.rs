//! The streams of `portforward` and `proxy`: a TCP connection to a pod, carried over a master's stream.
//!
//! An empty frame on the output channel reports that the connection is open. `CLOSE` ends one direction.

use super::State;
use crate::connection::frames::{CLOSE, Failed, STDOUT, param};
use crate::connection::masters::Incoming;
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use protos::dispatch as pb;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{mpsc, oneshot};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CHUNK_BYTES: usize = 32 << 10;

/// A socket in a network namespace. A thread enters the namespace to create it, and then exits.
async fn socket_in(namespace: Option<PathBuf>, address: IpAddr) -> io::Result<TcpSocket> {
    let create = move || if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let Some(namespace) = namespace else { return create() };
    let (sender, receiver) = oneshot::channel();
    let enter = move || {
        Ok::<(), io::Error>(nix::sched::setns(std::fs::File::open(namespace)?, nix::sched::CloneFlags::CLONE_NEWNET)?)
    };
    std::thread::Builder::new().spawn(move || sender.send(enter().and_then(|()| create())))?;
    receiver.await.map_err(io::Error::other)?
}

async fn connect(state: &State, open: &pb::OpenStream) -> Result<TcpStream, Failed> {
    let port = param(open, "port").and_then(|port| port.parse::<u16>().ok()).filter(|port| *port > 0);
    let port = port.ok_or((400, "the port must be a number from 1 to 65535".to_string()))?;
    let worlds = state.worlds.borrow().clone();
    let sandbox = worlds.iter().find(|sandbox| sandbox.uid == open.pod_uid && sandbox.ready);
    let sandbox = sandbox.ok_or((404, "the pod is not running".to_string()))?;
    let own = sandbox.ips.iter().filter_map(|ip| ip.parse::<IpAddr>().ok());
    // As in Kubernetes, a forwarded port is also reached if it listens only on the pod's loopback address.
    let (namespace, addresses): (_, Vec<IpAddr>) = match open.what.as_str() {
        "portforward" => {
            let namespace = state.options.runtime.network_namespace(&sandbox.id).await;
            let loopback = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
            (namespace.map_err(|error| (500, error.to_string()))?, loopback.into_iter().chain(own).collect())
        }
        _ => (None, own.collect()),
    };
    let mut first_error = None;
    for address in addresses {
        let attempt =
            async { socket_in(namespace.clone(), address).await?.connect(SocketAddr::new(address, port)).await };
        match tokio::time::timeout(CONNECT_TIMEOUT, attempt).await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(stream) => return Ok(stream),
            Err(error) => drop(first_error.get_or_insert(error)),
        }
    }
    let why = first_error.map_or("the pod has no address".into(), |error| error.to_string());
    Err((503, format!("cannot connect to port {port} of pod {}/{}: {why}", sandbox.namespace, sandbox.name)))
}

pub(crate) async fn carry(
    state: &State,
    open: &pb::OpenStream,
    sender: &mpsc::Sender<pb::Frame>,
    incoming: &mut Incoming<pb::Frame>,
) -> Result<(), Failed> {
    let mut stream = connect(state, open).await?;
    drop(stream.set_nodelay(true));
    let (mut reader, mut writer) = stream.split();
    let output = async {
        let mut data = Bytes::new();
        while sender.send(pb::Frame { channel: STDOUT, data }).await.is_ok() {
            let mut buffer = BytesMut::with_capacity(CHUNK_BYTES);
            if reader.read_buf(&mut buffer).await? == 0 {
                drop(sender.send(pb::Frame { channel: CLOSE, data: Bytes::from_static(&[STDOUT as u8]) }).await);
                break;
            }
            data = buffer.freeze();
        }
        std::future::pending::<io::Result<()>>().await
    };
    // The master ends the stream when it needs neither direction.
    let input = async {
        let mut is_open = true;
        while let Some(Ok(frame)) = incoming.next().await {
            // A pod may close its input and still have output to deliver.
            is_open = is_open
                && match frame.channel {
                    CLOSE => writer.shutdown().await.is_ok(),
                    _ => writer.write_all(&frame.data).await.is_ok(),
                };
        }
    };
    tokio::select! {
        failed = output => failed.map_err(|error| (500, format!("the connection to the pod failed: {error}"))),
        () = input => Ok(()),
    }
}
