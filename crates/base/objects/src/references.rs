//! Finds the objects that a pod reads its configuration from.

use crate::views::PodSpec;
use crate::{Key, registry};
use std::collections::BTreeSet;

/// The ConfigMaps and Secrets in the variables and volumes of a pod spec.
pub fn configuration(namespace: &str, spec: PodSpec) -> BTreeSet<Key> {
    let mut keys = BTreeSet::new();
    let mut add = |kind, name: &str| {
        if !name.is_empty() {
            keys.insert(Key::new(kind, namespace, name));
        }
    };
    for container in spec.containers().iter().chain(spec.init_containers()) {
        for source in container.env().iter().map(|variable| variable.value_from()) {
            add(registry::CONFIG_MAP, source.config_map_key_ref().name());
            add(registry::SECRET, source.secret_key_ref().name());
        }
        for source in container.env_from() {
            add(registry::CONFIG_MAP, source.config_map_ref().name());
            add(registry::SECRET, source.secret_ref().name());
        }
    }
    for volume in spec.volumes() {
        add(registry::CONFIG_MAP, volume.config_map().name());
        add(registry::SECRET, volume.secret().secret_name());
        for source in volume.projected().sources() {
            add(registry::CONFIG_MAP, source.config_map().name());
            add(registry::SECRET, source.secret().name());
        }
    }
    keys
}
