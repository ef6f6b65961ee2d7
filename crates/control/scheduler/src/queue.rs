//! The pods that wait: those to try now, and those that are parked until a change could help them.

use crate::PodInfo;
use compact_str::CompactString;
use objects::Key;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::time::Duration;
use stdx::fair::Shares;

/// A kind of change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cure {
    /// A node, a namespace's labels or a profile changed. Every parked pod waits for this.
    Cluster,
    /// A pod left its node, or began to.
    Departure,
    /// A pod came to a node.
    Arrival,
    Storage,
}

impl Cure {
    pub(crate) const ALL: [Cure; 4] = [Cure::Cluster, Cure::Departure, Cure::Arrival, Cure::Storage];
}

/// Priority, then the order of arrival, then the name.
type Rank = (Reverse<i64>, i64, Key);

/// The pods of one namespace that are to be tried now.
#[derive(Debug, Default)]
struct Active {
    by_rank: BTreeSet<Rank>,
    by_last_try: BTreeSet<(u64, Rank)>,
}

#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// Each waiting pod, with the number of its last try; 0 before the first.
    known: BTreeMap<Key, (Rank, u64)>,
    /// By namespace. None is empty.
    active: BTreeMap<CompactString, Active>,
    parked: [BTreeSet<Key>; 4],
    n_tries: u64,
    /// The CPU time that each namespace has used.
    pub(crate) shares: Shares,
    /// The pods for which the last round had no time left.
    pub(crate) deferred: Vec<Key>,
}

/// Merges the sorted pods of the namespaces into `chosen`, until it has `n_max`. A lower class goes first. Within a class
/// the namespaces take turns, starting with the one that has used the least time.
fn merge<'a, C: Ord, I: Iterator<Item = (C, &'a Rank)>>(
    namespaces: impl Iterator<Item = (Duration, I)>,
    n_max: usize,
    chosen: &mut BTreeSet<&'a Rank>,
) {
    let (mut lists, mut heads) = (Vec::new(), Vec::new());
    for (position, mut pods) in namespaces {
        heads.extend(pods.next().map(|(class, rank)| Reverse((class, 0_usize, position, rank, lists.len()))));
        lists.push(pods);
    }
    let mut heads = BinaryHeap::from(heads);
    while chosen.len() < n_max
        && let Some(Reverse((class, turn, position, rank, list))) = heads.pop()
    {
        chosen.insert(rank);
        if let Some((next_class, rank)) = lists[list].next() {
            let turn = if next_class == class { turn + 1 } else { 0 };
            heads.push(Reverse((next_class, turn, position, rank, list)));
        }
    }
}

impl Queue {
    pub(crate) fn push(&mut self, pod: &PodInfo) {
        self.remove(&pod.key);
        self.known.insert(pod.key.clone(), ((Reverse(pod.priority), pod.created, pod.key.clone()), 0));
        self.activate(&pod.key);
    }

    fn activate(&mut self, key: &Key) {
        self.parked.iter_mut().for_each(|parked| _ = parked.remove(key));
        if let Some((rank, last_try)) = self.known.get(key) {
            let active = self.active.entry(key.namespace.clone()).or_default();
            active.by_rank.insert(rank.clone());
            active.by_last_try.insert((*last_try, rank.clone()));
        }
    }

    /// Returns the pod's rank, if it waited.
    pub(crate) fn remove(&mut self, key: &Key) -> Option<Rank> {
        let (rank, last_try) = self.known.remove(key)?;
        self.parked.iter_mut().for_each(|parked| _ = parked.remove(key));
        if let Some(active) = self.active.get_mut(&key.namespace) {
            active.by_rank.remove(&rank);
            active.by_last_try.remove(&(last_try, rank.clone()));
            if active.by_rank.is_empty() {
                self.active.remove(&key.namespace);
            }
        }
        Some(rank)
    }

    pub(crate) fn park(&mut self, key: &Key, cures: &[Cure]) {
        let Some(rank) = self.remove(key) else { return };
        self.n_tries += 1;
        self.known.insert(key.clone(), (rank, self.n_tries));
        for cure in cures.iter().chain([&Cure::Cluster]) {
            self.parked[*cure as usize].insert(key.clone());
        }
    }

    pub(crate) fn is_awaited(&self, cure: Cure) -> bool {
        !self.parked[cure as usize].is_empty()
    }

    pub(crate) fn wake(&mut self, cure: Cure, is_helped: impl Fn(&Key) -> bool) {
        let woken: Vec<Key> = self.parked[cure as usize].iter().filter(|key| is_helped(key)).cloned().collect();
        woken.iter().for_each(|key| self.activate(key));
    }

    pub(crate) fn is_active(&self, key: &Key) -> bool {
        self.active_rank(key).is_some()
    }

    fn active_rank(&self, key: &Key) -> Option<&Rank> {
        let (rank, _) = self.known.get(key)?;
        self.active.get(&key.namespace)?.by_rank.get(rank)
    }

    pub(crate) fn active_pods(&self) -> impl Iterator<Item = &Key> {
        self.active.values().flat_map(|active| &active.by_rank).map(|(.., key)| key)
    }

    pub(crate) fn has_active(&self) -> bool {
        !self.active.is_empty()
    }

    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.known.contains_key(key)
    }

    /// The pods of the next round, most important first. Where more wait than it takes, half of it is for those that
    /// were tried longest ago, so that important pods that fit nowhere keep no other pod waiting for ever.
    ///
    /// A namespace with deferred pods gets no other pod into the round.
    pub(crate) fn round(&self, n_max: usize) -> Vec<Key> {
        let deferred: Vec<&Rank> = self.deferred.iter().filter_map(|key| self.active_rank(key)).collect();
        let behind: BTreeSet<&CompactString> = deferred.iter().map(|(.., key)| &key.namespace).collect();
        let others = self.active.iter().filter(|(namespace, _)| !behind.contains(namespace));
        let others: Vec<(Duration, &Active)> =
            others.map(|(name, active)| (self.shares.position(name), active)).collect();
        let mut chosen = BTreeSet::new();
        let by_rank =
            others.iter().map(|(position, active)| (*position, active.by_rank.iter().map(|rank| (rank.0, rank))));
        merge(by_rank, n_max / 2, &mut chosen);
        let by_last_try = others.iter().map(|(position, active)| {
            (*position, active.by_last_try.iter().map(|(last_try, rank)| ((*last_try, rank.0), rank)))
        });
        merge(by_last_try, n_max, &mut chosen);
        chosen.extend(deferred);
        chosen.into_iter().map(|(.., key)| key.clone()).collect()
    }
}
