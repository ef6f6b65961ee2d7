//! The traditional form of an elliptic curve key, which names its algorithm in the PEM label.

use aws_lc_rs::encoding::{AsDer, EcPrivateKeyRfc5915Der};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair};
use base64::prelude::{BASE64_STANDARD, Engine};
use rustls_pki_types::PrivatePkcs8KeyDer;
use rustls_pki_types::pem::PemObject;

const PEM_LINE_BYTES: usize = 48;

fn convert(pem: &str) -> Option<String> {
    let pkcs8 = PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()).ok()?;
    let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, pkcs8.secret_pkcs8_der()).ok()?;
    let der: EcPrivateKeyRfc5915Der = key.private_key().as_der().ok()?;
    let lines: Vec<String> = der.as_ref().chunks(PEM_LINE_BYTES).map(|line| BASE64_STANDARD.encode(line)).collect();
    let label = "EC PRIVATE KEY";
    Some(format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n")))
}

/// A P-256 key for a kubeconfig. Java clients take a PKCS #8 key for an RSA key. Other keys are returned unchanged.
pub fn portable_key(pem: &str) -> String {
    convert(pem).unwrap_or_else(|| pem.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_stays_the_same_under_another_label() {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let portable = portable_key(&key.serialize_pem());
        assert!(portable.starts_with("-----BEGIN EC "));
        assert_eq!(rcgen::KeyPair::from_pem(&portable).unwrap().public_key_raw(), key.public_key_raw());
        assert_eq!(portable_key(&portable), portable);
    }
}
