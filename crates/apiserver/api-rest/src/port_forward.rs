//! The `portforward` subresource, in its three protocols: SPDY inside a WebSocket (kubectl), plain SPDY (client-go),
//! and WebSocket channels (the Python and JavaScript clients).
//!
//! Rules: KEP-4006. Each forwarded connection is a stream of its own to the pod's worker.

use crate::RawRequest;
use crate::spdy::{self, Codec, Frame};
use api::{Request, WorkerCall};
use axum::extract::FromRequestParts;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use front::pod_connection;
use front::workers::WorkerStream;
use front::{Answer, Front};
use futures::{Sink, SinkExt, Stream, StreamExt};
use http::{HeaderValue, StatusCode, header};
use hyper_util::rt::TokioIo;
use objects::Status;
use std::collections::BTreeMap;
use std::pin::pin;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

const PROTOCOL: &str = "portforward.k8s.io";
const TUNNEL_PROTOCOL: &str = "SPDY/3.1+portforward.k8s.io";
const CHANNEL_PROTOCOL: &str = "v4.channel.k8s.io";
/// Forwarded connections of one session.
const CONNECTIONS_MAX: usize = 128;
/// Frames that wait in each direction.
const QUEUE_MAX: usize = 16;
const MESSAGE_BYTES_MAX: usize = 2 << 20;

#[derive(Clone)]
struct Pod {
    front: Front,
    call: WorkerCall,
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
    let pod = Pod { front: front.clone(), call };
    if raw.headers().get(header::UPGRADE).is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"SPDY/3.1"))
    {
        return Ok(upgrade_to_spdy(pod, hyper::upgrade::on(&mut raw)));
    }
    let unsupported = || {
        Status::bad_request(format!(
            "portforward needs an upgrade to SPDY/3.1, or to a WebSocket with {TUNNEL_PROTOCOL} or {CHANNEL_PROTOCOL}"
        ))
    };
    let (mut parts, _) = raw.into_parts();
    let upgrade = WebSocketUpgrade::from_request_parts(&mut parts, &()).await.map_err(|_| unsupported())?;
    let upgrade = upgrade.max_message_size(MESSAGE_BYTES_MAX).protocols([TUNNEL_PROTOCOL, CHANNEL_PROTOCOL]);
    if upgrade.selected_protocol().ok_or_else(unsupported)? == TUNNEL_PROTOCOL {
        return Ok(upgrade.on_upgrade(|socket| {
            let (output, input) = binary_messages(socket);
            front::contained(session(output, |sender| serve_spdy(pod, input, sender)))
        }));
    }
    let listed = query.iter().filter(|(name, _)| name == "ports").flat_map(|(_, list)| list.split(','));
    let ports: Option<Vec<u16>> = listed.map(|port| port.parse().ok().filter(|port| *port > 0)).collect();
    let ports = ports.filter(|ports| (1..=CONNECTIONS_MAX).contains(&ports.len())).ok_or_else(|| {
        Status::bad_request(format!("ports: must list 1 to {CONNECTIONS_MAX} port numbers, separated by commas"))
            .at("ports")
    })?;
    Ok(upgrade.on_upgrade(|socket| {
        let (output, input) = binary_messages(socket);
        front::contained(session(output, |sender| serve_channels(pod, ports, input, sender)))
    }))
}

fn upgrade_to_spdy(pod: Pod, upgrade: hyper::upgrade::OnUpgrade) -> Response {
    front::spawn(async move {
        let Ok(upgraded) = upgrade.await else { return };
        let (reader, writer) = tokio::io::split(TokioIo::new(upgraded));
        let input = tokio_util::io::ReaderStream::new(reader).filter_map(async |read| read.ok());
        let output = futures::sink::unfold(writer, async |mut writer, bytes: Bytes| {
            writer.write_all(&bytes).await?;
            writer.flush().await.map(|()| writer)
        });
        session(output, |sender| serve_spdy(pod, input, sender)).await;
    });
    let mut response = Response::default();
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    for (name, value) in [("connection", "Upgrade"), ("upgrade", "SPDY/3.1"), ("x-stream-protocol-version", PROTOCOL)] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn binary_messages(socket: WebSocket) -> (impl Sink<Bytes>, impl Stream<Item = Bytes>) {
    let (output, input) = socket.split();
    let input =
        input.take_while(|message| std::future::ready(message.is_ok())).filter_map(async |message| match message {
            Ok(Message::Binary(data)) => Some(data),
            Ok(Message::Text(text)) => Some(text.into()),
            _ => None,
        });
    (output.with(|bytes| std::future::ready(Ok::<_, axum::Error>(Message::Binary(bytes)))), input)
}

/// Runs `serve`, and writes everything that it queues.
async fn session<F: Future<Output = Result<(), String>>>(
    output: impl Sink<Bytes>,
    serve: impl FnOnce(mpsc::Sender<Bytes>) -> F,
) {
    let (sender, mut queued) = mpsc::channel(QUEUE_MAX);
    let write = async move {
        let mut output = pin!(output);
        while let Some(bytes) = queued.recv().await {
            if output.send(bytes).await.is_err() {
                return;
            }
        }
        drop(output.close().await);
    };
    if let (Err(error), ()) = tokio::join!(serve(sender), write) {
        tracing::debug!(%error, "a port forwarding session failed");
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
