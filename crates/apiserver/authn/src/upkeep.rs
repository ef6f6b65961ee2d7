//! What the leader writes to keep credentials issued: the signing key, token Secrets and signed certificates.

use crate::{Authenticator, decoded, keys};
use base64::prelude::{BASE64_STANDARD, Engine};
use objects::kinds::node::condition;
use objects::kinds::signing_request::{self, CLIENT_SIGNER};
use objects::views::{CertificateSigningRequest, Secret};
use objects::{Key, Record, ValueExt, json, registry, token};
use state::{Op, View};
use std::time::Duration;

const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
const CLIENT_USAGES: [&str; 3] = ["client auth", "digital signature", "key encipherment"];

/// Creates the signing key if it is missing.
pub fn signing_key(view: &View, context: &mut api::Context) -> Option<Op> {
    let (key, stored) = (token::signing_secret(), view.get(&token::signing_secret()));
    let mut secret = stored
        .map_or_else(|| json!({"metadata": {"name": key.name, "namespace": key.namespace}}), |stored| stored.value());
    if secret["data"].get(keys::SIGNING).is_some() {
        return None;
    }
    secret["data"][keys::SIGNING] = BASE64_STANDARD
        .encode(rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).ok()?.serialize_pem())
        .into();
    match stored {
        Some(stored) => api::change(stored, secret),
        None => api::creation(secret, registry::must(registry::SECRET), view, context).ok().map(|(op, _)| op),
    }
}

/// Fills a Secret of the token type with a token that is valid as long as the Secret and its account exist.
pub fn token_secret(record: &Record, view: &View, authenticator: &Authenticator) -> Option<Op> {
    if record.view::<Secret>().type_() != token::SECRET_TYPE {
        return None;
    }
    let mut secret = record.value();
    let account =
        view.get(&Key::new(registry::SERVICE_ACCOUNT, &record.key.namespace, secret.annotation(ACCOUNT_NAME)?));
    let uid = secret.annotation(ACCOUNT_UID);
    let Some(account) = account.filter(|account| uid.is_none_or(|uid| account.header.uid == uid)) else {
        // A Secret that has never been filled waits for its account, and one from before feature level 2 is kept.
        let is_ours = authenticator
            .keys(view)
            .ok()?
            .verify(&decoded(Secret::of(&secret).data().get("token").unwrap_or_default()))
            .is_ok();
        let is_due = is_ours && record.header.finalizers.is_empty();
        return is_due.then(|| Op::Delete { key: record.key.clone(), assumed: record.header.revision });
    };
    let ca = trust::Trust::of(view)?.bundle();
    if !Secret::of(&secret).data().get("token").unwrap_or_default().is_empty() {
        // Only a CA rotation changes a Secret that has been filled.
        let held = Secret::of(&secret).data().get("ca.crt").map(decoded)?;
        if trust::step_of(&held) >= trust::step_of(&ca) {
            return None;
        }
        Secret::edit(&mut secret).data().insert("ca.crt", BASE64_STANDARD.encode(ca));
        return api::change(record, secret);
    }
    let signed = authenticator.sign(view, &api::tokens::claims(view, account, Some(record), &[], None)).ok()?;
    for (name, value) in [("token", signed.as_str()), ("ca.crt", &ca), ("namespace", &record.key.namespace)] {
        Secret::edit(&mut secret).data().insert(name, BASE64_STANDARD.encode(value));
    }
    Secret::edit(&mut secret).metadata().annotations().insert(ACCOUNT_UID, account.header.uid.as_str());
    api::change(record, secret)
}

fn certificate(request: CertificateSigningRequest, authority: &pki::Authority) -> Result<String, String> {
    let usages = request.spec().usages();
    if !usages.contains(CLIENT_USAGES[0]) || !usages.iter().all(|usage| CLIENT_USAGES.contains(&usage)) {
        return Err(format!("spec.usages must include \"client auth\", and nothing but {CLIENT_USAGES:?}"));
    }
    let lifetime = request
        .spec()
        .expiration_seconds()
        .and_then(|n| u64::try_from(n).ok())
        .map_or(pki::VALIDITY, Duration::from_secs);
    authority
        .sign_user(&signing_request::pem(&request.tree()), lifetime.min(pki::VALIDITY))
        .map_err(|error| error.to_string())
}

/// Signs an approved CertificateSigningRequest, or marks it as failed.
pub fn signing_request(record: &Record, view: &View, context: &api::Context) -> Option<Op> {
    let mut request = record.value();
    let is_approved = CertificateSigningRequest::of(&request).spec().signer_name() == CLIENT_SIGNER
        && condition(&request, "Approved") == "True";
    if !is_approved
        || condition(&request, "Failed") == "True"
        || !CertificateSigningRequest::of(&request).status().certificate().is_empty()
    {
        return None;
    }
    match certificate(CertificateSigningRequest::of(&request), &crate::authority(view)?) {
        Ok(pem) => {
            CertificateSigningRequest::edit(&mut request).status().certificate().set(BASE64_STANDARD.encode(pem))
        }
        Err(why) => {
            let now = context.now.rfc3339();
            let failed = json!({"type": "Failed", "status": "True", "reason": "SignerValidationFailure", "message": why, "lastUpdateTime": now, "lastTransitionTime": now});
            api::set_condition(&mut request, failed);
        }
    }
    api::change(record, request)
}
