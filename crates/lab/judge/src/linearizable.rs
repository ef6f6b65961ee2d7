//! Reads and writes take effect once, between their call and their answer, in the order of revisions.
//!
//! Answers tell their revision (`resourceVersion`), so nothing has to be searched for: the order is
//! given, and three things can be wrong with it. An operation stands before one that was over when it
//! began, or after a write that began when it was over; or a read shows something else than the state at
//! its revision. This is linearizability of the whole store, and so of each object.
//!
//! Source: Herlihy and Wing, "Linearizability: A Correctness Condition for Concurrent Objects" (1990).

use crate::history::{Applied, History, Known, Operation, Past, Shown, Sight, What};
use crate::words::differences;
use std::collections::BTreeSet;

pub(crate) fn check(history: &History) -> Vec<String> {
    let mut wrong = Vec::new();
    let (past, known, applied) = (Past::of(history), Known::of(history), Applied::of(history));
    // What many reads saw alike is told once, and hides nothing else.
    let mut seen_wrong = BTreeSet::new();
    for operation in &history.operations {
        if let What::Got { name, seen } = &operation.what {
            // At some revision between those that had been told of, and those there were in the end.
            let first = known.before(operation.invoked);
            let last = applied.at(operation.answered).max(first);
            let seen = seen.as_ref().map(|sight| (sight.revision, sight.value.as_str()));
            if !past.moments(name, first, last).any(|at| past.object(name, at) == seen) {
                let (who, invoked) = (&operation.who, operation.invoked.0);
                let saw = seen
                    .map_or_else(|| "nothing".into(), |(revision, value)| format!("{value} at revision {revision}"));
                wrong.push(format!(
                    "{who}: a read of {name}, started at {invoked}, returned {saw}, which does not match any \
                     revision from {first} to {last}"
                ));
            }
        }
        let Some(position) = operation.position() else { continue };
        wrong.extend(too_early(operation, position, &known));
        let newest = history.truth.range(..=position).next_back().map_or(0, |(revision, _)| *revision);
        if newest > applied.at(operation.answered) {
            let (who, what, answered) = (&operation.who, operation.word(), operation.answered.0);
            wrong.push(format!(
                "{who}: a {what} that completed at {answered} returned revision {newest}, which was written later"
            ));
        }
        if let What::Read { at, seen } = &operation.what {
            let mut seen = seen.clone();
            seen.sort_by(|a, b| a.name.cmp(&b.name));
            let truth = past.objects("", *at);
            if seen != truth {
                let (who, invoked, told) = (&operation.who, operation.invoked.0, differences(&seen, &truth));
                if seen_wrong.insert(told.clone()) {
                    wrong.push(format!(
                        "{who}: a read at revision {at}, started at {invoked}, returned incorrect data: {told}"
                    ));
                }
            }
        }
    }
    wrong
}

/// What took effect before something that was over when it began.
fn too_early(operation: &Operation, position: u64, known: &Known) -> Option<String> {
    let before = known.before(operation.invoked);
    let is_stale = match operation.what {
        What::Read { .. } | What::Got { .. } => position < before,
        What::Write(_) => position <= before,
    };
    let (who, what, invoked) = (&operation.who, operation.word(), operation.invoked.0);
    is_stale.then(|| {
        format!(
            "{who}: a {what}, started at {invoked}, took effect at revision {position}, but revision {before} had \
             already been observed"
        )
    })
}

/// What is stale whatever else happened: for a history of which a part is missing, where `check` would accuse who saw that.
pub fn stale(history: &History) -> Vec<String> {
    let (past, known) = (Past::of(history), Known::of(history));
    let early = history.operations.iter().filter_map(|op| too_early(op, op.position()?, &known));
    let reads = history.operations.iter().filter_map(|operation| match &operation.what {
        What::Read { at, seen } => Some((&operation.who, *at, seen)),
        What::Write(_) | What::Got { .. } => None,
    });
    let lists = history.watched.iter().flat_map(|(who, shown)| {
        shown.iter().filter_map(move |shown| match shown {
            Shown::Listed { at, seen } => Some((who, *at, seen)),
            Shown::Event { .. } => None,
        })
    });
    let old = reads.chain(lists).filter_map(|(who, at, seen)| {
        let changed = |sight: &Sight| past.changed(&sight.name, at).filter(|changed| *changed > sight.revision);
        let (sight, changed) = seen.iter().find_map(|sight| Some((sight, changed(sight)?)))?;
        let (name, revision) = (&sight.name, sight.revision);
        Some(format!(
            "{who}: a read at revision {at} returned {name} at revision {revision}, but the object changed at \
             revision {changed}"
        ))
    });
    early.chain(old).collect()
}

