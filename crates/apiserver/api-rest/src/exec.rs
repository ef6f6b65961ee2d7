//! exec and attach, over WebSocket or SPDY.
//!
//! Rules: KEP-4006. The worker speaks the channels of `v5.channel.k8s.io`, so this only moves frames.

use crate::RawRequest;
use crate::spdy::{self, Codec};
use crate::upgrade::{self, CLOSING_MAX, Encoding, SPDY, SPDY_PROTOCOL};
use api::{Request, WorkerCall};
use axum::extract::ws::WebSocket;
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use front::workers::{CLOSE, ERROR, Frame, RESIZE, STDERR, STDIN, STDOUT, WorkerStream};
use front::{Answer, Front};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use objects::{Status, Value, ValueExt};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;
use tokio::sync::mpsc;

const WEBSOCKET_PROTOCOLS: [&str; 5] =
    ["v5.channel.k8s.io", "v4.channel.k8s.io", "v4.base64.channel.k8s.io", "channel.k8s.io", "base64.channel.k8s.io"];
const SPDY_PROTOCOLS: [&str; 4] = ["v4.channel.k8s.io", "v3.channel.k8s.io", "v2.channel.k8s.io", "channel.k8s.io"];
/// The `streamType` of each channel.
const STREAM_TYPES: [(&str, u32); 5] =
    [("stdin", STDIN), ("stdout", STDOUT), ("stderr", STDERR), ("error", ERROR), ("resize", RESIZE)];
/// The time in which a SPDY client must open its streams.
const OPENING_MAX: Duration = Duration::from_secs(30);

/// The number in a protocol's name, such as 4 for `v4.channel.k8s.io`.
fn version(protocol: &str) -> u8 {
    protocol.strip_prefix('v').and_then(|rest| rest.split('.').next()?.parse().ok()).unwrap_or(1)
}

pub(crate) async fn exec(front: &Front, request: Request, mut raw: RawRequest) -> Result<Response, Status> {
    let Answer::Worker(call) = front.call(&request).await? else {
        return Err(Status::internal("unexpected result for an exec request"));
    };
    let front = front.clone();
    if upgrade::asks_for(raw.headers(), SPDY) {
        let offered = raw.headers().get_all(SPDY_PROTOCOL).iter().filter_map(|value| value.to_str().ok());
        let offered: Vec<&str> = offered.flat_map(|list| list.split(',')).map(str::trim).collect();
        let protocol = SPDY_PROTOCOLS.into_iter().find(|protocol| offered.contains(protocol));
        let protocol = protocol.ok_or_else(|| {
            Status::bad_request(format!("X-Stream-Protocol-Version must offer one of {}", SPDY_PROTOCOLS.join(", ")))
        })?;
        let serve = move |input, output| serve_spdy(front, call, version(protocol), input, output);
        return Ok(upgrade::spdy(&mut raw, protocol, serve));
    }
    let upgrade = upgrade::websocket(raw).await?.protocols(WEBSOCKET_PROTOCOLS);
    let encoding = Encoding::of(upgrade.selected_protocol());
    let version = version(upgrade.selected_protocol().and_then(|name| name.to_str().ok()).unwrap_or(""));
    // A failure is sent on the error channel. If the upgrade were refused, kubectl would try again with SPDY.
    let (to_worker, frames) = open(&front, &call, version).await;
    Ok(upgrade.on_upgrade(move |socket| front::contained(serve_websocket(socket, encoding, to_worker, frames))))
}

/// Before version 4, the error channel has only the message of a failure.
fn result_for(version: u8, status: Bytes) -> Bytes {
    if version >= 4 {
        return status;
    }
    let status: Value = serde_json::from_slice(&status).unwrap_or_default();
    if status.text("status") == "Success" { Bytes::new() } else { status.text("message").to_string().into() }
}

