//! Timestamps and durations.

use crate::Val;
use crate::evaluate::{Outcome, failed};
use chrono::{DateTime, Datelike, FixedOffset, NaiveDateTime, TimeDelta, Timelike};

const SECOND: i128 = 1_000_000_000;
const DAY: i128 = 86_400 * SECOND;

/// The nanoseconds of a unit in Go's syntax.
fn go_unit(unit: &str) -> Option<i128> {
    Some(match unit {
        "ns" => 1,
        "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
        "ms" => 1_000_000,
        "s" => SECOND,
        "m" => 60 * SECOND,
        "h" => 3_600 * SECOND,
        _ => return None,
    })
}

/// The schema format `duration` also has days, weeks and words.
fn schema_unit(unit: &str) -> Option<i128> {
    let unit = unit.trim().to_lowercase();
    let words =
        [("nano", "ns"), ("micro", "us"), ("milli", "ms"), ("sec", "s"), ("min", "m"), ("hour", "h"), ("hr", "h")];
    match words.iter().find(|(word, _)| unit.starts_with(word)).map_or(unit.as_str(), |(_, short)| *short) {
        "d" | "day" | "days" => Some(DAY),
        "w" | "wk" | "week" | "weeks" => Some(7 * DAY),
        short => go_unit(short),
    }
}

fn parse_duration(text: &str, unit_of: fn(&str) -> Option<i128>) -> Option<Val> {
    let is_numeric = |c: char| c == '.' || c.is_ascii_digit();
    let (mut rest, mut total) = (text.strip_prefix(['-', '+']).unwrap_or(text), 0_i128);
    if rest == "0" {
        return Some(Val::Duration(TimeDelta::zero()));
    }
    loop {
        let (number, after) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (unit, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let fraction = &fraction[..fraction.len().min(18)];
        let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
        total = total.checked_add(digits.checked_mul(unit_of(unit)?)? / 10_i128.pow(fraction.len() as u32))?;
        rest = after;
        if rest.is_empty() {
            let signed = if text.starts_with('-') { -total } else { total };
            return Some(Val::Duration(TimeDelta::nanoseconds(signed.try_into().ok()?)));
        }
    }
}

/// A string of the schema format `duration`.
pub(crate) fn schema_duration(text: &str) -> Option<Val> {
    parse_duration(text, schema_unit)
}

/// Rejects the timestamps and durations that CEL cannot represent. Other values pass.
pub(crate) fn in_range(value: Val) -> Outcome {
    match &value {
        Val::Timestamp(time) if !(1..=9_999).contains(&time.naive_utc().year()) => Err(failed("timestamp overflow")),
        Val::Duration(duration) if duration.num_nanoseconds().is_none() => Err(failed("duration overflow")),
        _ => Ok(value),
    }
}

/// The digits after the second, with their point.
fn fraction(nanoseconds: u32) -> String {
    format!(".{nanoseconds:09}").trim_end_matches('0').trim_end_matches('.').into()
}

fn time_text(time: &DateTime<FixedOffset>) -> String {
    let zone = if time.offset().local_minus_utc() == 0 { "Z".into() } else { time.offset().to_string() };
    let clock = format!("{:02}:{:02}:{:02}", time.hour(), time.minute(), time.second());
    format!("{}T{clock}{}{zone}", time.date_naive(), fraction(time.nanosecond()))
}

/// The seconds east of UTC at a time, for the name of a zone or an offset such as `-02:30`.
fn offset_s(zone: &str, time: &DateTime<FixedOffset>) -> Option<i32> {
    if let Some((hours, minutes)) = zone.split_once(':') {
        let seconds = i32::from(hours.parse::<i8>().ok()?).abs() * 3_600 + i32::from(minutes.parse::<u8>().ok()?) * 60;
        return Some(if zone.starts_with('-') { -seconds } else { seconds });
    }
    let instant = jiff::Timestamp::from_second(time.timestamp()).unwrap_or(jiff::Timestamp::MAX);
    Some(jiff::tz::TimeZone::get(zone).ok()?.to_offset(instant).seconds())
}

fn field_of(name: &str, local: NaiveDateTime) -> Option<i64> {
    let field = match name {
        "getFullYear" => return Some(local.year().into()),
        "getMonth" => local.month0(),
        "getDate" => local.day(),
        "getDayOfMonth" => local.day0(),
        "getDayOfWeek" => local.weekday().num_days_from_sunday(),
        "getDayOfYear" => local.ordinal0(),
        "getHours" => local.hour(),
        "getMinutes" => local.minute(),
        "getSeconds" => local.second(),
        "getMilliseconds" => local.nanosecond() / 1_000_000,
        _ => return None,
    };
    Some(field.into())
}

pub(super) fn call(name: &str, values: &[Val]) -> Option<Outcome> {
    let invalid = || failed(format!("type conversion error to {name}"));
    Some(match (name, values) {
        ("duration", [value @ Val::Duration(_)]) | ("timestamp", [value @ Val::Timestamp(_)]) => Ok(value.clone()),
        ("duration", [Val::String(text)]) => parse_duration(text, go_unit).ok_or_else(invalid),
        ("timestamp", [Val::String(text)]) => {
            crate::formatted("date-time", text).ok_or_else(invalid).and_then(in_range)
        }
        ("timestamp", [Val::Int(seconds)]) => {
            let time = DateTime::from_timestamp(*seconds, 0).ok_or_else(invalid);
            time.and_then(|time| in_range(Val::Timestamp(time.fixed_offset())))
        }
        ("int", [Val::Timestamp(time)]) => Ok(Val::Int(time.timestamp())),
        ("int", [Val::Duration(duration)]) => duration.num_nanoseconds().map(Val::Int).ok_or_else(invalid),
        ("string", [Val::Timestamp(time)]) => Ok(time_text(time).into()),
        ("string", [Val::Duration(duration)]) => {
            let sign = if *duration < TimeDelta::zero() { "-" } else { "" };
            let (seconds, nanoseconds) =
                (duration.num_seconds().unsigned_abs(), duration.subsec_nanos().unsigned_abs());
            Ok(format!("{sign}{seconds}{}s", fraction(nanoseconds)).into())
        }
        ("getHours", [Val::Duration(duration)]) => Ok(Val::Int(duration.num_hours())),
        ("getMinutes", [Val::Duration(duration)]) => Ok(Val::Int(duration.num_minutes())),
        ("getSeconds", [Val::Duration(duration)]) => Ok(Val::Int(duration.num_seconds())),
        ("getMilliseconds", [Val::Duration(duration)]) => Ok(Val::Int(duration.num_milliseconds())),
        (_, [Val::Timestamp(time)]) => Ok(Val::Int(field_of(name, time.naive_utc())?)),
        (_, [Val::Timestamp(time), Val::String(zone)]) if name.starts_with("get") => {
            let shift = offset_s(zone, time).map(|seconds| TimeDelta::seconds(seconds.into()));
            match shift.and_then(|shift| time.naive_utc().checked_add_signed(shift)) {
                Some(local) => Ok(Val::Int(field_of(name, local)?)),
                None => Err(failed(format!("unknown time zone {zone}"))),
            }
        }
        _ => return None,
    })
}
