//! Lets a worker return whose certificate has expired, or whose CA was rotated, while it was off.
//!
//! The worker proves that it has the certificate's key. The masters prove their CA with a chain of statements, in which
//! each CA has signed its successor. See docs/internals/trust.md.

use crate::{Credential, Error, Presented, Standing, with_certificate};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rcgen::{KeyPair, SigningKey};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::time::Duration;
use trust::{Ca, Succession, Trust};

/// Each starts the signed text, so that a signature for one purpose is useless for another.
const REQUEST: &str = "Balsa certificate recovery\n";
const SUCCESSION: &str = "Balsa CA succession\n";

/// The worker that has signed a request.
#[derive(Debug, PartialEq)]
pub struct Claimant {
    pub node: String,
    key_digest: String,
    /// Its CA is still trusted.
    has_current_ca: bool,
    is_revoked: bool,
    is_retired: bool,
}

/// What the masters know of the claimant's Node.
#[derive(Clone, Copy, Debug)]
pub struct KnownNode<'a> {
    pub is_ready: bool,
    /// The annotation `trust::CERTIFICATE_KEY`. A Node without a session since feature level 6 has none.
    pub key_digest: Option<&'a str>,
}

#[derive(Debug, PartialEq)]
pub enum Outcome {
    Renew,
    Retired,
}

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Rejection {
    #[error("the request is not signed with the key of a worker's certificate from this cluster")]
    Unproven,
    #[error("this worker was revoked")]
    Revoked,
    #[error("this worker's Node does not exist")]
    NoNode,
    #[error("another worker is running as this node")]
    Running,
    #[error("this node's last session used another certificate")]
    OtherKey,
}

fn sign(key: &str, purpose: &str, text: &str) -> Result<Vec<u8>, Error> {
    Ok(KeyPair::from_pem(key)?.sign(format!("{purpose}{text}").as_bytes())?)
}

fn has_signed(certificate: &str, purpose: &str, text: &str, signature: &[u8]) -> bool {
    let verified = with_certificate(certificate, |parsed| {
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &parsed.public_key().subject_public_key.data);
        Ok(key.verify(format!("{purpose}{text}").as_bytes(), signature).is_ok())
    });
    verified.unwrap_or(false)
}

/// The signature with which the holder of a certificate asks for its replacement.
pub fn sign_request(old: &Credential, csr: &str) -> Result<Vec<u8>, Error> {
    sign(&old.key, REQUEST, csr)
}

/// The statement of a CA that `successor`, a certificate, follows it.
pub fn succession(ca: &Ca, successor: &str) -> Result<Succession, Error> {
    let signature = hex::encode(sign(&ca.key, SUCCESSION, successor)?);
    Ok(Succession { predecessor: ca.certificate.clone(), successor: successor.into(), signature })
}

/// Whether `ca` is in `bundle`, or follows one that is. Each succession is a certificate with its signature.
pub fn leads_to<'a>(bundle: &str, successions: impl IntoIterator<Item = (&'a str, &'a [u8])>, ca: &str) -> bool {
    let known = CertificateDer::pem_slice_iter(bundle.as_bytes()).flatten();
    let mut trusted = Vec::from_iter(known.map(|der| crate::tls::to_pem(&der)));
    for (successor, signature) in successions {
        if trusted.iter().any(|known| has_signed(known, SUCCESSION, successor, signature)) {
            trusted.extend(crate::tls::signer_of(successor));
        }
    }
    crate::tls::signer_of(ca).is_ok_and(|ca| trusted.contains(&ca))
}

impl Claimant {
    /// Checks the certificate, whatever its age, and the signature of the request.
    pub fn verify(trust: &Trust, certificate: &str, csr: &str, signature: &[u8]) -> Result<Claimant, Rejection> {
        let der = CertificateDer::from_pem_slice(certificate.as_bytes()).map_err(|_| Rejection::Unproven)?;
        let presented = Presented::parse(&der).map_err(|_| Rejection::Unproven)?;
        let while_valid = presented.not_after - Duration::from_secs(1);
        let is_issuer = |ca: &str| crate::tls::verify(&der, ca, while_valid).is_ok();
        let has_current_ca = is_issuer(&trust.bundle());
        let has_known_ca = has_current_ca || trust.extras.successions.iter().any(|one| is_issuer(&one.predecessor));
        // Only the DER form was verified, and the text can have further blocks.
        if !has_known_ca || !has_signed(&crate::tls::to_pem(&der), REQUEST, csr, signature) {
            return Err(Rejection::Unproven);
        }
        let standing = Standing {
            revoked: trust.extras.revoked.clone(),
            retired: trust.extras.retired.clone(),
            ..Standing::default()
        };
        Ok(Claimant {
            node: presented.identity.node().ok_or(Rejection::Unproven)?.into(),
            key_digest: presented.key_digest.to_string(),
            has_current_ca,
            is_revoked: standing.is_revoked(&presented),
            is_retired: standing.is_retired(&presented),
        })
    }

