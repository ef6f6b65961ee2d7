//! The pods that wait: those to try now, and those that are parked until a change could help them.

use crate::PodInfo;
use objects::Key;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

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

#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// Each waiting pod, with the number of its last try; 0 before the first.
    known: BTreeMap<Key, (Rank, u64)>,
    by_rank: BTreeSet<Rank>,
    by_last_try: BTreeSet<(u64, Rank)>,
    parked: [BTreeSet<Key>; 4],
    n_tries: u64,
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
            self.by_rank.insert(rank.clone());
            self.by_last_try.insert((*last_try, rank.clone()));
        }
    }

    /// Returns the pod's rank, if it waited.
    pub(crate) fn remove(&mut self, key: &Key) -> Option<Rank> {
        let (rank, last_try) = self.known.remove(key)?;
        self.parked.iter_mut().for_each(|parked| _ = parked.remove(key));
        self.by_rank.remove(&rank);
        self.by_last_try.remove(&(last_try, rank.clone()));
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
        self.known.get(key).is_some_and(|(rank, _)| self.by_rank.contains(rank))
    }

    pub(crate) fn has_active(&self) -> bool {
        !self.by_rank.is_empty()
    }

    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.known.contains_key(key)
    }

    /// The pods of the next round, most important first. Where more wait than it takes, half of it is for those that
    /// were tried longest ago, so that important pods that fit nowhere keep no other pod waiting for ever.
    pub(crate) fn round(&self, n_max: usize) -> Vec<Key> {
        let mut chosen: BTreeSet<&Rank> = self.by_rank.iter().take(n_max / 2).collect();
        for (_, rank) in &self.by_last_try {
            if chosen.len() >= n_max {
                break;
            }
            chosen.insert(rank);
        }
        chosen.into_iter().map(|(.., key)| key.clone()).collect()
    }
}
