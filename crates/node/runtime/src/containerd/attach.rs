//! Attaches to a container through the streaming server of the CRI runtime.
//!
//! Its WebSocket protocol cannot close standard input alone. So input has a connection of its own, which is closed instead.
//!
//! containerd attaches each connection some time after its handshake, and discards the output until then. Input is
//! therefore held back until the output connection is attached.

use crate::{Error, ExecStream};
use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use tokio::sync::{mpsc, oneshot};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::http::HeaderValue;
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream};

const FRAMES_MAX: usize = 16;
const STDIN: u8 = 0;
const CLOSE: u32 = 255;

type Socket = WebSocketStream<MaybeTlsStream<tokio::net::TcpStream>>;

fn failed(error: impl std::fmt::Display) -> Error {
    Error::Failed(format!("cannot attach through the runtime's streaming server: {error}"))
}

async fn connect(url: &str) -> Result<Socket, Error> {
    let mut request = url.replacen("http", "ws", 1).into_client_request().map_err(failed)?;
    request.headers_mut().insert("sec-websocket-protocol", HeaderValue::from_static("v4.channel.k8s.io"));
    Ok(tokio_tungstenite::connect_async(request).await.map_err(failed)?.0)
}

/// Requests a pong that arrives once the connection is attached. The server handles messages in order, and blocks on
/// input, even an empty one, until the attachment reads it.
async fn probe(socket: &mut Socket) -> Result<(), Error> {
    socket.send(Message::binary(vec![STDIN])).await.map_err(failed)?;
    socket.send(Message::Ping(Bytes::new())).await.map_err(failed)
}

async fn feed(mut socket: Socket, mut frames: mpsc::Receiver<(u32, Bytes)>, attached: oneshot::Receiver<()>) {
    // No pong arrives for a container without standard input.
    drop(tokio::time::timeout(super::SLOW, attached).await);
    while let Some((channel, data)) = frames.recv().await.filter(|(channel, _)| *channel != CLOSE) {
        if socket.send(Message::binary([&[channel as u8], &data[..]].concat())).await.is_err() {
            return;
        }
    }
    // Unread messages would turn the close into a reset, which discards input that is still on its way.
    if socket.close(None).await.is_ok() {
        drop(tokio::time::timeout(super::SLOW, socket.count()).await);
    }
}

pub(super) async fn open(output_url: &str, input_url: Option<&str>) -> Result<ExecStream, Error> {
    let mut socket = connect(output_url).await?;
    let ((input, from_client), (to_client, output), (done, exit)) =
        (mpsc::channel(FRAMES_MAX), mpsc::channel(FRAMES_MAX), oneshot::channel());
    let mut on_pong = None;
    if let Some(url) = input_url {
        let (notify, attached) = oneshot::channel();
        on_pong = Some(notify);
        probe(&mut socket).await?;
        tokio::spawn(feed(connect(url).await?, from_client, attached));
    }
    tokio::spawn(async move {
        let result = loop {
            let message = tokio::select! {
                message = socket.next() => message,
                () = to_client.closed() => return,
            };
            let Some(Ok(message)) = message else {
                break Err(Error::Failed("the connection to the container was lost".into()));
            };
            if let Some(notify) = on_pong.take_if(|_| message.is_pong()) {
                notify.send(()).ok();
            }
            let data = message.into_data();
            match data.split_first() {
                Some((channel @ (1 | 2), [_, ..])) => drop(to_client.send(((*channel).into(), data.slice(1..))).await),
                Some((3, status @ [_, ..])) => {
                    match serde_json::from_slice::<serde_json::Value>(status).unwrap_or_default() {
                        status if status["status"] == "Success" => break Ok(0),
                        status => {
                            break Err(Error::Failed(status["message"].as_str().unwrap_or("attaching failed").into()));
                        }
                    }
                }
                _ => {}
            }
        };
        drop(done.send(result));
    });
    Ok(ExecStream { input, output, exit })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::timeout;
    use tokio_tungstenite::tungstenite::handshake::server::{Callback, ErrorResponse, Request, Response};

    struct AcceptProtocol;

    impl Callback for AcceptProtocol {
        fn on_request(self, request: &Request, mut response: Response) -> Result<Response, ErrorResponse> {
            let header = "sec-websocket-protocol";
            response.headers_mut().insert(header, request.headers()[header].clone());
            Ok(response)
        }
    }

    async fn accept(listener: &TcpListener) -> WebSocketStream<TcpStream> {
        tokio_tungstenite::accept_hdr_async(listener.accept().await.unwrap().0, AcceptProtocol).await.unwrap()
    }

    #[tokio::test]
    async fn input_waits_until_the_output_is_attached() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let server = async { (accept(&listener).await, accept(&listener).await) };
        let (stream, (mut output, mut input)) = tokio::join!(open(&url, Some(&url)), server);
        let mut stream = stream.unwrap();
        stream.input.send((0, "hello".into())).await.unwrap();
        stream.input.send((CLOSE, Bytes::new())).await.unwrap();
        assert!(timeout(Duration::from_millis(200), input.next()).await.is_err(), "the input arrived too early");

        assert_eq!(output.next().await.unwrap().unwrap(), Message::binary(vec![STDIN]));
        assert!(output.next().await.unwrap().unwrap().is_ping());
        output.flush().await.unwrap();
        let first = timeout(super::super::SLOW / 2, input.next()).await.expect("the pong releases the input");
        assert_eq!(first.unwrap().unwrap(), Message::binary(&b"\0hello"[..]));
        assert!(input.next().await.unwrap().unwrap().is_close());

        output.send(Message::binary(&b"\x01HELLO"[..])).await.unwrap();
        assert_eq!(stream.output.recv().await, Some((1, "HELLO".into())));
    }
}
