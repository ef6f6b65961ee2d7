//! Requests whose bodies are streams of any length, over connections that are reused.

use crate::Trust;
use bytes::Bytes;
use http::{Request, Response, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use rustls::pki_types::ServerName;
use std::io::{Error, ErrorKind, Result};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};

pub type Body = UnsyncBoxBody<Bytes, Error>;

const CONNECT_MAX: Duration = Duration::from_secs(3);
/// Well below the 30 s after which a server closes an idle connection.
const IDLE_MAX: Duration = Duration::from_secs(10);
const KEPT_MAX: usize = 16;

pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// Reads a whole response.
pub async fn collect(response: Response<Incoming>, bytes_max: usize) -> Result<Response<Bytes>> {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, bytes_max).collect().await.map_err(Error::other)?;
    Ok(Response::from_parts(head, body.to_bytes()))
}

struct Kept {
    address: String,
    sender: SendRequest<Body>,
    used: Instant,
}

/// An HTTPS client. Only connecting has a time limit; the caller sets the others.
pub struct Client {
    trust: Box<dyn Fn() -> Result<Trust> + Send + Sync>,
    server_name: Option<&'static str>,
    kept: Mutex<Vec<Kept>>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}

impl Client {
    /// `trust` is called for each connection. Certificates are checked for `server_name`, or else for the server's host.
    pub fn new(trust: impl Fn() -> Result<Trust> + Send + Sync + 'static, server_name: Option<&'static str>) -> Client {
        Client { trust: Box::new(trust), server_name, kept: Mutex::default() }
    }

    /// `address` is `HOST:PORT`, and the request's URI is a path.
    pub async fn send(&self, address: &str, mut request: Request<Body>) -> Result<Response<Incoming>> {
        request.headers_mut().insert(http::header::HOST, address.parse().map_err(Error::other)?);
        let mut sender = match self.take_idle(address) {
            Some(sender) => sender,
            None => tokio::time::timeout(CONNECT_MAX, self.connect(address))
                .await
                .map_err(|_| Error::new(ErrorKind::TimedOut, "the connection timed out"))??,
        };
        let response = sender.send_request(request).await.map_err(Error::other)?;
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        // After an error, the server may not have read the whole request.
        if kept.len() < KEPT_MAX && response.status().as_u16() < 405 {
            kept.push(Kept { address: address.into(), sender, used: Instant::now() });
        }
        Ok(response)
    }

    fn take_idle(&self, address: &str) -> Option<SendRequest<Body>> {
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        kept.retain(|one| one.used.elapsed() < IDLE_MAX && !one.sender.is_closed());
        let position = kept.iter().position(|one| one.address == address && one.sender.is_ready())?;
        Some(kept.swap_remove(position).sender)
    }

    /// A connection on which the caller speaks HTTP itself.
    pub async fn open(&self, address: &str) -> Result<impl AsyncRead + AsyncWrite + Unpin + Send + use<>> {
        let uri: Uri = crate::parse_url(&format!("https://{address}"))?;
        let name = self.server_name.unwrap_or(crate::host_and_port(&uri).0).to_string();
        let name = ServerName::try_from(name).map_err(Error::other)?;
        let stream = crate::connect(&uri).await?;
        // TLS reads 4 KiB at a time.
        let stream = tokio::io::BufReader::with_capacity(64 << 10, stream);
        tokio_rustls::TlsConnector::from((self.trust)()?.0).connect(name, stream).await
    }

    async fn connect(&self, address: &str) -> Result<SendRequest<Body>> {
        let stream = self.open(address).await?;
        let (sender, connection) = handshake(hyper_util::rt::TokioIo::new(stream)).await.map_err(Error::other)?;
        // The task ends when the sender and the last response have been dropped.
        tokio::spawn(connection);
        Ok(sender)
    }
}
