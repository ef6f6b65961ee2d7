//! A TLS client for a server that presents a master's or a worker's certificate.
//!
//! A worker's certificate names no address and is issued only for client use, so the usual verification rejects it.

use crate::{Credential, Error};
use authz::Role;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, SignatureScheme};
use std::sync::Arc;
use std::time::SystemTime;

#[derive(Debug)]
struct AnyMember {
    ca: String,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for AnyMember {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let identity = crate::tls::verify(leaf, &self.ca, SystemTime::now()).and_then(|()| crate::identity_of(leaf));
        let identity = identity.map_err(|error| rustls::Error::General(error.to_string()))?;
        if ![Role::Master, Role::Worker].into_iter().any(|role| authz::roles::has(&identity, role)) {
            return Err(CertificateError::InvalidPurpose.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Accepts any member of the cluster as the server, so it must not send secrets.
pub fn member_client(credential: &Credential, ca: &str) -> Result<ClientConfig, Error> {
    let (chain, key) = crate::tls::parse(credential)?;
    let algorithms = crate::tls::provider().signature_verification_algorithms;
    let verifier = Arc::new(AnyMember { ca: ca.into(), algorithms });
    Ok(crate::tls::client_builder()
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_auth_cert(chain, key)?)
}
