//! Compares the problems that should be open with those that are, and plans one bounded transaction.

use crate::facts::Facts;
use crate::grouping::{Candidate, Wanted};
use crate::{events, history, silences, stored};
use objects::problem::{CLUSTER_NAMESPACE, Problem, Severity, Time};
use objects::{Key, Record, record, registry};
use state::{Check, Op, Txn, View};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use stdx::Rng;
use stdx::fair::FairQueue;

/// A problem closes when its finding has been gone for this long.
const CLEAR_MS: i64 = 10_000;
/// A new leader first waits for the members' reports.
const FIRST_CLOSING_MS: i64 = 20_000;
/// The least time between two writes of an open problem: if it has become another one, if what it affects has changed, and
/// if only its text has.
const NATURE_EVERY_MS: i64 = 5_000;
const AFFECTED_EVERY_MS: i64 = 30_000;
const TEXT_EVERY_MS: i64 = 120_000;
const PRUNE_EVERY_MS: i64 = 60_000;
const CHANGES_MAX: usize = 100;
const EVENTS_MAX: usize = 5;

/// What a leader remembers of the open problems. Its times are on the clock `Facts::elapsed_ms`.
#[derive(Default)]
pub(crate) struct Ledger {
    /// They stay here until their PastProblem exists, because the deletion of a namespace also deletes them.
    open: BTreeMap<Key, Arc<Record>>,
    unwanted_since_ms: BTreeMap<Key, i64>,
    written_ms: BTreeMap<Key, i64>,
    pruned_ms: i64,
}

enum Change<'a> {
    Write(&'a Key, &'a Candidate),
    Close(Arc<Record>),
}

fn is_active(namespace: &str, view: &View) -> bool {
    view.get(&Key::new(registry::NAMESPACE, "", namespace)).is_some_and(|record| record.header.deletion.is_none())
}

/// The candidate with what it takes over from its stored form.
fn revised(id: &Key, candidate: &Candidate, old: Option<&Problem>, view: &View, facts: &Facts) -> Problem {
    let mut problem = candidate.problem.clone();
    problem.silenced_until = candidate.planned_until.max(silences::until(id, view, facts.now)).map(Time);
    if let Some(old) = old {
        problem.metadata = old.metadata.clone();
        problem.since = old.since;
        problem.announcement = old.announcement;
        // A severity that rose and fell in turn would send a message each time.
        if problem.severity > Severity::Notice {
            problem.severity = problem.severity.max(old.severity);
        }
    }
    // A silence can have suppressed its opening, or a rise of its severity.
    let is_news =
        old.is_none_or(|old| old.announcement == 0 || problem.severity > old.severity || old.silenced_until.is_some());
    if is_news && problem.severity > Severity::Notice && problem.silenced_until.is_none() && !problem.is_copy {
        problem.announcement = view.revision().0 + 1;
    }
    problem
}

/// How long after its last write `old` is replaced. `None` if nothing has changed.
fn pause_ms(old: &Problem, new: &Problem) -> Option<i64> {
    let seconds = |time: Option<Time>| time.map(|time| time.0.0 / 1_000);
    if old.announcement != new.announcement || seconds(old.silenced_until) != seconds(new.silenced_until) {
        Some(0)
    } else if old.reason != new.reason || old.severity != new.severity || old.summary != new.summary {
        Some(NATURE_EVERY_MS)
    } else if old.affected != new.affected {
        Some(AFFECTED_EVERY_MS)
    } else if old.cause != new.cause || old.remedy != new.remedy || old.affected_count != new.affected_count {
        Some(TEXT_EVERY_MS)
    } else {
        None
    }
}

impl Ledger {
    fn is_write_due(&self, id: &Key, candidate: &Candidate, view: &View, facts: &Facts) -> bool {
        let Some(old) = view.get(id).map(|record| stored(record)) else { return is_active(&id.namespace, view) };
        let age_ms = facts.elapsed_ms - self.written_ms.get(id).copied().unwrap_or(0);
        pause_ms(&old, &revised(id, candidate, Some(&old), view, facts)).is_some_and(|pause_ms| age_ms >= pause_ms)
    }

