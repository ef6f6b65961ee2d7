//! Reads an Ingress as the proxy does. Pure.

use crate::Inventory;
use base64::prelude::{BASE64_STANDARD, Engine};
use edge_config::nginx::{PREFIX, Reading};
use objects::strategy::Objects;
use objects::views::{ConfigMap, Ingress, Object, Secret};
use objects::{Key, KindId, Record, Revision, Value, registry};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The classes and the Secrets that the annotations of one Ingress can refer to.
#[derive(Default)]
struct Referents(BTreeMap<Key, Arc<Record>>);

impl Referents {
    fn add(&mut self, kind: KindId, object: &Value) {
        let key = Key::new(kind, Secret::of(object).namespace(), Secret::of(object).name());
        let mut stored = object.clone();
        for (name, text) in Secret::of(object).string_data().iter() {
            ConfigMap::edit(&mut stored).data().members_mut().insert(name.into(), BASE64_STANDARD.encode(text).into());
        }
        if let Ok(record) = Record::seal(key.clone(), Revision(1), &objects::record::encode(&stored)) {
            self.0.insert(key, Arc::new(record));
        }
    }
}

impl Objects for Referents {
    fn get(&self, key: &Key) -> Option<&Arc<Record>> {
        self.0.get(key)
    }

    fn all(&self, kind: KindId) -> Box<dyn Iterator<Item = &Arc<Record>> + '_> {
        Box::new(self.0.values().filter(move |record| record.key.kind == kind))
    }
}

/// How the proxy of `cluster` reads an Ingress. `None` if it does not serve it.
pub fn read(ingress: &Value, cluster: &Inventory) -> Option<Reading> {
    let mut referents = Referents::default();
    cluster.all("IngressClass", "").for_each(|class| referents.add(registry::INGRESS_CLASS, class));
    let annotated = cluster
        .all("IngressClass", "")
        .chain([ingress])
        .flat_map(|one| Object::of(one).metadata().annotations().iter());
    for (_, name) in annotated.filter(|(key, _)| key.starts_with(PREFIX) && key.ends_with("secret")) {
        let name = name.trim().rsplit('/').next().unwrap_or("");
        if let Some(secret) = cluster.get("Secret", Ingress::of(ingress).namespace(), name) {
            referents.add(registry::SECRET, secret);
        }
    }
    objects::kinds::ingress_class::is_served(ingress, &referents).then(|| edge_config::nginx::read(ingress, &referents))
}