    pub fn decide(&self, node: Option<KnownNode>) -> Result<Outcome, Rejection> {
        if self.is_retired {
            return Ok(Outcome::Retired);
        }
        if self.is_revoked {
            return Err(Rejection::Revoked);
        }
        let node = node.ok_or(Rejection::NoNode)?;
        // A thief of a former CA's key can make any certificate, but not one with the worker's key.
        if !node.key_digest.map_or(self.has_current_ca, |known| known == self.key_digest) {
            return Err(Rejection::OtherKey);
        }
        if node.is_ready { Err(Rejection::Running) } else { Ok(Outcome::Renew) }
    }
}

#[cfg(test)]
mod years;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Authority;
    use authz::Role;
    use objects::Timestamp;
    use std::time::SystemTime;

    pub(super) fn new_ca() -> Ca {
        crate::tls::install_provider();
        let Credential { certificate, key } = Authority::generate("c").unwrap().credential;
        Ca { certificate, key }
    }

    fn rotate(trust: &mut Trust) {
        let next = new_ca();
        trust.extras.successions.push(succession(&trust.signer, &next.certificate).unwrap());
        trust.add_ca(next);
        trust.advance();
        trust.advance();
    }

    fn expired(trust: &Trust, role: Role) -> Credential {
        let long_ago = SystemTime::now() - Duration::from_secs(300 * 86_400);
        Authority::of(&trust.signer, trust).issue_as_of(long_ago, role, "w", &[]).unwrap()
    }

    fn claim(trust: &Trust, own: &Credential) -> Result<Claimant, Rejection> {
        Claimant::verify(trust, &own.certificate, "csr", &sign_request(own, "csr").unwrap())
    }

    #[test]
    fn only_the_holder_of_a_workers_key_is_heard() {
        let trust = Trust { signer: new_ca(), ..Trust::default() };
        let own = expired(&trust, Role::Worker);
        assert_eq!(claim(&trust, &own).unwrap().node, "w");
        let without_key = Credential { key: expired(&trust, Role::Worker).key, ..own.clone() };
        let foreign = expired(&Trust { signer: new_ca(), ..Trust::default() }, Role::Worker);
        for other in [without_key, foreign, expired(&trust, Role::Admin)] {
            assert_eq!(claim(&trust, &other), Err(Rejection::Unproven));
        }
        let replayed = Claimant::verify(&trust, &own.certificate, "other", &sign_request(&own, "csr").unwrap());
        assert_eq!(replayed, Err(Rejection::Unproven));
    }

    #[test]
    fn a_worker_returns_after_rotations_unless_it_was_revoked_or_replaced() {
        let mut trust = Trust { signer: new_ca(), ..Trust::default() };
        let own = expired(&trust, Role::Worker);
        let forged = expired(&trust, Role::Worker);
        let digest = claim(&trust, &own).unwrap().key_digest;
        let off = KnownNode { is_ready: false, key_digest: Some(&digest) };
        let unrecorded = KnownNode { key_digest: None, ..off };
        let decide = |trust: &Trust, own: &Credential, node| claim(trust, own).unwrap().decide(node);
        assert_eq!(decide(&trust, &own, Some(unrecorded)), Ok(Outcome::Renew));
        rotate(&mut trust);
        rotate(&mut trust);
        assert_eq!(decide(&trust, &own, Some(off)), Ok(Outcome::Renew));
        assert_eq!(decide(&trust, &own, Some(unrecorded)), Err(Rejection::OtherKey));
        assert_eq!(decide(&trust, &forged, Some(off)), Err(Rejection::OtherKey));
        assert_eq!(decide(&trust, &own, Some(KnownNode { is_ready: true, ..off })), Err(Rejection::Running));
        assert_eq!(decide(&trust, &own, None), Err(Rejection::NoNode));
        crate::join_tokens::revoke_worker(&mut trust, "w", Timestamp(1)).unwrap();
        assert_eq!(decide(&trust, &own, Some(off)), Err(Rejection::Revoked));
        trust.mark_retired("w");
        assert_eq!(decide(&trust, &own, None), Ok(Outcome::Retired));
    }

    #[test]
    fn a_new_ca_is_trusted_only_through_an_unbroken_chain() {
        let mut trust = Trust { signer: new_ca(), ..Trust::default() };
        let first = trust.bundle();
        rotate(&mut trust);
        rotate(&mut trust);
        let is_trusted = |successions: &[Succession], ca: &str| {
            let signatures = Vec::from_iter(successions.iter().map(|one| hex::decode(&one.signature).unwrap()));
            let chain = successions.iter().zip(&signatures).map(|(one, signature)| (&*one.successor, &signature[..]));
            leads_to(&first, chain, ca)
        };
        let (all, last) = (&trust.extras.successions, &trust.signer.certificate);
        assert!(is_trusted(&[], &first) && is_trusted(all, last));
        assert!(!is_trusted(&all[1..], last) && !is_trusted(all, &new_ca().certificate));
    }
}
