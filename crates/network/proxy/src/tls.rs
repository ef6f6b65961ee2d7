//! The proxy's certificates, chosen by the server name that the client sends.

use super::Door;
use crate::Error;
use base64::Engine;
use edge_config::options::{ClientAuth, Verification};
use fairness::Cache;
use netplan::model::Certificate;
use netplan::routes::{Offer, Routes};
use parking_lot::Mutex;
use parking_lot::RwLock;
use rustls::ServerConfig;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{Accepted, Acceptor, WebPkiClientVerifier};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, DistinguishedName, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};
use tokio::io::AsyncReadExt;

const HELLO_BYTES_MAX: usize = 64 << 10;
/// For the cached configurations of one kind, each counted as its PEM texts and `CONFIG_BYTES`.
pub(super) const CONFIGS_BYTES_MAX: usize = 32 << 20;
pub(super) const CONFIG_BYTES: usize = 32 << 10;

/// (port, carries HTTP, check of client certificates).
type Use = (u16, bool, Option<Arc<ClientAuth>>);
type Failure = Box<dyn std::error::Error>;

/// A key with what it was parsed from.
type Parsed = (Arc<Certificate>, Arc<CertifiedKey>);

#[derive(Debug, Default)]
struct Loaded {
    routes: Arc<Routes>,
    /// By host key and namespace.
    keys: BTreeMap<(String, String), Parsed>,
}

#[derive(Debug)]
pub(super) struct Certificates {
    loaded: RwLock<Loaded>,
    /// Each has its own session cache, so a resumed session has passed the same check.
    configs: Mutex<Cache<Use, Arc<ServerConfig>>>,
    /// For names without a certificate, so that the client sees a certificate error and not a broken handshake.
    self_signed: OnceLock<Option<Arc<CertifiedKey>>>,
}

impl Default for Certificates {
    fn default() -> Certificates {
        let configs = Mutex::new(Cache::new(CONFIGS_BYTES_MAX));
        Certificates { loaded: RwLock::default(), configs, self_signed: OnceLock::new() }
    }
}

fn parse(certificate: &Certificate) -> Result<Arc<CertifiedKey>, Failure> {
    let decode = |text: &str| base64::engine::general_purpose::STANDARD.decode(text);
    let chain: Vec<_> = CertificateDer::pem_slice_iter(&decode(&certificate.chain)?).collect::<Result<_, _>>()?;
    let key =
        default_provider().key_provider.load_private_key(PrivateKeyDer::from_pem_slice(&decode(&certificate.key)?)?)?;
    // rustls compares the keys with a parser that rejects the version 1 certificates of `openssl x509 -req`.
    let (_, leaf) = x509_parser::parse_x509_certificate(chain.first().ok_or("tls.crt has no certificate")?)?;
    if key.public_key().is_some_and(|own| own.as_ref() != leaf.public_key().raw) {
        return Err("tls.key does not belong to the first certificate in tls.crt".into());
    }
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}

fn self_signed() -> Result<Arc<CertifiedKey>, Failure> {
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate = rcgen::CertificateParams::new(["ingress.invalid".to_string()])?.self_signed(&pair)?;
    let key = PrivateKeyDer::Pkcs8(pair.serialize_der().into());
    Ok(Arc::new(CertifiedKey::from_der(vec![certificate.der().clone()], key, &default_provider())?))
}

impl Certificates {
    /// Replaces the certificates. A host whose new certificate is unusable keeps its previous one.
    pub(super) fn load(&self, routes: &Arc<Routes>) -> Vec<Error> {
        let (before, mut keys, mut problems) = (self.loaded.read().keys.clone(), BTreeMap::new(), Vec::new());
        // One certificate can be for thousands of hosts.
        let mut parsed: BTreeMap<&Certificate, Arc<CertifiedKey>> = BTreeMap::new();
        for (host, offers) in routes.certificates() {
            for Offer { namespace, certificate } in offers {
                let id = (host.clone(), namespace.clone());
                let known = before.get(&id).cloned();
                let unchanged = known.as_ref().filter(|(source, _)| source == certificate).map(|(_, key)| key);
                let current =
                    match unchanged.or(parsed.get(&**certificate)).cloned().map_or_else(|| parse(certificate), Ok) {
                        Ok(key) => {
                            parsed.insert(certificate, key.clone());
                            Some((certificate.clone(), key))
                        }
                        Err(error) => {
                            let (host, namespace) = id.clone();
                            problems.push(Error::Certificate { host, namespace, why: error.to_string() });
                            known
                        }
                    };
                keys.extend(current.map(|current| (id, current)));
            }
        }
        *self.loaded.write() = Loaded { routes: routes.clone(), keys };
        problems
    }
}

