//! Whether the masters serve: whenever a majority of them is whole, writes are accepted within a limit.

use crate::failover::Times;
use crate::lines::{FaultLine, Run};
use crate::scenario::Scenario;

/// Stalls of a disk that a write may have to wait for.
const STALLS_MAX: u64 = 20;

/// From when to when a fault may keep the masters from serving. One that went wrong once it had begun may last for good.
fn outage(fault: &FaultLine, limit_us: u64) -> Option<(u64, u64)> {
    let is_slow_only = fault.planned.stall_ms.is_some_and(|stall| stall * 1_000 * STALLS_MAX <= limit_us);
    let until = match fault.error {
        Some(_) if fault.begun_us == 0 => return None,
        Some(_) => u64::MAX,
        None if fault.majority || is_slow_only => return None,
        None => fault.healed_us,
    };
    Some((fault.begun_us, until))
}

/// The times without an accepted write that are longer than the limit, but for those when no majority was whole: a
/// sentence each, with the fault that came last before it was due.
pub(crate) fn unserved(scenario: &Scenario, run: &Run, faults: &[FaultLine], times: &Times) -> Vec<String> {
    let limit_us = scenario.limits.serves.0 * 1_000;
    let mut outages: Vec<(u64, u64)> = faults.iter().filter_map(|fault| outage(fault, limit_us)).collect();
    outages.sort_unstable();
    outages.push((run.over_us, u64::MAX));
    let mut wrong = Vec::new();
    let mut whole_since = run.begun_us;
    for (begun, over) in outages {
        for (from, to) in times.silences(whole_since, begun.min(run.over_us)).filter(|(from, to)| to - from > limit_us)
        {
            let before = faults.iter().filter(|fault| fault.begun_us > 0 && fault.begun_us <= from + limit_us);
            let last = before.max_by_key(|fault| fault.begun_us).map_or_else(String::new, |fault| {
                let (n, kind, members) = (fault.planned.n, fault.planned.fault.name(), fault.members.join(", "));
                format!("; the most recent fault was fault {n} ({kind} of {members})")
            });
            wrong.push(format!(
                "no write was accepted for {:.1} s, starting at {:.1} s, although a majority of the masters was \
                 healthy{last}",
                (to - from) as f64 / 1e6,
                from as f64 / 1e6,
            ));
        }
        whole_since = whole_since.max(over);
    }
    wrong
}
