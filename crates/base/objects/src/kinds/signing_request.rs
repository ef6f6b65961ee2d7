//! CertificateSigningRequest.
//!
//! Rules: kubernetes.io/docs/reference/access-authn-authz/certificate-signing-requests.

use super::node::condition;
use super::{age, require};
use crate::registry::{self, BASE, Kind, TEXT, column};
use crate::strategy::{Strategy, restore};
use crate::validate::{NameRule, at_least};
use crate::views::{CertificateSigningRequest, Condition, Object};
use crate::{FieldErrors, Timestamp, Value, ValueExt, schema};
use base64::prelude::{BASE64_STANDARD, Engine};

/// The only signer that the masters implement.
pub const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";
const DECISIONS: [&str; 2] = ["Approved", "Denied"];

pub const KIND: Kind = Kind {
    id: registry::SIGNING_REQUEST,
    group: "certificates.k8s.io",
    kind: "CertificateSigningRequest",
    plural: "certificatesigningrequests",
    singular: "certificatesigningrequest",
    short_names: &["csr"],
    namespaced: false,
    schema: "io.k8s.api.certificates.v1.CertificateSigningRequest",
    define: schema::define::<k8s_openapi::api::certificates::v1::CertificateSigningRequest>,
    name_rule: NameRule::PathSegment,
    has_status: true,
    subresources: &[("approval", "CertificateSigningRequest", "certificates.k8s.io/v1", &["get", "patch", "update"])],
    selectable: &["spec.signerName"],
    columns: &[
        column("Age", TEXT),
        column("SignerName", TEXT),
        column("Requestor", TEXT),
        column("RequestedDuration", TEXT),
        column("Condition", TEXT),
    ],
    row,
    validate,
    validate_status,
    warn: |request| {
        let signer = CertificateSigningRequest::of(request).spec().signer_name();
        Vec::from_iter(
            (signer.starts_with("kubernetes.io/") && signer != CLIENT_SIGNER)
                .then(|| format!("spec.signerName: the masters sign only for {CLIENT_SIGNER}")),
        )
    },
    strategy: Strategy { prepare_update, ..Strategy::DEFAULT },
    ..BASE
};

/// The request as PEM.
pub fn pem(request: &Value) -> String {
    String::from_utf8(
        BASE64_STANDARD.decode(CertificateSigningRequest::of(request).spec().request()).unwrap_or_default(),
    )
    .unwrap_or_default()
}

/// Only `approval` decides, and only `status` sets the certificate.
fn prepare_update(request: &mut Value, old: &Value, subresource: &str) {
    restore(request, old, "spec");
    let is_decision = |condition: &Condition| DECISIONS.contains(&condition.type_());
    match subresource {
        "approval" => restore(request, old, "status.certificate"),
        "status" => {
            let others = Object::of(request).status().conditions().iter().filter(|condition| !is_decision(condition));
            let conditions: Vec<Value> = Object::of(old)
                .status()
                .conditions()
                .iter()
                .filter(is_decision)
                .chain(others)
                .map(|item| item.to_value())
                .collect();
            Object::edit(request).status().conditions().set(conditions);
        }
        _ => {}
    }
}

fn validate(request: &Value, errors: &mut FieldErrors) {
    require(request.at("spec"), "spec", &["usages"], errors);
    at_least(request, "", "spec.expirationSeconds", 600, errors);
    if !pem(request).contains("-----BEGIN CERTIFICATE REQUEST-----") {
        errors.invalid("spec.request", &"".into(), "must be a PEM block of type CERTIFICATE REQUEST, in base64");
    }
    if !request
        .text("spec.signerName")
        .split_once('/')
        .is_some_and(|(domain, path)| domain.contains('.') && !path.is_empty())
    {
        errors.invalid(
            "spec.signerName",
            request.at("spec.signerName"),
            "must be a domain and a path, such as example.com/signer",
        );
    }
}

fn validate_status(new: &Value, old: &Value, errors: &mut FieldErrors) {
    if DECISIONS.iter().all(|ty| !condition(new, ty).is_empty()) {
        errors.invalid("status.conditions", &"Denied".into(), "Approved and Denied conditions are mutually exclusive");
    }
    for ty in ["Approved", "Denied", "Failed"]
        .into_iter()
        .filter(|ty| condition(old, ty) == "True" && condition(new, ty) != "True")
    {
        errors.forbidden("status.conditions", &format!("updates may not remove a condition of type {ty:?}"));
    }
    if !old.text("status.certificate").is_empty() {
        crate::validate::immutable(new, old, "status.certificate", errors);
    }
}

fn row(request: &Value, now: Timestamp) -> Vec<Value> {
    let mut states: Vec<&str> =
        ["Approved", "Denied", "Failed"].into_iter().filter(|ty| condition(request, ty) == "True").collect();
    states.extend((!CertificateSigningRequest::of(request).status().certificate().is_empty()).then_some("Issued"));
    let duration = CertificateSigningRequest::of(request).spec().expiration_seconds();
    let state = if states.is_empty() { "Pending".into() } else { states.join(",") };
    vec![
        age(request, now),
        CertificateSigningRequest::of(request).spec().signer_name().into(),
        CertificateSigningRequest::of(request).spec().username().into(),
        duration.map_or("<none>".into(), |seconds| crate::time::human(seconds * 1_000)).into(),
        state.into(),
    ]
}
