//! Follows references to Services, Secrets and ConfigMaps.

use crate::hosts::Hosts;
use crate::{GROUP, Problem};
use base64::Engine;
use netplan::model::Certificate;
use objects::strategy::Objects;
use objects::{Key, KindId, Record, Value, ValueExt, registry};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

/// An object that holds a reference, and its kind.
pub(crate) type Referrer<'a> = (&'a Record, &'a str);

pub(crate) struct World<'a> {
    pub(crate) objects: &'a dyn Objects,
    pub(crate) grants: Vec<&'a Arc<Record>>,
    pub(crate) hosts: Hosts,
    /// The keys that `get` was asked for.
    pub(crate) references: RefCell<BTreeSet<Key>>,
}

pub(crate) fn decode(text: &str) -> Vec<u8> {
    base64::engine::general_purpose::STANDARD.decode(text).unwrap_or_default()
}

impl World<'_> {
    pub(crate) fn get(&self, key: &Key) -> Option<&Arc<Record>> {
        self.references.borrow_mut().insert(key.clone());
        self.objects.get(key)
    }

    /// The key of the object that a reference names, if the reference is allowed.
    pub(crate) fn referent(
        &self,
        (from, from_kind): Referrer,
        reference: &Value,
        kind: KindId,
    ) -> Result<Key, Problem> {
        let (wanted, name) = (registry::must(kind).kind, reference.text("name"));
        let namespace = reference.at("namespace").as_str().unwrap_or(&from.key.namespace);
        if !reference.text("group").is_empty() || !["", wanted].contains(&reference.text("kind")) {
            return Err(("InvalidKind", format!("{name:?} is not a {wanted}")));
        }
        let allows = |grant: &Value| {
            grant.items("spec.from").iter().any(|one| {
                [one.text("group"), one.text("kind"), one.text("namespace")] == [GROUP, from_kind, &from.key.namespace]
            }) && grant.items("spec.to").iter().any(|one| {
                [one.text("group"), one.text("kind")] == ["", wanted] && ["", name].contains(&one.text("name"))
            })
        };
        let is_granted = || self.grants.iter().any(|grant| grant.key.namespace == namespace && allows(&grant.parsed()));
        if namespace == from.key.namespace || is_granted() {
            return Ok(Key::new(kind, namespace, name));
        }
        Err((
            "RefNotPermitted",
            format!("no ReferenceGrant in namespace {namespace} allows the reference to {wanted} {name}"),
        ))
    }

    /// `invalid` is the reason for every problem other than a missing ReferenceGrant.
    pub(crate) fn certificate(
        &self,
        from: Referrer,
        reference: &Value,
        invalid: &'static str,
    ) -> Result<Certificate, Problem> {
        let key = self.referent(from, reference, registry::SECRET);
        let key = key.map_err(|(reason, why)| (if reason == "InvalidKind" { invalid } else { reason }, why))?;
        let found = self.get(&key).and_then(|secret| netplan::project::certificate(&secret.value()));
        found.ok_or((invalid, format!("Secret {:?} does not exist, or lacks tls.crt or tls.key", key.name)))
    }

    /// The valid bundles among references to ConfigMaps as one PEM text, and the first problem.
    pub(crate) fn authorities(&self, from: Referrer, references: &[Value]) -> (String, Option<Problem>) {
        let bundle = |reference: &Value| {
            let key = self.referent(from, reference, registry::CONFIG_MAP)?;
            let object = self.get(&key).map(|record| record.value()).unwrap_or_default();
            let pem = object.at("data").get("ca.crt").and_then(Value::as_str).unwrap_or("");
            if CertificateDer::from_pem_slice(pem.as_bytes()).is_err() {
                let why = format!("ConfigMap {:?} does not exist, or has no PEM certificate in ca.crt", key.name);
                return Err(("InvalidCACertificateRef", why));
            }
            Ok(format!("{pem}\n"))
        };
        let bundles: Vec<Result<String, Problem>> = references.iter().map(bundle).collect();
        (bundles.iter().flatten().map(String::as_str).collect(), bundles.into_iter().find_map(Result::err))
    }
}
