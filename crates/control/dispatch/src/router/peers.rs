//! The pods of the feed. A worker receives only the peers of the NetworkPolicies that select its own pods.

use super::SessionId;
use super::labelled::Pods;
use netplan::model::{Pod, Policy};
use netplan::peers::{self, Group, Namespaces, Needs};
use objects::selector::{Labels, Selector};
use protos::dispatch as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The key of a pod's entry.
pub(super) type PodKey = Arc<str>;
/// The groups that one session needs.
pub(super) type Interest = BTreeSet<Arc<Group>>;

#[derive(Default)]
struct Namespace {
    labels: Labels,
    pods: Pods,
    /// By the key of the entry: whom each selects, and the groups that it needs.
    policies: BTreeMap<String, (Selector, Vec<Arc<Group>>)>,
}

#[derive(Default)]
pub(super) struct Peers {
    namespaces: BTreeMap<String, Namespace>,
    subscribers: BTreeMap<Arc<Group>, BTreeSet<SessionId>>,
    /// Counts the changes to policies.
    pub(super) generation: u64,
}

fn namespace_of(key: &str) -> &str {
    key.split('/').nth(1).unwrap_or("")
}

/// The groups that cover a namespace, with their sessions.
fn covering<'a>(
    subscribers: &'a BTreeMap<Arc<Group>, BTreeSet<SessionId>>,
    name: &'a str,
    labels: &'a Labels,
) -> impl Iterator<Item = (&'a Arc<Group>, &'a BTreeSet<SessionId>)> {
    let first = Group { namespaces: Namespaces::Named(name.into()), pods: Selector::default() };
    let named = subscribers.range::<Group, _>(first..).take_while(move |(group, _)| group.covers(name, labels));
    let matching = subscribers.iter().take_while(|(group, _)| matches!(group.namespaces, Namespaces::Matching(_)));
    matching.filter(move |(group, _)| group.covers(name, labels)).chain(named)
}

impl Peers {
    /// Takes any entry of the feed into account, and calls `due` for each pod that a session must be sent again.
    pub(super) fn apply(&mut self, entry: &pb::FeedEntry, mut due: impl FnMut(&SessionId, &PodKey)) {
        let (kind, name) = (entry.key.split('/').next().unwrap_or(""), namespace_of(&entry.key));
        if !["pod", "namespace", "networkpolicy"].contains(&kind) {
            return;
        }
        let namespace = self.namespaces.entry(name.into()).or_default();
        if kind == "pod" {
            let key = PodKey::from(entry.key.as_str());
            let old = namespace.pods.remove(&key);
            let new = serde_json::from_slice::<Pod>(&entry.value).ok().map(|pod| pod.labels);
            for (group, sessions) in covering(&self.subscribers, name, &namespace.labels) {
                if old.as_deref().into_iter().chain(&new).any(|labels| group.pods.matches(labels)) {
                    sessions.iter().for_each(|session| due(session, &key));
                }
            }
            if let Some(labels) = new {
                namespace.pods.insert(key, labels, entry.value.clone());
            }
        } else if kind == "namespace" {
            let old =
                std::mem::replace(&mut namespace.labels, serde_json::from_slice(&entry.value).unwrap_or_default());
            for (group, sessions) in &self.subscribers {
                if group.covers(name, &old) != group.covers(name, &namespace.labels) {
                    for key in namespace.pods.selected(&group.pods) {
                        sessions.iter().for_each(|session| due(session, key));
                    }
                }
            }
        } else {
            self.generation += 1;
            namespace.policies.remove(&entry.key);
            if let Ok(policy) = serde_json::from_slice::<Policy>(&entry.value) {
                let Needs { selects, groups } = peers::needs(name, &policy);
                namespace.policies.insert(entry.key.clone(), (selects, groups.into_iter().map(Arc::new).collect()));
            }
        }
        if namespace.labels.is_empty() && namespace.pods.is_empty() && namespace.policies.is_empty() {
            self.namespaces.remove(name);
        }
    }

    /// The groups that pods with these namespaces and labels need.
    pub(super) fn interest<'a>(&self, pods: impl Iterator<Item = (&'a str, &'a Labels)>) -> Interest {
        let mut interest = Interest::new();
        for (namespace, labels) in pods {
            let policies = self.namespaces.get(namespace).into_iter().flat_map(|namespace| namespace.policies.values());
            for (_, groups) in policies.filter(|(selects, _)| selects.matches(labels)) {
                interest.extend(groups.iter().cloned());
            }
        }
        interest
    }

    pub(super) fn subscribe(&mut self, session: &SessionId, old: &Interest, new: &Interest) {
        for group in old.difference(new) {
            if self.subscribers.get_mut(group).is_some_and(|sessions| sessions.remove(session) && sessions.is_empty()) {
                self.subscribers.remove(group);
            }
        }
        for group in new.difference(old) {
            self.subscribers.entry(group.clone()).or_default().insert(session.clone());
        }
    }

    pub(super) fn members(&self, group: &Group) -> Vec<PodKey> {
        let namespaces: Vec<&Namespace> = match &group.namespaces {
            Namespaces::Named(name) => Vec::from_iter(self.namespaces.get(name.as_str())),
            Namespaces::Matching(selector) => {
                self.namespaces.values().filter(|namespace| selector.matches(&namespace.labels)).collect()
            }
        };
        namespaces.into_iter().flat_map(|namespace| namespace.pods.selected(&group.pods)).cloned().collect()
    }

    /// The entry of a pod for a session. It is a removal if the session does not need the pod.
    pub(super) fn entry(&self, key: &str, interest: &Interest) -> pb::FeedEntry {
        let name = namespace_of(key);
        let value = self.namespaces.get(name).and_then(|namespace| {
            let (labels, value) = namespace.pods.get(key)?;
            let is_needed =
                interest.iter().any(|group| group.covers(name, &namespace.labels) && group.pods.matches(labels));
            is_needed.then(|| value.clone())
        });
        pb::FeedEntry { key: key.into(), value: value.unwrap_or_default() }
    }
}
