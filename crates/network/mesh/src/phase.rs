//! The steps by which a running cluster switches encryption on and off.
//!
//! Nodes in adjacent phases can exchange traffic. The cluster's phase follows from the setting and from the phases that
//! the nodes report, so it needs no storage and no leader.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    #[default]
    Off,
    /// Sends plain text, and accepts both.
    Accepting,
    /// Sends through the tunnel, and accepts both.
    Sending,
    /// Drops plain text.
    Enforced,
}

/// The phase that one node has applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    pub phase: Phase,
    /// The cluster waits only for nodes that are ready.
    pub is_ready: bool,
}

impl Phase {
    /// The phase that all nodes must apply next. While encryption is wanted, no single node can lower it.
    pub fn of_cluster(is_wanted: bool, nodes: impl Iterator<Item = Progress> + Clone) -> Phase {
        let ready = nodes.clone().filter(|node| node.is_ready).map(|node| node.phase);
        if is_wanted {
            let reached = nodes.map(|node| node.phase).max().unwrap_or_default();
            return ready.min().map_or(Phase::Enforced, Phase::next).max(reached);
        }
        let reached = ready.clone().min().unwrap_or_default();
        ready.max().map_or(Phase::Off, Phase::previous).min(reached)
    }

    /// As in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Phase::Off => "Off",
            Phase::Accepting => "Accepting",
            Phase::Sending => "Sending",
            Phase::Enforced => "Enforced",
        }
    }

    fn next(self) -> Phase {
        match self {
            Phase::Off => Phase::Accepting,
            Phase::Accepting => Phase::Sending,
            Phase::Sending | Phase::Enforced => Phase::Enforced,
        }
    }

    fn previous(self) -> Phase {
        match self {
            Phase::Off | Phase::Accepting => Phase::Off,
            Phase::Sending => Phase::Accepting,
            Phase::Enforced => Phase::Sending,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ready(phase: Phase) -> Progress {
        Progress { phase, is_ready: true }
    }

    #[test]
    fn nodes_stay_in_adjacent_phases_and_reach_the_setting() {
        for seed in 0..200 {
            let (mut rng, mut nodes, mut is_wanted) = (stdx::Rng::new(seed), [Phase::Off; 4], true);
            for step in 0..400 {
                is_wanted ^= step < 200 && rng.chance(1, 15);
                nodes[rng.below(4) as usize] = Phase::of_cluster(is_wanted, nodes.map(ready).into_iter());
                assert!(nodes.iter().all(|one| nodes.iter().all(|other| *one <= other.next())), "seed {seed}");
            }
            assert_eq!(nodes, [if is_wanted { Phase::Enforced } else { Phase::Off }; 4], "seed {seed}");
        }
    }

    #[test]
    fn a_node_that_missed_the_switch_does_not_undo_it() {
        let nodes = [Progress { phase: Phase::Enforced, is_ready: false }, ready(Phase::Off)];
        assert_eq!(Phase::of_cluster(true, nodes.into_iter()), Phase::Enforced);
        assert_eq!(Phase::of_cluster(false, [Phase::Enforced, Phase::Off].map(ready).into_iter()), Phase::Off);
    }

    #[test]
    fn a_new_cluster_starts_enforced() {
        assert_eq!(Phase::of_cluster(true, std::iter::empty()), Phase::Enforced);
    }
}
