//! Keeps the findings current at a cost that follows the changes. Namespaces take turns.
//!
//! A subject is examined after a change that concerns it, every few seconds while it has a finding, and in a periodic sweep.

use crate::facts::Facts;
use crate::finding::{Finding, Found};
use crate::rules::{self, Context, losses, nodes};
use crate::subjects::{self, SHARED, Subject};
use crate::writes::Ledger;
use objects::problem::Severity;
use objects::{Key, Revision, Timestamp, registry};
use state::{Txn, View};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use stdx::Rng;
use stdx::contain::{self, Unit};
use stdx::fair::FairQueue;

const SWEEP_EVERY_MS: i64 = 30_000;
const REFRESH_EVERY_MS: i64 = 2_000;
/// A finding that returns within this time has not been interrupted, as when a crashing pod is replaced.
const GAP_MAX_MS: i64 = 5_000;

/// A finding with its times, which are on the clock `Facts::elapsed_ms`.
#[derive(Debug)]
pub(crate) struct Tracked {
    pub(crate) finding: Finding,
    pub(crate) since: Timestamp,
    /// Its hold starts here.
    pub(crate) held_from_ms: i64,
    /// When it was last a symptom of a problem.
    pub(crate) absorbed_at_ms: Option<i64>,
    pub(crate) gone_at_ms: Option<i64>,
}

/// One leader's model.
#[derive(Default)]
pub struct Model {
    queue: FairQueue<Subject>,
    queued: BTreeSet<Subject>,
    /// The subjects of the first sweep that still wait, by their queue. Until it has none, a queue's problems stay open.
    unswept: BTreeMap<String, BTreeSet<Subject>>,
    revision: Option<Revision>,
    swept_ms: i64,
    refreshed_ms: i64,
    findings: BTreeMap<Key, Tracked>,
    /// The IDs of the findings that each subject has now.
    by_subject: BTreeMap<Subject, Vec<Key>>,
    unknown: BTreeMap<Subject, Vec<Key>>,
    nodes: nodes::Memory,
    losses: losses::Memory,
    reported: rules::Reported,
    ledger: Ledger,
}

impl Model {
    fn enqueue(&mut self, subject: Subject) {
        if !self.queued.contains(&subject) {
            self.queued.insert(subject.clone());
            let tenant = subject.tenant().to_string();
            self.queue.push(&tenant, subject);
        }
    }

    /// Returns `false` if the history does not reach back to `revision`.
    fn follow(&mut self, revision: Revision, view: &View, facts: &Facts) -> bool {
        for kind in subjects::watched_kinds(view) {
            let Ok(events) = view.events_after(kind, revision) else { return false };
            for event in events {
                self.nodes.observe(&event, facts.elapsed_ms);
                self.losses.observe(&event, view);
                subjects::concerned_by(&event, view).into_iter().for_each(|subject| self.enqueue(subject));
            }
        }
        true
    }

    /// Notices, and what reads every namespace, wait for the sweep.
    fn refresh(&mut self, facts: &Facts) {
        let is_urgent = |id: &Key| self.findings.get(id).is_some_and(|one| one.finding.severity > Severity::Notice);
        let urgent = self.by_subject.iter().filter(|(one, ids)| one.tenant() != SHARED && ids.iter().any(is_urgent));
        let mut due = Vec::from_iter(urgent.map(|(subject, _)| subject.clone()));
        self.reported = rules::reported(facts);
        due.extend(self.reported.nodes.iter().chain(self.reported.short_claims.keys()).cloned().map(Subject::Object));
        due.push(Subject::Cluster);
        due.into_iter().for_each(|subject| self.enqueue(subject));
    }

    /// Queues what has changed since the last call, and what is due again.
    pub fn observe(&mut self, view: &View, facts: &Facts) {
        let last = self.revision.replace(view.revision());
        let is_followed = last.is_some_and(|revision| self.follow(revision, view, facts));
        if facts.elapsed_ms - self.refreshed_ms >= REFRESH_EVERY_MS {
            self.refreshed_ms = facts.elapsed_ms;
            self.refresh(facts);
        }
        if is_followed && facts.elapsed_ms - self.swept_ms < SWEEP_EVERY_MS {
            return;
        }
        self.swept_ms = facts.elapsed_ms;
        self.nodes.forget_old(facts.elapsed_ms);
        self.losses.forget_old(facts.now);
        // The object of a subject with findings may have been deleted unnoticed.
        let known = Vec::from_iter(self.by_subject.keys().chain(self.unknown.keys()).cloned());
        for subject in subjects::all(view).chain(known) {
            if last.is_none() {
                self.unswept.entry(subject.tenant().into()).or_default().insert(subject.clone());
            }
            self.enqueue(subject);
        }
    }

