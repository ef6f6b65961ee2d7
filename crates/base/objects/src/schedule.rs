//! The schedule of a CronJob: a cron expression in a time zone, or `@every` with an interval.

use crate::{Timestamp, time};
use croner::Cron;
use croner::parser::CronParser;
use jiff::tz::TimeZone;

const EXPRESSION_BYTES_MAX: usize = 1024;

pub enum Schedule {
    Cron(Box<Cron>, TimeZone),
    /// The interval in milliseconds.
    Every(i64),
}

/// Finds a zone in the bundled database, which is the same on every master.
pub fn time_zone(name: &str) -> Result<TimeZone, String> {
    let zone = jiff::tz::TimeZoneDatabase::bundled().get(name).ok().filter(|zone| !zone.is_unknown());
    zone.ok_or_else(|| "unknown time zone; use a name from the tz database, such as Europe/Paris".into())
}

impl Schedule {
    /// The default zone is UTC.
    pub fn parse(expression: &str, zone: Option<&str>) -> Result<Schedule, String> {
        let expression = expression.trim();
        if let Some(interval) = expression.strip_prefix("@every ") {
            let ms = time::parse_duration_ms(interval).filter(|ms| *ms >= 1_000);
            return ms
                .map(|ms| Schedule::Every(ms - ms % 1_000))
                .ok_or_else(|| "@every needs a duration of at least 1s".into());
        }
        if expression.contains("TZ=") {
            return Err("cannot use TZ or CRON_TZ in schedule, use the timeZone field instead".into());
        }
        if expression.len() > EXPRESSION_BYTES_MAX {
            return Err(format!("must be no more than {EXPRESSION_BYTES_MAX} bytes"));
        }
        let n_fields = expression.split_whitespace().count();
        if n_fields != 5 && !expression.starts_with('@') {
            return Err(format!("expected exactly 5 fields (minute, hour, day, month, weekday), found {n_fields}"));
        }
        // Kubernetes ignores the empty entries of a list.
        let tidy = |field: &str| Vec::from_iter(field.split(',').filter(|entry| !entry.is_empty())).join(",");
        let expression = Vec::from_iter(expression.split_whitespace().map(tidy)).join(" ").replace('?', "*");
        let cron =
            CronParser::builder().sloppy_ranges(true).build().parse(&expression).map_err(|error| error.to_string())?;
        Ok(Schedule::Cron(Box::new(cron), zone.map_or(Ok(TimeZone::UTC), time_zone)?))
    }

    /// The first tick after `after`.
    pub fn next(&self, after: Timestamp) -> Option<Timestamp> {
        match self {
            Schedule::Every(ms) => Some(after.plus_ms(*ms)),
            Schedule::Cron(cron, zone) => {
                let start =
                    jiff::Timestamp::from_second(after.0.div_euclid(1_000)).ok()?.to_zoned_datetime(zone.clone());
                Some(Timestamp(cron.find_next_occurrence(&start, false).ok()?.timestamp().as_millisecond()))
            }
        }
    }

    /// The last tick in `(after, now]`.
    pub fn latest(&self, after: Timestamp, now: Timestamp) -> Option<Timestamp> {
        let is_due = |tick: &Timestamp| *tick <= now;
        let mut latest = self.next(after).filter(is_due)?;
        if let Schedule::Every(ms) = self {
            return Some(now.plus_ms(-(now.since_ms(after) % ms)));
        }
        // A binary search takes the same few steps after a pause of any length. No tick in `(end, now]` exists.
        let mut end = now;
        while end.since_ms(latest) >= 1_000 {
            let middle = latest.plus_ms(end.since_ms(latest) / 2);
            match self.next(middle).filter(|tick| is_due(tick) && *tick > latest) {
                Some(tick) => latest = tick,
                None => end = middle,
            }
        }
        Some(latest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn latest(expression: &str, zone: Option<&str>, after: &str, now: &str) -> Option<String> {
        let time = |text: &str| Timestamp::parse(&format!("2026-{text}:00Z")).unwrap();
        Schedule::parse(expression, zone)
            .unwrap()
            .latest(time(after), time(now))
            .map(|tick| tick.rfc3339()[5..16].into())
    }

    #[test]
    fn the_latest_tick_is_found_after_any_pause() {
        assert_eq!(latest("*/5 * * * *", None, "01-01T00:00", "09-09T10:14").unwrap(), "09-09T10:10");
        assert_eq!(latest("0/15 * ? * *", None, "01-01T00:00", "01-01T00:45").unwrap(), "01-01T00:45");
        assert_eq!(latest("5,,10, * * * *", None, "01-01T00:00", "01-01T00:45").unwrap(), "01-01T00:10");
        assert_eq!(latest("@midnight", None, "01-01T00:00", "01-01T23:59"), None);
        assert_eq!(latest("@every 90m", None, "01-01T00:10", "01-01T04:00").unwrap(), "01-01T03:10");
        assert_eq!(latest("0 0 13 * fri", None, "01-01T00:00", "01-10T00:00").unwrap(), "01-09T00:00");
        assert_eq!(latest("0 0 30 2 *", None, "01-01T00:00", "12-01T00:00"), None);
    }

    #[test]
    fn a_daily_schedule_runs_once_when_summer_time_ends() {
        let paris = Some("Europe/Paris");
        assert_eq!(latest("30 2 * * *", paris, "10-24T12:00", "10-25T00:45").unwrap(), "10-25T00:30");
        assert_eq!(latest("30 2 * * *", paris, "10-25T00:30", "10-25T12:00"), None);
    }

    #[test]
    fn malformed_schedules_are_rejected() {
        for expression in
            ["61 * * * *", "* * * *", "* * * * * *", "TZ=UTC * * * * *", "@every 0s", "@often", "0 , * * *", ""]
        {
            assert!(Schedule::parse(expression, None).is_err(), "{expression}");
        }
        assert!(["Nowhere/Land", "Local", ""].iter().all(|name| time_zone(name).is_err()));
    }
}
