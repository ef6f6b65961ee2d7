//! Proposes the requests of a container from its usage over about a day.

use crate::Amount;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

/// The share of the time in which the proposed CPU request covers the usage.
const CPU_PERCENTILE: f64 = 0.9;
/// Each CPU bucket is this much wider than the one before.
const BUCKET_GROWTH: f64 = 1.05;
const HALF_LIFE_MS: f64 = 86_400_000.0;
const HOUR_MS: i64 = 3_600_000;
/// The memory peak is that of the current hour and of the 24 before it.
const HOURS: usize = 25;
const MARGIN: f64 = 1.15;
const CPU_MIN_MILLI: i64 = 10;
const MEBIBYTE: i64 = 1 << 20;
const MEMORY_MIN: i64 = 16 * MEBIBYTE;

/// Proposed requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Recommendation {
    pub cpu_milli: i64,
    pub memory: i64,
    /// How long the container has been observed.
    pub observed_s: i64,
}

impl Recommendation {
    /// One that covers both.
    pub fn max(self, other: Recommendation) -> Recommendation {
        Recommendation {
            cpu_milli: self.cpu_milli.max(other.cpu_milli),
            memory: self.memory.max(other.memory),
            observed_s: self.observed_s.max(other.observed_s),
        }
    }

    /// A container that is younger than a day also gets what its workload has needed before.
    pub fn with_predecessors(self, of_workload: Option<Recommendation>) -> Recommendation {
        match of_workload {
            Some(earlier) if self.observed_s < earlier.observed_s.min(24 * HOUR_MS / 1_000) => self.max(earlier),
            _ => self,
        }
    }
}

/// The usage of one container. A worker stores it under these names.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Estimate {
    /// The decayed time in each bucket. Bucket `n` ends at `BUCKET_GROWTH^n` millicores.
    cpu: BTreeMap<u16, f64>,
    /// The largest working set of each hour of observation, the latest last.
    peaks: VecDeque<i64>,
    observed_ms: i64,
}

impl Estimate {
    /// Adds the usage during the last `window_ms`.
    pub fn add(&mut self, usage: Amount, window_ms: i64) {
        let decay = 0.5_f64.powf(window_ms as f64 / HALF_LIFE_MS);
        self.cpu.values_mut().for_each(|weight| *weight *= decay);
        let bucket = (usage.cpu_nano as f64 / 1e6).max(1.0).log(BUCKET_GROWTH).ceil() as u16;
        *self.cpu.entry(bucket).or_default() += window_ms as f64;
        let hour_before = self.observed_ms / HOUR_MS;
        self.observed_ms = self.observed_ms.saturating_add(window_ms);
        match self.peaks.back_mut() {
            Some(peak) if self.observed_ms / HOUR_MS == hour_before => *peak = usage.memory.max(*peak),
            _ => self.peaks.push_back(usage.memory),
        }
        self.peaks.drain(..self.peaks.len().saturating_sub(HOURS));
    }

    pub fn recommendation(&self) -> Recommendation {
        let mut left = self.cpu.values().sum::<f64>() * CPU_PERCENTILE;
        let mut bucket = 0;
        for (number, weight) in &self.cpu {
            (bucket, left) = (*number, left - weight);
            if left <= 0.0 {
                break;
            }
        }
        let peak = self.peaks.iter().copied().max().unwrap_or(0);
        let mebibytes = (peak as f64 * MARGIN / MEBIBYTE as f64).ceil() as i64;
        Recommendation {
            cpu_milli: ((BUCKET_GROWTH.powi(bucket.into()) * MARGIN).ceil() as i64).max(CPU_MIN_MILLI),
            memory: mebibytes.saturating_mul(MEBIBYTE).max(MEMORY_MIN),
            observed_s: self.observed_ms / 1_000,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rare_burst_counts_for_memory_for_a_day_and_not_for_cpu() {
        let mut estimate = Estimate::default();
        let mut observe = |minutes: i64, milli: i64, mebibytes: i64| {
            let usage = Amount { cpu_nano: milli * 1_000_000, memory: mebibytes * MEBIBYTE };
            (0..minutes).for_each(|_| estimate.add(usage, 60_000));
            let proposed = estimate.recommendation();
            (proposed.cpu_milli, proposed.memory / MEBIBYTE)
        };
        assert_eq!(observe(1, 0, 1), (10, 16));
        assert_eq!(observe(60, 200, 101), (235, 117));
        assert_eq!(observe(2, 2_000, 401), (235, 462));
        assert_eq!(observe(26 * 60, 200, 101), (235, 117));
    }

    #[test]
    fn a_new_pod_inherits_its_workloads_needs_for_a_day() {
        let of = |memory, hours: i64| Recommendation { cpu_milli: 10, memory, observed_s: hours * 3_600 };
        assert_eq!(of(16, 1).with_predecessors(Some(of(400, 72))), of(400, 72));
        assert_eq!(of(16, 25).with_predecessors(Some(of(400, 72))), of(16, 25));
    }
}
