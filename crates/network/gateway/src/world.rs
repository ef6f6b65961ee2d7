//! Follows references to Services, Secrets and ConfigMaps.

use crate::budget::Budget;
use crate::hosts::Hosts;
use crate::key_pair::KeyPair;
use crate::{GROUP, Problem};
use edge_config::blob::Blob;
use objects::strategy::Objects;
use objects::views::{ConfigMap, List, Reference, ReferenceGrant};
use objects::{Key, KindId, Record, Value, registry};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// An object that holds a reference, and its kind.
pub(crate) type Referrer<'a> = (&'a Record, &'a str);

pub(crate) struct World<'a> {
    pub(crate) objects: &'a dyn Objects,
    pub(crate) grants: Vec<&'a Arc<Record>>,
    pub(crate) hosts: Hosts,
    /// The keys that `get` was asked for.
    pub(crate) references: RefCell<BTreeSet<Key>>,
    pub(crate) cache: RefCell<Cache>,
    pub(crate) budget: RefCell<Budget>,
}

/// Each Secret and ConfigMap is read once, however many listeners and policies refer to it.
#[derive(Default)]
pub(crate) struct Cache {
    key_pairs: BTreeMap<Key, Option<KeyPair>>,
    /// `None` for a ConfigMap without a certificate.
    bundles: BTreeMap<Key, Option<Blob>>,
    joined: BTreeMap<Vec<Blob>, Blob>,
}

fn bundle(config_map: &Record) -> Option<Blob> {
    // A view of the record would keep an unescaped copy of the certificates.
    let object = config_map.value();
    let pem = ConfigMap::of(&object).data().get("ca.crt")?;
    CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    Some(format!("{pem}\n").into())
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
        reference: Reference,
        kind: KindId,
    ) -> Result<Key, Problem> {
        let (wanted, name) = (registry::must(kind).kind, reference.name());
        let namespace = reference.namespace().unwrap_or(&from.key.namespace);
        if !reference.group().unwrap_or_default().is_empty()
            || !["", wanted].contains(&reference.kind().unwrap_or_default())
        {
            return Err(("InvalidKind", format!("{name:?} is not a {wanted}")));
        }
        let allows = |grant: ReferenceGrant| {
            grant.spec().from().iter().any(|one| {
                [one.group().unwrap_or_default(), one.kind().unwrap_or_default(), one.namespace().unwrap_or_default()]
                    == [GROUP, from_kind, &from.key.namespace]
            }) && grant.spec().to().iter().any(|one| {
                [one.group().unwrap_or_default(), one.kind().unwrap_or_default()] == ["", wanted]
                    && ["", name].contains(&one.name())
            })
        };
        let is_granted = || {
            self.grants
                .iter()
                .any(|grant| grant.key.namespace == namespace && allows(ReferenceGrant::of(&grant.parsed())))
        };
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
    ) -> Result<KeyPair, Problem> {
        let key = self.referent(from, Reference::of(reference), registry::SECRET);
        let key = key.map_err(|(reason, why)| (if reason == "InvalidKind" { invalid } else { reason }, why))?;
        let read = || KeyPair::of(self.get(&key)?);
        let found = self.cache.borrow_mut().key_pairs.entry(key.clone()).or_insert_with(read).clone();
        found.ok_or((invalid, format!("Secret {:?} does not exist, or lacks tls.crt or tls.key", key.name)))
    }

    /// The valid bundles among references to ConfigMaps as one PEM text, and the first problem.
    pub(crate) fn authorities(&self, from: Referrer, references: List<Reference>) -> (Blob, Option<Problem>) {
        let cache = &mut *self.cache.borrow_mut();
        let resolve = |reference: Reference| {
            let key = self.referent(from, reference, registry::CONFIG_MAP)?;
            let found = cache.bundles.entry(key.clone()).or_insert_with(|| bundle(self.get(&key)?)).clone();
            let why = || format!("ConfigMap {:?} does not exist, or has no PEM certificate in ca.crt", key.name);
            found.ok_or_else(|| ("InvalidCACertificateRef", why()))
        };
        let bundles: Vec<Result<Blob, Problem>> = references.iter().map(resolve).collect();
        let join = |valid: &Vec<Blob>| Blob::from(valid.iter().map(|pem| &**pem).collect::<String>());
        let joined = cache.joined.entry(bundles.iter().flatten().cloned().collect()).or_insert_with_key(join);
        (joined.clone(), bundles.into_iter().find_map(Result::err))
    }
}
