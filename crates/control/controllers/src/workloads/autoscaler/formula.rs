//! From measurements to a number of replicas.
//!
//! Rules: kubernetes.io/docs/concepts/workloads/autoscaling/horizontal-pod-autoscale#algorithm-details.

/// How far a ratio may fall below or rise above 1 before the replicas change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tolerance {
    pub(super) down: f64,
    pub(super) up: f64,
}

impl Tolerance {
    fn covers(self, ratio: f64) -> bool {
        (1.0 - self.down - EPSILON..=1.0 + self.up + EPSILON).contains(&ratio)
    }
}

/// Keeps a rounding error from adding a replica.
const EPSILON: f64 = 1e-9;

fn round_up(replicas: f64) -> i64 {
    (replicas - EPSILON).ceil().max(0.0) as i64
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Reading {
    Value(f64),
    Missing,
    Unready,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Pod {
    pub(super) reading: Reading,
    /// The usage that meets the target.
    pub(super) target: f64,
    /// The usage that is assumed for a missing reading when scaling down.
    pub(super) fallback: f64,
}

/// The ratio of usage to target, and the number of pods that `usage` gives a value for.
fn ratio(pods: &[Pod], usage: impl Fn(&Pod) -> Option<f64>) -> (f64, f64) {
    let counted = pods.iter().filter_map(|pod| Some((usage(pod)?, pod.target)));
    let (used, wanted, n) =
        counted.fold((0.0, 0.0, 0.0), |(used, wanted, n), pod| (used + pod.0, wanted + pod.1, n + 1.0));
    (used / wanted, n)
}

/// For a metric of each pod. At least one pod must have a value.
pub(super) fn per_pod(current: i64, pods: &[Pod], tolerance: Tolerance) -> i64 {
    let (first, _) = ratio(pods, |pod| if let Reading::Value(value) = pod.reading { Some(value) } else { None });
    // Pods without a value are assumed to be what least supports the change.
    let (damped, n) = ratio(pods, |pod| match pod.reading {
        Reading::Value(value) => Some(value),
        Reading::Missing | Reading::Unready if first > 1.0 => Some(0.0),
        Reading::Missing => Some(pod.fallback),
        Reading::Unready => None,
    });
    match round_up(damped * n) {
        _ if tolerance.covers(damped) || (first > 1.0) != (damped > 1.0) => current,
        replicas if damped > 1.0 => replicas.max(current),
        replicas => replicas.min(current),
    }
}

/// For one value with a `Value` target.
pub(super) fn of_value(current: i64, n_ready: i64, ratio: f64, tolerance: Tolerance) -> i64 {
    match round_up(ratio * n_ready as f64) {
        _ if current == 0 => round_up(ratio),
        _ if tolerance.covers(ratio) => current,
        replicas if ratio > 1.0 => replicas.max(current),
        // Pods that are still starting must not be scaled to zero while there is work.
        replicas => replicas.clamp(i64::from(ratio > 0.0), current),
    }
}

/// For one value with an `AverageValue` target. `ratio` is the value divided by the target.
pub(super) fn of_average(current: i64, ratio: f64, tolerance: Tolerance) -> i64 {
    if current > 0 && tolerance.covers(ratio / current as f64) { current } else { round_up(ratio) }
}

#[cfg(test)]
mod tests {
    use super::Reading::{Missing, Unready, Value};
    use super::*;

    const TENTH: Tolerance = Tolerance { down: 0.1, up: 0.1 };

    #[test]
    fn the_documented_cases_of_a_target_of_half_the_request() {
        let cases: [(&[Reading], i64); 10] = [
            (&[Value(100.0); 3], 6),
            (&[Value(25.0); 4], 2),
            (&[Value(55.0); 10], 10),
            (&[Value(56.0); 10], 12),
            // A missing pod counts as idle when scaling up, and as full when scaling down.
            (&[Value(150.0), Value(150.0), Missing], 6),
            (&[Value(70.0), Missing], 2),
            (&[Value(0.0), Value(0.0), Value(0.0), Missing], 2),
            (&[Value(10.0), Missing], 2),
            // An unready pod counts as idle when scaling up.
            (&[Value(100.0), Unready, Unready], 3),
            (&[Value(20.0), Value(20.0), Unready], 1),
        ];
        for (readings, expected) in cases {
            let pods: Vec<Pod> =
                readings.iter().map(|reading| Pod { reading: *reading, target: 50.0, fallback: 100.0 }).collect();
            assert_eq!(per_pod(pods.len() as i64, &pods, TENTH), expected, "{readings:?}");
        }
    }

    #[test]
    fn one_value_scales_to_and_from_zero() {
        assert_eq!(
            [(0, 0.2), (4, 4.3), (4, 9.0), (4, 0.0)].map(|(current, ratio)| of_average(current, ratio, TENTH)),
            [1, 4, 9, 0]
        );
        let cases = [(0, 0, 2.5), (4, 4, 1.5), (4, 1, 1.5), (1, 0, 0.5), (4, 4, 0.0)];
        assert_eq!(cases.map(|(current, ready, ratio)| of_value(current, ready, ratio, TENTH)), [3, 6, 4, 1, 0]);
    }
}