/// Starts the command. Its frames always end with the result, on the error channel.
async fn open(
    front: &Front,
    call: &WorkerCall,
    version: u8,
) -> (Option<mpsc::Sender<Frame>>, impl Stream<Item = Frame> + use<>) {
    let (to_worker, from_worker, failure) = match front.open_stream(call).await {
        Ok(WorkerStream { to_worker, from_worker }) => {
            (Some(to_worker), Some(from_worker), Status::internal("the stream from the worker was interrupted"))
        }
        Err(status) => (None, None, status),
    };
    let failure = Frame { channel: ERROR, data: failure.to_json().to_string().into() };
    let frames = futures::stream::unfold(Some((from_worker, failure)), move |state| async move {
        let (mut from_worker, failure) = state?;
        let received = match &mut from_worker {
            Some(from_worker) => from_worker.recv().await,
            None => None,
        };
        match received.unwrap_or_else(|| failure.clone()) {
            Frame { channel: ERROR, data } => Some((Frame { channel: ERROR, data: result_for(version, data) }, None)),
            frame => Some((frame, Some((from_worker, failure)))),
        }
    });
    (to_worker, frames)
}

/// A command may end before its input does, so a frame that the worker does not take is dropped.
async fn pass_on(to_worker: Option<&mpsc::Sender<Frame>>, frame: Frame) {
    if let Some(to_worker) = to_worker {
        drop(to_worker.send(frame).await);
    }
}

async fn serve_websocket(
    socket: WebSocket,
    encoding: Encoding,
    to_worker: Option<mpsc::Sender<Frame>>,
    frames: impl Stream<Item = Frame>,
) {
    let frames = frames.filter(|frame| std::future::ready(frame.channel != ERROR || !frame.data.is_empty()));
    let messages = frames.map(|frame| {
        let channel = u8::try_from(frame.channel).unwrap_or(u8::MAX);
        Ok(encoding.encode([&[channel], &frame.data[..]].concat().into()))
    });
    let to_worker = to_worker.as_ref();
    let receive = |message| async move {
        let Some(bytes) = encoding.decode(message) else { return };
        let Some(channel) = bytes.first() else { return };
        pass_on(to_worker, Frame { channel: u32::from(*channel), data: bytes.slice(1..) }).await;
    };
    upgrade::exchange(socket, messages, receive).await;
}

/// The channels for which a SPDY client opens a stream.
fn expected_channels(params: &[(String, String)], version: u8) -> BTreeSet<u32> {
    let is_on = |name: &str| params.iter().any(|(key, value)| key == name && value == "true");
    let wanted = [
        (ERROR, true),
        (STDIN, is_on("stdin")),
        (STDOUT, is_on("stdout")),
        (STDERR, is_on("stderr") && !is_on("tty")),
        (RESIZE, is_on("tty") && version >= 3),
    ];
    wanted.into_iter().filter_map(|(channel, is_wanted)| is_wanted.then_some(channel)).collect()
}

/// The server's side of a SPDY connection that has one stream for each channel.
struct Streams {
    input: BoxStream<'static, Bytes>,
    output: mpsc::Sender<Bytes>,
    codec: Codec,
    buffer: BytesMut,
    /// The stream of each channel.
    ids: BTreeMap<u32, u32>,
}

async fn send(output: &mpsc::Sender<Bytes>, frame: Bytes) -> Result<(), String> {
    output.send(frame).await.map_err(|_| "the client disconnected".into())
}

