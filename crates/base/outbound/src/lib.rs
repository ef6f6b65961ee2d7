//! One HTTP request to another server, with a deadline and a bounded response. Redirects are not followed.

mod pinned;
mod pool;
pub mod streaming;

pub use pool::Pool;

use bytes::Bytes;
use http::{Request, Response, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use pool::Connection;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier};
use std::io::{Error, Result};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};

const RESPONSE_BYTES_MAX: usize = 8 << 20;

fn builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()));
    builder.with_safe_default_protocol_versions().expect("aws-lc has both versions")
}

/// How a server is verified, and the client's own certificate.
#[derive(Clone)]
pub struct Trust(pub Arc<ClientConfig>);

impl Trust {
    fn of(roots: RootCertStore) -> Trust {
        Trust(Arc::new(builder().with_root_certificates(roots).with_no_client_auth()))
    }

    /// The certificate authorities of the operating system.
    pub fn system() -> Trust {
        static SYSTEM: LazyLock<Trust> = LazyLock::new(|| {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            Trust::of(roots)
        });
        SYSTEM.clone()
    }

    /// The certificate authorities and server certificates in a PEM bundle.
    pub fn bundle(pem: &[u8]) -> Result<Trust> {
        let verifier = pinned::Pinned::new(CertificateDer::pem_slice_iter(pem).flatten().collect());
        let verifier = verifier.ok_or_else(|| Error::other("the CA bundle contains no valid certificate"))?;
        let config = builder().dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        Ok(Trust(Arc::new(config.with_no_client_auth())))
    }
}

/// An absolute `http` or `https` URL without credentials.
pub fn parse_url(text: &str) -> Result<Uri> {
    let is_usable = |uri: &Uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.authority().is_some_and(|authority| !authority.as_str().contains('@'))
    };
    text.parse()
        .ok()
        .filter(is_usable)
        .ok_or_else(|| Error::other(format!("{text:?} is not an http or https URL without credentials")))
}

pub fn host_and_port(uri: &Uri) -> (&str, u16) {
    let default = if uri.scheme_str() == Some("https") { 443 } else { 80 };
    (uri.host().unwrap_or("").trim_matches(['[', ']']), uri.port_u16().unwrap_or(default))
}

pub fn post(url: Uri, content_type: &'static str, body: impl Into<Bytes>) -> Request<Bytes> {
    let mut request = Request::new(body.into());
    (*request.method_mut(), *request.uri_mut()) = (http::Method::POST, url);
    request.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static(content_type));
    request
}

impl Connection {
    async fn over(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Result<Connection> {
        let (sender, connection) =
            hyper::client::conn::http1::handshake(hyper_util::rt::TokioIo::new(stream)).await.map_err(Error::other)?;
        let mut driver = tokio::task::JoinSet::new();
        driver.spawn(connection);
        Ok(Connection { sender, _driver: driver, opened: std::time::Instant::now() })
    }

    async fn exchange(&mut self, mut request: Request<Bytes>, bytes_max: usize) -> Result<Response<Bytes>> {
        let host =
            request.uri().authority().map_or("", |authority| authority.as_str()).parse().map_err(Error::other)?;
        request.headers_mut().insert(header::HOST, host);
        *request.uri_mut() = request.uri().path_and_query().cloned().map(Uri::from).unwrap_or_default();
        self.sender.ready().await.map_err(Error::other)?;
        let (head, body) = self.sender.send_request(request.map(Full::new)).await.map_err(Error::other)?.into_parts();
        let body = Limited::new(body, bytes_max)
            .collect()
            .await
            .map_err(|error| Error::other(format!("cannot read the response: {error}")))?;
        Ok(Response::from_parts(head, body.to_bytes()))
    }
}

/// A TCP connection to the server of an absolute URL.
pub async fn connect(uri: &Uri) -> Result<tokio::net::TcpStream> {
    let stream = tokio::net::TcpStream::connect(host_and_port(uri)).await?;
    stream.set_nodelay(true).map(|()| stream)
}

/// The settings of a request.
#[derive(Clone)]
pub struct Call {
    /// `None` stands for `Trust::system`.
    pub trust: Option<Trust>,
    pub timeout: Duration,
    pub response_bytes_max: usize,
}

impl Call {
    pub fn within(timeout: Duration) -> Call {
        Call { trust: None, timeout, response_bytes_max: RESPONSE_BYTES_MAX }
    }

    /// Sends a request with an absolute URL over TCP.
    pub async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>> {
        let uri = request.uri().clone();
        self.send_over(connect(&uri), request).await
    }

    /// Sends it over the connection that `connect` makes.
    pub async fn send_over<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
        &self,
        connect: impl Future<Output = Result<S>>,
        request: Request<Bytes>,
    ) -> Result<Response<Bytes>> {
        let sent = async {
            let mut connection = self.open(connect.await?, request.uri()).await?;
            connection.exchange(request, self.response_bytes_max).await
        };
        self.in_time(sent).await
    }

    async fn open(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        uri: &Uri,
    ) -> Result<Connection> {
        if uri.scheme_str() != Some("https") {
            return Connection::over(stream).await;
        }
        let name = ServerName::try_from(host_and_port(uri).0.to_string()).map_err(Error::other)?;
        let connector = tokio_rustls::TlsConnector::from(self.trust.clone().unwrap_or_else(Trust::system).0);
        Connection::over(connector.connect(name, stream).await?).await
    }

    async fn in_time<T>(&self, sent: impl Future<Output = Result<T>>) -> Result<T> {
        let late = |_| Error::new(std::io::ErrorKind::TimedOut, format!("no response within {:?}", self.timeout));
        tokio::time::timeout(self.timeout, sent).await.map_err(late)?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_response_is_bounded_in_size_and_time() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let router = axum::Router::new()
            .route("/echo", axum::routing::post(async |body: Bytes| body))
            .fallback(std::future::pending::<()>);
        tokio::spawn(axum::serve(listener, router).into_future());
        let call = Call { response_bytes_max: 4, ..Call::within(Duration::from_secs(1)) };
        let send = async |path: &str, body: &'static str| {
            call.send(post(parse_url(&format!("http://{address}{path}")).unwrap(), "text/plain", body)).await
        };
        assert_eq!(send("/echo", "four").await.unwrap().body(), "four");
        assert!(send("/echo", "five!").await.unwrap_err().to_string().contains("limit"));
        assert_eq!(send("/never", "").await.unwrap_err().kind(), std::io::ErrorKind::TimedOut);
        assert!(["ftp://a", "a:80", "/path", "http://user:word@a"].iter().all(|url| parse_url(url).is_err()));
    }
}
