//! Keeps the usage history from which requests are recommended, also across restarts of the worker.

use super::State;
use metering::{Estimate, Report};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// In the data directory.
const FILE: &str = "usage.json";
const SAVE_EVERY: Duration = Duration::from_secs(60);

pub(super) struct Estimates {
    /// By pod UID and container name.
    pods: BTreeMap<String, BTreeMap<String, Estimate>>,
    saved: Instant,
}

impl Estimates {
    /// Without a readable file, the observation starts again.
    pub(super) fn load(state: &State) -> Estimates {
        let bytes = std::fs::read(state.options.dir.join(FILE)).unwrap_or_default();
        Estimates { pods: serde_json::from_slice(&bytes).unwrap_or_default(), saved: Instant::now() }
    }

    /// Takes in the usage of a report, and adds the recommendations to it.
    pub(super) fn update(&mut self, state: &State, report: &mut Report) {
        for (uid, containers) in &report.pods {
            let estimates = self.pods.entry(uid.clone()).or_default();
            for (name, usage) in containers {
                estimates.entry(name.clone()).or_default().add(*usage, report.window_ms);
            }
            let recommended = estimates.iter().map(|(name, estimate)| (name.clone(), estimate.recommendation()));
            report.recommendations.insert(uid.clone(), recommended.collect());
        }
        let assigned = state.pods.lock();
        self.pods.retain(|uid, _| assigned.contains_key(uid));
        drop(assigned);
        if self.saved.elapsed() > SAVE_EVERY
            && let Ok(bytes) = serde_json::to_vec(&self.pods)
        {
            self.saved = Instant::now();
            let path = state.options.dir.join(FILE);
            drop(crate::tasks::off_thread(move || {
                if let Err(error) = runtime::files::replace(&path, bytes) {
                    tracing::warn!(%error, "failed to save the usage history");
                }
            }));
        }
    }
}
