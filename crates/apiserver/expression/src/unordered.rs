//! The lists whose order does not count in a comparison: those with the list type `set` or `map`.

use crate::Val;
use kube_cel::cel::objects::Key;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Identifies such lists by their address.
#[derive(Default)]
pub struct Unordered(BTreeMap<usize, List>);

struct List {
    /// Keeps the address from being reused.
    _items: Arc<Vec<Val>>,
    /// The fields that identify an item. A set has none.
    keys: Arc<[String]>,
}

impl Unordered {
    /// Makes a list whose order does not count. `keys` is empty for a set.
    pub fn list(&mut self, items: Vec<Val>, keys: Arc<[String]>) -> Val {
        let items = Arc::new(items);
        self.0.insert(Arc::as_ptr(&items).addr(), List { _items: items.clone(), keys });
        Val::List(items)
    }

    /// The keys of a list whose order does not count.
    pub(crate) fn keys(&self, value: &Val) -> Option<Arc<[String]>> {
        let Val::List(items) = value else { return None };
        Some(self.0.get(&Arc::as_ptr(items).addr())?.keys.clone())
    }

    /// The sum of two lists. An item of `right` replaces the item with the same identity, or else is appended.
    pub(crate) fn union(&mut self, left: &[Val], right: &[Val], keys: Arc<[String]>) -> Val {
        let (mut items, mut places) = (Vec::new(), BTreeMap::new());
        for item in left.iter().chain(right) {
            let place = *places.entry(self.identity(item, &keys)).or_insert(items.len());
            match items.get_mut(place) {
                Some(earlier) => *earlier = item.clone(),
                None => items.push(item.clone()),
            }
        }
        self.list(items, keys)
    }

    fn identity(&self, item: &Val, keys: &[String]) -> Vec<Option<String>> {
        match item {
            Val::Map(fields) if !keys.is_empty() => {
                let field = |key: &String| fields.map.get(&Key::from(key.as_str()));
                keys.iter().map(|key| Some(self.canonical(field(key)?, false))).collect()
            }
            _ => vec![Some(self.canonical(item, false))],
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn contains(&self, value: &Val) -> bool {
        self.keys(value).is_some()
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
