//! The invariants `reported`, `resolved` and `quiet`: no silent fault, and no false alarm.

use crate::application::Event;
use crate::lines::{FaultLine, Run};
use crate::scenario::{Fault, QUIET, REPORTED, RESOLVED, Scenario};
use crate::verdict::{Report, Violation, printable};
use std::collections::BTreeMap;

const SECOND_US: u64 = 1_000_000;
const REPORT_MAX_US: u64 = 30 * SECOND_US;
pub const RESOLUTION_MAX_US: u64 = 60 * SECOND_US;
/// A new receiver first gets the problems that the cluster had before.
const EARLIER_PROBLEMS_US: u64 = 10 * SECOND_US;
/// The first two count failures over ten minutes, so they outlast a repair. The third is about this host's own disk.
pub const UNJUDGED: [&str; 3] = ["NodeFlapping", "LeaderFlapping", "DiskFilling"];

/// A problem, with the times of its messages.
#[derive(Debug)]
struct Alarm<'a> {
    title: String,
    objects: &'a [String],
    opened_us: u64,
    ended_us: Option<u64>,
}

fn alarms<'a>(begun_us: u64, events: &'a [Event]) -> Vec<Alarm<'a>> {
    let mut all = BTreeMap::new();
    for event in events {
        let Event::Problem { at_us, uid, name, reason, objects, is_open } = event else { continue };
        if !UNJUDGED.contains(&reason.as_str()) {
            let title = printable(&format!("{name} ({reason})"));
            let alarm = all.entry(uid).or_insert(Alarm { title, objects, opened_us: *at_us, ended_us: None });
            alarm.ended_us = (!is_open).then_some(*at_us);
        }
    }
    all.into_values().filter(|alarm| alarm.opened_us > begun_us + EARLIER_PROBLEMS_US).collect()
}

/// Whether a problem that is judged has not ended.
pub fn is_any_open(begun_us: u64, events: &[Event]) -> bool {
    alarms(begun_us, events).iter().any(|alarm| alarm.ended_us.is_none())
}

/// An operator's planned steps are no excuse for a warning.
fn is_accident(fault: &&FaultLine) -> bool {
    !matches!(fault.planned.fault, Fault::Transfer | Fault::Drain)
}

fn unreported(fault: &FaultLine, faults: &[FaultLine], alarms: &[Alarm]) -> Option<String> {
    let is_absence = matches!(
        fault.planned.fault,
        Fault::Kill | Fault::Stop | Fault::Pause | Fault::Cut | Fault::Crash | Fault::PowerCut | Fault::MissingDisk
    );
    // Another fault can replace the leader, whose successor starts to count again.
    let later = faults.iter().filter(|other| (fault.held_us + 1..fault.ended_us).contains(&other.begun_us));
    let due_us = later.map(|other| other.healed_us).fold(fault.held_us, u64::max) + REPORT_MAX_US;
    let names_it = |alarm: &Alarm| {
        let is_open = alarm.opened_us <= due_us && alarm.ended_us.is_none_or(|ended_us| ended_us > due_us);
        is_open && alarm.objects.iter().any(|name| fault.members.contains(name))
    };
    let is_due = is_absence && fault.majority && fault.error.is_none() && due_us <= fault.ended_us;
    (is_due && !alarms.iter().any(names_it)).then(|| {
        let members = printable(&fault.members.join(", "));
        let at_s = fault.held_us / SECOND_US;
        format!("no message named {members} within 30 s of the {} at {at_s} s", fault.planned.fault.name())
    })
}

/// Whether a fault stood at that time, or had been repaired for less than a minute.
fn is_explained(at_us: u64, faults: &[FaultLine]) -> bool {
    faults.iter().filter(is_accident).any(|one| (one.begun_us..=one.healed_us + RESOLUTION_MAX_US).contains(&at_us))
}

fn violations(run: &Run, faults: &[FaultLine], events: &[Event]) -> Vec<(&'static str, String)> {
    let Some(listened_us) = run.listened_us else { return Vec::new() };
    let alarms = alarms(run.begun_us, events);
    let mut found = Vec::from_iter(faults.iter().filter_map(|one| Some((REPORTED, unreported(one, faults, &alarms)?))));
    for Alarm { title, opened_us, ended_us, .. } in &alarms {
        let mut seconds = (*opened_us..ended_us.unwrap_or(listened_us)).step_by(SECOND_US as usize);
        if !is_explained(*opened_us, faults) {
            found.push((QUIET, format!("{title} was sent at {} s, without a fault", opened_us / SECOND_US)));
        } else if let Some(at_us) = seconds.find(|at_us| !is_explained(*at_us, faults)) {
            found.push((RESOLVED, format!("{title} was open at {} s, a minute after the repair", at_us / SECOND_US)));
        }
    }
    found
}

pub fn judge(report: &mut Report, scenario: &Scenario, run: &Run, faults: &[FaultLine], events: &[Event]) {
    let judged = violations(run, faults, events).into_iter().filter(|(invariant, _)| scenario.judges(invariant));
    report.violations.extend(judged.map(|(invariant, what)| Violation { invariant: invariant.into(), what }));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fault of worker-1 from second 100 on, and the seconds of the messages about one object.
    fn violated(fault: &str, lasts_s: u64, object: &str, messages_s: &[u64]) -> Vec<&'static str> {
        let text = format!(
            "{{name: a, cluster: {{workers: 2}}, duration: 1m, faults: [{{fault: {fault}, target: worker, every: 9s, for: 1s}}]}}"
        );
        let planned = crate::schedule::plan(&Scenario::parse(&text).unwrap(), 1).remove(0);
        let [begun_us, ended_us] = [100, 100 + lasts_s].map(|seconds| seconds * SECOND_US);
        let fault = FaultLine {
            planned,
            members: vec!["worker-1".into()],
            leader: None,
            majority: true,
            begun_us,
            held_us: begun_us,
            ended_us,
            healed_us: ended_us,
            ended: None,
            error: None,
        };
        let message = |(at_s, is_open): (&u64, bool)| Event::Problem {
            at_us: at_s * SECOND_US,
            uid: "u".into(),
            name: "n".into(),
            reason: "NodeDown".into(),
            objects: vec![object.into()],
            is_open,
        };
        let events = Vec::from_iter(messages_s.iter().zip([true, false]).map(message));
        let run = Run { listened_us: Some(400 * SECOND_US), ..Run::default() };
        violations(&run, &[fault], &events).into_iter().map(|(invariant, _)| invariant).collect()
    }

    #[test]
    fn a_lasting_fault_needs_a_timely_message_that_names_it() {
        assert_eq!(violated("kill", 40, "worker-1", &[125, 160]), [""; 0]);
        assert_eq!(violated("kill", 20, "worker-1", &[]), [""; 0]);
        assert_eq!(violated("kill", 40, "worker-1", &[131, 160]), [REPORTED]);
        assert_eq!(violated("kill", 40, "worker-2", &[125, 160]), [REPORTED]);
    }

    #[test]
    fn a_problem_needs_a_fault_and_ends_with_it() {
        assert_eq!(violated("kill", 40, "worker-1", &[125, 210]), [RESOLVED]);
        assert_eq!(violated("kill", 40, "worker-1", &[125]), [RESOLVED]);
        assert_eq!(violated("kill", 5, "web", &[300, 310]), [QUIET]);
        assert_eq!(violated("drain", 40, "web", &[125, 160]), [QUIET]);
        assert_eq!(violated("kill", 5, "web", &[4]), [""; 0]);
    }
}
