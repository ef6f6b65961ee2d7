//! Reads the certificate and the key of a TLS Secret, and checks that they belong together.

use base64::Engine;
use edge_config::blob::Blob;
use edge_config::options::Private;
use netplan::model::Certificate;
use objects::{Record, Timestamp};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::ops::Range;
use x509_parser::public_key::PublicKey;

#[derive(Clone)]
pub struct KeyPair {
    pub(crate) stored: Certificate,
    /// The decoded chain and key, or why they cannot be used.
    pub pem: Result<Private, &'static str>,
}

impl KeyPair {
    /// `None` if the Secret lacks `tls.crt` or `tls.key`.
    pub fn of(secret: &Record) -> Option<KeyPair> {
        let stored = netplan::project::certificate(&secret.value())?;
        let decode = |text: &str| base64::engine::general_purpose::STANDARD.decode(text).unwrap_or_default();
        let pem = join(decode(&stored.chain), decode(&stored.key));
        Some(KeyPair { stored, pem })
    }
}

/// The time in which the first certificate of a PEM chain is valid.
pub fn validity(chain: &[u8]) -> Option<Range<Timestamp>> {
    let leaf = CertificateDer::from_pem_slice(chain).ok()?;
    let (_, parsed) = x509_parser::parse_x509_certificate(&leaf).ok()?;
    let instant = |time: x509_parser::time::ASN1Time| Timestamp(0).plus_secs(time.timestamp());
    Some(instant(parsed.validity().not_before)..instant(parsed.validity().not_after))
}

fn join(chain: Vec<u8>, key: Vec<u8>) -> Result<Private, &'static str> {
    let (Ok(leaf), Ok(private)) = (CertificateDer::from_pem_slice(&chain), PrivateKeyDer::from_pem_slice(&key)) else {
        return Err("has a tls.crt or tls.key that is not in PEM format");
    };
    if belongs_to(private.secret_der(), &leaf) == Some(false) {
        return Err("has a tls.key that does not belong to the first certificate in tls.crt");
    }
    Ok(Private(Blob::from(&*String::from_utf8_lossy(&[chain, key].join(&b'\n')))))
}

/// An RSA key contains its modulus, and an EC key usually its public point. `None` for other keys, which only a
/// worker checks.
fn belongs_to(key: &[u8], certificate: &[u8]) -> Option<bool> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let contains = |part: &[u8]| memchr::memmem::find(key, part).is_some();
    match parsed.public_key().parsed().ok()? {
        PublicKey::RSA(rsa) => Some(contains(rsa.modulus.strip_prefix(&[0]).unwrap_or(rsa.modulus))),
        PublicKey::EC(point) => {
            // The byte 4 precedes the two coordinates of an uncompressed point.
            let coordinates = point.data().strip_prefix(&[4])?;
            let x = &coordinates[..coordinates.len() / 2];
            if key.len() < 3 * x.len() { None } else { Some(contains(x)) }
        }
        _ => None,
    }
}
