//! How long nodes have been silent, as the leader knows it.

use crate::cluster::node::NOT_READY_AFTER_MS;
use objects::kinds::node::Summary;
use objects::{Record, Timestamp, registry};
use parking_lot::Mutex;
use state::View;
use std::sync::Arc;

/// A census is used for at most this long.
const CENSUS_AGE_MAX_MS: i64 = 500;
/// When the first node returns from an outage of all nodes, the others have this long to reconnect.
const RECONNECT_MS: i64 = 15_000;

#[derive(Clone, Copy)]
pub(crate) struct Census {
    at: Timestamp,
    pub(crate) n_nodes: usize,
    pub(crate) n_silent: usize,
    /// The latest census in which no node could take a pod.
    outage_at: Option<Timestamp>,
}

impl Census {
    /// Whether no node can take a pod, or none could until a moment ago.
    pub(crate) fn is_outage(&self) -> bool {
        self.outage_at.is_some_and(|at| (0..RECONNECT_MS).contains(&self.at.since_ms(at)))
    }
}

#[derive(Clone)]
pub struct Silence {
    silent_ms: Arc<dyn Fn(&str) -> i64 + Send + Sync>,
    census: Arc<Mutex<Option<Census>>>,
}

impl Default for Silence {
    fn default() -> Silence {
        Silence::new(|_| 0)
    }
}

impl std::fmt::Debug for Silence {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Silence").finish_non_exhaustive()
    }
}

impl Silence {
    /// `silent_ms` gives the time since a node was last heard, or since this leader took office.
    pub fn new(silent_ms: impl Fn(&str) -> i64 + Send + Sync + 'static) -> Silence {
        Silence { silent_ms: Arc::new(silent_ms), census: Arc::default() }
    }

    /// A young node has not been silent for longer than it exists, if the clock of the master that made it says when
    /// that was.
    pub(crate) fn of(&self, node: &Record, now: Timestamp) -> i64 {
        let heard = (self.silent_ms)(&node.key.name);
        match now.since_ms(node.header.created.unwrap_or_default()) {
            age @ 0.. => heard.min(age),
            _ => heard,
        }
    }

    /// A count of the silent nodes that was taken after `node` fell silent, if it did.
    pub(crate) fn census(&self, node: &Record, view: &View, now: Timestamp) -> Census {
        let overdue_ms = Some(self.of(node, now) - NOT_READY_AFTER_MS).filter(|ms| *ms >= 0);
        let mut census = self.census.lock();
        let age_max_ms = overdue_ms.unwrap_or(i64::MAX).min(CENSUS_AGE_MAX_MS);
        if let Some(recent) = *census
            && (0..=age_max_ms).contains(&now.since_ms(recent.at))
        {
            return recent;
        }
        let counted = self.count(view, now, census.and_then(|last| last.outage_at));
        *census.insert(counted)
    }

    fn count(&self, view: &View, now: Timestamp, last_outage_at: Option<Timestamp>) -> Census {
        let mut census = Census { at: now, n_nodes: 0, n_silent: 0, outage_at: Some(now) };
        for node in view.list(registry::NODE, "", None) {
            census.n_nodes += 1;
            if self.of(node, now) >= NOT_READY_AFTER_MS {
                census.n_silent += 1;
                continue;
            }
            let summary = Summary::of(node);
            if summary.ready == "True" && !summary.is_cordoned {
                census.outage_at = last_outage_at;
            }
        }
        census
    }

    /// Replaces the source of the silences. The next census is taken again, and remembers the last outage.
    #[cfg(test)]
    pub(crate) fn replace(&mut self, silent_ms: impl Fn(&str) -> i64 + Send + Sync + 'static) {
        self.silent_ms = Arc::new(silent_ms);
        if let Some(census) = &mut *self.census.lock() {
            census.at = Timestamp(0);
        }
    }
}
