//! Counts the results of probes, for the page `/metrics/probes`.

use super::measured::Node;
use parking_lot::Mutex;
use podlife::{Answer, ProbeKind};
use std::collections::BTreeMap;
use telemetry::Scrape;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Series {
    container: String,
    probe_type: &'static str,
    result: &'static str,
}

/// By the UID of the pod.
#[derive(Default)]
pub(crate) struct Counts(Mutex<BTreeMap<String, BTreeMap<Series, u64>>>);

impl Counts {
    pub(crate) fn add(&self, uid: &str, container: &str, kind: ProbeKind, answer: &Answer) {
        let probe_type = match kind {
            ProbeKind::Liveness => "Liveness",
            ProbeKind::Readiness => "Readiness",
            ProbeKind::Startup => "Startup",
        };
        let result = match answer {
            Answer::Failed(_) => "failed",
            Answer::Unasked => "unknown",
            _ => "successful",
        };
        let series = Series { container: container.into(), probe_type, result };
        *self.0.lock().entry(uid.into()).or_default().entry(series).or_default() += 1;
    }

    pub(super) fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.0.lock().retain(|uid, _| exists(uid));
    }

    pub(super) fn scrape(&self, node: &Node) -> String {
        let (all, mut scrape) = (self.0.lock(), Scrape::default());
        for pod in &node.pods {
            for (series, n) in all.get(&pod.uid).into_iter().flatten() {
                let labels = [
                    ("container", series.container.as_str()),
                    ("namespace", &pod.namespace),
                    ("pod", &pod.name),
                    ("pod_uid", &pod.uid),
                    ("probe_type", series.probe_type),
                    ("result", series.result),
                ];
                scrape.add("prober_probe_total", "Probes of a container, by result.", &labels, *n as f64);
            }
        }
        scrape.text()
    }
}
