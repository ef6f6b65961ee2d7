//! A map whose entries are contributed by owners, and which reports how each new contribution changes it.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The value of a key before and after; `None` means absent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Change<V> {
    pub old: Option<V>,
    pub new: Option<V>,
}

pub type Changes<K, V> = BTreeMap<K, Change<V>>;

/// Several owners may contribute the same key. The smallest owner wins, so the result does not depend on the order of
/// updates, and a shared entry exists as long as one owner needs it.
#[derive(Debug)]
pub(crate) struct Derived<O, K, V> {
    keys: BTreeMap<O, Vec<K>>,
    /// Sorted by owner.
    values: BTreeMap<K, Vec<(O, V)>>,
    changes: Changes<K, V>,
}

impl<O, K, V> Default for Derived<O, K, V> {
    fn default() -> Self {
        Derived { keys: BTreeMap::new(), values: BTreeMap::new(), changes: BTreeMap::new() }
    }
}

impl<O: Ord + Clone, K: Ord + Clone, V: PartialEq + Clone> Derived<O, K, V> {
    /// Replaces everything that `owner` contributes.
    pub(crate) fn set(&mut self, owner: &O, entries: BTreeMap<K, V>) {
        for key in self.keys.remove(owner).into_iter().flatten().filter(|key| !entries.contains_key(key)) {
            self.put(owner, key, None);
        }
        if !entries.is_empty() {
            self.keys.insert(owner.clone(), entries.keys().cloned().collect());
        }
        entries.into_iter().for_each(|(key, value)| self.put(owner, key, Some(value)));
    }

    fn put(&mut self, owner: &O, key: K, value: Option<V>) {
        let owners = self.values.entry(key.clone()).or_insert_with(|| Vec::with_capacity(1));
        let place = owners.binary_search_by(|(other, _)| other.cmp(owner));
        if place.is_ok_and(|at| Some(&owners[at].1) == value.as_ref()) {
            return;
        }
        let winner = |owners: &[(O, V)]| owners.first().map(|(_, value)| value.clone());
        let old = matches!(place, Ok(0) | Err(0)).then(|| winner(owners));
        match (place, value) {
            (Ok(at), Some(value)) => owners[at].1 = value,
            (Err(at), Some(value)) => owners.insert(at, (owner.clone(), value)),
            (Ok(at), None) => drop(owners.remove(at)),
            (Err(_), None) => {}
        }
        let Some(old) = old else { return };
        let new = winner(owners);
        if new.is_none() {
            self.values.remove(&key);
        }
        self.changes.entry(key).or_insert(Change { old, new: None }).new = new;
    }

    pub(crate) fn owners(&self) -> impl Iterator<Item = &O> {
        self.keys.keys()
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = (&K, &V)> {
        self.values.iter().filter_map(|(key, owners)| Some((key, &owners.first()?.1)))
    }

    pub(crate) fn keys_from(&self, first: K) -> impl Iterator<Item = &K> {
        self.values.range(first..).map(|(key, _)| key)
    }

    /// The net changes since the last call.
    pub(crate) fn take_changes(&mut self) -> Changes<K, V> {
        let mut changes = std::mem::take(&mut self.changes);
        changes.retain(|_, change| change.old != change.new);
        changes
    }
}
