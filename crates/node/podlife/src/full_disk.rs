//! Which pod is stopped when the disk runs out of space or inodes: the one that fills it.
//!
//! An eviction frees only a pod's own files, and not its claims. So a pod is evicted because it grows, or because its
//! removal frees much. Evicting any other pod would only spread the outage.

use std::collections::BTreeMap;

/// Growth is measured over one to two of these periods.
const PERIOD_MS: i64 = 30_000;
/// Growth counts if it takes this fraction of the remaining room.
const GROWTH_DIVISOR: i64 = 16;

/// What a pod has on the node's disk, in bytes or in files.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Footprint {
    /// What its eviction frees.
    pub own: i64,
    /// The part of `own` beyond the pod's request.
    pub own_excess: i64,
    /// The content of the local claims that it can write to.
    pub claims: i64,
    /// The part of `claims` beyond their requests.
    pub claims_excess: i64,
    /// The bytes that its processes have ever written. It tells the writer of a claim from the readers.
    pub written: i64,
    pub priority: i64,
}

#[derive(Clone, Copy, Debug)]
pub struct Shortage {
    pub available: i64,
    pub threshold: i64,
}

#[derive(Debug, PartialEq)]
pub enum Victim<'a> {
    /// Most of its growth is in its claims, so its eviction ends no shortage, and a replacement would continue.
    FillsClaim(&'a str),
    Other(&'a str),
}

/// By pod UID.
pub type Footprints = BTreeMap<String, Footprint>;

/// The measurements of one shortage.
#[derive(Default)]
pub struct History {
    first: Footprints,
    older: Footprints,
    newer: Footprints,
    period_end_ms: i64,
}

impl Shortage {
    /// The least growth that matters.
    pub fn significant(self) -> i64 {
        (self.available.max(self.threshold / 4) / GROWTH_DIVISOR).max(1)
    }

    /// Whether the masters and the runtime are about to fail.
    pub fn is_severe(self) -> bool {
        self.available < self.threshold / 4
    }

    /// Whether the node's local volumes, which hold `stored`, are the larger part of the problem.
    pub fn is_caused_by_claims(self, stored: i64, pods: &Footprints) -> bool {
        stored >= (self.threshold - self.available).max(pods.values().map(|pod| pod.own).fold(0, i64::saturating_add))
    }
}

impl History {
    /// Records a measurement, and returns the pod to evict. `is_explained` means that claims cause the shortage.
    pub fn choose<'a>(
        &mut self,
        pods: &'a Footprints,
        shortage: Shortage,
        is_explained: bool,
        now_ms: i64,
    ) -> Option<Victim<'a>> {
        let is_first = self.first.is_empty();
        if now_ms >= self.period_end_ms {
            (self.older, self.period_end_ms) = (std::mem::take(&mut self.newer), now_ms + PERIOD_MS);
        }
        for known in [&mut self.first, &mut self.older, &mut self.newer] {
            known.retain(|uid, _| pods.contains_key(uid));
            for (uid, pod) in pods {
                known.entry(uid.clone()).or_insert(*pod);
            }
        }
        let candidates = || pods.iter().filter(|(_, pod)| pod.priority < crate::pressure::CRITICAL);
        let grower = |size: fn(&Footprint) -> i64| {
            let growing = candidates().filter_map(|(uid, pod)| {
                let (recent, total) = (size(pod) - size(&self.older[uid]), size(pod) - size(&self.first[uid]));
                // A slow writer counts once it has taken half of the room that was left.
                (recent >= shortage.significant() || total >= shortage.available.max(shortage.significant()))
                    .then_some(((pod.written - self.older[uid].written) / shortage.significant(), recent, total, uid))
            });
            let (.., uid) = growing.max()?;
            let (now, first) = (&pods[uid], &self.first[uid]);
            Some(if now.claims - first.claims > now.own - first.own {
                Victim::FillsClaim(uid)
            } else {
                Victim::Other(uid)
            })
        };
        let mut victim = grower(|pod| pod.own_excess + pod.claims_excess);
        // A pod that keeps to its requests is stopped only as the last resort.
        if victim.is_none() && shortage.is_severe() {
            victim = grower(|pod| pod.own + pod.claims);
        }
        if victim.is_some() {
            // The other pods of its claims have seemed to grow too.
            *self = History::default();
        }
        if victim.is_some() || is_first || is_explained {
            return victim;
        }
        let large = candidates().filter(|(_, pod)| pod.own >= shortage.significant());
        large
            .min_by_key(|(_, pod)| (pod.own_excess <= 0, pod.priority, -pod.own_excess))
            .map(|(uid, _)| Victim::Other(uid))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: i64 = 1 << 20;

    /// Each pod is its name, its own MiB, and the MiB in a claim that requests 400.
    fn pods(sizes: &[(&str, i64, i64)]) -> Footprints {
        let footprint = |own: i64, claims: i64| Footprint {
            own: own * MIB,
            own_excess: own * MIB,
            claims: claims * MIB,
            claims_excess: (claims - 400).max(0) * MIB,
            ..Footprint::default()
        };
        sizes.iter().map(|(name, own, claims)| (name.to_string(), footprint(*own, *claims))).collect()
    }

    fn short(available: i64) -> Shortage {
        Shortage { available: available * MIB, threshold: 1_000 * MIB }
    }

    #[test]
    fn a_growing_claim_stops_its_writer_and_no_other_pod() {
        let mut history = History::default();
        let at = |uploads| pods(&[("site", 300, 0), ("db", 1, 350), ("uploads", 0, uploads)]);
        assert_eq!(history.choose(&at(5_000), short(990), true, 0), None);
        assert_eq!(history.choose(&at(5_020), short(970), true, 1_000), None);
        assert_eq!(history.choose(&at(5_080), short(910), true, 4_000), Some(Victim::FillsClaim("uploads")));
        let rest = pods(&[("site", 300, 0), ("db", 1, 399)]);
        assert_eq!([5_000, 6_000].map(|ms| history.choose(&rest, short(860), true, ms)), [None, None]);
    }

    #[test]
    fn a_slow_writer_is_stopped_when_half_of_the_room_is_gone() {
        let mut history = History::default();
        let mut is_stopped = |minute: &i64| {
            history
                .choose(&pods(&[("uploads", 0, 5_000 + minute)]), short(999 - minute), true, minute * 60_000)
                .is_some()
        };
        assert_eq!((0..999).find(&mut is_stopped), Some(500));
    }

    #[test]
    fn a_pod_within_its_request_is_the_last_resort() {
        let mut history = History::default();
        let mut choose =
            |size, available| history.choose(&pods(&[("db", 0, size)]), short(available), false, 0).is_some();
        assert_eq!([choose(0, 500), choose(200, 300), choose(300, 200)], [false, false, true]);
    }

    #[test]
    fn without_a_writer_only_a_pod_that_frees_much_is_evicted() {
        let mut history = History::default();
        let (all, small) = (pods(&[("cache", 300, 0), ("site", 2, 0)]), pods(&[("site", 2, 0)]));
        assert_eq!(history.choose(&all, short(900), false, 0), None);
        assert_eq!(history.choose(&all, short(900), false, 1_000), Some(Victim::Other("cache")));
        assert_eq!(history.choose(&small, short(900), false, 2_000), None);
    }

    #[test]
    fn a_pod_that_only_reads_the_claim_is_spared() {
        let mut history = History::default();
        let at = |claim: i64, logs| {
            let mut all = pods(&[("site", logs, claim), ("uploads", 0, claim)]);
            all.get_mut("uploads").unwrap().written = claim * MIB;
            all
        };
        assert_eq!(history.choose(&at(5_000, 0), short(990), true, 0), None);
        assert_eq!(history.choose(&at(5_080, 1), short(910), true, 4_000), Some(Victim::FillsClaim("uploads")));
        assert_eq!(history.choose(&pods(&[("site", 1, 5_090)]), short(900), true, 5_000), None);
    }
}
