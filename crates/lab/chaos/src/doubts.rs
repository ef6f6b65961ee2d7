//! Doubts: why a run in which nothing was found wrong says nothing all the same.

use crate::agree::disagreements;
use crate::failover::Failover;
use crate::lines::{FaultLine, Line, OWN_STATE, Run};
use crate::scenario::{Fault, Rule, Scenario, Target};
use crate::schedule;
use crate::verdict::Counts;
use std::collections::{BTreeMap, BTreeSet};

/// Of so many faults one may have found nobody to harm.
const ONE_MISSED_OF: usize = 20;

pub(crate) fn doubts(
    scenario: &Scenario,
    run: &Run,
    faults: &[FaultLine],
    lines: &[Line],
    counts: &Counts,
    failovers: &[Failover],
    hole: Option<(u64, u64)>,
) -> Vec<String> {
    let mut why = Vec::new();
    why.extend(run.interrupted.as_ref().map(|reason| format!("the run was interrupted: {reason}")));
    why.extend(run.left.as_ref().map(|namespace| format!("the run could not delete namespace {namespace}")));
    why.extend(cut_short(run, faults, lines));
    why.extend(disagreements(scenario, run, faults, lines));
    for fault in faults.iter().filter(|fault| fault.begun_us > 0) {
        why.extend(fault.error.as_ref().map(|error| format!("fault {} failed: {error}", fault.planned.n)));
    }
    why.extend(too_few(faults));
    if !is_healed(run, faults) {
        why.extend(
            unwhole(scenario, run).map(|what| format!("{what}; however, some faults may not have been reverted")),
        );
    }
    why.extend(scenario.tenant.as_ref().and_then(|tenant| tenant.doubt(run.tenant.as_ref())));
    if counts.faults.is_empty() && !scenario.faults.is_empty() {
        why.push("no fault was injected".into());
    }
    why.extend(unseen(scenario, run, lines, counts));
    why.extend(run.pods_unseen.as_ref().map(|who| format!("the pod history is incomplete: {who}")));
    why.extend(never_came(scenario, run, faults));
    why.extend(unmet(faults));
    let limits = &scenario.limits;
    let written = failovers.iter().any(|failover| failover.writes_us.is_some());
    let bound = failovers.iter().any(|failover| failover.bind_us.is_some());
    let unmeasured = [
        (limits.failover_p50.is_some() && !written, "limits.failoverP50: no failover was observed"),
        (limits.failover_p99.is_some() && !written, "limits.failoverP99: no failover was observed"),
        (limits.bind_p99.is_some() && !bound, "limits.bindP99: no pod created after a failover was bound"),
        (limits.leader_changes.is_some() && run.terms.is_none(), "limits.leaderChanges: no master reported its term"),
    ];
    why.extend(named(&unmeasured));
    if run.last_write.is_none() {
        why.push("the final write was not confirmed, so the history was not checked".into());
    }
    why.extend(hole.map(|(from, to)| {
        format!("no watcher received revisions {from} to {to}: they had expired from the watch history")
    }));
    why
}

/// Faults that harmed nobody, as no leader was to be had. Whether one was due `serves` judges; a run of a few fewer says as
/// much, and counts them.
fn too_few(faults: &[FaultLine]) -> Option<String> {
    let missed = || faults.iter().filter(|fault| fault.error.is_some() && fault.begun_us == 0);
    let (n, first) = (missed().count(), missed().next()?);
    let why = first.error.as_deref().unwrap_or_default();
    (n * ONE_MISSED_OF > faults.len())
        .then(|| format!("{n} of {} faults were not injected; first error: {why}", faults.len()))
}

/// Whether everything that was harmed is known to have been healed: what is missing in the end is the cluster's own
/// fault then, and not that of who harmed it.
pub(crate) fn is_healed(run: &Run, faults: &[FaultLine]) -> bool {
    let is_told = faults.len() as u64 >= run.fault_lines;
    is_told && run.interrupted.is_none() && !faults.iter().any(|fault| fault.error.is_some() && fault.begun_us > 0)
}

/// What was still missing of a whole cluster when its time was over.
pub(crate) fn unwhole(scenario: &Scenario, run: &Run) -> Option<String> {
    let limit = scenario.limits.converges;
    if let Some(missing) = &run.missing {
        return Some(format!("the cluster was not healthy {limit} after all faults were reverted: {missing}"));
    }
    let late = run.converged_ms.filter(|ms| *ms > limit.0)?;
    Some(format!("recovery took {late} ms after all faults were reverted, which exceeds the limit of {limit}"))
}

/// Whether the end of the history is not there, or may not be: what each master itself holds is written last, unless the
/// cluster was not whole then. Where that alone is missing, nobody is accused for it.
pub(crate) fn is_cut(run: &Run, lines: &[Line]) -> bool {
    let is_unseen = || untold(run, &listed(lines)).is_some() && !ends_seen(run, lines);
    let ends_open = || run.last_write.is_none() || run.missing.is_some() || is_unseen();
    (lines.len() as u64) < run.history_lines && ends_open()
}

