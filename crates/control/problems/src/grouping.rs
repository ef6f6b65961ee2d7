//! From findings to the problems that should be open: a root cause absorbs its symptoms, and the number is bounded.

use crate::finding::{self, Finding, Standing};
use crate::model::Tracked;
use crate::one_line;
use objects::problem::{Affected, Metadata, ObjectName, Problem, Severity, Time};
use objects::{Key, Timestamp};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Of each topic in each namespace. One further problem lists the others.
pub(crate) const PER_TOPIC_MAX: usize = 20;
const AFFECTED_MAX: usize = 50;
/// Chains of roots are short. This also ends a cycle of dependencies.
const DEPTH_MAX: usize = 8;
/// When a root cause has ended, its symptoms have this long to follow before they become problems themselves.
const RECOVERY_MS: i64 = 30_000;
const SUMMARY_CHARS_MAX: usize = 200;
const CAUSE_CHARS_MAX: usize = 500;

#[derive(Debug, Default)]
pub(crate) struct Wanted {
    /// They lack a UID, Events and an announcement.
    pub(crate) due: BTreeMap<Key, Candidate>,
    /// These stay open if they are, because their finding remains. It is a symptom now, or has not lasted yet.
    pub(crate) lasting: BTreeSet<Key>,
}

#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) problem: Problem,
    pub(crate) evidence: Vec<Key>,
    pub(crate) planned_until: Option<Timestamp>,
}

/// A root cause with its symptoms.
struct Group<'a> {
    root: &'a Tracked,
    symptoms: Vec<&'a Tracked>,
}

type Findings = BTreeMap<Key, Tracked>;

fn root_of<'a>(start: &'a Tracked, findings: &'a Findings) -> &'a Tracked {
    let explains = |id: &Key| findings.get(id).filter(|root| root.gone_at_ms.is_none() && root.finding.absorbs);
    let mut current = start;
    for _ in 0..DEPTH_MAX {
        match current.finding.roots.iter().find_map(explains) {
            Some(root) => current = root,
            None => return current,
        }
    }
    start
}

impl Group<'_> {
    fn is_due(&self, elapsed_ms: i64) -> bool {
        let has_lasted = |one: &Tracked| elapsed_ms - one.held_from_ms >= one.finding.hold_ms;
        let is_harmful = |one: &&Tracked| one.finding.standing == Standing::Independent && has_lasted(one);
        let is_recovering = self.root.absorbed_at_ms.is_some_and(|at_ms| elapsed_ms - at_ms < RECOVERY_MS);
        match self.root.finding.standing {
            _ if is_recovering => false,
            Standing::Independent => has_lasted(self.root) || self.symptoms.iter().any(is_harmful),
            Standing::OnlyRoot => self.symptoms.iter().any(is_harmful),
            Standing::OnlySymptom => false,
        }
    }

    fn severity(&self) -> Severity {
        if self.root.finding.planned_until.is_some() {
            return Severity::Notice;
        }
        let harmful = self.symptoms.iter().filter(|one| one.finding.standing == Standing::Independent);
        harmful.map(|one| one.finding.severity).fold(self.root.finding.severity, Severity::max)
    }

    /// Each object with its symptom.
    fn add_affected<'a>(&'a self, affected: &mut BTreeMap<&'a ObjectName, &'a str>) {
        affected.extend(self.root.finding.affects.iter().map(|one| (&one.object, one.reason.as_str())));
        let others = self.symptoms.iter().filter(|one| one.finding.object != self.root.finding.object);
        affected.extend(others.map(|one| (&one.finding.object, one.finding.reason)));
    }
}

fn set_affected<'a>(problem: &mut Problem, affected: impl ExactSizeIterator<Item = (&'a ObjectName, &'a str)>) {
    problem.affected_count = affected.len();
    let entry = |(object, reason): (&ObjectName, &str)| Affected { object: object.clone(), reason: reason.into() };
    problem.affected = affected.take(AFFECTED_MAX).map(entry).collect();
}

