//! How full a file system is, and when its growth will fill it.

use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

const SAMPLE_EVERY_MS: i64 = 60_000;
/// A forecast needs growth in each of three such periods, so that a single large write causes none.
const PERIOD_SAMPLES: usize = 20;
const PERIODS: usize = 3;

/// Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Space {
    pub used: i64,
    /// Without what the worker keeps free by evicting pods.
    pub available: i64,
    pub inodes: i64,
    pub inodes_free: i64,
    /// When nothing will be available, if the steady growth of the last hour continues.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub full_in_s: Option<i64>,
}

/// A claim that a pod of the node has mounted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClaimUsage {
    pub namespace: String,
    pub name: String,
    pub space: Space,
    /// The volume is a directory on the node's disk, and has no limit of its own.
    pub shares_disk: bool,
}

/// The recent samples of one file system: a monotonic time in milliseconds, and the available bytes.
#[derive(Clone, Debug, Default)]
pub struct Trend(VecDeque<(i64, i64)>);

fn percent(part: i64, whole: i64) -> i64 {
    if whole <= 0 { 0 } else { (100 * i128::from(part.clamp(0, whole)) / i128::from(whole)) as i64 }
}

impl Space {
    pub fn percent_used(&self) -> i64 {
        percent(self.used, self.used.saturating_add(self.available))
    }

    /// 0 for a file system that allocates inodes on demand.
    pub fn percent_of_inodes_used(&self) -> i64 {
        percent(self.inodes.saturating_sub(self.inodes_free), self.inodes)
    }
}

impl Trend {
    /// Adds a measurement, and returns it with its forecast.
    pub fn observe(&mut self, space: Space, at_ms: i64) -> Space {
        if self.0.back().is_none_or(|(last_ms, _)| at_ms - last_ms >= SAMPLE_EVERY_MS) {
            self.0.push_back((at_ms, space.available));
            self.0.drain(..self.0.len().saturating_sub(PERIODS * PERIOD_SAMPLES + 1));
        }
        Space { full_in_s: self.bytes_per_second().map(|rate| (space.available as f64 / rate) as i64), ..space }
    }

    /// That of the period with the least growth. `None` unless all have some.
    fn bytes_per_second(&self) -> Option<f64> {
        let mut least = f64::INFINITY;
        for period in 0..PERIODS {
            let (start_ms, before) = self.0.get(period * PERIOD_SAMPLES)?;
            let (end_ms, after) = self.0.get((period + 1) * PERIOD_SAMPLES)?;
            least = least.min((before - after) as f64 * 1e3 / (end_ms - start_ms) as f64);
        }
        (least > 0.0).then_some(least)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The forecast after an hour and a minute, with these available bytes in each minute.
    fn forecast(available: impl Fn(i64) -> i64) -> Option<i64> {
        let mut trend = Trend::default();
        let observe =
            |minute| trend.observe(Space { available: available(minute), ..Space::default() }, minute * 60_000);
        Vec::from_iter((0..=61).map(observe)).pop()?.full_in_s
    }

    #[test]
    fn only_steady_growth_has_a_forecast() {
        assert_eq!(forecast(|minute| 60 * (181 - minute)), Some(120 * 60));
        assert_eq!(forecast(|minute| if minute < 50 { 9_000 } else { 100 }), None);
        assert_eq!(forecast(|minute| minute), None);
    }
}
