//! The canary rollouts in progress, whose pods the feed marks with their share of the requests.

use netplan::model::Canary;
use objects::{Key, Record, registry, rollout};
use state::View;
use std::collections::{BTreeMap, BTreeSet};

/// The percentage of each canary ReplicaSet, by namespace and name.
#[derive(Default)]
pub(crate) struct Canaries(BTreeMap<String, BTreeMap<String, u8>>);

fn has_steps(record: &Record) -> bool {
    record
        .annotation(if record.key.kind == registry::DEPLOYMENT { rollout::CANARY } else { rollout::PROGRESS })
        .is_some()
}

fn in_namespace(view: &View, namespace: &str) -> BTreeMap<String, u8> {
    let canary = |set: &std::sync::Arc<Record>| {
        let owner = view.get(&Key::new(registry::DEPLOYMENT, namespace, &set.header.controller()?.name))?;
        if !has_steps(owner) || !has_steps(set) {
            return None;
        }
        Some((set.key.name.to_string(), rollout::canary_percent(&owner.value(), &set.value())?))
    };
    view.list(registry::REPLICA_SET, namespace, None).filter_map(canary).collect()
}

impl Canaries {
    /// Returns the EndpointSlices that must be projected again. `changed` is `None` if it is unknown.
    pub(crate) fn update(&mut self, view: &View, changed: Option<&BTreeSet<Key>>) -> Vec<Key> {
        let namespaces: BTreeSet<String> = match changed {
            Some(keys) => keys
                .iter()
                .filter(|key| [registry::DEPLOYMENT, registry::REPLICA_SET].contains(&key.kind))
                .filter(|key| {
                    self.0.contains_key(key.namespace.as_str()) || view.get(key).is_some_and(|one| has_steps(one))
                })
                .map(|key| key.namespace.to_string())
                .collect(),
            None => {
                let rolling = view.list(registry::DEPLOYMENT, "", None).filter(|one| has_steps(one));
                rolling.map(|one| one.key.namespace.to_string()).chain(self.0.keys().cloned()).collect()
            }
        };
        let mut slices = Vec::new();
        for namespace in namespaces {
            let current = in_namespace(view, &namespace);
            if self.0.remove(&namespace).unwrap_or_default() != current {
                slices.extend(view.list(registry::ENDPOINT_SLICE, &namespace, None).map(|slice| slice.key.clone()));
            }
            if !current.is_empty() {
                self.0.insert(namespace, current);
            }
        }
        slices
    }

    pub(crate) fn of_pod(&self, view: &View, namespace: &str, pod: &str) -> Option<Canary> {
        let sets = self.0.get(namespace)?;
        let owner = view.get(&Key::new(registry::POD, namespace, pod))?.header.controller()?;
        Some(Canary { replica_set: owner.name.as_str().into(), percent: *sets.get(owner.name.as_str())? })
    }
}
