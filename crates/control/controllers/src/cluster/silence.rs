//! How long nodes have been silent, as the leader knows it.

use crate::cluster::node::NOT_READY_AFTER_MS;
use objects::{Record, Timestamp, registry};
use parking_lot::Mutex;
use state::View;
use std::sync::Arc;

/// A census is used for at most this long.
const CENSUS_AGE_MAX_MS: i64 = 500;

#[derive(Clone, Copy)]
pub(crate) struct Census {
    at: Timestamp,
    pub(crate) n_nodes: usize,
    pub(crate) n_silent: usize,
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
        census.take_if(|census| {
            !(0..=overdue_ms.unwrap_or(i64::MAX).min(CENSUS_AGE_MAX_MS)).contains(&now.since_ms(census.at))
        });
        *census.get_or_insert_with(|| {
            let silences =
                view.list(registry::NODE, "", None).map(|node| usize::from(self.of(node, now) >= NOT_READY_AFTER_MS));
            let (n_nodes, n_silent) =
                silences.fold((0, 0), |(n_nodes, n_silent), is_silent| (n_nodes + 1, n_silent + is_silent));
            Census { at: now, n_nodes, n_silent }
        })
    }
}
