//! The annotations for TLS to backends, client certificates and passthrough.

use super::annotations::{Extras, check, proxy_with};
use super::{Fixture, GET, listener};
use bytes::Bytes;
use http_body_util::Full;
use hyper_util::rt::{TokioExecutor, TokioIo};
use objects::json;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::server::WebPkiClientVerifier;
use rustls::{DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// A CA, and its certificate for `backend.test`, which clients also use.
pub(super) struct Identity {
    pub(super) ca: CertifiedIssuer<'static, KeyPair>,
    pub(super) certificate: rcgen::Certificate,
    pub(super) key: KeyPair,
}

impl Identity {
    pub(super) fn new() -> Identity {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(rcgen::DnType::CommonName, "ca");
        let (ca, key) = (
            CertifiedIssuer::self_signed(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
                .unwrap(),
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        );
        let certificate = CertificateParams::new(["backend.test".into()]).unwrap().signed_by(&key, &ca).unwrap();
        Identity { ca, certificate, key }
    }

    pub(super) fn der(&self) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
        (vec![self.certificate.der().clone()], PrivateKeyDer::Pkcs8(self.key.serialize_der().into()))
    }

    async fn proxy(&self, port: u16, service: &str, annotations: &str, backend: SocketAddr) -> Fixture {
        let (ca, chain, key) = (self.ca.pem(), self.certificate.pem(), self.key.serialize_pem());
        let secret = [("ca.crt", ca.as_str()), ("tls.crt", &chain), ("tls.key", &key)];
        proxy_with(json!({}), &[("/", service, annotations)], Extras { port, backends: &[backend], secret: &secret })
            .await
    }

    /// A backend that responds with how it was reached.
    async fn backend(&self, is_tls: bool) -> SocketAddr {
        let (mut roots, (chain, key), (listener, address)) = (RootCertStore::empty(), self.der(), listener().await);
        roots.add(self.ca.der().clone()).unwrap();
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), pki::tls::provider())
            .allow_unauthenticated()
            .build()
            .unwrap();
        let mut config =
            pki::tls::server_builder().with_client_cert_verifier(verifier).with_single_cert(chain, key).unwrap();
        config.alpn_protocols = vec![b"h2".into(), b"http/1.1".into()];
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                if !is_tls {
                    tokio::spawn(serve(stream, "plain"));
                } else if let Ok(stream) = acceptor.accept(stream).await {
                    let how = if stream.get_ref().1.peer_certificates().is_some() { "mutual" } else { "tls" };
                    tokio::spawn(serve(stream, how));
                }
            }
        });
        address
    }
}

async fn serve(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, how: &'static str) {
    let service = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| async move {
        Ok::<_, Infallible>(http::Response::new(Full::new(Bytes::from(format!("{how} {:?}", request.version())))))
    });
    let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
    drop(builder.serve_connection(TokioIo::new(stream), service).await);
}

/// The proxy has only its self-signed certificate in these tests.
#[derive(Debug)]
pub(super) struct AnyServer;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer,
        _: &[CertificateDer],
        _: &ServerName,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

/// The response to a GET over TLS. It is empty if the handshake fails.
async fn get(fixture: &Fixture, identity: Option<&Identity>) -> String {
    let builder = pki::tls::client_builder().dangerous().with_custom_certificate_verifier(Arc::new(AnyServer));
    let config = match identity.map(Identity::der) {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key).unwrap(),
        None => builder.with_no_client_auth(),
    };
    let (connector, mut response) = (tokio_rustls::TlsConnector::from(Arc::new(config)), String::new());
    if let Ok(mut stream) = connector.connect("web.example".try_into().unwrap(), fixture.open("").await).await {
        drop(
            stream
                .write_all(GET.replace("Host", "Connection: close\r\nSSL-Client-Subject-DN: forged\r\nHost").as_bytes())
                .await,
        );
        drop(stream.read_to_string(&mut response).await);
    }
    response
}

