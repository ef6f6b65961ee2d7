//! The problems that have ended: how they are recorded, and for how long.

use objects::problem::{Problem, Time};
use objects::{Key, Timestamp, record, registry};
use state::{Op, View};

const KEPT_MS: i64 = 7 * 86_400_000;
/// Each has at most about 10 KB, and most have 1 KB. The namespace with the most loses its oldest.
pub(crate) const KEPT_MAX: u64 = 2_000;

pub(crate) fn key(open: &Problem, namespace: &str) -> Key {
    Key::new(registry::PAST_PROBLEM, namespace, &format!("{}.{:.8}", open.metadata.name, open.metadata.uid))
}

/// Creates the PastProblem of an open problem.
pub fn record(open: &Problem, namespace: &str, ended: Timestamp) -> Op {
    Op::Create { key: key(open, namespace), object: record::encode(&past(open, namespace, ended).to_object()) }
}

pub(crate) fn past(open: &Problem, namespace: &str, ended: Timestamp) -> Problem {
    let mut past = Problem { ended: Some(Time(ended).max(open.since)), silenced_until: None, ..open.clone() };
    past.metadata.namespace = namespace.into();
    past.metadata.name = key(open, namespace).name.to_string();
    past.metadata.creation_timestamp = Time(ended);
    past
}

/// The problem in the namespace in which it was open. It is stored in another if that was deleted.
pub(crate) fn at_home(past: &Problem) -> Problem {
    let mut problem = past.clone();
    if !past.object.namespace.is_empty() {
        problem.metadata.namespace = past.object.namespace.clone();
    }
    problem
}

/// The deletions of the PastProblems that are too old or too many.
pub(crate) fn expired(view: &View, now: Timestamp) -> Vec<Op> {
    let all = view.list(registry::PAST_PROBLEM, "", None);
    let (mut removed, mut young): (Vec<_>, Vec<_>) =
        all.partition(|record| now.since_ms(record.header.created.unwrap_or_default()) > KEPT_MS);
    young.sort_by_key(|record| record.header.revision);
    let problems = Vec::from_iter(young.iter().map(|record| crate::stored(record)));
    let excess = stdx::excess::of_largest(problems.iter().map(|one| (one.object.namespace.as_str(), 1)), KEPT_MAX);
    removed.extend(excess.into_iter().map(|position| young[position]));
    removed.into_iter().map(|record| Op::Delete { key: record.key.clone(), assumed: record.header.revision }).collect()
}
