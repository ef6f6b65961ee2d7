//! A set of field paths as a tree, and its form in `fieldsV1`.

use compact_str::{CompactString, format_compact};
use objects::{Map, Value};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Steps are `f:NAME`, `k:KEYS` for an item of a keyed list, and `v:VALUE` for an item of a set.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FieldSet {
    pub(crate) is_member: bool,
    /// No child is empty.
    pub(crate) children: BTreeMap<CompactString, FieldSet>,
}

impl FieldSet {
    pub(crate) const MEMBER: FieldSet = FieldSet { is_member: true, children: BTreeMap::new() };

    pub fn is_empty(&self) -> bool {
        !self.is_member && self.children.is_empty()
    }

    pub(crate) fn put(&mut self, step: CompactString, child: FieldSet) {
        if !child.is_empty() {
            match self.children.entry(step) {
                Entry::Vacant(place) => _ = place.insert(child),
                Entry::Occupied(mut present) => present.get_mut().add(child),
            }
        }
    }

    pub(crate) fn add(&mut self, other: FieldSet) {
        self.is_member |= other.is_member;
        other.children.into_iter().for_each(|(step, child)| self.put(step, child));
    }

    pub(crate) fn remove(&mut self, other: &FieldSet) {
        self.is_member &= !other.is_member;
        self.children.retain(|step, child| {
            other.children.get(step).inspect(|theirs| child.remove(theirs));
            !child.is_empty()
        });
    }

    pub(crate) fn common(&self, other: &FieldSet) -> FieldSet {
        let mut both = FieldSet { is_member: self.is_member && other.is_member, ..FieldSet::default() };
        for (step, child, theirs) in
            self.children.iter().filter_map(|(step, child)| Some((step, child, other.children.get(step)?)))
        {
            both.put(step.clone(), child.common(theirs));
        }
        both
    }

    /// The same without the members that have parts in this set.
    pub(crate) fn common_leaves(&self, other: &FieldSet) -> FieldSet {
        let is_member = self.is_member && other.is_member && self.children.is_empty();
        let mut both = FieldSet { is_member, ..FieldSet::default() };
        for (step, child) in &self.children {
            if let Some(theirs) = other.children.get(step) {
                both.put(step.clone(), child.common_leaves(theirs));
            }
        }
        both
    }

    /// `None` if it is malformed.
    pub fn parse(value: &Value) -> Option<FieldSet> {
        let fields = value.as_object()?;
        let mut set = FieldSet { is_member: fields.is_empty() || fields.contains_key("."), ..FieldSet::default() };
        for (step, inner) in fields.iter().filter(|(step, _)| *step != ".") {
            let step = match step.split_at_checked(2)? {
                (prefix @ ("k:" | "v:"), json) => format_compact!("{prefix}{}", json.parse::<Value>().ok()?),
                ("f:" | "i:", _) => step.into(),
                _ => return None,
            };
            set.put(step, FieldSet::parse(inner)?);
        }
        Some(set)
    }

    pub fn to_json(&self) -> Value {
        let mut fields = Map::new();
        fields.extend(self.children.iter().map(|(step, child)| (step.as_str().into(), child.to_json())));
        if self.is_member && !fields.is_empty() {
            fields.insert(".".into(), Map::new().into());
        }
        fields.into()
    }

    /// The members as messages show them, such as `.spec.containers[name="a"].image`.
    pub(crate) fn paths(&self, prefix: &str, found: &mut Vec<String>) {
        found.extend(self.is_member.then(|| prefix.to_string()));
        for (step, child) in &self.children {
            let shown = match step.split_at(2) {
                ("f:", name) => format!(".{name}"),
                ("k:", keys) => {
                    let keys = keys.parse::<Map<String, Value>>().unwrap_or_default();
                    format!(
                        "[{}]",
                        keys.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
                    )
                }
                (_, value) => format!("[={value}]"),
            };
            child.paths(&format!("{prefix}{shown}"), found);
        }
    }
}
