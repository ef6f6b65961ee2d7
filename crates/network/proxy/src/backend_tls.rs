//! TLS to backends: the checks of their certificates, and the proxy's own certificate.

use super::tls::{CONFIG_BYTES, CONFIGS_BYTES_MAX};
use edge_config::options::{BackendTls, Roots};
use fairness::Cache;
use netplan::routes::Upstream;
use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use std::io;
use std::sync::{Arc, LazyLock};
use x509_parser::extensions::GeneralName;

static SYSTEM: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| store(rustls_native_certs::load_native_certs().certs));

#[derive(Debug)]
struct Verifier {
    /// `None` accepts every certificate.
    roots: Option<Arc<RootCertStore>>,
    alternative_names: Vec<String>,
    algorithms: WebPkiSupportedAlgorithms,
}

fn store(certificates: Vec<CertificateDer>) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    Arc::new(roots)
}

fn has_uri(certificate: &CertificateDer, uri: &str) -> bool {
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else { return false };
    let names = parsed.subject_alternative_name().ok().flatten();
    names.is_some_and(|names| names.value.general_names.contains(&GeneralName::URI(uri)))
}

impl Verifier {
    fn check_signature(
        &self,
        check: impl FnOnce() -> Result<HandshakeSignatureValid, Error>,
    ) -> Result<HandshakeSignatureValid, Error> {
        // Without roots it proves nothing, and the parser would reject version 1 certificates.
        if self.roots.is_none() { Ok(HandshakeSignatureValid::assertion()) } else { check() }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer,
        chain: &[CertificateDer],
        name: &ServerName,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(roots) = &self.roots else { return Ok(ServerCertVerified::assertion()) };
        let parsed = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, chain, now, self.algorithms.all)?;
        let has_name = |text: &String| {
            has_uri(leaf, text)
                || ServerName::try_from(text.as_str()).is_ok_and(|name| verify_server_name(&parsed, &name).is_ok())
        };
        if self.alternative_names.is_empty() {
            verify_server_name(&parsed, name)?;
        } else if !self.alternative_names.iter().any(has_name) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(|| rustls::crypto::verify_tls12_signature(message, leaf, signed, &self.algorithms))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(|| rustls::crypto::verify_tls13_signature(message, leaf, signed, &self.algorithms))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// The configurations in use, because a CA bundle is costly to parse. By the settings and whether they are for HTTP/2.
pub(super) struct Configs(Mutex<Cache<(BackendTls, bool), Arc<ClientConfig>>>);

impl Default for Configs {
    fn default() -> Configs {
        Configs(Mutex::new(Cache::new(CONFIGS_BYTES_MAX)))
    }
}

impl Configs {
    pub(super) fn get(&self, upstream: &Upstream, is_http2: bool) -> io::Result<Arc<ClientConfig>> {
        let (namespace, tls) = (&upstream.origin.namespace, &upstream.tls);
        let key = (tls.clone(), is_http2);
        if let Some(known) = self.0.lock().get(namespace, &key) {
            return Ok(known.clone());
        }
        let n_root_bytes = if let Roots::Pem(pem) = &tls.roots { pem.len() } else { 0 };
        let n_bytes = CONFIG_BYTES + n_root_bytes + tls.identity.as_ref().map_or(0, |pem| pem.0.len());
        let built = config(tls, is_http2)?;
        Ok(self.0.lock().get_or_insert(namespace, key, n_bytes, built).clone())
    }
}

fn config(tls: &BackendTls, is_http2: bool) -> io::Result<Arc<ClientConfig>> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let roots = match &tls.roots {
        Roots::Unverified => None,
        Roots::System => Some(SYSTEM.clone()),
        Roots::Pem(pem) => Some(store(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect())),
    };
    let verifier = Verifier {
        roots,
        alternative_names: tls.alternative_names.clone(),
        algorithms: provider.signature_verification_algorithms,
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match &tls.identity {
        Some(pem) => {
            let chain = CertificateDer::pem_slice_iter(pem.0.as_bytes()).flatten().collect();
            let key = PrivateKeyDer::from_pem_slice(pem.0.as_bytes()).map_err(io::Error::other)?;
            builder.with_client_auth_cert(chain, key).map_err(io::Error::other)?
        }
        None => builder.with_no_client_auth(),
    };
    // Each connection verifies its server, because the endpoints of a Service share one name.
    config.resumption = rustls::client::Resumption::disabled();
    if is_http2 {
        config.alpn_protocols = vec![b"h2".to_vec()];
    }
    Ok(Arc::new(config))
}
