//! The latest report of each node, and 15 minutes of points for nodes, pods and autoscalers.

use crate::{Amount, Recommendation, Report};
use objects::problem::ObjectName;
use objects::{Key, Timestamp};
use std::collections::{BTreeMap, VecDeque};

/// An older report counts as missing.
pub const FRESH_MS: i64 = 20_000;
const STEP_MS: i64 = 15_000;
const SPAN_MS: i64 = 900_000;
/// Pods of one node that have a history.
const PODS_MAX: usize = 2_000;

pub type Needs = BTreeMap<(ObjectName, String), Recommendation>;

/// For a node or pod, millicores and MiB. For an autoscaler, its replicas and the value of its first metric.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Point(pub Timestamp, pub f32, pub f32);

#[derive(Debug, Default)]
struct Series(VecDeque<Point>);

impl Series {
    fn push(&mut self, point: Point) {
        // Points from the future remain after the clock was set back.
        self.0.retain(|old| (0..SPAN_MS).contains(&point.0.since_ms(old.0)));
        if self.0.back().is_none_or(|last| last.0.0 / STEP_MS != point.0.0 / STEP_MS) {
            self.0.push_back(point);
        }
    }

    fn push_amount(&mut self, at: Timestamp, amount: Amount) {
        self.push(Point(at, amount.cpu_nano as f32 / 1e6, amount.memory as f32 / (1 << 20) as f32));
    }
}

#[derive(Debug, Default)]
struct Node {
    at: Timestamp,
    latest: Report,
    own: Series,
    pods: BTreeMap<String, Series>,
}

#[derive(Debug, Default)]
pub struct History {
    nodes: BTreeMap<String, Node>,
    autoscalers: BTreeMap<Key, Series>,
    /// The result of each query to Prometheus, or why there is none.
    pub queries: BTreeMap<String, (Timestamp, Result<f64, String>)>,
    /// The result of each request to a metrics adapter, by its path.
    pub adapted: BTreeMap<String, (Timestamp, Result<Adapted, String>)>,
}

/// The values of a metric, by the name of the object that they describe. Those of an external metric have no name, and are summed.
pub type Adapted = BTreeMap<String, f64>;

impl History {
    /// A report that was recorded before is ignored.
    pub fn record(&mut self, name: &str, report: Report, at: Timestamp) {
        let node = self.nodes.entry(name.into()).or_default();
        if node.latest.sequence == report.sequence {
            return;
        }
        node.own.push_amount(at, report.node);
        node.pods.retain(|uid, _| report.pods.contains_key(uid));
        for (uid, containers) in report.pods.iter().take(PODS_MAX) {
            node.pods.entry(uid.clone()).or_default().push_amount(at, containers.values().copied().sum());
        }
        (node.at, node.latest) = (at, report);
    }

    pub fn record_autoscaler(&mut self, key: &Key, point: Point) {
        self.autoscalers.entry(key.clone()).or_default().push(point);
    }

    pub fn expire(&mut self, now: Timestamp) {
        self.nodes.retain(|_, node| now.since_ms(node.at).abs() < SPAN_MS);
        self.autoscalers.retain(|_, series| series.0.back().is_some_and(|last| now.since_ms(last.0).abs() < SPAN_MS));
    }

    /// The node's latest report and its time, if it is fresh.
    pub fn latest(&self, node: &str, now: Timestamp) -> Option<(&Report, Timestamp)> {
        self.nodes.get(node).filter(|node| now.since_ms(node.at).abs() < FRESH_MS).map(|node| (&node.latest, node.at))
    }

    /// The fresh reports of all members.
    pub fn all_latest(&self, now: Timestamp) -> impl Iterator<Item = (&str, &Report)> {
        let fresh = self.nodes.iter().filter(move |(_, node)| now.since_ms(node.at).abs() < FRESH_MS);
        fresh.map(|(name, node)| (name.as_str(), &node.latest))
    }

    /// The most that the containers of these workloads have needed on any node, by workload and container name.
    pub fn needs(&self, is_wanted: impl Fn(&ObjectName) -> bool, now: Timestamp) -> Needs {
        let mut needs = Needs::new();
        let all = self.all_latest(now).flat_map(|(_, report)| &report.workloads);
        for one in all.filter(|one| is_wanted(&one.workload)) {
            for (container, recommended) in &one.containers {
                let largest = needs.entry((one.workload.clone(), container.clone())).or_default();
                *largest = largest.max(*recommended);
            }
        }
        needs
    }

    pub fn of_node(&self, node: &str) -> impl Iterator<Item = &Point> {
        self.nodes.get(node).into_iter().flat_map(|node| &node.own.0)
    }

    pub fn of_pod(&self, node: &str, uid: &str) -> impl Iterator<Item = &Point> {
        self.nodes.get(node).and_then(|node| node.pods.get(uid)).into_iter().flat_map(|series| &series.0)
    }

    pub fn of_autoscaler(&self, key: &Key) -> impl Iterator<Item = &Point> {
        self.autoscalers.get(key).into_iter().flat_map(|series| &series.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_bounded_and_a_repeated_report_does_not_stay_fresh() {
        let mut history = History::default();
        let report = |sequence: i64| Report {
            sequence: sequence as u64,
            pods: [("p".into(), BTreeMap::new())].into(),
            ..Report::default()
        };
        (1..=1_000).for_each(|i| history.record("n", report(i), Timestamp(i * 5_000)));
        assert_eq!(
            (history.of_node("n").count(), history.of_pod("n", "p").count(), history.of_pod("other", "p").count()),
            (60, 60, 0)
        );
        history.record("n", report(1_000), Timestamp(5_019_000));
        assert_eq!([5_019_999, 5_020_000].map(|now| history.latest("n", Timestamp(now)).is_some()), [true, false]);
        history.expire(Timestamp(5_900_000));
        assert_eq!(history.of_node("n").count(), 0);
    }
}
