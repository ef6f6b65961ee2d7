//! The `portforward` subresource, in its three protocols: SPDY inside a WebSocket (kubectl), plain SPDY (client-go),
//! and WebSocket channels (the Python and JavaScript clients).
//!
//! Rules: KEP-4006. Each forwarded connection is a stream of its own to the pod's worker.

use crate::RawRequest;
use crate::spdy::{self, Codec, Frame};
use crate::upgrade::{self, Encoding, QUEUE_MAX, SPDY, session};
use api::{Request, WorkerCall};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use front::pod_connection;
use front::withdrawal::Withdrawal;
use front::workers::WorkerStream;
use front::{Answer, Front};
use futures::{Stream, StreamExt};
use objects::Status;
use std::collections::BTreeMap;
use std::pin::pin;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

const PROTOCOL: &str = "portforward.k8s.io";
const TUNNEL_PROTOCOL: &str = "SPDY/3.1+portforward.k8s.io";
const CHANNEL_PROTOCOL: &str = "v4.channel.k8s.io";
const BASE64_PROTOCOL: &str = "v4.base64.channel.k8s.io";
/// Forwarded connections of one session.
const CONNECTIONS_MAX: usize = 128;

#[derive(Clone)]
struct Pod {
    front: Front,
    call: WorkerCall,
}

pub(crate) fn listed_ports(query: &[(String, String)]) -> impl Iterator<Item = &str> {
    query.iter().filter(|(name, _)| name == "ports").flat_map(|(_, list)| list.split(','))
}

pub(crate) async fn port_forward(
    front: &Front,
    request: Request,
    query: &[(String, String)],
    mut raw: RawRequest,
) -> Result<Response, Status> {
    let Answer::Worker(call) = front.call(&request).await? else {
        return Err(Status::internal("unexpected result for a portforward request"));
    };
    let (pod, withdrawal) = (Pod { front: front.clone(), call }, front.withdrawal(&request)?);
    if upgrade::asks_for(raw.headers(), SPDY) {
        return Ok(upgrade::spdy(&mut raw, PROTOCOL, |input, output| {
            until(withdrawal, serve_spdy(pod, input, output))
        }));
    }
    let upgrade = upgrade::websocket(raw).await?.protocols([TUNNEL_PROTOCOL, CHANNEL_PROTOCOL, BASE64_PROTOCOL]);
    // Without a subprotocol, the connection carries channels.
    let selected = upgrade.selected_protocol().cloned();
    if selected.as_ref().is_some_and(|protocol| protocol == TUNNEL_PROTOCOL) {
        return Ok(upgrade.on_upgrade(|socket| {
            let (output, input) = upgrade::messages(socket, Encoding::Binary);
            front::contained(session(output, |sender| until(withdrawal, serve_spdy(pod, input, sender))))
        }));
    }
    let ports: Option<Vec<u16>> = listed_ports(query).map(|port| port.parse().ok().filter(|port| *port > 0)).collect();
    let ports = ports.filter(|ports| (1..=CONNECTIONS_MAX).contains(&ports.len())).ok_or_else(|| {
        Status::bad_request(format!("ports: must list 1 to {CONNECTIONS_MAX} port numbers, separated by commas"))
            .at("ports")
    })?;
    Ok(upgrade.on_upgrade(move |socket| {
        let (output, input) = upgrade::messages(socket, Encoding::of(selected.as_ref()));
        front::contained(session(output, |sender| until(withdrawal, serve_channels(pod, ports, input, sender))))
    }))
}

/// Ends a session at its withdrawal, also while it has no connection.
async fn until(withdrawal: Withdrawal, serve: impl Future<Output = Result<(), String>>) -> Result<(), String> {
    tokio::select! {
        status = withdrawal => Err(status.message),
        result = serve => result,
    }
}

/// Carries one connection. `input` ends when the client closes its side; `frame` wraps data for the client.
async fn forward(
    mut pod: Pod,
    port: String,
    mut input: mpsc::Receiver<Bytes>,
    output: &mpsc::Sender<Bytes>,
    frame: impl Fn(&[u8]) -> Bytes,
) -> Result<(), String> {
    pod.call.params = vec![("port".into(), port)];
    let opened = pod_connection::open(&pod.front, &pod.call).await;
    let WorkerStream { to_worker, mut from_worker } = opened.map_err(|status| status.message)?;
    let to_pod = async {
        while let Some(data) = input.recv().await {
            drop(to_worker.send(pod_connection::input(Some(data))).await);
        }
        drop(to_worker.send(pod_connection::input(None)).await);
        std::future::pending().await
    };
    let from_pod = async {
        while let Some(data) = pod_connection::receive(&mut from_worker).await? {
            output.send(frame(&data)).await.map_err(|_| "the client disconnected")?;
        }
        Ok(())
    };
    tokio::select! {
        result = from_pod => result,
        never = to_pod => never,
    }
}

