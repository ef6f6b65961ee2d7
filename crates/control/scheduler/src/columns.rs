//! The nodes as dense columns. A node has a slot, which is its index in every column.

use crate::node::Taint;
use crate::{NodeInfo, PodInfo};
use compact_str::CompactString;
use objects::Key;
use objects::needs::{Resources, add, subtract};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

pub(crate) type Slot = usize;

/// The resources that have a column. Others are looked up by name.
pub(crate) const CORE: [&str; 3] = ["cpu", "memory", "pods"];
/// In a column of classes or domains: the slot has none.
pub(crate) const NONE: u32 = u32::MAX;
/// A reader that is further behind recomputes every slot.
const JOURNAL_MAX: usize = 4_096;
const TOPOLOGIES_MAX: usize = 64;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Load {
    /// In the order of `CORE`.
    pub(crate) allocatable: [i64; 3],
    pub(crate) used: [i64; 3],
    pub(crate) scored: [i64; 2],
}

/// A node and its pods. Pods can be bound to a node that does not exist.
#[derive(Debug, Default)]
pub(crate) struct Place {
    pub(crate) name: CompactString,
    pub(crate) node: Option<NodeInfo>,
    pub(crate) pods: BTreeMap<Key, Arc<PodInfo>>,
    pub(crate) used: Resources,
    pub(crate) n_with_ports: i64,
    pub(crate) n_claim_uses: usize,
}

/// Numbers the distinct values of a column. Numbers are not reused.
#[derive(Debug, Default)]
pub(crate) struct Numbered<T> {
    numbers: BTreeMap<T, u32>,
    pub(crate) values: Vec<T>,
    pub(crate) of_slot: Vec<u32>,
}

impl<T: Ord + Clone> Numbered<T> {
    fn set(&mut self, slot: Slot, value: Option<T>) {
        let number = value.map_or(NONE, |value| {
            *self.numbers.entry(value).or_insert_with_key(|value| {
                self.values.push(value.clone());
                self.values.len() as u32 - 1
            })
        });
        self.of_slot.resize(self.of_slot.len().max(slot + 1), NONE);
        self.of_slot[slot] = number;
    }

    fn is_bloated(&self) -> bool {
        self.values.len() > 2 * self.of_slot.len() + 64
    }
}

#[derive(Debug, Default)]
pub(crate) struct Columns {
    pub(crate) slots: BTreeMap<CompactString, Slot>,
    free: Vec<Slot>,
    pub(crate) places: Vec<Place>,
    pub(crate) loads: Vec<Load>,
    /// Whether the node is cordoned, and its taints. `NONE` means that the slot has no node.
    pub(crate) classes: Numbered<(bool, Vec<Taint>)>,
    /// The domains of the topology keys that pods have asked for.
    pub(crate) topologies: BTreeMap<CompactString, Numbered<CompactString>>,
    pub(crate) image_holders: BTreeMap<String, usize>,
    pub(crate) n_nodes: usize,
    /// The place of each slot in the order of names; empty while it must be computed again.
    pub(crate) ranks: Vec<u32>,
    /// The slots that changed last, and how many changes there have been in all.
    journal: VecDeque<Slot>,
    pub(crate) n_changes: usize,
}

fn class_of(node: &NodeInfo) -> (bool, Vec<Taint>) {
    (node.unschedulable, node.taints.clone())
}

impl Columns {
    pub(crate) fn slot(&mut self, name: &str) -> Slot {
        if let Some(slot) = self.slots.get(name) {
            return *slot;
        }
        let slot = self.free.pop().unwrap_or(self.places.len());
        if slot == self.places.len() {
            self.places.push(Place::default());
            self.loads.push(Load::default());
            self.classes.set(slot, None);
            self.topologies.values_mut().for_each(|domains| domains.set(slot, None));
        }
        self.places[slot].name = name.into();
        self.slots.insert(name.into(), slot);
        self.ranks.clear();
        slot
    }