/// Whether the last write is there, and all watchers were shown it.
fn ends_seen(run: &Run, lines: &[Line]) -> bool {
    let mut seen: BTreeMap<&str, u64> = BTreeMap::new();
    let mut is_written = false;
    for line in lines {
        match line {
            Line::Write { revision, .. } => is_written |= revision.is_some() && *revision == run.last_write,
            Line::Listed { who, revision, .. } | Line::Shown { who, revision, .. } if !who.starts_with(OWN_STATE) => {
                let upto = seen.entry(who).or_default();
                *upto = (*upto).max(*revision);
            }
            _ => {}
        }
    }
    is_written && !seen.is_empty() && seen.values().all(|upto| Some(*upto) >= run.last_write)
}

/// Who was listed something.
fn listed(lines: &[Line]) -> BTreeSet<&str> {
    let listed = lines.iter().filter_map(|line| match line {
        Line::Listed { who, .. } => Some(who.as_str()),
        _ => None,
    });
    listed.collect()
}

/// A master of which nobody saw what it holds in the end, though all are whole.
fn untold<'a>(run: &'a Run, listed: &BTreeSet<&str>) -> Option<&'a String> {
    let is_due = run.last_write.is_some() && run.missing.is_none();
    run.masters.iter().find(|name| is_due && !listed.contains(format!("{OWN_STATE}{name}").as_str()))
}

fn named(of: &[(bool, &str)]) -> Vec<String> {
    of.iter().filter(|(is, _)| *is).map(|(_, what)| (*what).to_string()).collect()
}

/// What the files lack of what was written.
fn cut_short(run: &Run, faults: &[FaultLine], lines: &[Line]) -> Vec<String> {
    let files = [
        ("history.jsonl", lines.len() as u64, run.history_lines),
        ("faults.jsonl", faults.len() as u64, run.fault_lines),
    ];
    let differs = |(name, n, written): &(&str, u64, u64)| {
        (n != written).then(|| format!("{name} has {n} lines, but {written} were written"))
    };
    files.iter().filter_map(differs).collect()
}

/// Rules that the schedule has faults of, and of which none was carried out.
fn never_came(scenario: &Scenario, run: &Run, faults: &[FaultLine]) -> Vec<String> {
    let due = schedule::plan(scenario, run.seed);
    let never = scenario.faults.iter().enumerate().filter(|(i, _)| {
        due.iter().any(|fault| fault.rule == *i) && !faults.iter().any(|fault| fault.planned.rule == *i)
    });
    let told = |(i, rule): (usize, &Rule)| {
        format!("faults[{i}] ({} of {}): the rule never ran; increase `duration`", rule.fault.name(), rule.target)
    };
    // Who ends a run early knows, and is told so.
    never.filter(|_| run.interrupted.is_none() && !faults.is_empty()).map(told).collect()
}

/// Faults that were carried out and met nobody: what a member does under them was not seen.
fn unmet(faults: &[FaultLine]) -> Vec<String> {
    let told = Fault::ALL.into_iter().filter(|fault| fault.is_met_by_ending()).filter_map(|kind| {
        let done = faults.iter().filter(|fault| fault.planned.fault == kind && fault.error.is_none());
        let ended: Vec<&Vec<String>> = done.filter_map(|fault| fault.ended.as_ref()).collect();
        let is_unmet = !ended.is_empty() && ended.iter().all(|ended| ended.is_empty());
        is_unmet.then(|| {
            let remedy = match kind {
                Fault::FullDisk => "increase `workload.writes`, `workload.size` or `for` to fill a log file",
                Fault::BitFlip => "increase `bits` or the number of faults to corrupt data that is read",
                Fault::RevertedSnapshot => "increase `workload.writes`, so that the snapshot lacks entries",
                _ => "increase `for` to give the master time to exit",
            };
            format!("no {} fault caused a master to exit; {remedy}", kind.name())
        })
    });
    told.collect()
}

/// What nobody saw that had to be seen.
fn unseen(scenario: &Scenario, run: &Run, lines: &[Line], counts: &Counts) -> Vec<String> {
    let work = &scenario.workload;
    let nothing = [
        (work.writes > 0 && counts.acknowledged == 0, "no write was acknowledged"),
        (work.writes > 0 && counts.shown == 0, "no watcher received an event"),
        (work.pods + work.deployment > 0 && counts.bound == 0, "no pod was bound"),
    ];
    let mut why = named(&nothing);
    if work.reads > 0 && counts.reads == 0 {
        let last = run.read_error.as_ref().map_or_else(String::new, |error| format!("; last error: {error}"));
        why.push(format!("no read succeeded{last}"));
    }
    let aims = scenario
        .faults
        .iter()
        .any(|rule| rule.fault.unseats() && matches!(&rule.target, Target::Word(word) if word == "leader"));
    if aims && work.writes > 0 && counts.failovers == 0 {
        why.push("a fault targets the leader, but no failover was observed".into());
    }
    let listed = listed(lines);
    let n_watchers = listed.iter().filter(|who| !who.starts_with(OWN_STATE)).count();
    if n_watchers < work.watchers as usize {
        why.push(format!("{n_watchers} of {} watchers received an initial list", work.watchers));
    }
    why.extend(untold(run, &listed).map(|name| format!("the final state of {name} was not recorded")));
    why
}
