//! Finds the objects that a pod reads its configuration from.

use crate::{Key, Value, ValueExt, registry};
use std::collections::BTreeSet;

/// The ConfigMaps and Secrets in the variables and volumes of a pod spec.
pub fn configuration(namespace: &str, spec: &Value) -> BTreeSet<Key> {
    let mut keys = BTreeSet::new();
    let mut add = |kind, name: &str| {
        if !name.is_empty() {
            keys.insert(Key::new(kind, namespace, name));
        }
    };
    for container in spec.items("containers").iter().chain(spec.items("initContainers")) {
        for variable in container.items("env") {
            add(registry::CONFIG_MAP, variable.text("valueFrom.configMapKeyRef.name"));
            add(registry::SECRET, variable.text("valueFrom.secretKeyRef.name"));
        }
        for from in container.items("envFrom") {
            add(registry::CONFIG_MAP, from.text("configMapRef.name"));
            add(registry::SECRET, from.text("secretRef.name"));
        }
    }
    for volume in spec.items("volumes") {
        for source in std::iter::once(volume).chain(volume.items("projected.sources")) {
            add(registry::CONFIG_MAP, source.text("configMap.name"));
            add(registry::SECRET, source.text("secret.secretName"));
            add(registry::SECRET, source.text("secret.name"));
        }
    }
    keys
}
