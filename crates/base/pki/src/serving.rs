//! TLS for a worker's metrics port.
//!
//! The certificate is self-signed, like a kubelet's. One from the cluster's CA would let a worker pose as a master.

use crate::{Credential, Error, name};
use rcgen::{CertificateParams, KeyPair};
use rustls::ServerConfig;
use std::net::IpAddr;

/// An HTTP/1.1 server with a new key. It does not request client certificates.
pub fn self_signed(address: IpAddr) -> Result<ServerConfig, Error> {
    self_signed_for(&address.to_string()).map(|(config, _)| config)
}

/// The same for a host name or an address, with the certificate as PEM. A client can trust exactly that certificate.
pub fn self_signed_for(host: &str) -> Result<(ServerConfig, String), Error> {
    let (key, mut params) =
        (KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?, CertificateParams::new([host.to_string()])?);
    params.distinguished_name = name(host, None);
    let credential = Credential { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() };
    let (chain, key) = crate::tls::parse(&credential)?;
    Ok((crate::tls::server_builder().with_no_client_auth().with_single_cert(chain, key)?, credential.certificate))
}
