//! Records the notifications of a generator's cluster, to check for unreported faults and false alarms.

use super::receivers::Webhook;
use crate::cluster::Cluster;
use objects::problem::Problem;
use std::time::Duration;

pub(crate) const REPORT_MAX: Duration = Duration::from_secs(30);
const RESOLUTION_MAX: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(200);

pub(crate) struct Operator {
    webhook: Webhook,
}

pub(crate) fn describe(problem: &Problem) -> String {
    format!("{} ({}): {}", problem.id(), problem.reason, problem.cause)
}

/// Whether the problem is about an object of that name, or affects one.
pub(crate) fn names(problem: &Problem, name: &str) -> bool {
    problem.object.name == name || problem.affected.iter().any(|one| one.object.name == name)
}

impl Operator {
    pub(crate) fn of(cluster: &Cluster) -> Operator {
        let webhook = Webhook::start(cluster);
        cluster.ok(&["notify", "add", &format!("{}/messages", webhook.url)]);
        Operator { webhook }
    }

    /// Without those that `balsa chaos` does not judge either.
    fn problems(&self, list: &str) -> Vec<Problem> {
        let all = self.webhook.problems(list).into_iter().map(|one| serde_json::from_value::<Problem>(one).unwrap());
        all.filter(|problem| !chaos::alarms::UNJUDGED.contains(&problem.reason.as_str())).collect()
    }

    /// Every problem that was sent so far, the oldest first.
    pub(crate) fn sent(&self) -> Vec<Problem> {
        self.problems("opened")
    }

    pub(crate) fn open(&self) -> Vec<Problem> {
        let ended = self.problems("ended");
        let mut open = self.sent();
        open.retain(|problem| ended.iter().all(|one| one.metadata.uid != problem.metadata.uid));
        open
    }

    pub(crate) fn is_told_within(&self, limit: Duration, is_expected: impl Fn(&Problem) -> bool) -> bool {
        testkit::holds_within(limit, PAUSE, || self.open().iter().any(&is_expected))
    }

    /// Waits for the end of these problems. Returns those that outlast the minute after a repair.
    pub(crate) fn unresolved(&self, is_repaired: impl Fn(&Problem) -> bool) -> Vec<String> {
        let left = || Vec::from_iter(self.open().iter().filter(|one| is_repaired(one)).map(describe));
        if testkit::holds_within(RESOLUTION_MAX, PAUSE, || left().is_empty()) { Vec::new() } else { left() }
    }
}
