//! The feed's entries for the pods that were evicted or removed from lost nodes. Workers reset their connections to those pods.

use netplan::model::Evicted;
use objects::kinds::lifecycle::is_evicted_by_taint;
use objects::kinds::node::Summary;
use objects::views::Pod;
use objects::{Key, Record, registry};
use protos::dispatch as pb;
use state::View;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct EvictedPods {
    /// The names of the nodes whose `Ready` condition is `Unknown`.
    lost: BTreeSet<String>,
    /// The entry that each pod of those nodes would get. A pod without a grace period disappears at its eviction.
    candidates: BTreeMap<Key, Evicted>,
    entries: BTreeMap<Key, Evicted>,
}

impl EvictedPods {
    fn project(&self, pod: &Record) -> Option<Evicted> {
        let header = &pod.header;
        let node = header.node_name.as_ref().filter(|node| self.lost.contains(node.as_str()))?;
        // The address of a finished pod can belong to another by now.
        let is_finished = matches!(header.phase.as_deref(), Some("Succeeded" | "Failed"));
        if header.pod_ips.is_empty() || is_finished || pod.view::<Pod>().spec().host_network() {
            return None;
        }
        Some(Evicted { node: node.clone(), addresses: header.pod_ips.to_vec(), is_terminating: true })
    }

    /// Returns the entries that changed. `changed` is `None` if it is unknown.
    pub(crate) fn update(&mut self, view: &View, changed: Option<&BTreeSet<Key>>) -> Vec<pb::FeedEntry> {
        let (mut nodes, mut pods) = (BTreeSet::new(), BTreeSet::new());
        match changed {
            Some(keys) => nodes.extend(keys.iter().filter(|key| key.kind == registry::NODE).cloned()),
            None => {
                self.lost.clear();
                nodes.extend(view.list(registry::NODE, "", None).map(|node| node.key.clone()));
                pods.extend(self.entries.keys().chain(self.candidates.keys()).cloned());
            }
        }
        for node in nodes {
            let is_lost = view.get(&node).is_some_and(|record| Summary::of(record).ready == "Unknown");
            let name = node.name.as_str();
            let has_changed = if is_lost { self.lost.insert(name.into()) } else { self.lost.remove(name) };
            if has_changed {
                pods.extend(view.pods_of_node(&node.name).map(|pod| pod.key.clone()));
                let known = self.entries.iter().chain(&self.candidates);
                pods.extend(known.filter(|(_, entry)| entry.node == name).map(|(pod, _)| pod.clone()));
            }
        }
        if !self.lost.is_empty() || !self.entries.is_empty() {
            pods.extend(changed.into_iter().flatten().filter(|key| key.kind == registry::POD).cloned());
        }
        pods.into_iter().filter_map(|pod| self.update_pod(view, pod)).collect()
    }

    fn update_pod(&mut self, view: &View, pod: Key) -> Option<pb::FeedEntry> {
        let record = view.get(&pod);
        let candidate = record.and_then(|record| self.project(record));
        let earlier = match candidate.clone() {
            Some(entry) => self.candidates.insert(pod.clone(), entry),
            None => self.candidates.remove(&pod),
        };
        let is_evicted =
            record.is_some_and(|record| record.header.deletion.is_some() && is_evicted_by_taint(record.view()));
        // A StatefulSet's next pod has the same name.
        let node = record.and_then(|record| record.header.node_name.as_ref());
        let is_removed = |entry: &Evicted| self.lost.contains(entry.node.as_str()) && node != Some(&entry.node);
        let removed = || earlier.into_iter().chain(self.entries.get(&pod).cloned()).find(is_removed);
        let new = if is_evicted && candidate.is_some() {
            candidate
        } else {
            removed().map(|entry| Evicted { is_terminating: false, ..entry })
        };
        if new.as_ref() == self.entries.get(&pod) {
            return None;
        }
        let key = format!("evicted/{}/{}", pod.namespace, pod.name);
        let value = new.as_ref().and_then(|entry| serde_json::to_vec(entry).ok()).unwrap_or_default().into();
        match new {
            Some(entry) => self.entries.insert(pod, entry),
            None => self.entries.remove(&pod),
        };
        Some(pb::FeedEntry { key, value })
    }
}
