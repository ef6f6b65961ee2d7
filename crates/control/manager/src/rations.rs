//! Limits how many reports about unschedulable pods a namespace writes in each period.
//!
//! A report costs as much as the pod's creation. Thousands at once would delay creations and bindings, and many are
//! obsolete a moment later.

use compact_str::CompactString;
use objects::Key;
use std::collections::{BTreeMap, VecDeque};

const PER_PERIOD: usize = 250;

pub(crate) struct Rations<T> {
    /// The newest report about each key in a queue; `None` if it was cancelled.
    reports: BTreeMap<Key, Option<T>>,
    namespaces: BTreeMap<CompactString, Namespace>,
}

#[derive(Default)]
struct Namespace {
    queue: VecDeque<Key>,
    n_spent: usize,
}

impl<T> Default for Rations<T> {
    fn default() -> Rations<T> {
        Rations { reports: BTreeMap::new(), namespaces: BTreeMap::new() }
    }
}

impl<T> Rations<T> {
    /// A report replaces an earlier one, and keeps its place.
    pub(crate) fn push(&mut self, key: Key, report: T) {
        if self.reports.insert(key.clone(), Some(report)).is_none() {
            self.namespaces.entry(key.namespace.clone()).or_default().queue.push_back(key);
        }
    }

    pub(crate) fn cancel(&mut self, key: &Key) {
        if let Some(report) = self.reports.get_mut(key) {
            *report = None;
        }
    }

    pub(crate) fn start_period(&mut self) {
        self.namespaces.retain(|_, namespace| !namespace.queue.is_empty());
        for namespace in self.namespaces.values_mut() {
            namespace.n_spent = 0;
        }
    }

    /// The reports whose turn has come. One that needs no write is free.
    pub(crate) fn take(&mut self, needs_write: impl Fn(&Key, &T) -> bool) -> Vec<(Key, T)> {
        let mut taken = Vec::new();
        for namespace in self.namespaces.values_mut() {
            while namespace.n_spent < PER_PERIOD
                && let Some(key) = namespace.queue.pop_front()
            {
                if let Some(report) = self.reports.remove(&key).flatten() {
                    namespace.n_spent += usize::from(needs_write(&key, &report));
                    taken.push((key, report));
                }
            }
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(namespace: &str, i: usize) -> Key {
        Key::new(objects::registry::POD, namespace, &i.to_string())
    }

    fn crowded() -> Rations<&'static str> {
        let mut rations = Rations::default();
        (0..PER_PERIOD + 2).for_each(|i| rations.push(key("a", i), "old"));
        rations
    }

    #[test]
    fn a_namespace_waits_for_the_next_period_and_delays_no_other() {
        let mut rations = crowded();
        assert_eq!(rations.take(|_, _| true).len(), PER_PERIOD);
        rations.push(key("b", 0), "other");
        assert_eq!(rations.take(|_, _| true), [(key("b", 0), "other")]);

        rations.push(key("a", 0), "again");
        rations.push(key("a", PER_PERIOD), "new");
        rations.cancel(&key("a", PER_PERIOD + 1));
        rations.start_period();
        assert_eq!(rations.take(|_, _| true), [(key("a", PER_PERIOD), "new"), (key("a", 0), "again")]);
        rations.start_period();
        assert!(rations.reports.is_empty() && rations.namespaces.is_empty());
    }

    #[test]
    fn reports_that_need_no_write_are_free() {
        assert_eq!(crowded().take(|_, _| false).len(), PER_PERIOD + 2);
    }
}
