//! Decides whether a certificate that passed the TLS handshake is still good.
//!
//! A revocation raises the generation of a user name. A certificate carries the generation at which it was issued, so
//! neither a list of certificates nor synchronized clocks are needed.

use crate::{Error, identity_of, instant};
use authz::{Identity, Role};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::time::SystemTime;

/// The subject attribute `generationQualifier`.
pub(crate) const GENERATION: [u64; 4] = [2, 5, 4, 44];

/// The certificate of a connection.
#[derive(Clone, Debug)]
pub struct Presented {
    pub identity: Identity,
    pub not_after: SystemTime,
    pub generation: u64,
    pub key_digest: KeyDigest,
    der: Vec<u8>,
}

/// The SHA-256 digest of a public key. It is displayed in hexadecimal.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyDigest([u8; 32]);

impl std::fmt::Display for KeyDigest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl Presented {
    pub fn of_pem(pem: &str) -> Result<Presented, Error> {
        let (_, pem) =
            x509_parser::pem::parse_x509_pem(pem.as_bytes()).map_err(|error| Error::Read(error.to_string()))?;
        Presented::parse(&pem.contents)
    }

    pub fn parse(der: &[u8]) -> Result<Presented, Error> {
        let (_, certificate) =
            x509_parser::parse_x509_certificate(der).map_err(|error| Error::Read(error.to_string()))?;
        let mut attributes = certificate.subject().iter_attributes();
        let marked = attributes.find(|one| one.attr_type().iter().is_some_and(|arcs| arcs.eq(GENERATION)));
        Ok(Presented {
            identity: identity_of(der)?,
            not_after: instant(certificate.validity().not_after),
            generation: marked.and_then(|one| one.as_str().ok()?.parse().ok()).unwrap_or(0),
            key_digest: KeyDigest(Sha256::digest(certificate.public_key().raw).into()),
            der: der.into(),
        })
    }
}

/// What a master accepts at present.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Standing {
    /// The trusted CAs, as PEM.
    pub bundle: String,
    /// The lowest valid generation of each revoked user name.
    pub revoked: BTreeMap<String, u64>,
    /// The same for the certificates of retired workers, which are also revoked.
    pub retired: BTreeMap<String, u64>,
}

impl Standing {
    /// A master holds the CA's key, so only a rotation withdraws its certificate.
    pub fn is_revoked(&self, presented: &Presented) -> bool {
        let lowest = self.revoked.get(&presented.identity.user).copied().unwrap_or(0);
        presented.generation < lowest && !authz::roles::has(&presented.identity, Role::Master)
    }

    pub fn is_retired(&self, presented: &Presented) -> bool {
        let lowest = self.retired.get(&presented.identity.user).copied().unwrap_or(0);
        presented.generation < lowest && self.is_revoked(presented)
    }

    /// Whether one of the trusted CAs issued the certificate, and it has not expired.
    pub fn trusts(&self, presented: &Presented) -> bool {
        crate::tls::verify(&presented.der.as_slice().into(), &self.bundle, SystemTime::now()).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Authority;
    use objects::Timestamp;
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;
    use trust::{Ca, Trust};

    #[test]
    fn only_the_host_that_was_retired_is_told_so() {
        crate::tls::install_provider();
        let crate::Credential { certificate, key } = Authority::generate("c").unwrap().credential;
        let mut trust = Trust { signer: Ca { certificate, key }, ..Trust::default() };
        let issue = |trust: &Trust| {
            let issued = Authority::of(&trust.signer, trust).issue(Role::Worker, "a", &[]).unwrap();
            Presented::parse(&CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap()).unwrap()
        };
        let retired = issue(&trust);
        crate::join_tokens::revoke_worker(&mut trust, "a", Timestamp(5)).unwrap();
        trust.mark_retired("a");
        let revoked = issue(&trust);
        crate::join_tokens::revoke_worker(&mut trust, "a", Timestamp(6)).unwrap();
        let current = issue(&trust);
        let standing =
            Standing { bundle: trust.bundle(), revoked: trust.extras.revoked, retired: trust.extras.retired };
        assert_eq!([&retired, &revoked, &current].map(|one| standing.is_retired(one)), [true, false, false]);
    }

    #[test]
    fn a_revocation_covers_the_earlier_certificates_of_one_name() {
        crate::tls::install_provider();
        let crate::Credential { certificate, key } = Authority::generate("c").unwrap().credential;
        let mut trust = Trust { signer: Ca { certificate, key }, ..Trust::default() };
        let issue = |trust: &Trust, role: Role, name: &str| {
            let issued = Authority::of(&trust.signer, trust).issue(role, name, &[]).unwrap();
            Presented::parse(&CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap()).unwrap()
        };
        let first = issue(&trust, Role::Reader, "alice");
        let (other, master) = (issue(&trust, Role::Reader, "bob"), issue(&trust, Role::Master, "alice"));
        trust.revoke("alice", Timestamp(5));
        let second = issue(&trust, Role::Reader, "alice");
        // The clock has gone back.
        trust.revoke("alice", Timestamp(1));
        let third = issue(&trust, Role::Reader, "alice");

        let standing =
            Standing { bundle: trust.bundle(), revoked: trust.extras.revoked.clone(), ..Standing::default() };
        let revoked = [&first, &second, &third, &other, &master].map(|one| standing.is_revoked(one));
        assert_eq!(revoked, [true, true, false, false, false]);
        assert!(standing.trusts(&third));
        let rotated = Standing { bundle: Authority::generate("c").unwrap().credential.certificate, ..standing };
        assert!(!rotated.trusts(&third));
    }
}