#[derive(Debug)]
struct Resolver(std::sync::Weak<Certificates>, Door);

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let (certificates, door, host) = (self.0.upgrade()?, &self.1, hello.server_name().unwrap_or(""));
        let loaded = certificates.loaded.read();
        let is_loaded = |key: &str, namespace: &str| loaded.keys.contains_key(&(key.into(), namespace.into()));
        let chosen = loaded.routes.certificate_for(door.port, host, Door::INGRESS.contains(door), is_loaded);
        let found = chosen.and_then(|(key, namespace)| loaded.keys.get(&(key.into(), namespace.into())));
        found
            .map(|(_, key)| key.clone())
            .or_else(|| certificates.self_signed.get_or_init(|| self_signed().ok()).clone())
    }
}

/// Adds the options of `ClientAuth` to the library's verifier.
#[derive(Debug)]
struct Verifier {
    strict: Arc<dyn ClientCertVerifier>,
    verification: Verification,
    intermediates_max: usize,
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.verification == Verification::Required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        if self.verification == Verification::None { &[] } else { self.strict.root_hint_subjects() }
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer,
        intermediates: &[CertificateDer],
        now: rustls_pki_types::UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        if self.verification == Verification::None {
            return Ok(ClientCertVerified::assertion());
        }
        self.strict.verify_client_cert(leaf, &intermediates[..intermediates.len().min(self.intermediates_max)], now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.strict.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.strict.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.strict.supported_verify_schemes()
    }
}

fn verifier(auth: &ClientAuth) -> io::Result<Arc<dyn ClientCertVerifier>> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(auth.authorities.as_bytes()).flatten());
    let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::new(default_provider()));
    let (strict, verification) = (builder.build().map_err(io::Error::other)?, auth.verification);
    Ok(Arc::new(Verifier {
        strict,
        verification,
        intermediates_max: auth.intermediates_max.map_or(usize::MAX, usize::from),
    }))
}

pub(super) fn config(
    certificates: &Arc<Certificates>,
    door: Door,
    is_http: bool,
    auth: Option<Arc<ClientAuth>>,
) -> io::Result<Arc<ServerConfig>> {
    // The configurations of one CA bundle count as one tenant.
    let (bundle, key) = (auth.as_ref().map(|auth| auth.authorities.clone()), (door.port, is_http, auth));
    let (tenant, n_bytes) = bundle.as_ref().map_or(("", 0), |bundle| (bundle.id(), bundle.len()));
    if let Some(known) = certificates.configs.lock().get(tenant, &key) {
        return Ok(known.clone());
    }
    let builder =
        ServerConfig::builder_with_provider(Arc::new(default_provider())).with_safe_default_protocol_versions();
    let verifier = key.2.as_deref().map_or_else(|| Ok(WebPkiClientVerifier::no_client_auth()), verifier)?;
    let resolver = Arc::new(Resolver(Arc::downgrade(certificates), door));
    let mut config =
        builder.map_err(io::Error::other)?.with_client_cert_verifier(verifier).with_cert_resolver(resolver);
    if is_http {
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    }
    Ok(certificates.configs.lock().get_or_insert(tenant, key, CONFIG_BYTES + n_bytes, Arc::new(config)).clone())
}

