//! Counts of placed pods on each node: by template, by the terms that select them, and by the terms that they have.
//!
//! Equal terms share their counts, and a label index finds the few counts that one pod concerns.

use crate::columns::Slot;
use crate::pod::{PodTerm, Template};
use compact_str::CompactString;
use objects::selector::{Labels, Requirement, Selector};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) type Namespaces = BTreeMap<CompactString, Labels>;
type Label = (CompactString, CompactString);
/// The namespace and the label of the pods that a key can be about. An empty namespace or `None` stands for any.
type Anchor = (CompactString, Option<Label>);

/// Past this number the counts of selections are dropped, and made again on demand.
const SELECTIONS_MAX: usize = 4_096;

/// The slots that have any, in order.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Counts(pub(crate) Vec<(u32, i32)>);

impl Counts {
    fn add(&mut self, slot: Slot, n: i32) {
        match self.0.binary_search_by_key(&(slot as u32), |(slot, _)| *slot) {
            Ok(at) if self.0[at].1 == -n => _ = self.0.remove(at),
            Ok(at) => self.0[at].1 += n,
            Err(at) => self.0.insert(at, (slot as u32, n)),
        }
    }
}

impl PodTerm {
    /// Whether the term is about a pod: its namespace, then its labels.
    pub(crate) fn matches(&self, pod: &Template, namespaces: &Namespaces) -> bool {
        let selected =
            |selector: &Selector| namespaces.get(&pod.namespace).is_some_and(|labels| selector.matches(labels));
        (self.namespaces.contains(&pod.namespace) || self.namespace_selector.as_ref().is_some_and(selected))
            && self.selector.as_ref().is_some_and(|selector| selector.matches(&pod.labels))
    }

    /// The only namespace that the term is about, or an empty name.
    fn scope(&self) -> &str {
        match (&self.namespaces[..], &self.namespace_selector) {
            ([only], None) => only,
            _ => "",
        }
    }

    /// Labels of which every matching pod has one. Of several such sets, the one for which `n_pods` is least.
    fn anchors(&self, n_pods: impl Fn(&Label) -> usize) -> Option<Vec<Label>> {
        let labels = |requirement: &Requirement| match requirement {
            Requirement::In(key, values) => Some(
                BTreeSet::from_iter(values).into_iter().map(|value| (key.into(), value.into())).collect::<Vec<Label>>(),
            ),
            _ => None,
        };
        self.selector
            .as_ref()?
            .0
            .iter()
            .filter_map(labels)
            .min_by_key(|labels| labels.iter().map(&n_pods).sum::<usize>())
    }
}

/// The pods that all of some terms match.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Selection {
    terms: Vec<PodTerm>,
    with_leaving: bool,
}

impl Selection {
    /// The topology keys do not matter, because counts are by node. There must be a term.
    pub(crate) fn of(terms: &[PodTerm], with_leaving: bool) -> Selection {
        Selection {
            terms: terms.iter().map(|term| PodTerm { topology_key: "".into(), ..term.clone() }).collect(),
            with_leaving,
        }
    }

    pub(crate) fn matches(&self, pod: &Template, namespaces: &Namespaces) -> bool {
        (self.with_leaving || !pod.leaving) && self.terms.iter().all(|term| term.matches(pod, namespaces))
    }
}

/// What a placed pod's term says of the pods that it matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stance {
    Repels,
    Requires,
    Weighs(i64),
}

pub(crate) type Opinion = (Stance, PodTerm);

/// Counts by key, with the keys that could be about a pod indexed by its labels.
#[derive(Debug)]
struct Indexed<K> {
    counts: BTreeMap<Arc<K>, (Counts, Vec<Anchor>)>,
    by_label: BTreeMap<Anchor, BTreeSet<Arc<K>>>,
}

impl<K> Default for Indexed<K> {
    fn default() -> Indexed<K> {
        Indexed { counts: BTreeMap::new(), by_label: BTreeMap::new() }
    }
}

impl<K: Ord> Indexed<K> {
    fn insert(&mut self, key: Arc<K>, scope: &str, labels: Option<Vec<Label>>, counts: Counts) {
        let labels = labels.map_or(vec![None], |labels| labels.into_iter().map(Some).collect());
        let anchors: Vec<Anchor> = labels.into_iter().map(|label| (scope.into(), label)).collect();
        anchors.iter().for_each(|anchor| _ = self.by_label.entry(anchor.clone()).or_default().insert(key.clone()));
        self.counts.insert(key, (counts, anchors));
    }

    /// Returns whether the key has no pods left.
    fn add(&mut self, key: &K, slot: Slot, n: i32) -> bool {
        self.counts.get_mut(key).is_some_and(|(counts, _)| {
            counts.add(slot, n);
            counts.0.is_empty()
        })
    }

