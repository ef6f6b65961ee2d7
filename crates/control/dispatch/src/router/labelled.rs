//! The feed's pods of one namespace, indexed by label. Each worker looks up the peers of its policies, so a scan would
//! cost workers × pods for every policy. The state's own label index does not serve here: a session's view can be older
//! than the feed, and would miss pods whose changes were already routed.

use super::peers::PodKey;
use bytes::Bytes;
use compact_str::CompactString;
use objects::selector::{Labels, Requirement, Selector};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Default)]
pub(super) struct Pods {
    /// The labels and the entry of each pod.
    by_key: BTreeMap<PodKey, (Arc<Labels>, Bytes)>,
    /// The distinct sets of labels, each with its number of pods. The pods of a workload share one.
    sets: BTreeMap<Arc<Labels>, usize>,
    /// By label, then by value.
    by_label: BTreeMap<CompactString, BTreeMap<CompactString, BTreeSet<PodKey>>>,
}

impl Pods {
    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub(super) fn get(&self, key: &str) -> Option<&(Arc<Labels>, Bytes)> {
        self.by_key.get(key)
    }

    /// The key must not be present.
    pub(super) fn insert(&mut self, key: PodKey, labels: Labels, entry: Bytes) {
        for (label, value) in &labels {
            self.by_label.entry(label.clone()).or_default().entry(value.clone()).or_default().insert(key.clone());
        }
        let set = self.sets.entry(Arc::new(labels));
        self.by_key.insert(key, (set.key().clone(), entry));
        *set.or_default() += 1;
    }

    /// Returns the labels that the pod had.
    pub(super) fn remove(&mut self, key: &str) -> Option<Arc<Labels>> {
        let (labels, _) = self.by_key.remove(key)?;
        match self.sets.get_mut(&labels) {
            Some(n_pods) if *n_pods > 1 => *n_pods -= 1,
            _ => {
                self.sets.remove(&labels);
            }
        }
        for (label, value) in labels.iter() {
            let Some(values) = self.by_label.get_mut(label) else { continue };
            if values.get_mut(value).is_some_and(|pods| pods.remove(key) && pods.is_empty()) {
                values.remove(value);
            }
            if values.is_empty() {
                self.by_label.remove(label);
            }
        }
        Some(labels)
    }

    /// The pods that can satisfy a requirement; `None` if pods without its label satisfy it too.
    fn satisfying(&self, requirement: &Requirement) -> Option<Vec<&BTreeSet<PodKey>>> {
        let values = self.by_label.get(requirement.key());
        match requirement {
            Requirement::In(_, wanted) => {
                let wanted: BTreeSet<&str> = wanted.iter().map(String::as_str).collect();
                Some(wanted.into_iter().filter_map(|value| values?.get(value)).collect())
            }
            Requirement::Exists(_) | Requirement::Gt(..) | Requirement::Lt(..) => {
                Some(values.into_iter().flat_map(BTreeMap::values).collect())
            }
            Requirement::NotIn(..) | Requirement::NotExists(_) => None,
        }
    }

    /// The pods of the requirement that the fewest satisfy.
    fn candidates(&self, selector: &Selector) -> Vec<&PodKey> {
        let indexed = selector.0.iter().filter_map(|requirement| self.satisfying(requirement));
        match indexed.min_by_key(|sets| sets.iter().map(|pods| pods.len()).sum::<usize>()) {
            Some(sets) => sets.into_iter().flatten().collect(),
            None => self.by_key.keys().collect(),
        }
    }

    pub(super) fn selected(&self, selector: &Selector) -> Vec<&PodKey> {
        let mut pods = self.candidates(selector);
        pods.retain(|key| self.get(key).is_some_and(|(labels, _)| selector.matches(labels)));
        pods
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pod `i` has `app=a(i % 10)` and `all=yes`, and every 25th has `rank=i`.
    fn hundred() -> Pods {
        let mut pods = Pods::default();
        for i in 0..100 {
            let mut labels =
                Labels::from([("app".into(), format!("a{}", i % 10).into()), ("all".into(), "yes".into())]);
            labels.extend((i % 25 == 0).then(|| ("rank".into(), i.to_string().into())));
            pods.insert(format!("p{i}").into(), labels, Bytes::new());
        }
        pods
    }

    #[test]
    fn a_selector_examines_only_the_pods_of_its_rarest_label() {
        let pods = hundred();
        for (text, n_examined, n_selected) in [
            ("all=yes,app=a3", 10, 10),
            ("app in (a0,a1,a1,gone)", 20, 20),
            ("app=a0,rank", 4, 2),
            ("rank>25", 4, 2),
            ("app=a0,!rank", 10, 8),
            ("all=yes,unknown=x", 0, 0),
            ("app!=a0", 100, 90),
            ("", 100, 100),
        ] {
            let selector = Selector::parse(text).unwrap();
            let found = (pods.candidates(&selector).len(), pods.selected(&selector).len());
            assert_eq!(found, (n_examined, n_selected), "{text}");
        }
    }

    #[test]
    fn removed_pods_leave_the_index() {
        let mut pods = hundred();
        assert_eq!(pods.remove("p0").unwrap()["rank"], "0");
        assert_eq!(pods.candidates(&Selector::parse("rank").unwrap()).len(), 3);
        assert_eq!((0..100).filter_map(|i| pods.remove(&format!("p{i}"))).count(), 99);
        assert!(pods.is_empty() && pods.by_label.is_empty());
    }

    #[test]
    fn pods_share_equal_labels_until_the_last_is_removed() {
        let mut pods = Pods::default();
        for key in ["a", "b"] {
            pods.insert(key.into(), Labels::from([("app".into(), "web".into())]), Bytes::new());
        }
        let first = pods.remove("a").unwrap();
        assert_eq!(pods.sets.len(), 1);
        assert!(Arc::ptr_eq(&first, &pods.remove("b").unwrap()));
        assert!(pods.sets.is_empty());
    }
}
