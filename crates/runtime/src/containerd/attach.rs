//! Attaches to a container through the streaming server of the CRI runtime.
//!
//! Its WebSocket protocol cannot close standard input alone. So input has a connection of its own, which is closed instead.

use crate::{Error, ExecStream};
use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use tokio::sync::{mpsc, oneshot};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::http::HeaderValue;
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream};

const FRAMES_MAX: usize = 16;
const CLOSE: u32 = 255;

type Socket = WebSocketStream<MaybeTlsStream<tokio::net::TcpStream>>;

async fn connect(url: &str) -> Result<Socket, Error> {
    let failed = |error| Error::Failed(format!("cannot attach through the runtime's streaming server: {error}"));
    let mut request = url.replacen("http", "ws", 1).into_client_request().map_err(failed)?;
    request.headers_mut().insert("sec-websocket-protocol", HeaderValue::from_static("v4.channel.k8s.io"));
    Ok(tokio_tungstenite::connect_async(request).await.map_err(failed)?.0)
}

async fn feed(mut socket: Socket, mut frames: mpsc::Receiver<(u32, Bytes)>) {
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
    if let Some(url) = input_url {
        tokio::spawn(feed(connect(url).await?, from_client));
    }
    tokio::spawn(async move {
        let result = loop {
            let message = tokio::select! {
                message = socket.next() => message,
                () = to_client.closed() => return,
            };
            let Some(Ok(data)) = message.map(|message| message.map(Message::into_data)) else {
                break Err(Error::Failed("the connection to the container was lost".into()));
            };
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