    fn touch(&mut self, slot: Slot) {
        if self.journal.len() == JOURNAL_MAX {
            self.journal.pop_front();
        }
        self.journal.push_back(slot);
        self.n_changes += 1;
        if self.places[slot].node.is_none() && self.places[slot].pods.is_empty() {
            self.slots.remove(&std::mem::take(&mut self.places[slot]).name);
            self.free.push(slot);
        }
    }

    /// The slots that changed after `n_changes` was `seen`, if they are known.
    pub(crate) fn changed_since(&self, seen: usize) -> Option<impl Iterator<Item = Slot>> {
        Some(self.journal.range(self.journal.len().checked_sub(self.n_changes - seen)?..).copied())
    }

    /// Returns whether that changes anything.
    pub(crate) fn set_node(&mut self, name: &str, node: Option<NodeInfo>) -> bool {
        if self.slots.get(name).and_then(|slot| self.places[*slot].node.as_ref()) == node.as_ref() {
            return false;
        }
        let slot = self.slot(name);
        self.loads[slot].allocatable = CORE.map(|resource| node.as_ref().map_or(0, |node| node.allocatable(resource)));
        self.classes.set(slot, node.as_ref().map(class_of));
        for (key, domains) in &mut self.topologies {
            domains.set(slot, node.as_ref().and_then(|node| node.labels.get(key).cloned()));
        }
        self.topologies.retain(|_, domains| !domains.is_bloated());
        node.iter()
            .flat_map(|node| node.images.keys())
            .for_each(|image| *self.image_holders.entry(image.clone()).or_default() += 1);
        self.n_nodes += usize::from(node.is_some());
        let old = std::mem::replace(&mut self.places[slot].node, node);
        self.n_nodes -= usize::from(old.is_some());
        for image in old.into_iter().flat_map(|old| old.images.into_keys()) {
            let left = self.image_holders.remove(&image).filter(|n| *n > 1);
            self.image_holders.extend(left.map(|n| (image, n - 1)));
        }
        self.touch(slot);
        if self.classes.is_bloated() {
            self.classes = Numbered::default();
            self.places
                .iter()
                .enumerate()
                .for_each(|(slot, place)| self.classes.set(slot, place.node.as_ref().map(class_of)));
            self.journal.clear();
        }
        true
    }

    /// Adds a pod to a slot with `sign` 1, and removes it with -1.
    pub(crate) fn count(&mut self, slot: Slot, pod: &Arc<PodInfo>, sign: i64) {
        let (place, load) = (&mut self.places[slot], &mut self.loads[slot]);
        if sign > 0 {
            add(&mut place.used, &pod.requests);
            place.pods.insert(pod.key.clone(), pod.clone());
            place.n_claim_uses += pod.claims.len();
        } else {
            subtract(&mut place.used, &pod.requests);
            place.used.retain(|_, amount| *amount != 0);
            place.pods.remove(&pod.key);
            place.n_claim_uses -= pod.claims.len();
        }
        place.n_with_ports += sign * i64::from(!pod.host_ports.is_empty());
        load.used = CORE.map(|resource| place.used.get(resource).copied().unwrap_or(0));
        load.scored = [0, 1].map(|i| load.scored[i] + sign * pod.scored[i]);
        self.touch(slot);
    }

    /// Computes the order of names and the domains of these keys, where they are missing.
    pub(crate) fn prepare<'a>(&mut self, keys: impl Iterator<Item = &'a CompactString>) {
        if self.ranks.is_empty() {
            self.ranks.resize(self.places.len(), 0);
            self.slots.values().enumerate().for_each(|(rank, slot)| self.ranks[*slot] = rank as u32);
        }
        if self.topologies.len() > TOPOLOGIES_MAX {
            self.topologies.clear();
        }
        for key in keys {
            self.topologies.entry(key.clone()).or_insert_with(|| {
                let mut domains = Numbered::default();
                self.places.iter().enumerate().for_each(|(slot, place)| {
                    domains.set(slot, place.node.as_ref().and_then(|node| node.labels.get(key).cloned()))
                });
                domains
            });
        }
    }
}