    /// The problems that have been unwanted for long enough, and those that were deleted with their namespace.
    fn ended(
        &mut self,
        wanted: &Wanted,
        may_close: &dyn Fn(&Key) -> bool,
        view: &View,
        facts: &Facts,
    ) -> Vec<Arc<Record>> {
        self.open.retain(|id, record| {
            let is_recorded_in = |namespace: &str| view.get(&history::key(&stored(record), namespace)).is_some();
            !stored(record).is_copy && !is_recorded_in(&id.namespace) && !is_recorded_in(CLUSTER_NAMESPACE)
        });
        self.open.extend(view.list(registry::PROBLEM, "", None).map(|record| (record.key.clone(), record.clone())));
        self.written_ms.retain(|id, _| self.open.contains_key(id) || wanted.due.contains_key(id));
        let is_wanted = |id: &Key| wanted.due.contains_key(id) || wanted.lasting.contains(id);
        let mut unwanted_since_ms = BTreeMap::new();
        let mut ended = Vec::new();
        for (id, record) in &self.open {
            if view.get(id).is_none() {
                ended.push(record.clone());
                continue;
            }
            // After a change of the leader, the copies of a problem wait for it to be due again.
            let original = Key::new(id.kind, CLUSTER_NAMESPACE, &id.name);
            let is_awaited =
                stored(record).is_copy && wanted.lasting.contains(&original) && !wanted.due.contains_key(&original);
            if is_active(&id.namespace, view) && (is_wanted(id) || is_awaited || !may_close(id)) {
                continue;
            }
            let since_ms = self.unwanted_since_ms.get(id).copied().unwrap_or(facts.elapsed_ms);
            unwanted_since_ms.insert(id.clone(), since_ms);
            if facts.elapsed_ms - since_ms >= CLEAR_MS && facts.elapsed_ms >= FIRST_CLOSING_MS {
                ended.push(record.clone());
            }
        }
        self.unwanted_since_ms = unwanted_since_ms;
        ended
    }

    fn write(&mut self, id: &Key, candidate: &Candidate, view: &View, facts: &Facts, rng: &mut Rng) -> Op {
        let old = view.get(id);
        let mut problem = revised(id, candidate, old.map(|record| stored(record)).as_deref(), view, facts);
        problem.events = events::keep(&candidate.evidence, EVENTS_MAX, view);
        self.written_ms.insert(id.clone(), facts.elapsed_ms);
        let key = id.clone();
        let Some(old) = old else {
            problem.metadata.uid = rng.uuid();
            problem.metadata.creation_timestamp = Time(facts.now);
            return Op::Create { key, object: record::encode(&problem.to_object()) };
        };
        if problem.events.is_empty() {
            problem.events = stored(old).events.clone();
        }
        Op::Update { key, assumed: old.header.revision, object: record::encode(&problem.to_object()) }
    }

    fn close(&self, record: &Record, view: &View, facts: &Facts) -> Vec<Op> {
        let problem = stored(record);
        let id = &record.key;
        let mut ops = Vec::new();
        ops.extend(view.get(id).map(|open| Op::Delete { key: id.clone(), assumed: open.header.revision }));
        let since_ms = self.unwanted_since_ms.get(id).copied().unwrap_or(facts.elapsed_ms);
        let ended = facts.now.plus_ms(since_ms - facts.elapsed_ms);
        if is_active(&id.namespace, view) && view.get(id).is_some() {
            ops.push(history::record(&problem, &id.namespace, ended));
        } else if !problem.is_copy {
            ops.push(history::record(&problem, CLUSTER_NAMESPACE, ended));
        }
        ops
    }

    pub(crate) fn plan(
        &mut self,
        wanted: &Wanted,
        may_close: &dyn Fn(&Key) -> bool,
        view: &View,
        facts: &Facts,
        rng: &mut Rng,
    ) -> Txn {
        // Copies are never sent, so they share one turn.
        let turn = |id: &Key, is_copy: bool| if is_copy { String::new() } else { id.namespace.to_string() };
        let mut changes = FairQueue::default();
        for (id, candidate) in &wanted.due {
            if self.is_write_due(id, candidate, view, facts) {
                changes.push(&turn(id, candidate.problem.is_copy), Change::Write(id, candidate));
            }
        }
        for record in self.ended(wanted, may_close, view, facts) {
            changes.push(&turn(&record.key, stored(&record).is_copy), Change::Close(record));
        }
        let mut ops = Vec::new();
        for change in std::iter::from_fn(|| changes.pop()).take(CHANGES_MAX) {
            match change {
                Change::Write(id, candidate) => ops.push(self.write(id, candidate, view, facts, rng)),
                Change::Close(record) => ops.extend(self.close(&record, view, facts)),
            }
        }
        if facts.elapsed_ms - self.pruned_ms >= PRUNE_EVERY_MS {
            let expired = history::expired(view, facts.now);
            if expired.len() <= CHANGES_MAX {
                self.pruned_ms = facts.elapsed_ms;
            }
            ops.extend(expired.into_iter().take(CHANGES_MAX));
        }
        let created = ops.iter().filter(|op| matches!(op, Op::Create { .. }));
        let namespaces = BTreeSet::from_iter(created.map(|op| op.key().namespace.clone()));
        Txn { ops, checks: namespaces.into_iter().map(Check::NamespaceActive).collect(), ..Txn::default() }
    }
}
