//! How long nodes have been silent, as the leader knows it.

use crate::cluster::node::NOT_READY_AFTER_MS;
use objects::kinds::node::{Summary, TIMEOUT, timeout_ms};
use objects::{Record, Timestamp, registry};
use parking_lot::Mutex;
use state::View;
use std::sync::Arc;

/// A census is used for at most this long.
const CENSUS_AGE_MAX_MS: i64 = 500;
/// When the first node returns from an outage of all nodes, the others have this long to reconnect.
const RECONNECT_MS: i64 = 15_000;
/// A node is late once it has missed a heartbeat.
const LATE_MS: i64 = 2_000;
/// Each late node beyond this number extends the timeout. When a master fails or is overloaded, all its workers are late,
/// and they reconnect one after another. Marking them would add the load of moving their pods.
const LATE_UNCOUNTED: i64 = 10;
const EXTENSION_PER_NODE_MS: i64 = 25;
const TIMEOUT_MAX_MS: i64 = 40_000;
/// When more than this part of the nodes, and more than two, are silent, the masters are more likely at fault.
const SILENT_MAX_PERCENT: usize = 55;

/// Time that is added to `NOT_READY_AFTER_MS`.
#[derive(Clone, Copy, Default)]
struct Extension {
    ms: i64,
    since: Timestamp,
}

impl Extension {
    /// An extension does not shrink as nodes return, because the last ones need all of it.
    fn next(self, n_late: i64, now: Timestamp) -> Extension {
        let ms = ((n_late - LATE_UNCOUNTED) * EXTENSION_PER_NODE_MS).clamp(0, TIMEOUT_MAX_MS - NOT_READY_AFTER_MS);
        let is_running = (0..self.ms).contains(&now.since_ms(self.since));
        if is_running && self.ms > ms { self } else { Extension { ms, since: now } }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Census {
    at: Timestamp,
    pub(crate) n_nodes: usize,
    n_silent: usize,
    /// The latest census in which no node could take a pod, or most were silent.
    pub(crate) suspended_at: Option<Timestamp>,
    /// The latest census in which no node could take a pod.
    outage_at: Option<Timestamp>,
    extension: Extension,
}

impl Census {
    pub(crate) fn are_most_silent(&self) -> bool {
        self.n_silent > 2 && self.n_silent * 100 > self.n_nodes * SILENT_MAX_PERCENT
    }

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
    /// that was. The time by which a node's own timeout exceeds the default does not count.
    pub(crate) fn of(&self, node: &Record, now: Timestamp) -> i64 {
        let heard = (self.silent_ms)(&node.key.name);
        let silent_ms = match now.since_ms(node.header.created.unwrap_or_default()) {
            age @ 0.. => heard.min(age),
            _ => heard,
        };
        let timeout = node.header.labels.get(TIMEOUT).and_then(|text| timeout_ms(text).ok());
        (silent_ms - timeout.map_or(0, |ms| ms - NOT_READY_AFTER_MS)).max(0)
    }

    /// A count of the silent nodes that was taken after `node` fell silent, if it did.
    pub(crate) fn census(&self, node: &Record, view: &View, now: Timestamp) -> Census {
        let overdue_ms = Some(self.of(node, now) - NOT_READY_AFTER_MS).filter(|ms| *ms >= 0);
        self.recent(overdue_ms.unwrap_or(i64::MAX).min(CENSUS_AGE_MAX_MS), view, now)
    }

    /// The silence after which a node is marked as unreachable.
    pub(crate) fn timeout_ms(&self, view: &View, now: Timestamp) -> i64 {
        NOT_READY_AFTER_MS + self.recent(CENSUS_AGE_MAX_MS, view, now).extension.ms
    }

    fn recent(&self, age_max_ms: i64, view: &View, now: Timestamp) -> Census {
        let mut census = self.census.lock();
        if let Some(recent) = *census
            && (0..=age_max_ms).contains(&now.since_ms(recent.at))
        {
            return recent;
        }
        let counted = self.count(view, now, *census);
        *census.insert(counted)
    }

    fn count(&self, view: &View, now: Timestamp, last: Option<Census>) -> Census {
        let extension = last.map(|last| last.extension).unwrap_or_default();
        let suspended_at = last.and_then(|last| last.suspended_at);
        let mut census = Census { at: now, n_nodes: 0, n_silent: 0, suspended_at, outage_at: Some(now), extension };
        let mut n_late = 0;
        for node in view.list(registry::NODE, "", None) {
            let (silent_ms, summary) = (self.of(node, now), Summary::of(node));
            census.n_nodes += 1;
            if silent_ms >= LATE_MS && summary.ready != "Unknown" {
                n_late += 1;
            }
            if silent_ms >= NOT_READY_AFTER_MS {
                census.n_silent += 1;
            } else if summary.ready == "True" && !summary.is_cordoned {
                census.outage_at = last.and_then(|last| last.outage_at);
            }
        }
        if census.outage_at == Some(now) || census.are_most_silent() {
            census.suspended_at = Some(now);
        }
        Census { extension: extension.next(n_late, now), ..census }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_is_at_most_40_s() {
        assert_eq!(NOT_READY_AFTER_MS + Extension::default().next(5_000, Timestamp(0)).ms, 40_000);
    }
}
