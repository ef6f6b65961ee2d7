//! Decides what the masters do next for the volumes that move together. Their records are always in the same phase.

use crate::{Move, Phase};

const FAILURES_MAX: u32 = 5;
/// Each stop restarts the application.
const STOPS_MAX: u32 = 3;
/// After this, the pods that were evicted may start again.
const EVICTIONS_MAX_MS: i64 = 120_000;
/// `Move::pause` never waits longer, so a later time is that of a wrong clock.
const PAUSE_MAX_MS: i64 = 60_000;

/// What the cluster says about a move, apart from its records.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub now_ms: i64,
    /// The request was removed or changed, or one of the claims was deleted.
    pub is_cancelled: bool,
    /// Why the move can never be completed.
    pub failure: Option<String>,
    pub is_target_gone: bool,
    /// A node that the move needs, and that is not ready.
    pub unready: Option<String>,
    /// Why the pods cannot be stopped now.
    pub delay: Option<String>,
    /// A pod of the claims is bound to the source, and has not been evicted.
    pub has_pods: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Next {
    /// With the reason, unless the workers are at work.
    Wait(Option<String>),
    Enter(Phase),
    Evict,
    Pause {
        why: String,
        is_failure: bool,
    },
    /// The source is the volume's node again, and the new copy is deleted.
    Cancel,
    Fail(String),
}

fn after_failure(first: &Move, n_failures: u32, why: &str) -> Next {
    if n_failures + 1 >= FAILURES_MAX || (first.phase == Phase::Stopping && first.n_stops >= STOPS_MAX) {
        return Next::Fail(why.into());
    }
    Next::Pause { why: why.into(), is_failure: true }
}

/// No pod has started since the switch, so the source can still take over.
fn after_switch(first: &Move, all: &[Move], facts: &Facts) -> Next {
    if facts.is_target_gone {
        return Next::Fail(format!("node {} was removed", first.to));
    }
    if facts.has_pods && first.stops_pods() {
        return Next::Evict;
    }
    if all.iter().all(|one| one.is_adopted) {
        return Next::Enter(Phase::Kept);
    }
    Next::Wait(all.iter().map(|one| one.last_error.clone()).find(|why| !why.is_empty()))
}

/// No pod stops until every new copy is complete.
fn while_restoring(first: &Move, all: &[Move], facts: &Facts, unready: Option<String>) -> Next {
    if let Some(failed) = all.iter().find(|one| !one.error.is_empty()) {
        return Next::Fail(failed.error.clone());
    }
    if !all.iter().all(|one| one.is_received) {
        let mut errors = all.iter().filter(|one| !one.is_received).map(|one| one.last_error.clone());
        return Next::Wait(unready.or(errors.find(|why| !why.is_empty())));
    }
    if !first.stops_pods() {
        return Next::Enter(Phase::Switched);
    }
    if first.phase != Phase::Stopping {
        return unready.or(facts.delay.clone()).map_or(Next::Enter(Phase::Stopping), |why| Next::Wait(Some(why)));
    }
    if !facts.has_pods {
        return Next::Enter(Phase::Switched);
    }
    if facts.now_ms.saturating_sub(first.since_ms) > EVICTIONS_MAX_MS {
        return Next::Fail("a pod could not be evicted; see the events of the claim".into());
    }
    Next::Evict
}

pub fn next(all: &[Move], facts: &Facts) -> Next {
    let Some(first) = all.first().filter(|first| first.phase != Phase::Kept) else { return Next::Wait(None) };
    if first.phase == Phase::Switched {
        return after_switch(first, all, facts);
    }
    if facts.is_cancelled {
        return Next::Cancel;
    }
    if let Some(why) = &facts.failure {
        return Next::Fail(why.clone());
    }
    let unready = facts.unready.as_ref().map(|node| format!("node {node} is not ready"));
    if first.request.is_restore() {
        return while_restoring(first, all, facts, unready);
    }
    if first.phase == Phase::Paused {
        let is_early = (1..=PAUSE_MAX_MS).contains(&first.since_ms.saturating_sub(facts.now_ms));
        if unready.is_none() && !is_early {
            return Next::Enter(Phase::Copying);
        }
        return Next::Wait(unready.or(Some(first.last_error.clone())));
    }
    if let Some(why) = unready {
        if first.phase == Phase::Stopping && first.n_stops >= STOPS_MAX {
            return Next::Fail(why);
        }
        return Next::Pause { why, is_failure: false };
    }
    // Progress with any of the volumes counts.
    let n_failures = all.iter().map(|one| one.n_failures).min().unwrap_or(0);
    if let Some(failed) = all.iter().find(|one| !one.error.is_empty()) {
        return after_failure(first, n_failures, &failed.error);
    }
    if first.phase == Phase::Copying {
        if !all.iter().all(|one| one.is_copied) {
            return Next::Wait(None);
        }
        return facts.delay.clone().map_or(Next::Enter(Phase::Stopping), |why| Next::Wait(Some(why)));
    }
    if facts.has_pods {
        if facts.now_ms.saturating_sub(first.since_ms) > EVICTIONS_MAX_MS {
            return after_failure(first, n_failures, "a pod could not be evicted; see the events of the claim");
        }
        return Next::Evict;
    }
    if all.iter().all(|one| one.is_sent && one.is_received) { Next::Enter(Phase::Switched) } else { Next::Wait(None) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Duty, Request};

    fn stopping() -> Move {
        let mut one = Move::new("id", ("c", &Request::To("b".into())), ("a", "b"), 0);
        one.enter(Phase::Stopping, 0);
        one
    }

    #[test]
    fn the_switch_needs_both_workers_of_every_volume() {
        let (mut all, facts) = ([stopping(), stopping()], Facts::default());
        for (position, duty) in [(0, Duty::Send), (0, Duty::Receive), (1, Duty::Receive), (1, Duty::Send)] {
            assert_eq!(next(&all, &facts), Next::Wait(None));
            all[position].record_result(duty, Ok(()));
        }
        assert_eq!(next(&all, &facts), Next::Enter(Phase::Switched));
        assert_eq!(next(&all, &Facts { has_pods: true, ..Facts::default() }), Next::Evict);
        assert_eq!(next(&all, &Facts { is_cancelled: true, ..Facts::default() }), Next::Cancel);
    }

    #[test]
    fn an_application_is_stopped_at_most_three_times() {
        let mut one = stopping();
        for n_stops in 1..=3 {
            one.record_result(Duty::Receive, Err("no space".into()));
            let why = "node b: no space".to_string();
            let expected = if n_stops < 3 { Next::Pause { why, is_failure: true } } else { Next::Fail(why) };
            assert_eq!(next(std::slice::from_ref(&one), &Facts::default()), expected);
            one.pause("", true, 0);
            one.enter(Phase::Stopping, 0);
        }
    }

    #[test]
    fn a_copy_that_makes_progress_is_never_given_up() {
        let attempts_until_failure = |is_progressing: bool| {
            let mut one = stopping();
            (1..100).find(|percent| {
                one.enter(Phase::Copying, 0);
                one.record_progress(if is_progressing { *percent } else { 1 });
                one.record_result(Duty::Send, Err("reset".into()));
                let decided = next(std::slice::from_ref(&one), &Facts::default());
                one.pause("", true, 0);
                matches!(decided, Next::Fail(_))
            })
        };
        assert_eq!([false, true].map(attempts_until_failure), [Some(5), None]);
    }
}