#[tokio::test]
async fn a_backend_is_reached_with_its_protocol_and_verified() {
    const VERIFIED: &str = "backend-protocol=HTTPS proxy-ssl-secret=shop/users proxy-ssl-verify=on proxy-ssl-name";
    let identity = Identity::new();
    for (annotations, is_tls, status, how) in [
        ("backend-protocol=HTTP", false, 200, "plain HTTP/1.1"),
        ("backend-protocol=GRPC", false, 200, "plain HTTP/2.0"),
        ("backend-protocol=HTTPS", true, 200, "tls HTTP/1.1"),
        ("backend-protocol=GRPCS", true, 200, "tls HTTP/2.0"),
        (&format!("{VERIFIED}=backend.test"), true, 200, "mutual HTTP/1.1"),
        (&format!("{VERIFIED}=other.test"), true, 502, "certificate of the backend is not trusted"),
    ] {
        check(&identity.proxy(80, "extra", annotations, identity.backend(is_tls).await).await, "GET /", status, how)
            .await;
    }
    let of_another_ca = Identity::new().backend(true).await;
    check(&identity.proxy(80, "extra", &format!("{VERIFIED}=backend.test"), of_another_ca).await, "GET /", 502, "")
        .await;
}

#[tokio::test]
async fn a_client_needs_a_certificate_of_the_named_ca() {
    const ON: &str = "auth-tls-secret=shop/users auth-tls-pass-certificate-to-upstream=true";
    let (identity, stranger) = (Identity::new(), Identity::new());
    let unused = identity.backend(false).await;
    let fixture = identity.proxy(443, "web", ON, unused).await;
    let accepted = get(&fixture, Some(&identity)).await;
    assert!(accepted.starts_with("HTTP/1.1 200") && accepted.contains("ssl-client-cert: -----BEGIN"), "{accepted}");
    assert!(accepted.contains("verify: SUCCESS\r") && accepted.contains("issuer-dn: CN=ca\r"), "{accepted}");
    for rejected in [get(&fixture, None).await, get(&fixture, Some(&stranger)).await] {
        assert!(rejected.is_empty() || rejected.starts_with("HTTP/1.1 4"), "{rejected}");
    }
    let optional = identity
        .proxy(
            443,
            "web",
            &format!("{ON} auth-tls-verify-client=optional auth-tls-verify-depth=1 auth-tls-error-page=http://e.test"),
            unused,
        )
        .await;
    let anonymous = get(&optional, None).await;
    assert!(anonymous.starts_with("HTTP/1.1 200") && anonymous.contains("ssl-client-verify: NONE"), "{anonymous}");
    assert!(!accepted.contains("forged") && !anonymous.contains("forged"), "{accepted}{anonymous}");
}

#[tokio::test]
async fn a_passed_through_connection_ends_at_the_backend() {
    let identity = Identity::new();
    let fixture = identity.proxy(443, "extra", "ssl-passthrough=true", identity.backend(true).await).await;
    let response = get(&fixture, Some(&identity)).await;
    assert!(response.ends_with("mutual HTTP/1.1"), "{response}");
}

#[tokio::test]
async fn a_connection_is_not_passed_through_where_that_is_off_or_would_skip_a_restriction() {
    const ON: &str = "ssl-passthrough=true";
    let identity = Identity::new();
    let backends = [identity.backend(true).await];
    let cases: [&[(&str, &str, &str)]; 3] = [
        &[("/", "extra", "ssl-passthrough=true balsa.dev/enable-ssl-passthrough=false")],
        &[("/", "extra", ON), ("/admin", "extra", "auth-type=basic auth-secret=users")],
        &[("/app", "extra", ON), ("/", "extra", "backend-protocol=HTTPS")],
    ];
    for ingresses in cases {
        let fixture = proxy_with(json!({}), ingresses, Extras { port: 443, backends: &backends, secret: &[] }).await;
        // The backend would see the client's certificate on a connection that was passed through.
        let response = get(&fixture, Some(&identity)).await;
        assert!(response.ends_with("tls HTTP/1.1"), "{ingresses:?}: {response}");
    }
}