#[cfg(test)]
mod tests {
    use super::{check, stale};
    use crate::fixture::{Fixture, history};

    fn n_wrong(fixture: Fixture) -> usize {
        check(&fixture.0).len()
    }

    #[test]
    fn stale_and_false_reads_are_found() {
        let truth = || Fixture(history("1 a=x  2 a=y"));
        assert_eq!(n_wrong(truth().wrote("y", 1, 2, &[2]).read(3, 4, 2, "a@2=y")), 0);
        assert_eq!(n_wrong(truth().wrote("y", 1, 3, &[2]).read(2, 4, 1, "a@1=x")), 0, "they overlap");
        assert_eq!(n_wrong(truth().wrote("y", 1, 2, &[2]).read(3, 4, 1, "a@1=x")), 1, "a stale read");
        assert_eq!(n_wrong(truth().read(1, 2, 2, "a@2=y").read(3, 4, 1, "a@1=x")), 1, "reads go back");
        assert_eq!(n_wrong(truth().read(3, 4, 1, "a@1=x")), 1, "staler than what a watcher had been shown");
        assert_eq!(n_wrong(truth().read(2, 4, 1, "a@1=x")), 0, "shown while it was under way");
        assert_eq!(n_wrong(truth().read(0, 1, 2, "a@2=y")), 1, "what was yet to come");
        assert_eq!(n_wrong(truth().read(1, 2, 2, "a@1=x")), 1, "not what stood there");
        assert_eq!(n_wrong(truth().read(1, 2, 2, "")), 1, "an object is missing");
        assert_eq!(n_wrong(truth().read(1, 2, 2, "a@2=y").wrote("x", 3, 4, &[1])), 1, "a write in the past");
        assert_eq!(n_wrong(truth().wrote("y", 0, 1, &[2])), 1, "acknowledged before it was written");
    }

    #[test]
    fn what_one_object_was_is_found_between_call_and_answer() {
        let n_wrong = |invoked, answered, seen| {
            n_wrong(Fixture(history("1 a=x  2 a=y  3 b=x  4 a=-")).got(invoked, answered, seen))
        };
        assert_eq!(n_wrong(3, 3, "a@2=y"), 0);
        assert_eq!(n_wrong(1, 3, "a@1=x"), 0, "it was changed meanwhile");
        assert_eq!(n_wrong(3, 3, "a@1=x"), 1, "stale");
        assert_eq!(n_wrong(0, 1, "a@2=y"), 1, "yet to come");
        assert_eq!(n_wrong(3, 3, "a@2=x"), 1, "never so");
        assert_eq!(n_wrong(5, 6, "a"), 0, "deleted");
        assert_eq!(n_wrong(3, 3, "a"), 1, "it is there");
    }

    #[test]
    fn what_is_stale_is_found_where_a_part_is_missing() {
        let n_stale = |fixture: Fixture| stale(&fixture.0).len();
        let holey = || Fixture(history("1 a=x  2 a=y  9 b=z"));
        assert_eq!(n_stale(holey().read(3, 4, 5, "a@2=y c@4=x")), 0, "c was made in the hole");
        assert_eq!(n_stale(holey().read(3, 4, 5, "a@4=x")), 0, "changed in the hole");
        assert_eq!(n_stale(holey().read(3, 4, 5, "")), 0, "deleted in the hole");
        assert_eq!(n_stale(holey().read(3, 4, 5, "a@1=x")), 1, "older than what is known of");
        assert_eq!(n_stale(holey().read(3, 4, 1, "a@1=x")), 1, "before what had been shown");
    }
}