/// Reads a ClientHello, and also returns the bytes that were read.
pub(super) async fn read_hello(stream: &mut tokio::net::TcpStream) -> io::Result<(Accepted, Vec<u8>)> {
    let (mut acceptor, mut bytes) = (Acceptor::default(), Vec::with_capacity(2_048));
    while bytes.len() < HELLO_BYTES_MAX {
        let start = bytes.len();
        if stream.read_buf(&mut bytes).await? == 0 {
            break;
        }
        let mut new = &bytes[start..];
        while !new.is_empty() && acceptor.read_tls(&mut new)? > 0 {}
        if let Some(accepted) = acceptor.accept().map_err(|(error, _)| io::Error::other(error))? {
            return Ok((accepted, bytes));
        }
    }
    Err(io::ErrorKind::InvalidData.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The masters have no cryptography for this check, and must still agree with the proxy.
    #[test]
    fn the_masters_find_a_key_of_another_certificate() {
        for algorithm in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_RSA_SHA256] {
            let [key, other] = [(); 2].map(|()| rcgen::KeyPair::generate_for(algorithm).unwrap());
            let chain = rcgen::CertificateParams::default().self_signed(&key).unwrap().pem();
            let is_accepted = |key: &rcgen::KeyPair| {
                let [chain, key] =
                    [&chain, &key.serialize_pem()].map(|pem| base64::prelude::BASE64_STANDARD.encode(pem));
                let secret = objects::json!({"metadata": {}, "data": {"tls.crt": chain, "tls.key": key}}).to_string();
                let name = objects::Key::new(objects::registry::SECRET, "a", "tls");
                let record = objects::Record::restore(name, objects::Revision(1), secret.into()).unwrap();
                gateway::key_pair::KeyPair::of(&record).unwrap().pem.is_ok()
            };
            assert_eq!([is_accepted(&key), is_accepted(&other)], [true, false], "{algorithm:?}");
        }
    }

    #[test]
    fn a_version_1_certificate_is_served_with_its_own_key_only() {
        let [key, other] = [(); 2].map(|()| rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::OrganizationName, "long enough for lengths of two bytes");
        let mut der = params.self_signed(&key).unwrap().der().to_vec();
        // Version 1 has no version field, so the two sequences around it become shorter.
        assert_eq!(der.drain(8..13).as_slice(), [0xA0, 3, 2, 1, 2]);
        for at in [2, 6] {
            let length = u16::from_be_bytes([der[at], der[at + 1]]) - 5;
            der[at..at + 2].copy_from_slice(&length.to_be_bytes());
        }
        let encode = |bytes: &[u8]| base64::engine::general_purpose::STANDARD.encode(bytes);
        let chain =
            encode(format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", encode(&der)).as_bytes());
        let parses = |key: &rcgen::KeyPair| {
            parse(&Certificate { chain: chain.as_str().into(), key: encode(key.serialize_pem().as_bytes()).into() })
                .is_ok()
        };
        assert_eq!([parses(&key), parses(&other)], [true, false]);
    }

    #[test]
    fn a_client_may_send_only_so_many_intermediate_certificates() {
        let authority = |name: &str| {
            let mut params = rcgen::CertificateParams::default();
            params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            params.distinguished_name.push(rcgen::DnType::CommonName, name);
            params
        };
        let key = || rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let root = rcgen::CertifiedIssuer::self_signed(authority("root"), key()).unwrap();
        let upper = rcgen::CertifiedIssuer::signed_by(authority("upper"), key(), &root).unwrap();
        let lower = rcgen::CertifiedIssuer::signed_by(authority("lower"), key(), &upper).unwrap();
        let leaf = rcgen::CertificateParams::default().signed_by(&key(), &lower).unwrap();
        let is_accepted = |intermediates_max: Option<u8>| {
            let auth = ClientAuth { authorities: root.pem().into(), intermediates_max, ..ClientAuth::default() };
            let (chain, now) = ([lower.der().clone(), upper.der().clone()], rustls_pki_types::UnixTime::now());
            verifier(&auth).unwrap().verify_client_cert(leaf.der(), &chain, now).is_ok()
        };
        assert_eq!([Some(1), Some(2), None].map(is_accepted), [false, true, true]);
    }
}
