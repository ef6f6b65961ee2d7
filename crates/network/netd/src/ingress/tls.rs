//! The proxy's certificates, chosen by the server name that the client sends.

use super::Door;
use crate::Error;
use base64::Engine;
use netplan::gateway::certificate_key;
use netplan::model::Certificate;
use netplan::routes::host_keys;
use parking_lot::RwLock;
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use tokio_rustls::TlsAcceptor;

type Failure = Box<dyn std::error::Error>;

#[derive(Debug, Default)]
pub(super) struct Certificates {
    /// By host key, each with what it was parsed from.
    loaded: RwLock<BTreeMap<String, (Certificate, Arc<CertifiedKey>)>>,
    /// For names without a certificate, so that the client sees a certificate error and not a broken handshake.
    self_signed: OnceLock<Option<Arc<CertifiedKey>>>,
}

fn parse(certificate: &Certificate) -> Result<Arc<CertifiedKey>, Failure> {
    let decode = |text: &str| base64::engine::general_purpose::STANDARD.decode(text);
    let chain = CertificateDer::pem_slice_iter(&decode(&certificate.chain)?).collect::<Result<_, _>>()?;
    let key = PrivateKeyDer::from_pem_slice(&decode(&certificate.key)?)?;
    Ok(Arc::new(CertifiedKey::from_der(chain, key, &default_provider())?))
}

fn self_signed() -> Result<Arc<CertifiedKey>, Failure> {
    let made = rcgen::generate_simple_self_signed(["ingress.invalid".to_string()])?;
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    Ok(Arc::new(CertifiedKey::from_der(vec![made.cert.der().clone()], key, &default_provider())?))
}

impl Certificates {
    /// Replaces the certificates. A host whose new certificate is unusable keeps its previous one.
    pub(super) fn load(&self, wanted: &BTreeMap<String, Certificate>) -> Vec<Error> {
        let (before, mut loaded, mut problems) = (self.loaded.read().clone(), BTreeMap::new(), Vec::new());
        for (host, certificate) in wanted {
            let known = before.get(host).cloned();
            let current = match known.as_ref().filter(|(source, _)| source == certificate) {
                Some(_) => known,
                None => match parse(certificate) {
                    Ok(key) => Some((certificate.clone(), key)),
                    Err(error) => {
                        let why = format!(
                            "the TLS Secret of the Ingress host {host:?} is not a PEM certificate with its key: {error}"
                        );
                        problems.push(Error::Invalid(why));
                        known
                    }
                },
            };
            loaded.extend(current.map(|current| (host.clone(), current)));
        }
        *self.loaded.write() = loaded;
        problems
    }
}

#[derive(Debug)]
struct Resolver(Arc<Certificates>, Door);

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let (Resolver(certificates, door), host) = (self, hello.server_name().unwrap_or(""));
        let loaded = certificates.loaded.read();
        let of_gateway = |name: &str| loaded.get(&certificate_key(door.port, name));
        let of_ingress = |key: &str| loaded.get(key).filter(|_| Door::INGRESS.contains(door));
        let named =
            std::iter::once(host).chain(host.match_indices('.').map(|(at, _)| &host[at..])).find_map(of_gateway);
        let found = named.or_else(|| host_keys(host).into_iter().find_map(of_ingress)).or_else(|| of_gateway(""));
        found
            .map(|(_, key)| key.clone())
            .or_else(|| certificates.self_signed.get_or_init(|| self_signed().ok()).clone())
    }
}

pub(super) fn acceptor(certificates: Arc<Certificates>, door: Door) -> std::io::Result<TlsAcceptor> {
    let builder =
        ServerConfig::builder_with_provider(Arc::new(default_provider())).with_safe_default_protocol_versions();
    let mut config = builder
        .map_err(std::io::Error::other)?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(Resolver(certificates, door)));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}
