//! Connections, the same for every system: HTTP/2 over TLS with client certificates, no delay.

use anyhow::{Context, Result};
use front::gathered::Gathered;
use futures::FutureExt;
use h2::client::{Builder, SendRequest};
use h2::{Reason, RecvStream, SendStream};
use http::Uri;
use http::uri::{Authority, Scheme};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame};
use pki::Credential;
use prost::bytes::Bytes;
use rustls_pki_types::ServerName;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll, ready};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Connections that clients share, at most; what a pool of this size would hold.
pub(crate) const CONNECTIONS_MAX: usize = 8;
const HOST: &str = "localhost";
/// What a server may send before it is told that it was read: no answer waits for that.
const WINDOW_BYTES: u32 = 4 << 20;
const CONNECTED_WITHIN: Duration = Duration::from_secs(2);

/// Who connects to what.
#[derive(Clone)]
pub(crate) struct Access {
    pub(crate) ca: String,
    pub(crate) credential: Credential,
}

impl Access {
    pub(crate) async fn connect(&self, addr: &str) -> Result<Connection> {
        let stream = Gathered::new(self.tls(addr, "h2").await?, true);
        let mut settings = Builder::new();
        settings.enable_push(false).initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let (send, connection) = settings.handshake(stream.clone()).await?;
        // It ends with its last sender; what broke it, each request of its senders is told.
        tokio::spawn(async move { stream.drive(std::pin::pin!(connection)).await });
        Ok(Connection(send))
    }

    /// A TLS stream for `protocol`, by its ALPN name.
    pub(crate) async fn tls(&self, addr: &str, protocol: &str) -> Result<TlsStream<TcpStream>> {
        let config = pki::tls::client(&self.credential, &self.ca, protocol)?;
        let connecting = async {
            let stream = TcpStream::connect(addr).await?;
            stream.set_nodelay(true)?;
            anyhow::Ok(TlsConnector::from(Arc::new(config)).connect(ServerName::try_from(HOST)?, stream).await?)
        };
        let connected = tokio::time::timeout(CONNECTED_WITHIN, connecting).await.map_err(Into::into).flatten();
        connected.with_context(|| format!("connecting to {addr}"))
    }

    /// The connections of `n_clients`, for the clients to take turns on.
    pub(crate) async fn pool(&self, addr: &str, n_clients: usize) -> Result<Vec<Connection>> {
        let mut pool = Vec::new();
        for _ in 0..n_clients.clamp(1, CONNECTIONS_MAX) {
            pool.push(self.connect(addr).await?);
        }
        Ok(pool)
    }
}

/// One HTTP/2 connection, that its clones share, for tonic's clients to send on. Where tonic's own channel reconnects,
/// queues, times out, and has a task for each request, this does nothing: the driver runs on the processors that it
/// measures.
#[derive(Clone)]
pub(crate) struct Connection(SendRequest<Bytes>);

impl tower::Service<http::Request<tonic::body::Body>> for Connection {
    type Response = http::Response<Answer>;
    type Error = h2::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, h2::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut task::Context<'_>) -> Poll<Result<(), h2::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<tonic::body::Body>) -> Self::Future {
        // tonic's clients name the path alone.
        let mut uri = std::mem::take(request.uri_mut()).into_parts();
        uri.scheme = Some(Scheme::HTTPS);
        uri.authority = Some(Authority::from_static(HOST));
        *request.uri_mut() = Uri::from_parts(uri).expect("scheme, host and path are a URI");
        let (head, body) = request.into_parts();
        let asked = self.0.send_request(http::Request::from_parts(head, ()), false);
        Box::pin(async move {
            let (answer, stream) = asked?;
            let mut saying = Box::pin(say(body, stream));
            // Of a request with one message all is said at once.
            if saying.as_mut().now_or_never().is_none() {
                tokio::spawn(saying);
            }
            Ok(answer.await?.map(Answer))
        })
    }
}

/// Sends the messages of a request; its end goes with the last when that is known by then. A stream that takes no more
/// has been answered, or broken, which the answer tells.
async fn say(mut body: tonic::body::Body, mut stream: SendStream<Bytes>) {
    let mut next = body.frame().await;
    while let Some(frame) = next {
        let Some(message) = frame.ok().and_then(|frame| frame.into_data().ok()) else {
            return stream.send_reset(Reason::CANCEL);
        };
        let following = body.frame().now_or_never();
        let is_last = matches!(following, Some(None));
        if stream.send_data(message, is_last).is_err() || is_last {
            return;
        }
        next = match following {
            Some(following) => following,
            None => body.frame().await,
        };
    }
    drop(stream.send_data(Bytes::new(), true));
}

pub(crate) struct Answer(RecvStream);

impl Body for Answer {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut task::Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if let Some(data) = ready!(self.0.poll_data(context)) {
            let data = data?;
            self.0.flow_control().release_capacity(data.len())?;
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        self.0.poll_trailers(context).map(|trailers| trailers.transpose().map(|trailers| trailers.map(Frame::trailers)))
    }
}
