//! Client certificates without a role. Their holders have only the rights that RBAC gives them.

use crate::{Authority, Credential, Error, leaf, name};
use authz::Role;
use rcgen::{CertificateParams, CertificateSigningRequestParams, DnType, KeyPair};
use std::time::{Duration, SystemTime};
use x509_parser::prelude::{FromDer, X509CertificationRequest};

fn subject_of(csr: &str) -> Option<(String, Vec<String>)> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(csr.as_bytes()).ok()?;
    let (_, request) = X509CertificationRequest::from_der(&pem.contents).ok()?;
    let subject = &request.certification_request_info.subject;
    let groups =
        subject.iter_organization().map(|group| group.as_str().ok().map(String::from)).collect::<Option<_>>()?;
    Some((subject.iter_common_name().next()?.as_str().ok()?.into(), groups))
}

impl Authority {
    fn user_params(&self, user: &str, groups: &[String], lifetime: Duration) -> Result<CertificateParams, Error> {
        let mut params = leaf(CertificateParams::default(), Role::Reader, user, self.begins()?, SystemTime::now());
        params.not_after = (SystemTime::now() + lifetime).into();
        params.distinguished_name = name(user, groups.first().map(String::as_str));
        // rcgen keeps one value for each type, so the second group goes under the number of the same type.
        groups
            .get(1)
            .inspect(|group| params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 10]), group.as_str()));
        self.mark(&mut params, user);
        Ok(params)
    }

    /// Signs a request for the user and the groups in its subject.
    pub fn sign_user(&self, csr: &str, lifetime: Duration) -> Result<String, Error> {
        let mut request = CertificateSigningRequestParams::from_pem(csr)?;
        let (user, groups) = subject_of(csr).ok_or_else(|| Error::Subject("it needs a common name".into()))?;
        let is_role = |group: &&String| Role::ALL.iter().any(|role| *role != Role::Reader && role.group() == *group);
        if let Some(name) = groups.iter().find(is_role).or(user.starts_with(authz::SYSTEM_USER).then_some(&user)) {
            return Err(Error::Subject(format!("{name} is reserved; grant rights with a role binding")));
        }
        if groups.len() > 2 {
            return Err(Error::Subject("it can have at most two organizations".into()));
        }
        request.params = self.user_params(&user, &groups, lifetime)?;
        Ok(request.signed_by(&self.issuer()?)?.pem())
    }

    pub fn issue_user(&self, user: &str, lifetime: Duration) -> Result<Credential, Error> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let certificate = self.user_params(user, &[], lifetime)?.signed_by(&key, &self.issuer()?)?.pem();
        Ok(Credential { certificate, key: key.serialize_pem() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_keeps_its_groups_and_gets_no_role() {
        let authority = Authority::generate("c").unwrap();
        let sign = |user: &str, groups: &[&str]| {
            let groups: Vec<String> = groups.iter().map(ToString::to_string).collect();
            let mut params = CertificateParams::default();
            params.distinguished_name =
                authority.user_params(user, &groups, Duration::ZERO).unwrap().distinguished_name;
            let csr = params
                .serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
                .unwrap()
                .pem()
                .unwrap();
            let pem = authority.sign_user(&csr, Duration::from_secs(600)).ok()?;
            crate::identity_of(&x509_parser::pem::parse_x509_pem(pem.as_bytes()).unwrap().1.contents).ok()
        };
        assert_eq!(sign("ann", &["a", "b"]).unwrap().groups, ["a", "b"]);
        assert_eq!(sign("ann", &["a", "system:masters"]), None);
        assert_eq!(sign("system:balsa:aggregator", &[]), None);
    }
}
