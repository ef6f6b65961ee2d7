//! Keeps the usage history from which requests are recommended, also across restarts of the worker.

use super::{State, Workloads};
use metering::{Amount, Estimate, Report, WorkloadRecommendation};
use objects::problem::ObjectName;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// In the data directory.
const FILE: &str = "usage.json";
const WORKLOADS_FILE: &str = "workload-usage.json";
const SAVE_EVERY: Duration = Duration::from_secs(60);
/// Each adds about 150 bytes to every report. The namespace that has the most loses those that ran longest ago.
const WORKLOADS_MAX: u64 = 200;
const CONTAINERS_MAX: usize = 8;

/// The largest usage of any pod of a workload on this node, which outlives those pods.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct OfWorkload {
    last_ms: i64,
    containers: BTreeMap<String, Estimate>,
}

pub(super) struct Estimates {
    /// By pod UID and container name.
    pods: BTreeMap<String, BTreeMap<String, Estimate>>,
    workloads: BTreeMap<ObjectName, OfWorkload>,
    saved: Instant,
}

fn save(state: &State, name: &str, contents: &impl Serialize) {
    let Ok(bytes) = serde_json::to_vec(contents) else { return };
    let path = state.options.dir.join(name);
    drop(crate::tasks::off_thread(move || {
        if let Err(error) = runtime::files::replace(&path, bytes) {
            tracing::warn!(%error, "failed to save the usage history");
        }
    }));
}

impl Estimates {
    /// Without a readable file, the observation starts again.
    pub(super) fn load(state: &State) -> Estimates {
        let read = |name: &str| std::fs::read(state.options.dir.join(name)).unwrap_or_default();
        let workloads: Vec<(ObjectName, OfWorkload)> =
            serde_json::from_slice(&read(WORKLOADS_FILE)).unwrap_or_default();
        let pods = serde_json::from_slice(&read(FILE)).unwrap_or_default();
        Estimates { pods, workloads: workloads.into_iter().collect(), saved: Instant::now() }
    }

    fn update_workloads(&mut self, workloads: &Workloads, report: &mut Report, now_ms: i64) {
        let mut largest: BTreeMap<(&ObjectName, &String), Amount> = BTreeMap::new();
        for (workload, containers) in report.pods.iter().filter_map(|(uid, one)| Some((workloads.get(uid)?, one))) {
            for (name, usage) in containers {
                let peak = largest.entry((workload, name)).or_default();
                *peak = Amount { cpu_nano: peak.cpu_nano.max(usage.cpu_nano), memory: peak.memory.max(usage.memory) };
            }
        }
        for ((workload, name), usage) in largest.iter().filter(|((workload, _), _)| workload.kind != "Pod") {
            let known = self.workloads.entry((*workload).clone()).or_default();
            known.last_ms = now_ms;
            known.containers.entry((*name).clone()).or_default().add(*usage, report.window_ms);
        }
        let running = BTreeSet::from_iter(largest.keys().copied());
        for (workload, known) in self.workloads.iter_mut().filter(|(_, known)| known.containers.len() > CONTAINERS_MAX)
        {
            known.containers.retain(|name, _| running.contains(&(workload, name)));
        }
        self.workloads.retain(|_, known| (now_ms - known.last_ms).abs() < metering::archive::KEPT_MS);
        let mut by_age =
            Vec::from_iter(self.workloads.iter().map(|(workload, known)| (known.last_ms, workload.clone())));
        by_age.sort_unstable();
        let namespaces = by_age.iter().map(|(_, workload)| (workload.namespace.as_str(), 1));
        for position in stdx::excess::of_largest(namespaces, WORKLOADS_MAX) {
            self.workloads.remove(&by_age[position].1);
        }
        let recommended = |(workload, known): (&ObjectName, &OfWorkload)| {
            let containers = known.containers.iter().take(CONTAINERS_MAX);
            let containers = containers.map(|(name, estimate)| (name.clone(), estimate.recommendation())).collect();
            WorkloadRecommendation { workload: workload.clone(), containers }
        };
        report.workloads = self.workloads.iter().map(recommended).collect();
    }

    /// Takes in the usage of a report, and adds the recommendations to it.
    pub(super) fn update(&mut self, state: &State, workloads: &Workloads, report: &mut Report) {
        for (uid, containers) in &report.pods {
            let estimates = self.pods.entry(uid.clone()).or_default();
            for (name, usage) in containers {
                estimates.entry(name.clone()).or_default().add(*usage, report.window_ms);
            }
            let recommended = estimates.iter().map(|(name, estimate)| (name.clone(), estimate.recommendation()));
            report.recommendations.insert(uid.clone(), recommended.collect());
        }
        self.pods.retain(|uid, _| workloads.contains_key(uid));
        self.update_workloads(workloads, report, state.options.now().0);
        if self.saved.elapsed() > SAVE_EVERY {
            self.saved = Instant::now();
            save(state, FILE, &self.pods);
            save(state, WORKLOADS_FILE, &Vec::from_iter(&self.workloads));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_workloads_recommendation_outlives_its_pods_for_a_week() {
        let mut estimates = Estimates { pods: BTreeMap::new(), workloads: BTreeMap::new(), saved: Instant::now() };
        let workloads = Workloads::from([("uid".into(), ObjectName::new("Deployment", "shop", "web"))]);
        let containers = BTreeMap::from([("app".to_string(), Amount { cpu_nano: 0, memory: 100 << 20 })]);
        let mut recommended = |pods: &[&str], day: i64| {
            let pods = pods.iter().map(|uid| (uid.to_string(), containers.clone())).collect();
            let mut report = Report { pods, window_ms: 5_000, ..Report::default() };
            estimates.update_workloads(&workloads, &mut report, day * 86_400_000);
            report.workloads.first().map(|one| one.containers["app"].memory >> 20)
        };
        assert_eq!([recommended(&["uid"], 0), recommended(&[], 6), recommended(&[], 7)], [Some(115), Some(115), None]);
    }
}
