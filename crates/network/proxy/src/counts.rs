//! Counts the requests of the ingress proxy for each backend of each Ingress.

use netplan::routes::{Origin, Routes};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Count {
    pub received: u64,
    /// Received, and without a response so far.
    pub pending: u64,
    /// By the first digit of the status code, from 1 to 5.
    pub responses: [u64; 5],
}

#[derive(Debug, Default)]
pub struct Counts(Mutex<BTreeMap<Arc<Origin>, Count>>);

/// A request is pending as long as this exists.
pub(super) struct Pending<'a> {
    counts: &'a Counts,
    pub(super) origin: Arc<Origin>,
    pub(super) status: Option<u16>,
}

impl Counts {
    pub fn all(&self) -> BTreeMap<Arc<Origin>, Count> {
        self.0.lock().clone()
    }

    pub(super) fn receive(&self, origin: &Arc<Origin>) -> Pending<'_> {
        let mut counts = self.0.lock();
        let count = counts.entry(origin.clone()).or_default();
        (count.received, count.pending) = (count.received + 1, count.pending + 1);
        Pending { counts: self, origin: origin.clone(), status: None }
    }

    pub(super) fn retain(&self, routes: &Routes) {
        self.0.lock().retain(|origin, _| routes.has_origin(origin));
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        if let Some(count) = self.counts.0.lock().get_mut(&self.origin) {
            count.pending = count.pending.saturating_sub(1);
            self.status.into_iter().for_each(|status| count.responses[usize::from(status / 100).clamp(1, 5) - 1] += 1);
        }
    }
}
