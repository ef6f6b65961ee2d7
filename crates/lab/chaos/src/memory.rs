//! `limits.memoryGrowth`: whether a process needs more memory the longer a run lasts.

use crate::application::Event;
use crate::lines::Run;
use crate::scenario::Scenario;
use crate::verdict::{Report, Violation, printable};
use std::collections::BTreeMap;

fn limit(scenario: &Scenario) -> Option<f64> {
    let percent = scenario.limits.memory_growth.as_ref()?.strip_suffix('%')?.trim().parse::<f64>().ok()?;
    (percent.is_finite() && percent >= 0.0).then_some(percent)
}

pub(crate) fn check(scenario: &Scenario) -> Result<(), String> {
    if scenario.limits.memory_growth.is_some() && limit(scenario).is_none() {
        return Err("limits.memoryGrowth: must be a percentage such as 20%".into());
    }
    Ok(())
}

/// The median of each process in the second quarter and in the last, in bytes. The first quarter warms caches.
fn medians(run: &Run, events: &[Event]) -> BTreeMap<String, [u64; 2]> {
    let quarter_us = (run.over_us.saturating_sub(run.begun_us) / 4).max(1);
    let mut samples = BTreeMap::<&str, [Vec<u64>; 2]>::new();
    for event in events {
        let Event::Memory { process, at_us, bytes } = event else { continue };
        match at_us.saturating_sub(run.begun_us) / quarter_us {
            1 => samples.entry(process).or_default()[0].push(*bytes),
            3 => samples.entry(process).or_default()[1].push(*bytes),
            _ => {}
        }
    }
    let median = |mut all: Vec<u64>| {
        all.sort_unstable();
        all.get(all.len() / 2).copied()
    };
    let both =
        |(process, [early, late]): (&str, [Vec<u64>; 2])| Some((printable(process), [median(early)?, median(late)?]));
    samples.into_iter().filter_map(both).collect()
}

/// In percent.
pub(crate) fn growth([early, late]: [u64; 2]) -> f64 {
    100.0 * (late as f64 / early.max(1) as f64 - 1.0)
}

pub(crate) fn judge(report: &mut Report, scenario: &Scenario, run: &Run, events: &[Event]) {
    let Some(limit) = limit(scenario) else { return };
    report.memory = medians(run, events);
    if report.memory.is_empty() {
        report.inconclusive.push("limits.memoryGrowth: no process was measured; increase `duration`".into());
    }
    for (process, sizes) in report.memory.iter().filter(|(_, sizes)| growth(**sizes) > limit) {
        let [early, late] = sizes.map(|bytes| bytes as f64 / 1e6);
        let what =
            format!("limits.memoryGrowth: {process} grew from {early:.1} to {late:.1} MB; the limit is {limit}%");
        report.violations.push(Violation { invariant: "limits".into(), what });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lasting_growth_counts_but_the_warm_up_and_a_peak_do_not() {
        let text = "{name: a, duration: 1m, faults: [{fault: kill, target: leader, every: 9s, for: 1s}],
            limits: {memoryGrowth: 20%}}";
        assert!(Scenario::parse(&text.replace("20%", "much")).unwrap_err().starts_with("limits.memoryGrowth"));
        let (scenario, run) = (Scenario::parse(text).unwrap(), Run { over_us: 12, ..Run::default() });
        let violations = |megabytes: [u64; 12]| {
            let sample =
                |(at_us, size): (u64, u64)| Event::Memory { process: "p".into(), at_us, bytes: size * 1_000_000 };
            let (mut report, ..) = crate::application::tests::judged("2");
            judge(&mut report, &scenario, &run, &Vec::from_iter((0..).zip(megabytes).map(sample)));
            Vec::from_iter(report.violations.into_iter().map(|violation| violation.what))
        };
        assert_eq!(violations([1, 2, 5, 10, 10, 10, 30, 30, 11, 11, 40, 11]), [""; 0]);
        assert_eq!(
            violations([9, 9, 9, 10, 10, 10, 11, 11, 12, 13, 13, 14]),
            ["limits.memoryGrowth: p grew from 10.0 to 13.0 MB; the limit is 20%"]
        );
    }
}
