//! Stabilization windows and scaling policies.
//!
//! Rules: kubernetes.io/docs/concepts/workloads/autoscaling/horizontal-pod-autoscale#configurable-scaling-behavior.

use objects::views::{HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscalerBehavior};

const DOWN_WINDOW_S: i64 = 300;
/// The longest window or period that validation allows.
const KEPT_MS: i64 = 3_600_000;

/// Times are by the leader's monotonic clock.
#[derive(Debug, Default)]
pub struct Memory {
    /// The last time at which each number of replicas was recommended.
    recommended: std::collections::BTreeMap<i64, i64>,
    /// (time, change in replicas).
    changes: Vec<(i64, i64)>,
    /// (time, from, to) of a change that is planned and may have been rejected.
    planned: Option<(i64, i64, i64)>,
    pub(super) written_ms: Option<i64>,
}

impl Memory {
    /// A new leader starts from the current replicas, so it waits a full window before it scales down.
    pub(super) fn observe(&mut self, current: i64, now_ms: i64) {
        if self.recommended.is_empty() {
            self.recommended.insert(current, now_ms);
        }
        self.changes
            .extend(self.planned.take().filter(|(.., to)| *to == current).map(|(at, from, to)| (at, to - from)));
        self.changes.retain(|(at, _)| now_ms - at < KEPT_MS);
        self.recommended.retain(|_, at| now_ms - *at < KEPT_MS);
    }

    pub(super) fn plan(&mut self, from: i64, to: i64, now_ms: i64) {
        self.planned = Some((now_ms, from, to));
    }

    /// Records a recommendation, and returns the change that all recent ones support.
    pub(super) fn stabilize(
        &mut self,
        behavior: HorizontalPodAutoscalerBehavior,
        current: i64,
        recommended: i64,
        now_ms: i64,
    ) -> i64 {
        self.recommended.insert(recommended, now_ms);
        let within = |seconds: i64| {
            self.recommended
                .iter()
                .filter(move |(_, at)| now_ms - **at < seconds * 1_000)
                .map(|(replicas, _)| *replicas)
        };
        let up = within(behavior.scale_up().stabilization_window_seconds().unwrap_or(0)).fold(recommended, i64::min);
        let down = within(behavior.scale_down().stabilization_window_seconds().unwrap_or(DOWN_WINDOW_S))
            .fold(recommended, i64::max);
        current.max(up).min(down)
    }

    /// The furthest that the policies of one direction allow now. `sign` is 1 for up and -1 for down.
    pub(super) fn limit(&self, rules: HPAScalingRules, sign: i64, current: i64, now_ms: i64) -> i64 {
        let step = |policy: HPAScalingPolicy| {
            let recent =
                self.changes.iter().filter(|(at, _)| now_ms - at < policy.period_seconds().unwrap_or(0) * 1_000);
            let (start, value) = (current - recent.map(|(_, change)| change).sum::<i64>(), policy.value().unwrap_or(0));
            // A percentage of zero replicas would never allow the first one.
            let allowed =
                if policy.type_() == "Pods" { value } else { (start.max(1).saturating_mul(value) + 99) / 100 };
            (sign * (start - current) + allowed).max(0)
        };
        let steps = rules.policies().iter().map(step);
        let step = match rules.select_policy() {
            "Disabled" => None,
            "Min" => steps.min(),
            _ => steps.max(),
        };
        current + sign * step.unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn the_documented_scale_down_from_80_replicas() {
        let policies = json!([{"type": "Pods", "value": 4, "periodSeconds": 60}, {"type": "Percent", "value": 10, "periodSeconds": 60}]);
        let (mut memory, mut replicas) = (Memory::default(), vec![80]);
        for now_ms in (0..=180_000).step_by(30_000) {
            let current = replicas[replicas.len() - 1];
            memory.observe(current, now_ms);
            replicas.push(memory.limit(HPAScalingRules::of(&json!({"policies": policies})), -1, current, now_ms));
            memory.plan(current, replicas[replicas.len() - 1], now_ms);
        }
        assert_eq!(replicas, [80, 72, 72, 64, 64, 57, 57, 51]);
        let limit = |select: &str| {
            Memory::default().limit(
                HPAScalingRules::of(&json!({"policies": policies, "selectPolicy": select})),
                -1,
                20,
                0,
            )
        };
        assert_eq!(["Max", "Min", "Disabled"].map(limit), [16, 18, 20]);
    }

    #[test]
    fn scaling_down_follows_the_highest_recommendation_of_the_window() {
        let mut memory = Memory::default();
        memory.observe(10, 0);
        let steps = [(100, 6), (299, 2), (300, 2), (400, 2), (401, 12)];
        assert_eq!(
            steps.map(|(s, recommended)| memory.stabilize(
                HorizontalPodAutoscalerBehavior::of(&json!({})),
                10,
                recommended,
                s * 1_000
            )),
            [10, 10, 6, 2, 12]
        );
    }
}
