//! An HTTP client with a choice of version and TLS.

use super::probe::Client;
use http_body_util::{BodyExt, Empty};
use hyper::body::Bytes;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use serde_json::Value;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use testkit::eventually;
use tokio::io::{AsyncRead, AsyncWrite};

type Error = Box<dyn std::error::Error>;

const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Default)]
pub(super) struct Request<'a> {
    pub(super) host: &'a str,
    pub(super) path: &'a str,
    pub(super) headers: &'a [(&'a str, &'a str)],
    /// Use TLS and trust only this CA (PEM).
    pub(super) ca: Option<&'a str>,
    pub(super) identity: Option<&'a pki::Credential>,
    pub(super) is_http2: bool,
}

#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) headers: hyper::HeaderMap,
    /// A JSON string if the body is not JSON.
    pub(super) body: Value,
}

impl<'a> Request<'a> {
    pub(super) fn get(host: &'a str, path: &'a str) -> Request<'a> {
        Request { host, path, ..Request::default() }
    }

    pub(super) fn send(&self, from: &Client, to: SocketAddr) -> Result<Response, String> {
        let sent = || -> Result<Response, Error> {
            let stream = from.connect(to)?;
            stream.set_nonblocking(true)?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async { tokio::time::timeout(TIMEOUT, self.secure(stream)).await? })
        };
        sent().map_err(|error| format!("{} -> {to} {}{}: {error}", from.name, self.host, self.path))
    }

    /// Repeats the request until the response has this status, and returns the body.
    pub(super) fn wait_for(&self, from: &Client, to: SocketAddr, status: u16) -> Value {
        eventually("the response", || match self.send(from, to)? {
            response if response.status == status => Ok(response.body),
            response => Err(format!("{to} {}{}: expected {status}, got {response:?}", self.host, self.path)),
        })
    }

    async fn secure(&self, stream: std::net::TcpStream) -> Result<Response, Error> {
        let stream = tokio::net::TcpStream::from_std(stream)?;
        let Some(ca) = self.ca else { return self.exchange(stream).await };
        let protocol = if self.is_http2 { "h2" } else { "http/1.1" };
        let mut config = match self.identity {
            Some(identity) => pki::tls::client(identity, ca, protocol)?,
            None => {
                let mut roots = rustls::RootCertStore::empty();
                roots.add(CertificateDer::from_pem_slice(ca.as_bytes())?)?;
                pki::tls::client_builder().with_root_certificates(roots).with_no_client_auth()
            }
        };
        config.alpn_protocols = vec![protocol.into()];
        let name = ServerName::try_from(self.host.to_string())?;
        let stream = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
        if self.is_http2 && stream.get_ref().1.alpn_protocol() != Some(b"h2") {
            return Err("the server did not negotiate h2".into());
        }
        self.exchange(stream).await
    }

    async fn exchange(&self, stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Result<Response, Error> {
        let builder =
            self.headers.iter().fold(hyper::Request::builder(), |all, (name, value)| all.header(*name, *value));
        let (stream, body) = (TokioIo::new(stream), Empty::<Bytes>::new());
        let response = if self.is_http2 {
            let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
            tokio::spawn(connection);
            let scheme = if self.ca.is_some() { "https" } else { "http" };
            sender.send_request(builder.uri(format!("{scheme}://{}{}", self.host, self.path)).body(body)?).await?
        } else {
            let (mut sender, connection) = http1::handshake(stream).await?;
            tokio::spawn(connection);
            sender.send_request(builder.uri(self.path).header("host", self.host).body(body)?).await?
        };
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        let bytes = response.into_body().collect().await?.to_bytes();
        let body = serde_json::from_slice(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into());
        Ok(Response { status, headers, body })
    }
}
