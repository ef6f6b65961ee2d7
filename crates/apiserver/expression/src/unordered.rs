//! The lists whose order does not count in a comparison: those with the list type `set` or `map`.

use crate::Val;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Identifies such lists by their address, so it is valid only while the values that it made exist.
#[derive(Default)]
pub struct Unordered(BTreeSet<usize>);

impl Unordered {
    /// Makes a list whose order does not count.
    pub fn list(&mut self, items: Vec<Val>) -> Val {
        let items = Arc::new(items);
        self.0.insert(Arc::as_ptr(&items).addr());
        Val::List(items)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn contains(&self, value: &Val) -> bool {
        matches!(value, Val::List(items) if self.0.contains(&Arc::as_ptr(items).addr()))
    }

    /// A text that is the same for equal values.
    fn canonical(&self, value: &Val, is_unordered: bool) -> String {
        let inner = |value: &Val| self.canonical(value, self.contains(value));
        let mut parts: Vec<String> = match value {
            Val::List(items) => items.iter().map(inner).collect(),
            Val::Map(map) => map.map.iter().map(|(key, value)| format!("{key:?}:{}", inner(value))).collect(),
            // NaN is not equal to itself, and an object cannot contain it.
            scalar => return format!("{scalar:?}"),
        };
        if is_unordered || matches!(value, Val::Map(_)) {
            parts.sort();
        }
        format!("{}[{}]", value.type_of(), parts.join(","))
    }

    /// Whether two lists or objects differ at most in the order of such lists.
    pub(crate) fn are_equal(&self, left: &Val, right: &Val) -> bool {
        let is_unordered = self.contains(left) || self.contains(right);
        self.canonical(left, is_unordered) == self.canonical(right, is_unordered)
    }
}
