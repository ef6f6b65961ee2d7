//! Decides what a failing container runtime means for the node.
//!
//! Containers keep serving while containerd is slow or restarting. The node therefore stops taking new pods at once, but
//! stays Ready for some minutes. If the runtime responds and only cannot start pods, the running ones are known to be
//! healthy, and the node stays Ready for them.

use objects::Timestamp;

/// As long as a kubelet's pods tolerate a node that is not ready.
const TOLERATED_MS: i64 = 300_000;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Outage {
    pub(crate) why: String,
    pub(crate) since: Timestamp,
    /// Whether pods may be running on the node.
    pub(crate) has_pods: bool,
    /// The runtime still manages the running pods.
    pub(crate) is_responding: bool,
}

impl Outage {
    pub(crate) fn is_tolerated(&self, now: Timestamp) -> bool {
        self.has_pods && (self.is_responding || now.since_ms(self.since).abs() < TOLERATED_MS)
    }

    pub(crate) fn reason(&self) -> &'static str {
        if self.is_responding { "CannotStartPods" } else { "RuntimeNotResponding" }
    }

    pub(crate) fn message(&self) -> String {
        if self.is_responding { self.why.clone() } else { format!("container runtime is down: {}", self.why) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_with_pods_stays_ready_for_five_minutes() {
        let outage = |has_pods| Outage { why: String::new(), since: Timestamp(1_000), has_pods, is_responding: false };
        assert!(outage(true).is_tolerated(Timestamp(300_999)));
        assert!(!outage(true).is_tolerated(Timestamp(301_000)));
        assert!(!outage(true).is_tolerated(Timestamp(-3_600_000)), "the clock was set back");
        assert!(!outage(false).is_tolerated(Timestamp(1_000)));
    }

    #[test]
    fn a_node_that_cannot_start_pods_stays_ready_for_its_running_ones() {
        let outage = |has_pods| Outage { why: String::new(), since: Timestamp(0), has_pods, is_responding: true };
        assert!(outage(true).is_tolerated(Timestamp(86_400_000)));
        assert!(!outage(false).is_tolerated(Timestamp(0)));
    }
}