impl Streams {
    /// Handles one frame of the client, and returns what it means for the worker.
    async fn receive(&mut self) -> Result<Vec<Frame>, String> {
        let frame = loop {
            if let Some(frame) = self.codec.decode(&mut self.buffer)? {
                break frame;
            }
            self.buffer.extend_from_slice(&self.input.next().await.ok_or("the client disconnected")?);
        };
        let end_of_input = Frame { channel: CLOSE, data: Bytes::from_static(&[0]) };
        let mut frames = Vec::new();
        match frame {
            spdy::Frame::Open { stream, headers } => {
                let known =
                    STREAM_TYPES.iter().find(|(name, _)| headers.get("streamtype").is_some_and(|ty| ty == name));
                let Some((_, channel)) = known else {
                    return send(&self.output, spdy::reset(stream)).await.map(|()| frames);
                };
                self.ids.insert(*channel, stream);
                send(&self.output, self.codec.reply(stream)?).await?;
            }
            spdy::Frame::Data { stream, data, is_last } if self.ids.get(&STDIN) == Some(&stream) => {
                frames.extend((!data.is_empty()).then_some(Frame { channel: STDIN, data }));
                frames.extend(is_last.then_some(end_of_input));
            }
            spdy::Frame::Data { stream, data, .. } if self.ids.get(&RESIZE) == Some(&stream) => {
                // Each line is a size, and only the last one matters.
                let last = data.split(|byte| *byte == b'\n').rfind(|line| !line.is_empty());
                frames.extend(last.map(|size| Frame { channel: RESIZE, data: data.slice_ref(size) }));
            }
            spdy::Frame::Reset { stream } if self.ids.get(&STDIN) == Some(&stream) => frames.push(end_of_input),
            spdy::Frame::Ping(id) => send(&self.output, spdy::ping(id)).await?,
            _ => {}
        }
        Ok(frames)
    }
}

async fn serve_spdy(
    front: Front,
    call: WorkerCall,
    version: u8,
    input: BoxStream<'static, Bytes>,
    output: mpsc::Sender<Bytes>,
) -> Result<(), String> {
    let mut streams =
        Streams { input, output: output.clone(), codec: Codec::new()?, buffer: BytesMut::new(), ids: BTreeMap::new() };
    let expected = expected_channels(&call.params, version);
    let opening = async {
        while !expected.iter().all(|channel| streams.ids.contains_key(channel)) {
            if !streams.receive().await?.is_empty() {
                return Err("the client sent data before it had opened all streams".to_string());
            }
        }
        Ok(())
    };
    tokio::time::timeout(OPENING_MAX, opening).await.map_err(|_| "the client did not open its streams")??;
    let ids = streams.ids.clone();
    let (to_worker, frames) = open(&front, &call, version).await;
    let upstream = async {
        while let Ok(frames) = streams.receive().await {
            for frame in frames {
                pass_on(to_worker.as_ref(), frame).await;
            }
        }
    };
    let downstream = async {
        let mut frames = pin!(frames);
        while let Some(frame) = frames.next().await {
            if let Some(stream) = ids.get(&frame.channel).filter(|_| !frame.data.is_empty()) {
                // If the client has left, what it sent before is still passed on.
                send(&output, spdy::data(*stream, &frame.data, false)).await.ok();
            }
        }
        for stream in ids.values() {
            send(&output, spdy::data(*stream, &[], true)).await?;
        }
        // The client closes the connection after it has read everything.
        tokio::time::sleep(CLOSING_MAX).await;
        Ok(())
    };
    tokio::select! {
        () = upstream => Ok(()),
        result = downstream => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_protocols_get_only_the_message_of_a_failure() {
        let (failure, success) = (r#"{"status":"Failure","message":"exit code 3"}"#, r#"{"status":"Success"}"#);
        let results = |protocol| [failure, success].map(|status| result_for(version(protocol), status.into()));
        assert_eq!(results("v4.base64.channel.k8s.io"), [failure, success]);
        for protocol in ["v3.channel.k8s.io", "base64.channel.k8s.io", ""] {
            assert_eq!(results(protocol), ["exit code 3", ""]);
        }
    }

    #[test]
    fn a_terminal_has_a_stream_for_its_size_and_none_for_errors() {
        let params = ["stdin", "stdout", "stderr", "tty"].map(|name| (name.to_string(), "true".to_string()));
        assert_eq!(expected_channels(&params, 4), [STDIN, STDOUT, ERROR, RESIZE].into());
        assert_eq!(expected_channels(&params, 2), [STDIN, STDOUT, ERROR].into());
        assert_eq!(expected_channels(&params[1..3], 4), [STDOUT, STDERR, ERROR].into());
    }
}
