//! Reads an issued certificate, and decides when it must be replaced.

use crate::requests::Request;
use crate::writer::decoded;
use edge_config::acme::{ISSUER_ANNOTATION, Issuer};
use objects::views::Secret;
use objects::{Timestamp, Value, ValueExt};
use x509_parser::extensions::GeneralName;

pub(crate) struct Leaf {
    names: Vec<String>,
    pub(crate) public_key: Vec<u8>,
    not_before: Timestamp,
    pub(crate) not_after: Timestamp,
}

impl Leaf {
    /// The first certificate of a PEM chain.
    pub(crate) fn parse(chain: &[u8]) -> Option<Leaf> {
        let (_, pem) = x509_parser::pem::parse_x509_pem(chain).ok()?;
        let certificate = pem.parse_x509().ok()?;
        let dns_name = |name: &GeneralName| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        };
        let (names, validity) = (certificate.subject_alternative_name().ok()??, certificate.validity());
        Some(Leaf {
            names: names.value.general_names.iter().filter_map(dns_name).collect(),
            public_key: certificate.public_key().subject_public_key.data.to_vec(),
            not_before: Timestamp(validity.not_before.timestamp().saturating_mul(1_000)),
            not_after: Timestamp(validity.not_after.timestamp().saturating_mul(1_000)),
        })
    }

    pub(crate) fn covers(&self, request: &Request) -> bool {
        request.hosts.keys().all(|host| self.names.contains(host))
    }

    /// When two thirds of its lifetime have passed.
    pub(crate) fn renew_at(&self) -> Timestamp {
        self.not_after.plus_ms(-self.not_after.since_ms(self.not_before) / 3)
    }
}

/// When the certificate in a Secret must be ordered. The time is in the past if the Secret is missing or unusable.
pub(crate) fn due_at(secret: Option<&Value>, request: &Request, issuer: &Issuer) -> Timestamp {
    let secret = secret.filter(|secret| secret.annotation(ISSUER_ANNOTATION) == Some(&issuer.directory));
    let leaf = secret.and_then(|secret| Leaf::parse(&decoded(Secret::of(secret), "tls.crt")?));
    leaf.filter(|leaf| leaf.covers(request)).map_or(Timestamp(0), |leaf| leaf.renew_at())
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::prelude::{BASE64_STANDARD, Engine};
    use objects::{Key, json, registry};

    #[test]
    fn a_certificate_is_due_after_two_thirds_or_when_its_hosts_or_issuer_change() {
        let mut params = rcgen::CertificateParams::new(["a.test".to_string(), "b.test".to_string()]).unwrap();
        (params.not_before, params.not_after) = (rcgen::date_time_ymd(2030, 1, 1), rcgen::date_time_ymd(2030, 1, 31));
        let pem =
            params.self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()).unwrap().pem();
        let secret = json!({"metadata": {"annotations": {ISSUER_ANNOTATION: "ca"}}, "data": {"tls.crt": BASE64_STANDARD.encode(pem)}});
        let due = |secret: Option<&Value>, host: &str, directory: &str| {
            let key = Key::new(registry::SECRET, "a", "tls");
            let request = Request { secret: key.clone(), owner: key, hosts: [(host.into(), 80)].into() };
            due_at(secret, &request, &Issuer { directory: directory.into(), ..Issuer::default() })
        };
        assert_eq!(due(Some(&secret), "a.test", "ca").rfc3339(), "2030-01-21T00:00:00Z");
        let others =
            [due(None, "a.test", "ca"), due(Some(&secret), "c.test", "ca"), due(Some(&secret), "a.test", "new")];
        assert_eq!(others, [Timestamp(0); 3]);
    }
}
