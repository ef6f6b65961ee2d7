//! The label index: finds the pods and EndpointSlices that have a label, and the Services that select a pod.
//!
//! The index is rebuilt when a state is loaded, and is not part of the stored format.

use crate::View;
use compact_str::{CompactString, format_compact};
use imbl::OrdSet;
use objects::kinds::endpoint_slice::SERVICE_NAME;
use objects::selector::{Labels, Requirement, Selector};
use objects::strategy::Objects;
use objects::{Key, KindId, Record, registry};
use std::sync::Arc;

/// (kind, namespace, `label=value`, name).
pub(crate) type Entry = (KindId, CompactString, CompactString, CompactString);

/// An object of these kinds that has no controller also has an entry with the empty term.
const ADOPTABLE: [KindId; 3] = [registry::POD, registry::REPLICA_SET, registry::CONTROLLER_REVISION];

/// A pod is indexed by all its labels, a slice by its Service, and a Service by the first term of its selector.
fn entries(record: &Record) -> Vec<Entry> {
    let (key, header) = (&record.key, &record.header);
    let entry =
        |(label, value)| (key.kind, key.namespace.clone(), format_compact!("{label}={value}"), key.name.clone());
    let is_orphan = ADOPTABLE.contains(&key.kind) && header.controller().is_none();
    let mut entries: Vec<Entry> = match key.kind {
        registry::POD => header.labels.iter().map(entry).collect(),
        registry::ENDPOINT_SLICE => header.labels.get_key_value(SERVICE_NAME).map(entry).into_iter().collect(),
        registry::SERVICE => header.selector.iter().filter_map(|terms| terms.first_key_value()).map(entry).collect(),
        _ => Vec::new(),
    };
    entries.extend(is_orphan.then(|| (key.kind, key.namespace.clone(), CompactString::default(), key.name.clone())));
    entries
}

pub(crate) fn update(index: &mut OrdSet<Entry>, old: Option<&Record>, new: Option<&Record>) {
    if let (Some(old), Some(new)) = (old, new)
        && (&old.header.labels, &old.header.selector) == (&new.header.labels, &new.header.selector)
        && old.header.controller().is_some() == new.header.controller().is_some()
    {
        return;
    }
    for entry in old.into_iter().flat_map(entries) {
        index.remove(&entry);
    }
    index.extend(new.into_iter().flat_map(entries));
}

fn contains(labels: &Labels, terms: &Labels) -> bool {
    terms.iter().all(|(label, value)| labels.get(label) == Some(value))
}

impl View {
    fn indexed(
        &self,
        kind: KindId,
        namespace: &str,
        term: CompactString,
    ) -> impl Iterator<Item = &Arc<Record>> + use<'_> {
        let first: Entry = (kind, namespace.into(), term, CompactString::default());
        let entries = self.state().by_label.range(first.clone()..);
        let matching = entries.take_while(move |entry| (entry.0, &entry.1, &entry.2) == (first.0, &first.1, &first.2));
        matching.filter_map(|(kind, namespace, _, name)| self.get(&Key::new(*kind, namespace, name)))
    }

    /// The pods of a namespace that have all these labels, in key order. An empty selector selects none.
    pub fn pods_labelled(&self, namespace: &str, selector: &Labels) -> Vec<&Arc<Record>> {
        let term = |(label, value)| self.indexed(registry::POD, namespace, format_compact!("{label}={value}"));
        // Counting stops at the shortest list so far, so a label that all pods have costs little.
        let mut shortest: Option<Vec<&Arc<Record>>> = None;
        for pods in selector.iter().map(term) {
            let limit = shortest.as_ref().map_or(usize::MAX, Vec::len);
            let pods: Vec<&Arc<Record>> = pods.take(limit).collect();
            if pods.len() < limit {
                shortest = Some(pods);
            }
        }
        shortest.unwrap_or_default().into_iter().filter(|pod| contains(&pod.header.labels, selector)).collect()
    }

    /// The pods, ReplicaSets or ControllerRevisions of a namespace that have no controller, in key order.
    pub fn orphans(&self, kind: KindId, namespace: &str) -> impl Iterator<Item = &Arc<Record>> + use<'_> {
        self.indexed(kind, namespace, CompactString::default())
    }

    /// The pods of a namespace that a selector matches, in key order.
    pub fn pods_selected<'a>(&'a self, namespace: &'a str, selector: &Selector) -> Vec<&'a Arc<Record>> {
        let equal = |requirement: &Requirement| match requirement {
            Requirement::In(label, values) if values.len() == 1 => Some((label.into(), values[0].as_str().into())),
            _ => None,
        };
        let labels: Labels = selector.0.iter().filter_map(equal).collect();
        let mut pods = match labels.is_empty() {
            true => self.list(registry::POD, namespace, None).collect(),
            false => self.pods_labelled(namespace, &labels),
        };
        pods.retain(|pod| selector.matches(&pod.header.labels));
        pods
    }

    /// The Services whose selector matches a pod.
    pub fn services_selecting<'a>(&'a self, pod: &'a Record) -> impl Iterator<Item = &'a Arc<Record>> {
        let labels = &pod.header.labels;
        let term =
            |(label, value)| self.indexed(registry::SERVICE, &pod.key.namespace, format_compact!("{label}={value}"));
        let candidates = labels.iter().flat_map(term);
        candidates.filter(|service| service.header.selector.as_ref().is_some_and(|terms| contains(labels, terms)))
    }

    /// The EndpointSlices of a Service, in key order.
    pub fn slices_of(&self, namespace: &str, service: &str) -> impl Iterator<Item = &Arc<Record>> + use<'_> {
        self.indexed(registry::ENDPOINT_SLICE, namespace, format_compact!("{SERVICE_NAME}={service}"))
    }
}

impl Objects for View {
    fn get(&self, key: &Key) -> Option<&Arc<Record>> {
        View::get(self, key)
    }

    fn all(&self, kind: KindId) -> Box<dyn Iterator<Item = &Arc<Record>> + '_> {
        Box::new(self.list(kind, "", None))
    }
}
