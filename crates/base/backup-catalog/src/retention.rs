//! Selects the backups of one series that stay.
//!
//! Every rule counts backups, and none compares a time with the present. So a wrong clock cannot empty a series.

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;

/// The newest backups stay, and the last one of each of the newest hours, days and weeks that have one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Retention {
    pub recent: usize,
    pub hourly: usize,
    pub daily: usize,
    pub weekly: usize,
}

impl Retention {
    /// In the bucket, for the state and for each claim.
    pub const DEFAULT: Retention = Retention { recent: 5, hourly: 6, daily: 7, weekly: 5 };
    /// On each master's own disk.
    pub const LOCAL: Retention = Retention { recent: 3, hourly: 0, daily: 3, weekly: 0 };

    pub fn newest(n: u32) -> Retention {
        Retention { recent: n as usize, hourly: 0, daily: 0, weekly: 0 }
    }

    /// Whether each backup stays. `times_ms` starts with the backup that was made last, which always stays.
    pub fn kept(&self, times_ms: &[i64]) -> Vec<bool> {
        let mut kept = Vec::from_iter((0..times_ms.len()).map(|position| position < self.recent.max(1)));
        for (n_periods, period_ms) in [(self.hourly, HOUR_MS), (self.daily, DAY_MS), (self.weekly, 7 * DAY_MS)] {
            let mut periods = Vec::new();
            for (is_kept, time_ms) in kept.iter_mut().zip(times_ms) {
                let period = time_ms.div_euclid(period_ms);
                if periods.len() < n_periods && !periods.contains(&period) {
                    periods.push(period);
                    *is_kept = true;
                }
            }
        }
        kept
    }

    /// The same for backups of which some are not of one moment. Those never displace a consistent one.
    pub fn kept_with_consistent(&self, backups: &[(i64, bool)]) -> Vec<bool> {
        let mut kept = self.kept(&Vec::from_iter(backups.iter().map(|(time_ms, _)| *time_ms)));
        let consistent = backups.iter().enumerate().filter(|(_, (_, is_consistent))| *is_consistent);
        let (positions, times_ms): (Vec<usize>, Vec<i64>) = consistent.map(|(position, one)| (position, one.0)).unzip();
        for (position, is_kept) in positions.into_iter().zip(self.kept(&times_ms)) {
            kept[position] |= is_kept;
        }
        kept
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_backups_in_one_day_do_not_displace_earlier_days() {
        let today = (0..50).map(|minutes| 100 * DAY_MS + HOUR_MS - 1 - minutes * 60_000);
        let times = Vec::from_iter(today.chain((0..100).rev().map(|day| day * DAY_MS)));
        let kept = times.iter().zip(Retention::DEFAULT.kept(&times)).filter(|(_, is_kept)| *is_kept);
        let days = Vec::from_iter(kept.map(|(time, _)| time / DAY_MS));
        assert_eq!(days, [100, 100, 100, 100, 100, 99, 98, 97, 96, 95, 94, 90, 83, 76]);
    }

    #[test]
    fn an_inconsistent_backup_displaces_no_consistent_one() {
        let backups = [(4, false), (3, false), (2, true), (1, true)];
        assert_eq!(Retention::newest(1).kept_with_consistent(&backups), [true, false, true, false]);
    }
}
