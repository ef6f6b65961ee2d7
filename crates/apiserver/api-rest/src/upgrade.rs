//! Connections that are upgraded to WebSocket or SPDY, as streams and sinks of bytes.

use crate::RawRequest;
use axum::extract::FromRequestParts;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade};
use axum::response::Response;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Sink, SinkExt, Stream, StreamExt};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use hyper_util::rt::TokioIo;
use objects::Status;
use std::pin::pin;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;

pub(crate) const SPDY: &str = "SPDY/3.1";
pub(crate) const WEBSOCKET: &str = "websocket";
/// The header in which a SPDY client offers its protocols, and the server names its choice.
pub(crate) const SPDY_PROTOCOL: &str = "x-stream-protocol-version";
/// Frames that wait in each direction.
pub(crate) const QUEUE_MAX: usize = 16;
/// How long a client may take to respond to a close. It must first read what the sockets hold, which can be megabytes.
pub(crate) const CLOSING_MAX: Duration = Duration::from_secs(600);
const MESSAGE_BYTES_MAX: usize = 16 << 20;

pub(crate) fn asks_for(headers: &HeaderMap, protocol: &str) -> bool {
    headers.get(header::UPGRADE).is_some_and(|asked| asked.as_bytes().eq_ignore_ascii_case(protocol.as_bytes()))
}

pub(crate) async fn websocket(raw: RawRequest) -> Result<WebSocketUpgrade, Status> {
    let upgrade = WebSocketUpgrade::from_request_parts(&mut raw.into_parts().0, &()).await;
    let invalid = |why| Status::bad_request(format!("this request requires an upgrade to WebSocket or {SPDY}: {why}"));
    Ok(upgrade.map_err(invalid)?.max_message_size(MESSAGE_BYTES_MAX))
}

/// Accepts an upgrade to SPDY, and runs `serve` with the connection's input and output.
pub(crate) fn spdy<F: Future<Output = Result<(), String>> + Send>(
    raw: &mut RawRequest,
    protocol: &'static str,
    serve: impl FnOnce(BoxStream<'static, Bytes>, mpsc::Sender<Bytes>) -> F + Send + 'static,
) -> Response {
    let upgrade = hyper::upgrade::on(raw);
    front::spawn(async move {
        let Ok(upgraded) = upgrade.await else { return };
        let (reader, writer) = tokio::io::split(TokioIo::new(upgraded));
        let input = tokio_util::io::ReaderStream::new(reader).filter_map(async |read| read.ok()).boxed();
        let output = futures::sink::unfold(writer, async |mut writer, bytes: Bytes| {
            writer.write_all(&bytes).await?;
            writer.flush().await.map(|()| writer)
        });
        session(output, |sender| serve(input, sender)).await;
    });
    let mut response = Response::default();
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    for (name, value) in [("connection", "Upgrade"), ("upgrade", SPDY), (SPDY_PROTOCOL, protocol)] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// How a WebSocket message carries a channel's number and its data.
#[derive(Clone, Copy)]
pub(crate) enum Encoding {
    /// One byte, and then the data.
    Binary,
    /// One character that counts from `0`, and then the data in base64.
    Base64,
}

impl Encoding {
    pub(crate) fn of(protocol: Option<&HeaderValue>) -> Encoding {
        let is_base64 = protocol.and_then(|name| name.to_str().ok()).is_some_and(|name| name.contains("base64."));
        if is_base64 { Encoding::Base64 } else { Encoding::Binary }
    }

    /// `frame` starts with the channel's number.
    pub(crate) fn encode(self, frame: Bytes) -> Message {
        match (self, frame.split_first()) {
            (Encoding::Base64, Some((channel, data))) => {
                Message::text(format!("{}{}", char::from(channel.wrapping_add(b'0')), BASE64_STANDARD.encode(data)))
            }
            _ => Message::Binary(frame),
        }
    }

    /// `None` for a message without data of a channel.
    pub(crate) fn decode(self, message: Message) -> Option<Bytes> {
        let bytes = match message {
            Message::Binary(data) => data,
            Message::Text(text) => text.into(),
            _ => return None,
        };
        let (channel, data) = bytes.split_first()?;
        match self {
            Encoding::Binary => Some(bytes),
            Encoding::Base64 => {
                Some([vec![channel.checked_sub(b'0')?], BASE64_STANDARD.decode(data).ok()?].concat().into())
            }
        }
    }
}

pub(crate) fn messages(socket: WebSocket, encoding: Encoding) -> (impl Sink<Bytes>, impl Stream<Item = Bytes>) {
    let (output, input) = socket.split();
    let input = input.take_while(|message| std::future::ready(message.is_ok()));
    let input = input.filter_map(move |message| std::future::ready(message.ok().and_then(|one| encoding.decode(one))));
    (output.with(move |bytes| std::future::ready(Ok::<_, axum::Error>(encoding.encode(bytes)))), input)
}

/// Sends all messages, while `receive` takes the client's, and closes with the code that `messages` ends with.
pub(crate) async fn exchange<F: Future<Output = ()>>(
    socket: WebSocket,
    messages: impl Stream<Item = Result<Message, axum::Error>>,
    receive: impl Fn(Message) -> F,
) {
    let (mut to_client, mut from_client) = socket.split();
    let upstream = async {
        while let Some(Ok(message)) = from_client.next().await {
            receive(message).await;
        }
    };
    let downstream = async {
        let mut messages = pin!(messages);
        while let Some(message) = messages.next().await {
            let Ok(message) = message else { return Ok(axum::extract::ws::close_code::ERROR) };
            to_client.send(message).await?;
        }
        Ok::<_, axum::Error>(axum::extract::ws::close_code::NORMAL)
    };
    let code = {
        let mut upstream = pin!(upstream);
        let sent = tokio::select! {
            () = &mut upstream => return,
            sent = downstream => sent,
        };
        match sent {
            Ok(code) => code,
            // The client has left, but what it sent before may still be unread.
            Err(_) => return drop(tokio::time::timeout(CLOSING_MAX, upstream).await),
        }
    };
    // A connection that is dropped with unread input is reset, and the client loses what was sent last.
    if to_client.send(Message::Close(Some(CloseFrame { code, reason: "".into() }))).await.is_ok() {
        let last = async { while let Some(Ok(_)) = from_client.next().await {} };
        drop(tokio::time::timeout(CLOSING_MAX, last).await);
    }
}

/// Runs `serve`, and writes everything that it queues.
pub(crate) async fn session<F: Future<Output = Result<(), String>>>(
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
        tracing::debug!(%error, "an upgraded connection failed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_messages_start_with_the_digit_of_their_channel() {
        let encoding = Encoding::of(Some(&HeaderValue::from_static("v4.base64.channel.k8s.io")));
        assert_eq!(encoding.encode(Bytes::from_static(b"\x01hi")), Message::text("1aGk="));
        assert_eq!(encoding.decode(Message::text("0aGk=")).unwrap(), &b"\x00hi"[..]);
        assert_eq!([encoding.decode(Message::text("0%")), encoding.decode(Message::text(""))], [None, None]);
    }
}
