//! The certificates that the cluster serves, and their lifetimes.

use base64::prelude::{BASE64_STANDARD, Engine};
use objects::views::{Gateway, Ingress, Secret};
use objects::{Key, Record, Timestamp, registry};
use state::View;
use std::collections::BTreeSet;
use std::ops::Range;

struct Validity(Option<Range<Timestamp>>);

fn validity_of(secret: &Record, entry: &str) -> Option<Range<Timestamp>> {
    let read = || {
        let chain = BASE64_STANDARD.decode(secret.view::<Secret>().data().get(entry)?).ok()?;
        gateway::key_pair::validity(&chain)
    };
    secret.derived(|| Validity(read())).0.clone()
}

/// Of the certificate in a TLS Secret.
pub fn validity(secret: &Record) -> Option<Range<Timestamp>> {
    validity_of(secret, "tls.crt")
}

/// When the CA that signs now expires.
pub fn ca_expiry(view: &View) -> Option<Timestamp> {
    Some(validity_of(view.get(&trust::key())?, "ca.crt")?.end)
}

/// The Secrets that an Ingress or a Gateway serves from its own namespace.
pub(crate) fn secrets_of(record: &Record) -> BTreeSet<Key> {
    let secret = |name: &str| Key::new(registry::SECRET, &record.key.namespace, name);
    if record.key.kind == registry::INGRESS {
        let names = record.view::<Ingress>().spec().tls().iter().map(|tls| tls.secret_name());
        return names.filter(|name| !name.is_empty()).map(secret).collect();
    }
    let listeners = record.view::<Gateway>().spec().listeners();
    let references = listeners.iter().flat_map(|listener| listener.tls().certificate_refs());
    let own = references.filter(|one| one.namespace().is_none_or(|namespace| namespace == record.key.namespace));
    own.map(|reference| secret(reference.name())).collect()
}

/// The Secrets of all Ingresses and Gateways that have a certificate, with its expiry.
pub fn served(view: &View) -> Vec<(Key, Timestamp)> {
    let gateways = gateway::definition(view, "gateways").map(|definition| definition.id);
    let users = [registry::INGRESS].into_iter().chain(gateways).flat_map(|kind| view.list(kind, "", None));
    let secrets = BTreeSet::from_iter(users.flat_map(|user| secrets_of(user)));
    secrets.iter().filter_map(|key| Some((key.clone(), validity(view.get(key)?)?.end))).collect()
}