    fn remove(&mut self, key: &K) {
        for anchor in self.counts.remove(key).into_iter().flat_map(|(_, anchors)| anchors) {
            if self.by_label.get_mut(&anchor).is_some_and(|keys| keys.remove(key) && keys.is_empty()) {
                self.by_label.remove(&anchor);
            }
        }
    }

    fn near<'a>(&'a self, pod: &'a Template) -> impl Iterator<Item = &'a Arc<K>> {
        let labels = pod
            .labels
            .iter()
            .take_while(|_| !self.counts.is_empty())
            .map(|(key, value)| Some((key.clone(), value.clone())));
        let anchors =
            labels.chain([None]).flat_map(|label| [(pod.namespace.clone(), label.clone()), ("".into(), label)]);
        anchors.filter_map(|anchor| self.by_label.get(&anchor)).flatten()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Tallies {
    /// A template is indexed by each of its labels.
    templates: Indexed<Template>,
    selections: Indexed<Selection>,
    opinions: Indexed<Opinion>,
}

impl Tallies {
    /// The equal template of a placed pod, if there is one, so that it is kept once.
    pub(crate) fn shared(&self, template: &Arc<Template>) -> Arc<Template> {
        self.templates.counts.get_key_value(template).map_or(template, |(known, _)| known).clone()
    }

    fn anchors(&self, term: &PodTerm) -> Option<Vec<Label>> {
        term.anchors(|label| self.templates.by_label.get(&("".into(), Some(label.clone()))).map_or(0, BTreeSet::len))
    }

    /// Adds a pod with `n` 1, and removes it with -1.
    pub(crate) fn count(&mut self, pod: &Arc<Template>, slot: Slot, n: i32, namespaces: &Namespaces) {
        if !self.templates.counts.contains_key(pod) {
            self.templates.insert(pod.clone(), "", Some(pod.labels.clone().into_iter().collect()), Counts::default());
        }
        if self.templates.add(pod, slot, n) {
            self.templates.remove(pod);
        }
        let matching: Vec<Arc<Selection>> =
            self.selections.near(pod).filter(|one| one.matches(pod, namespaces)).cloned().collect();
        matching.iter().for_each(|selection| _ = self.selections.add(selection, slot, n));
        let required = pod
            .affinity
            .iter()
            .map(|term| (Stance::Requires, term))
            .chain(pod.anti_affinity.iter().map(|term| (Stance::Repels, term)));
        for (stance, term) in
            required.chain(pod.preferences.iter().map(|(weight, term)| (Stance::Weighs(*weight), term)))
        {
            let opinion = (stance, term.clone());
            if !self.opinions.counts.contains_key(&opinion) {
                self.opinions.insert(opinion.clone().into(), term.scope(), self.anchors(term), Counts::default());
            }
            if self.opinions.add(&opinion, slot, n) {
                self.opinions.remove(&opinion);
            }
        }
    }

    /// After a change of a namespace's labels, the counts of selections are wrong.
    pub(crate) fn drop_selections(&mut self) {
        self.selections = Indexed::default();
    }

    /// Starts to keep the counts of these selections.
    pub(crate) fn prepare<'a>(&mut self, selections: impl Iterator<Item = &'a Selection>, namespaces: &Namespaces) {
        if self.selections.counts.len() > SELECTIONS_MAX {
            self.drop_selections();
        }
        for selection in selections {
            if self.selections.counts.contains_key(selection) {
                continue;
            }
            let anchors = self.anchors(&selection.terms[0]);
            let candidates: Vec<&Arc<Template>> = match &anchors {
                Some(labels) => labels
                    .iter()
                    .filter_map(|label| self.templates.by_label.get(&("".into(), Some(label.clone()))))
                    .flatten()
                    .collect(),
                None => self.templates.counts.keys().collect(),
            };
            let mut sums = BTreeMap::new();
            for template in candidates.into_iter().filter(|template| selection.matches(template, namespaces)) {
                self.templates.counts[template].0.0.iter().for_each(|(slot, n)| *sums.entry(*slot).or_default() += n);
            }
            self.selections.insert(
                selection.clone().into(),
                selection.terms[0].scope(),
                anchors,
                Counts(sums.into_iter().collect()),
            );
        }
    }

    /// The counts of a prepared selection.
    pub(crate) fn selected(&self, selection: &Selection) -> &Counts {
        &self.selections.counts[selection].0
    }

    /// The terms of placed pods that are about a pod.
    pub(crate) fn opinions_of(&self, pod: &Template, namespaces: &Namespaces) -> Vec<Arc<Opinion>> {
        self.opinions.near(pod).filter(|opinion| opinion.1.matches(pod, namespaces)).cloned().collect()
    }

    pub(crate) fn holders(&self, opinion: &Opinion) -> &Counts {
        &self.opinions.counts[opinion].0
    }
}
