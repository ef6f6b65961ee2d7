//! Why a pod fits nowhere, in Kubernetes' words, and how often people are told.

use crate::queue::Cure;
use objects::{Key, Timestamp};
use std::collections::BTreeMap;
use std::fmt;
use stdx::Backoff;

/// Why one node refuses a pod.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    Unschedulable,
    Taint {
        key: String,
        value: String,
    },
    NodeAffinity,
    Feature(objects::features::Feature),
    Ports,
    TooManyPods,
    Insufficient(String),
    /// A problem with a claim, on whichever node.
    Claim(String),
    VolumeAffinity,
    VolumeElsewhere,
    NoVolume,
    NoVolumeDriver,
    TooManyVolumes,
    NoStorage,
    Spread,
    SpreadLabel,
    Affinity,
    AntiAffinity,
    /// A pod that is already there does not want this one.
    ExistingAntiAffinity,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::Unschedulable => f.write_str("node(s) were unschedulable"),
            Reason::Taint { key, value } => write!(f, "node(s) had untolerated taint {{{key}: {value}}}"),
            Reason::NodeAffinity => f.write_str("node(s) didn't match Pod's node affinity/selector"),
            Reason::Feature(feature) => write!(f, "node(s) didn't support {feature}"),
            Reason::Ports => f.write_str("node(s) didn't have free ports for the requested pod ports"),
            Reason::TooManyPods => f.write_str("Too many pods"),
            Reason::Insufficient(resource) => write!(f, "Insufficient {resource}"),
            Reason::Claim(why) => write!(f, "node(s) rejected because {why}"),
            Reason::VolumeAffinity => f.write_str("node(s) didn't match PersistentVolume's node affinity"),
            Reason::VolumeElsewhere => f.write_str("node(s) cannot use a claim that is in use on another node"),
            Reason::NoVolumeDriver => f.write_str("node(s) do not run the CSI driver of a volume"),
            Reason::TooManyVolumes => f.write_str("node(s) exceed max volume count"),
            Reason::NoStorage => f.write_str("node(s) did not have enough free storage"),
            Reason::NoVolume => f.write_str("node(s) didn't find available persistent volumes to bind"),
            Reason::Spread => f.write_str("node(s) didn't match pod topology spread constraints"),
            Reason::SpreadLabel => {
                f.write_str("node(s) didn't match pod topology spread constraints (missing required label)")
            }
            Reason::Affinity => f.write_str("node(s) didn't match pod affinity rules"),
            Reason::AntiAffinity => f.write_str("node(s) didn't match pod anti-affinity rules"),
            Reason::ExistingAntiAffinity => f.write_str("node(s) didn't satisfy existing pods anti-affinity rules"),
        }
    }
}

/// The reasons of all nodes, counted.
#[derive(Default)]
pub(crate) struct Explanation {
    n_nodes: usize,
    reasons: BTreeMap<Reason, usize>,
}

impl Explanation {
    /// Adds the reasons that `n` nodes share.
    pub(crate) fn add(&mut self, reasons: impl IntoIterator<Item = Reason>, n: usize) {
        self.n_nodes += n;
        reasons.into_iter().filter(|_| n > 0).for_each(|reason| *self.reasons.entry(reason).or_default() += n);
    }

    /// The changes that could make a node fit.
    pub(crate) fn cures(&self) -> Vec<Cure> {
        let cures = |reason: &Reason| match reason {
            Reason::Unschedulable
            | Reason::Taint { .. }
            | Reason::NodeAffinity
            | Reason::Feature(_)
            | Reason::SpreadLabel => &[][..],
            Reason::Ports | Reason::TooManyPods | Reason::Insufficient(_) => &[Cure::Departure],
            Reason::Claim(_)
            | Reason::VolumeAffinity
            | Reason::VolumeElsewhere
            | Reason::NoVolume
            | Reason::NoVolumeDriver
            | Reason::TooManyVolumes
            | Reason::NoStorage => &[Cure::Storage, Cure::Departure],
            Reason::Spread | Reason::Affinity => &[Cure::Arrival, Cure::Departure],
            Reason::AntiAffinity | Reason::ExistingAntiAffinity => &[Cure::Departure],
        };
        self.reasons.keys().flat_map(cures).copied().collect()
    }
}

impl fmt::Display for Explanation {
    /// `0/5 nodes are available: 2 Insufficient cpu, 3 node(s) had untolerated taint {gpu: yes}.`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.n_nodes == 0 {
            return f.write_str("no nodes available to schedule pods");
        }
        let mut parts: Vec<String> = self.reasons.iter().map(|(reason, n)| format!("{n} {reason}")).collect();
        parts.sort();
        write!(f, "0/{} nodes are available: {}.", self.n_nodes, parts.join(", "))
    }
}

/// A changed verdict is told at once, then after 1 s, 2 s, … at most every 30 s: counts that move
/// with every pod of a busy cluster must not become a write each.
const BACKOFF: Backoff = Backoff::new(1_000, 30_000);

/// What to do with a verdict.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum News {
    Tell,
    /// It is what has been said already.
    Old,
    /// Too soon after the last word; ask again then.
    After {
        ms: i64,
    },
}

/// When each waiting pod was last told why it waits.
#[derive(Debug, Default)]
pub struct Verdicts {
    told: BTreeMap<Key, Told>,
}

#[derive(Debug)]
struct Told {
    at: Timestamp,
    n_times: u32,
}

impl Verdicts {
    /// `said` is the message of the pod's present PodScheduled condition.
    pub fn judge(&self, pod: &Key, said: &str, message: &str, now: Timestamp) -> News {
        if said == message {
            return News::Old;
        }
        let Some(told) = self.told.get(pod) else { return News::Tell };
        let due = told.at.plus_ms(BACKOFF.delay_ms(told.n_times) as i64);
        if now >= due || now < told.at { News::Tell } else { News::After { ms: due.since_ms(now) } }
    }

    pub fn told(&mut self, pod: &Key, now: Timestamp) {
        let told = self.told.entry(pod.clone()).or_insert(Told { at: now, n_times: 0 });
        told.at = now;
        told.n_times += 1;
    }

    /// Forgets the pods that no longer wait.
    pub fn retain(&mut self, waits: impl Fn(&Key) -> bool) {
        self.told.retain(|pod, _| waits(pod));
    }
}
