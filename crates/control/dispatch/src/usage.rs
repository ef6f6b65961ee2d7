//! The usage reports of all workers: those of this master's sessions, and those that it fetches from the other masters.

use bytes::Bytes;
use metering::History;
use objects::Timestamp;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const REPORT_BYTES_MAX: usize = 1 << 20;
const KEPT: Duration = Duration::from_millis(metering::FRESH_MS as u64);

#[derive(Default)]
pub struct Usage {
    pub history: Arc<RwLock<History>>,
    /// The latest report of each of this master's workers, as it was received.
    own: Mutex<BTreeMap<String, (Instant, Bytes)>>,
}

impl Usage {
    pub fn record(&self, node: &str, report: &[u8], now: Timestamp) {
        match serde_json::from_slice(report) {
            Ok(report) => self.history.write().record(node, report, now),
            Err(error) => tracing::debug!(%node, %error, "ignoring a malformed usage report"),
        }
    }

    /// Records a report, and offers it to the other masters.
    pub fn receive(&self, node: &str, report: Bytes, now: Timestamp) {
        if (1..=REPORT_BYTES_MAX).contains(&report.len()) {
            self.record(node, &report, now);
            self.own.lock().insert(node.into(), (Instant::now(), report));
        }
    }

    pub(crate) fn recent(&self, age_max: Duration) -> HashMap<String, Bytes> {
        self.own
            .lock()
            .iter()
            .filter(|(_, (at, _))| at.elapsed() <= age_max)
            .map(|(node, (_, report))| (node.clone(), report.clone()))
            .collect()
    }

    pub fn expire(&self, now: Timestamp) {
        self.own.lock().retain(|_, (at, _)| at.elapsed() < KEPT);
        self.history.write().expire(now);
    }
}

/// Marks the autoscalers of the backends for which requests wait.
pub(crate) async fn wake_autoscalers(front: front::Front, awaited: Vec<protos::dispatch::Backend>) {
    use controllers::autoscaler::waking;
    for backend in awaited {
        let sleepers = waking::sleepers(&front.store.view(), &backend.namespace, &backend.ingress, &backend.service);
        for key in sleepers {
            let mark = |_: &state::View, record: &objects::Record| {
                Ok(waking::awaited(record.value(), front.now()).and_then(|marked| api::change(record, marked)))
            };
            if let Err(error) = crate::intake::update(&front, &key, mark).await {
                tracing::debug!(%key, %error, "failed to wake an autoscaler; the next usage report will");
            }
        }
    }
}