    /// Examines the next subject. Returns its queue, to which the caller charges the cost, or `None` if nothing waits.
    pub fn examine_next(&mut self, view: &View, facts: &Facts) -> Option<String> {
        let subject = self.queue.pop()?;
        let tenant = subject.tenant().to_string();
        self.queued.remove(&subject);
        if let Some(waiting) = self.unswept.get_mut(&tenant) {
            waiting.remove(&subject);
            if waiting.is_empty() {
                self.unswept.remove(&tenant);
            }
        }
        match &subject {
            Subject::IngressesOf(namespace) => {
                for ingress in view.list(registry::INGRESS, namespace, None) {
                    self.enqueue(Subject::Object(ingress.key.clone()));
                }
                return Some(tenant);
            }
            Subject::Object(key) if key.kind == registry::NODE => self.nodes.update(key, view),
            _ => {}
        }
        let short_claims = &self.reported.short_claims;
        let context = Context { view, facts, now: facts.now, nodes: &self.nodes, losses: &self.losses, short_claims };
        // After a panic, the subject keeps its findings.
        if let Ok(found) = contain::run(Unit::Reconcile, || rules::examine(&subject, &context)) {
            self.record(subject, found, facts);
        }
        Some(tenant)
    }

    pub fn charge(&mut self, tenant: &str, cost: Duration) {
        self.queue.charge(tenant, cost);
    }

    fn record(&mut self, subject: Subject, Found { findings, unknown }: Found, facts: &Facts) {
        let ids = Vec::from_iter(findings.iter().map(|finding| finding.id.clone()));
        let before = self.by_subject.remove(&subject).unwrap_or_default();
        for id in before.iter().filter(|id| !ids.contains(id)) {
            if let Some(gone) = self.findings.get_mut(id) {
                gone.gone_at_ms = Some(facts.elapsed_ms);
            }
        }
        for finding in findings {
            let old = self.findings.get(&finding.id);
            let absorbed_at_ms = old.and_then(|old| old.absorbed_at_ms);
            let held_from_ms = facts.elapsed_ms;
            let mut tracked = Tracked { finding, since: facts.now, held_from_ms, absorbed_at_ms, gone_at_ms: None };
            if let Some(old) = old.filter(|old| continues(old, &tracked)) {
                tracked.since = old.since;
                tracked.held_from_ms = old.held_from_ms;
            }
            self.findings.insert(tracked.finding.id.clone(), tracked);
        }
        if let Subject::Object(key) = &subject
            && key.kind == registry::SERVICE
            && ids != before
        {
            self.enqueue(Subject::IngressesOf(key.namespace.to_string()));
        }
        self.unknown.remove(&subject);
        if !unknown.is_empty() {
            self.unknown.insert(subject.clone(), unknown);
        }
        if !ids.is_empty() {
            self.by_subject.insert(subject, ids);
        }
    }

    /// The next batch of problems to open, change and close. It is usually empty.
    pub fn plan(&mut self, view: &View, facts: &Facts, rng: &mut Rng) -> Txn {
        self.findings.retain(|_, one| one.gone_at_ms.is_none_or(|at_ms| facts.elapsed_ms - at_ms <= GAP_MAX_MS));
        let is_open = |id: &Key| view.get(id).is_some();
        let wanted = crate::grouping::group(&mut self.findings, &is_open, facts.elapsed_ms);
        let unknown = BTreeSet::from_iter(self.unknown.values().flatten());
        let may_close = |id: &Key| {
            let is_unswept = [id.namespace.as_str(), "", SHARED].iter().any(|queue| self.unswept.contains_key(*queue));
            !is_unswept && !unknown.contains(id)
        };
        self.ledger.plan(&wanted, &may_close, view, facts, rng)
    }
}

/// A finding that could not have become a warning does not count toward the hold of one that can.
fn continues(old: &Tracked, new: &Tracked) -> bool {
    let rank = |one: &Tracked| (one.finding.severity > Severity::Notice, one.finding.standing);
    rank(old) == rank(new)
}