/// The client opens an error stream and then a data stream for each connection, paired by `requestID`.
async fn serve_spdy(pod: Pod, input: impl Stream<Item = Bytes>, output: mpsc::Sender<Bytes>) -> Result<(), String> {
    let (mut input, mut codec, mut buffer) = (pin!(input), Codec::new()?, BytesMut::new());
    let mut error_streams: BTreeMap<String, u32> = BTreeMap::new();
    let mut connections: BTreeMap<u32, (Option<mpsc::Sender<Bytes>>, AbortHandle)> = BTreeMap::new();
    let mut tasks = JoinSet::new();
    let send = async |frame: Bytes| output.send(frame).await.map_err(|_| "the client disconnected".to_string());
    loop {
        let Some(frame) = codec.decode(&mut buffer)? else {
            let Some(bytes) = input.next().await else { return Ok(()) };
            buffer.extend_from_slice(&bytes);
            continue;
        };
        match frame {
            Frame::Open { stream, headers } => {
                while tasks.try_join_next().is_some() {}
                connections.retain(|_, (_, task)| !task.is_finished());
                let header = |name: &str| headers.get(name).cloned().unwrap_or_default();
                let is_error = header("streamtype") == "error";
                if is_error && error_streams.len() + connections.len() < CONNECTIONS_MAX {
                    error_streams.insert(header("requestid"), stream);
                    send(codec.reply(stream)?).await?;
                } else if let Some(errors) = error_streams.remove(&header("requestid")).filter(|_| !is_error) {
                    send(codec.reply(stream)?).await?;
                    let (sender, receiver) = mpsc::channel(QUEUE_MAX);
                    let connection =
                        spdy_connection(pod.clone(), header("port"), [stream, errors], receiver, output.clone());
                    connections.insert(stream, (Some(sender), tasks.spawn(connection)));
                } else {
                    send(spdy::reset(stream)).await?;
                }
            }
            Frame::Data { stream, data, is_last } => {
                let Some((sender, _)) = connections.get_mut(&stream) else { continue };
                if let Some(sender) = sender.as_ref().filter(|_| !data.is_empty()) {
                    drop(sender.send(data).await);
                }
                sender.take_if(|_| is_last);
            }
            Frame::Reset { stream } => {
                error_streams.retain(|_, errors| *errors != stream);
                connections.remove(&stream).into_iter().for_each(|(_, task)| task.abort());
            }
            Frame::Ping(id) => send(spdy::ping(id)).await?,
            Frame::Other => {}
        }
    }
}

async fn spdy_connection(
    pod: Pod,
    port: String,
    [stream, errors]: [u32; 2],
    input: mpsc::Receiver<Bytes>,
    output: mpsc::Sender<Bytes>,
) {
    /// The client waits for the end of the error stream, also after it has reset the data stream.
    struct EndOfErrors(mpsc::Sender<Bytes>, u32, String);
    impl Drop for EndOfErrors {
        fn drop(&mut self) {
            let (output, frame) = (self.0.clone(), spdy::data(self.1, self.2.as_bytes(), true));
            front::spawn(async move { output.send(frame).await });
        }
    }
    let mut end = EndOfErrors(output.clone(), errors, String::new());
    end.2 = forward(pod, port, input, &output, |data| spdy::data(stream, data, false)).await.err().unwrap_or_default();
    drop(output.send(spdy::data(stream, &[], true)).await);
}

/// Port `i` has the data channel `2i` and the error channel `2i + 1`. Each starts with the port's number.
async fn serve_channels(
    pod: Pod,
    ports: Vec<u16>,
    input: impl Stream<Item = Bytes>,
    output: mpsc::Sender<Bytes>,
) -> Result<(), String> {
    let frame = |channel: usize, data: &[u8]| Bytes::from([&[channel as u8], data].concat());
    let (mut senders, mut tasks) = (Vec::new(), JoinSet::new());
    for (i, port) in ports.into_iter().enumerate() {
        for channel in [2 * i, 2 * i + 1] {
            output.send(frame(channel, &port.to_le_bytes())).await.map_err(|_| "the client disconnected")?;
        }
        let ((sender, receiver), pod, output) = (mpsc::channel(QUEUE_MAX), pod.clone(), output.clone());
        senders.push(sender);
        tasks.spawn(async move {
            if let Err(error) = forward(pod, port.to_string(), receiver, &output, |data| frame(2 * i, data)).await {
                drop(output.send(frame(2 * i + 1, error.as_bytes())).await);
            }
        });
    }
    let from_client = async {
        let mut input = pin!(input);
        while let Some(message) = input.next().await {
            let channel = message.first().filter(|channel| *channel % 2 == 0);
            if let Some(sender) = channel.and_then(|channel| senders.get(usize::from(channel / 2))) {
                drop(sender.send(message.slice(1..)).await);
            }
        }
    };
    tokio::select! {
        () = from_client => {}
        _ = tasks.join_all() => {}
    }
    Ok(())
}
