//! Operations on values that follow a shape: listing fields, comparing, merging and pruning.

use crate::managed::FieldSet;
use crate::managed::shape::{Part, Shape, field_step};
use compact_str::CompactString;
use objects::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The fields that a configuration claims. The error is the step of a list item that is repeated or has no key.
pub(crate) fn claimed(shape: Shape, value: &Value) -> Result<FieldSet, String> {
    // An empty map claims itself, and an empty list with keys claims nothing.
    let Some(parts) = shape.parts(value).filter(|parts| !parts.is_empty() || value.is_array()) else {
        return Ok(FieldSet::MEMBER);
    };
    let mut set = FieldSet::default();
    for part in parts {
        // The validation of a built-in kind reports a missing key.
        if (part.step == "k:{}" && matches!(shape, Shape::Custom(_))) || set.children.contains_key(&part.step) {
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
    if let Value::Object(fields) = value
        && !shape.is_atomic_map()
    {
        for (name, inner) in fields {
            // Most fields have no parts, whatever their shape.
            let has_parts = inner.is_object() || inner.is_array();
            let child = if has_parts { everything(shape.field(name).0, inner) } else { FieldSet::MEMBER };
            set.children.insert(field_step(name), child);
        }
        return set;
    }
    shape.parts(value).into_iter().flatten().for_each(|part| set.put(part.step, everything(part.shape, part.value)));
    set
}

/// The fields that were added or modified, and the fields that were removed.
pub(crate) fn compare(shape: Shape, old: &Value, new: &Value) -> (FieldSet, FieldSet) {
    let (mut changed, mut removed) = <(FieldSet, FieldSet)>::default();
    if old == new {
        return (changed, removed);
    }
    if let (Value::Object(before), Value::Object(after), false) = (old, new, shape.is_atomic_map()) {
        // Most fields are equal, and need no step.
        for (name, value) in after {
            let (more, fewer) = match before.get(name) {
                Some(earlier) if earlier == value => continue,
                Some(earlier) => compare(shape.field(name).0, earlier, value),
                None => (everything(shape.field(name).0, value), FieldSet::default()),
            };
            changed.put(field_step(name), more);
            removed.put(field_step(name), fewer);
        }
        for (name, value) in before.iter().filter(|(name, _)| !after.contains_key(*name)) {
            removed.put(field_step(name), everything(shape.field(name).0, value));
        }
        return (changed, removed);
    }
    let (Some(before), Some(after)) = (shape.parts(old), shape.parts(new)) else {
        return (everything(shape, new), FieldSet { is_member: false, ..everything(shape, old) });
    };
    let mut before: BTreeMap<CompactString, Part> = before.into_iter().map(|part| (part.step.clone(), part)).collect();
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

/// The steps of the items of a list; `None` if the value is managed as a whole.
fn steps(shape: Shape, list: &Value) -> Option<Vec<CompactString>> {
    Some(shape.parts(list)?.into_iter().map(|part| part.step).collect())
}

/// Merges a configuration into `live`.
pub(crate) fn merge(shape: Shape, live: &mut Value, config: &Value) {
    if live == config || (config.is_null() && (shape.parts(live).is_some() || shape.is_default(live))) {
        return;
    }
    let present = if live.is_array() && config.is_array() { steps(shape, live) } else { None };
    match (live, config, present) {
        (Value::Object(fields), Value::Object(wanted), _) if !shape.is_atomic_map() => {
            for (name, value) in wanted {
                match fields.get_mut(name) {
                    Some(field) => merge(shape.field(name).0, field, value),
                    None => drop(fields.insert(name.clone(), value.clone())),
                }
            }
        }
        (Value::Array(items), _, Some(present)) => {
            *items = merge_items(items, &present, &shape.parts(config).unwrap_or_default());
        }
        (live, ..) => *live = config.clone(),
    }
}

/// The items of the configuration keep its order. Other items stay in front of the item that they preceded. `claimed` has
/// checked that no wanted item is repeated.
fn merge_items(items: &mut [Value], present: &[CompactString], wanted: &[Part]) -> Vec<Value> {
    let named: BTreeSet<&str> = wanted.iter().map(|part| part.step.as_str()).collect();
    let places: BTreeMap<&str, usize> =
        present.iter().enumerate().rev().map(|(at, step)| (step.as_str(), at)).collect();
    let mut others = (0..present.len()).filter(|at| !named.contains(present[*at].as_str())).peekable();
    let mut next_shared = wanted.iter().filter_map(|part| places.get(part.step.as_str())).peekable();
    let (mut merged, mut end) = (Vec::new(), 0);
    for part in wanted {
        // An item that moves backwards follows all other items.
        end = next_shared.peek().map(|at| **at).filter(|at| *at >= end).unwrap_or(usize::MAX);
        merged.extend(std::iter::from_fn(|| others.next_if(|at| *at < end)).map(|at| items[at].take()));
        let earlier = places.get(part.step.as_str()).and_then(|_| next_shared.next());
        let mut item = earlier.map(|at| items[*at].take()).unwrap_or_default();
        merge(part.shape, &mut item, part.value);
        merged.push(item);
    }
    merged.extend(others.map(|at| items[at].take()));
    merged
}

/// Removes what a manager `released`, unless it is still `owned`. A declared field counts as owned with any part of it.
/// A struct of a built-in kind is removed with its last field, unless the new configuration has `wanted` it. Kubernetes
/// leaves `null` in its place, so the parent stays. An object in a custom resource is removed if a default replaces it.
/// Returns the structs that were removed in this way.
pub(crate) fn prune(
    shape: Shape,
    value: &mut Value,
    released: &FieldSet,
    owned: &FieldSet,
    wanted: &FieldSet,
) -> FieldSet {
    let nothing = FieldSet::default();
    let mut emptied = FieldSet::default();
    let mut prune_part = |step: &str, (shape, is_declared): (Shape, bool), part: &mut Value| {
        let Some(released) = released.children.get(step) else { return true };
        let owned = owned.children.get(step).unwrap_or(&nothing);
        let covers = |set: &FieldSet| set.is_member || (is_declared && !set.is_empty());
        if covers(released) && !covers(owned) {
            return false;
        }
        let wanted = wanted.children.get(step).unwrap_or(&nothing);
        let had_fields = has_fields(part);
        let below = prune(shape, part, released, owned, wanted);
        let keeps_fields = has_fields(part) || below.children.values().any(|child| child.is_member);
        let is_removable = match shape {
            Shape::Field(_) => wanted.is_empty(),
            Shape::Custom(schema) => is_declared && schema.default.is_some() && !schema.is_nullable,
            Shape::Any | Shape::Type(_) => false,
        };
        let is_emptied = is_removable && had_fields && !keeps_fields;
        emptied.put(step.into(), if is_emptied { FieldSet::MEMBER } else { below });
        !is_emptied
    };
    let present = if value.is_array() { steps(shape, value) } else { None };
    match (value, present) {
        (Value::Object(fields), _) if !shape.is_atomic_map() => {
            fields.retain(|name, field| prune_part(&field_step(name), shape.field(name), field));
        }
        (Value::Array(items), Some(present)) => {
            let mut present = present.iter();
            items.retain_mut(|item| present.next().is_none_or(|step| prune_part(step, (shape.item(), false), item)));
        }
        _ => {}
    }
    emptied
}

fn has_fields(value: &Value) -> bool {
    value.as_object().is_some_and(|fields| !fields.is_empty())
}
