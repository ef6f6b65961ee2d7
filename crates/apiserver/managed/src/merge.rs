//! Operations on values that follow a shape: listing fields, comparing, merging and pruning.

use crate::FieldSet;
use crate::shape::{Part, Shape};
use objects::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The fields that a configuration claims. The error is the step of a list item that is repeated or has no key.
pub(crate) fn claimed(shape: Shape, value: &Value) -> Result<FieldSet, String> {
    let Some(parts) = shape.parts(value).filter(|parts| !parts.is_empty()) else { return Ok(FieldSet::MEMBER) };
    let mut set = FieldSet::default();
    for part in parts {
        if part.step == "k:{}" || set.children.contains_key(&part.step) {
            return Err(format!(": an item has no key, or repeats the key {}", &part.step[2..]));
        }
        let mut inner = claimed(part.shape, part.value).map_err(|rest| format!(".{}{rest}", &part.step[2..]))?;
        inner.is_member |= !part.is_declared;
        set.put(part.step, inner);
    }
    Ok(set)
}

/// A value and all of its parts.
pub(crate) fn everything(shape: Shape, value: &Value) -> FieldSet {
    let mut set = FieldSet::MEMBER;
    shape.parts(value).into_iter().flatten().for_each(|part| set.put(part.step, everything(part.shape, part.value)));
    set
}

/// The fields that were added or modified, and the fields that were removed.
pub(crate) fn compare(shape: Shape, old: &Value, new: &Value) -> (FieldSet, FieldSet) {
    let (mut changed, mut removed) = <(FieldSet, FieldSet)>::default();
    if old == new {
        return (changed, removed);
    }
    let (Some(before), Some(after)) = (shape.parts(old), shape.parts(new)) else {
        return (everything(shape, new), FieldSet { is_member: false, ..everything(shape, old) });
    };
    let mut before: BTreeMap<String, Part> = before.into_iter().map(|part| (part.step.clone(), part)).collect();
    for part in after {
        let (more, fewer) = match before.remove(&part.step) {
            Some(earlier) => compare(part.shape, earlier.value, part.value),
            None => (everything(part.shape, part.value), FieldSet::default()),
        };
        changed.put(part.step.clone(), more);
        removed.put(part.step, fewer);
    }
    before.into_values().for_each(|part| removed.put(part.step, everything(part.shape, part.value)));
    (changed, removed)
}

fn assemble<'s>(like: &Value, parts: impl IntoIterator<Item = (&'s str, Value)>) -> Value {
    match like {
        Value::Array(_) => parts.into_iter().map(|(_, value)| value).collect(),
        _ => parts.into_iter().map(|(step, value)| (&step[2..], value)).collect(),
    }
}

/// The items of the configuration keep its order. Other items stay in front of the item that they preceded.
pub(crate) fn merge(shape: Shape, live: &Value, config: &Value) -> Value {
    if live == config {
        return live.clone();
    }
    let (Some(present), Some(wanted)) =
        (shape.parts(live), shape.parts(config).filter(|_| live.is_array() == config.is_array()))
    else {
        return if config.is_null() && shape.parts(live).is_some() { live } else { config }.clone();
    };
    let named: BTreeSet<&str> = wanted.iter().map(|part| part.step.as_str()).collect();
    let places: BTreeMap<&str, usize> =
        present.iter().enumerate().rev().map(|(at, part)| (part.step.as_str(), at)).collect();
    let mut others = present.iter().enumerate().filter(|(_, part)| !named.contains(part.step.as_str())).peekable();
    let mut next_shared = wanted.iter().filter_map(|part| places.get(part.step.as_str())).peekable();
    let mut merged = Vec::new();
    for part in &wanted {
        let end = next_shared.peek().map_or(usize::MAX, |at| **at);
        merged.extend(
            std::iter::from_fn(|| others.next_if(|(at, _)| *at < end))
                .map(|(_, other)| (other.step.as_str(), other.value.clone())),
        );
        let earlier = places.get(part.step.as_str()).and_then(|_| next_shared.next());
        merged.push((
            &part.step,
            earlier.map_or_else(|| part.value.clone(), |at| merge(part.shape, present[*at].value, part.value)),
        ));
    }
    merged.extend(others.map(|(_, other)| (other.step.as_str(), other.value.clone())));
    assemble(config, merged)
}

/// Removes what a manager `released`, unless it is still `owned`. A declared field counts as owned with any part of it.
pub(crate) fn prune(shape: Shape, value: &Value, released: &FieldSet, owned: &FieldSet) -> Value {
    let Some(parts) = shape.parts(value) else { return value.clone() };
    let nothing = FieldSet::default();
    let keep = |part: &Part| {
        let Some(released) = released.children.get(&part.step) else { return Some(part.value.clone()) };
        let owned = owned.children.get(&part.step).unwrap_or(&nothing);
        let covers = |set: &FieldSet| set.is_member || (part.is_declared && !set.is_empty());
        (!covers(released) || covers(owned)).then(|| prune(part.shape, part.value, released, owned))
    };
    assemble(value, parts.iter().filter_map(|part| Some((part.step.as_str(), keep(part)?))))
}