impl Wanted {
    fn add(&mut self, finding: &Finding, since: Timestamp, affected: &BTreeMap<&ObjectName, &str>) {
        let Finding { id, planned_until, .. } = finding;
        let metadata = |namespace: &str| Metadata {
            namespace: namespace.into(),
            name: id.name.to_string(),
            ..Metadata::default()
        };
        let mut problem = Problem {
            metadata: metadata(&id.namespace),
            severity: finding.severity,
            reason: finding.reason.into(),
            object: finding.object.clone(),
            summary: one_line(&finding.summary, SUMMARY_CHARS_MAX),
            since: Time(since),
            ..Problem::default()
        };
        let all = Vec::from_iter(affected.iter().map(|(object, reason)| (*object, *reason)));
        for own in all.chunk_by(|(a, _), (b, _)| a.namespace == b.namespace) {
            let namespace = own[0].0.namespace.as_str();
            // Only a problem of the cluster is visible to other namespaces.
            if !finding.object.namespace.is_empty() || ["", id.namespace.as_str()].contains(&namespace) {
                continue;
            }
            let remedy = "The cluster's administrator sees the cause in `balsa problems`.".into();
            let mut copy = Problem { metadata: metadata(namespace), is_copy: true, remedy, ..problem.clone() };
            set_affected(&mut copy, own.iter().copied());
            let candidate = Candidate { problem: copy, evidence: Vec::new(), planned_until: *planned_until };
            self.due.insert(Key::new(id.kind, namespace, &id.name), candidate);
        }
        problem.cause = one_line(&finding.cause, CAUSE_CHARS_MAX);
        problem.remedy = one_line(&finding.remedy, CAUSE_CHARS_MAX);
        set_affected(&mut problem, all.into_iter());
        let evidence = finding.evidence.clone();
        self.due.insert(id.clone(), Candidate { problem, evidence, planned_until: *planned_until });
    }

    fn add_group(&mut self, group: &Group) {
        let mut affected = BTreeMap::new();
        group.add_affected(&mut affected);
        self.add(&group.root.finding.clone().severity(group.severity()), group.root.since, &affected);
    }

    /// One problem for all groups of a topic beyond the limit.
    fn add_surplus(&mut self, groups: &[Group]) {
        let Some(first) = groups.first() else { return };
        let mut affected = BTreeMap::new();
        for group in groups {
            group.add_affected(&mut affected);
            affected.insert(&group.root.finding.object, group.root.finding.reason);
        }
        let example = &first.root.finding;
        let topic = finding::topic_of(&example.id);
        let namespace = &example.object.namespace;
        let object = ObjectName::new("Problems", namespace, topic);
        let place = if namespace.is_empty() { "The cluster".into() } else { format!("Namespace {namespace}") };
        let surplus = Finding {
            summary: format!("{place} has more than {PER_TOPIC_MAX} problems of the topic {topic}"),
            severity: groups.iter().map(Group::severity).max().unwrap_or_default(),
            ..Finding::new("more", object, "MoreProblems", "")
        };
        let surplus = surplus.cause(format!("one of them: {}: {}", example.summary, example.cause));
        let since = groups.iter().map(|group| group.root.since).min().unwrap_or_default();
        self.add(&surplus.remedy("Fix the listed problems, and the others take their place."), since, &affected);
    }
}

/// Also records which findings are absorbed.
pub(crate) fn group(findings: &mut Findings, is_open: &dyn Fn(&Key) -> bool, elapsed_ms: i64) -> Wanted {
    let mut wanted = Wanted::default();
    let mut groups: BTreeMap<&Key, Group> = BTreeMap::new();
    for tracked in findings.values().filter(|one| one.gone_at_ms.is_none()) {
        let root = root_of(tracked, findings);
        if root.finding.standing == Standing::OnlySymptom {
            continue;
        }
        let group = groups.entry(&root.finding.id).or_insert_with(|| Group { root, symptoms: Vec::new() });
        if root.finding.id != tracked.finding.id {
            group.symptoms.push(tracked);
        }
        if tracked.finding.standing == Standing::Independent && is_open(&tracked.finding.id) {
            wanted.lasting.insert(tracked.finding.id.clone());
        }
    }
    let mut absorbed = Vec::new();
    let mut by_topic: BTreeMap<(&str, &str), Vec<Group>> = BTreeMap::new();
    for (id, group) in groups {
        if group.is_due(elapsed_ms) {
            absorbed.extend(group.symptoms.iter().map(|one| one.finding.id.clone()));
            by_topic.entry((&id.namespace, finding::topic_of(id))).or_default().push(group);
        }
    }
    for mut groups in by_topic.into_values() {
        if groups.len() > PER_TOPIC_MAX {
            groups.sort_by_cached_key(|one| Reverse((is_open(&one.root.finding.id), one.severity())));
        }
        let (listed, surplus) = groups.split_at(groups.len().min(PER_TOPIC_MAX));
        listed.iter().for_each(|group| wanted.add_group(group));
        wanted.add_surplus(surplus);
    }
    for id in absorbed {
        if let Some(symptom) = findings.get_mut(&id) {
            symptom.absorbed_at_ms = Some(elapsed_ms);
        }
    }
    wanted
}
