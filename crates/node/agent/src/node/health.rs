//! Decides what a failing container runtime means for the node.
//!
//! Containers keep serving while containerd is slow or restarting. The node therefore stops taking new pods at once, but
//! stays Ready for some minutes.

use objects::Timestamp;

/// As long as a kubelet's pods tolerate a node that is not ready.
const TOLERATED_MS: i64 = 300_000;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Outage {
    pub(crate) why: String,
    pub(crate) since: Timestamp,
    /// Whether pods may be running on the node.
    pub(crate) has_pods: bool,
}

impl Outage {
    pub(crate) fn is_tolerated(&self, now: Timestamp) -> bool {
        self.has_pods && now.since_ms(self.since).abs() < TOLERATED_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_with_pods_stays_ready_for_five_minutes() {
        let outage = |has_pods| Outage { why: String::new(), since: Timestamp(1_000), has_pods };
        assert!(outage(true).is_tolerated(Timestamp(300_999)));
        assert!(!outage(true).is_tolerated(Timestamp(301_000)));
        assert!(!outage(true).is_tolerated(Timestamp(-3_600_000)), "the clock was set back");
        assert!(!outage(false).is_tolerated(Timestamp(1_000)));
    }
}
