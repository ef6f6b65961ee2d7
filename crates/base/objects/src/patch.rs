//! The patch types of the API: JSON Patch, JSON merge patch, strategic merge patch.
//!
//! Strategic merge: kubernetes/community `sig-api-machinery/strategic-merge-patch.md`. Which lists
//! merge, and by which key, is a fact of the API, kept in `fields`.

use crate::fields::{self, Field, Type};
use crate::json;
use json_patch::PatchOperation;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the patch is not valid JSON Patch: {0}")]
    NotJsonPatch(String),
    #[error("{0}")]
    Refused(String),
    /// A `test` operation did not hold.
    #[error("{0}")]
    TestFailed(String),
    #[error("the patch must be a JSON object")]
    NotObject,
}

/// Operations of one JSON patch, as in Kubernetes.
const OPERATIONS_MAX: usize = 10_000;
/// Comparisons of items that a strategic merge may take: some tenths of a second, and enough for 3,000 variables in order.
const COMPARISONS_MAX: usize = 10_000_000;
/// Values that a JSON patch may move further down, each of which is walked.
const DOWNWARDS_MAX: usize = 100;

/// Takes the comparisons of so many items with as many others from what is `left`, or refuses them.
fn compare(field: &str, n: usize, with: usize, left: &mut usize) -> Result<(), Error> {
    let rest = left.checked_sub(n.saturating_mul(with));
    *left = rest.ok_or_else(|| {
        Error::Refused(format!("the patch requires too many list item comparisons (limit reached at {field})"))
    })?;
    Ok(())
}

/// What all copies of a patch may add, as JSON: each may double what the one before it has made.
const COPIED_BYTES_MAX: usize = 3 << 20;

/// Applies RFC 6902 operations; a failed `test` or a missing path refuses the whole patch, and `object` is of no use then.
pub fn json_patch(object: &mut Value, patch: &Value) -> Result<(), Error> {
    let is_known =
        |step: &Value| ["add", "remove", "replace", "move", "copy", "test"].iter().any(|op| step["op"] == *op);
    if let Some(i) = patch.as_array().into_iter().flatten().position(|step| step.is_object() && !is_known(step)) {
        return Err(Error::Refused(format!("operation {i}: op must be add, remove, replace, move, copy or test")));
    }
    let patch: json_patch::Patch =
        serde_json::from_value(patch.clone()).map_err(|error| Error::NotJsonPatch(error.to_string()))?;
    if patch.0.len() > OPERATIONS_MAX {
        return Err(Error::Refused(format!("the patch has more than {OPERATIONS_MAX} operations")));
    }
    let (mut n_copied, mut n_down) = (0, 0);
    for (i, operation) in patch.0.iter().enumerate() {
        let depth = match operation {
            PatchOperation::Add(add) => json::depth(&add.value),
            PatchOperation::Replace(replace) => json::depth(&replace.value),
            // Only what is moved down may come to lie too deep.
            PatchOperation::Move(moved) if moved.path.tokens().count() > moved.from.tokens().count() => {
                n_down += 1;
                if n_down > DOWNWARDS_MAX {
                    return Err(Error::Refused(format!(
                        "the patch moves more than {DOWNWARDS_MAX} values to a deeper level"
                    )));
                }
                object.pointer(moved.from.as_str()).map_or(0, json::depth)
            }
            PatchOperation::Copy(copy) => {
                let copied = object.pointer(copy.from.as_str()).unwrap_or(&Value::Null);
                let text = copied.to_string();
                // A small object takes far more memory than its text.
                n_copied +=
                    text.len().max(json::count_objects(text.as_bytes()) * (COPIED_BYTES_MAX / json::OBJECTS_MAX));
                json::depth(copied)
            }
            PatchOperation::Move(_) | PatchOperation::Remove(_) | PatchOperation::Test(_) => 0,
        };
        if n_copied > COPIED_BYTES_MAX {
            return Err(Error::Refused(format!("the patch copies more than {COPIED_BYTES_MAX} bytes")));
        }
        if operation.path().tokens().count() + depth > json::DEPTH_MAX {
            return Err(Error::Refused(format!("the patch is nested deeper than {} levels", json::DEPTH_MAX)));
        }
        // Kubernetes replaces a member that is absent, because it does not store zero values.
        if let PatchOperation::Replace(replace) = operation
            && let Some((parent, member)) = replace.path.split_back()
            && let Some(Value::Object(members)) = object.pointer_mut(parent.as_str())
        {
            members.entry(member.decoded()).or_insert(Value::Null);
        }
        // One that fails is not undone: that cannot always be.
        json_patch::patch_unsafe(object, std::slice::from_ref(operation)).map_err(|mut error| {
            error.operation = i;
            let why = format!("the server rejected our request due to an error in our request: {error}");
            if matches!(operation, PatchOperation::Test(_)) { Error::TestFailed(why) } else { Error::Refused(why) }
        })?;
    }
    Ok(())
}

/// Applies RFC 7386.
pub fn merge_patch(object: &mut Value, patch: &Value) -> Result<(), Error> {
    if !patch.is_object() {
        return Err(Error::NotObject);
    }
    json_patch::merge(object, patch);
    Ok(())
}

fn merge_key(facts: Option<&Field>, items: &[Value]) -> Option<&'static str> {
    facts?.merge_key().filter(|key| items.iter().all(|item| item.get(key).is_some() || item.get("$patch").is_some()))
}

/// Applies a strategic merge patch to an object of the named schema.
pub fn strategic_merge(object: &mut Value, patch: &Value, schema: &str) -> Result<(), Error> {
    let patch = patch.as_object().ok_or(Error::NotObject)?;
    if !object.is_object() {
        *object = Value::Object(Map::new());
    }
    merge_map(object.as_object_mut().expect("made an object above"), patch, fields::by_schema(schema), &mut {
        COMPARISONS_MAX
    })
}

fn merge_map(
    object: &mut Map<String, Value>,
    patch: &Map<String, Value>,
    ty: Option<&Type>,
    left: &mut usize,
) -> Result<(), Error> {
    let facts = |field: &str| ty.and_then(|ty| ty.field(field));
    match patch.get("$patch").and_then(Value::as_str) {
        None | Some("merge") => {}
        Some("delete") => {
            object.clear();
            return Ok(());
        }
        Some("replace") => {
            *object = patch.iter().filter(|(k, _)| *k != "$patch").map(|(k, v)| (k.clone(), v.clone())).collect();
            return Ok(());
        }
        Some(other) => return Err(Error::Refused(format!("unknown $patch directive {other:?}"))),
    }
    if let Some(retain) = patch.get("$retainKeys").and_then(Value::as_array) {
        compare("$retainKeys", object.len(), retain.len(), left)?;
        object.retain(|key, _| retain.iter().any(|kept| kept == key));
    }
    for (field, change) in patch {
        if field == "$patch" || field == "$retainKeys" || field.starts_with("$setElementOrder/") {
            continue;
        }
        if let Some(list) = field.strip_prefix("$deleteFromPrimitiveList/") {
            let gone = change.as_array().map_or(&[][..], Vec::as_slice);
            if let Some(items) = object.get_mut(list).and_then(Value::as_array_mut) {
                compare(list, items.len(), gone.len(), left)?;
                items.retain(|item| !gone.contains(item));
            }
            continue;
        }
        let inner_type = facts(field).and_then(Field::inner);
        match change {
            Value::Null => {
                object.remove(field);
            }
            Value::Object(change) => match object.get_mut(field) {
                Some(Value::Object(inner)) if !facts(field).is_some_and(Field::is_replaced) => {
                    merge_map(inner, change, inner_type, left)?
                }
                _ => {
                    let mut inner = Map::new();
                    merge_map(&mut inner, change, inner_type, left)?;
                    object.insert(field.clone(), Value::Object(inner));
                }
            },
            Value::Array(change) => {
                let existing = object.entry(field.as_str()).or_insert_with(|| Value::Array(Vec::new()));
                if !existing.is_array() {
                    *existing = Value::Array(Vec::new());
                }
                let items = existing.as_array_mut().expect("made an array above");
                let order = patch.get(&format!("$setElementOrder/{field}")).and_then(Value::as_array);
                merge_list((field, facts(field)), items, change, order, left)?;
            }
            scalar => {
                object.insert(field.clone(), scalar.clone());
            }
        }
    }
    // An order without a list of changes still reorders.
    for (field, order) in patch {
        let Some(list) = field.strip_prefix("$setElementOrder/").filter(|list| !patch.contains_key(*list)) else {
            continue;
        };
        if let (Some(items), Some(order)) = (object.get_mut(list).and_then(Value::as_array_mut), order.as_array()) {
            let stored = identities(merge_key(facts(list), items), items);
            reorder((list, facts(list)), items, order, &stored, left)?;
        }
    }
    Ok(())
}

fn merge_list(
    (field, facts): (&str, Option<&Field>),
    items: &mut Vec<Value>,
    change: &[Value],
    order: Option<&Vec<Value>>,
    left: &mut usize,
) -> Result<(), Error> {
    let is_replaced = change.iter().any(|item| item.get("$patch").and_then(Value::as_str) == Some("replace"));
    let is_set = facts.is_some_and(|facts| facts.merges() && facts.merge_key().is_none());
    let ty = facts.and_then(Field::inner);
    let merges = is_set || (!is_replaced && merge_key(facts, change).is_some());
    if merges {
        compare(field, items.len() + change.len(), change.len(), left)?;
    }
    if let Some(key) = merge_key(facts, change).filter(|_| merges) {
        let deleted = || change.iter().filter(|item| item.get("$patch").is_some_and(|directive| directive == "delete"));
        items.retain(|item| item.get(key).is_none() || !deleted().any(|gone| gone.get(key) == item.get(key)));
    }
    let stored = identities(merge_key(facts, change), items);
    if is_set {
        for item in change {
            if !items.contains(item) {
                items.push(item.clone());
            }
        }
    } else if is_replaced {
        *items = change.iter().filter(|item| item.get("$patch").is_none()).cloned().collect();
    } else if let Some(key) = merge_key(facts, change).filter(|_| change.iter().all(Value::is_object)) {
        for item in change {
            let same =
                items.iter().position(|existing| existing.get(key).is_some() && existing.get(key) == item.get(key));
            let change = item.as_object().expect("checked above");
            match (same, item.get("$patch").and_then(Value::as_str)) {
                (_, Some("delete")) => {}
                (Some(i), _) => merge_map(items[i].as_object_mut().expect("it has a key field"), change, ty, left)?,
                (None, _) => {
                    let mut fresh = Map::new();
                    merge_map(&mut fresh, change, ty, left)?;
                    items.push(Value::Object(fresh));
                }
            }
        }
    } else {
        *items = change.to_vec();
    }
    match order.map(Vec::as_slice).or(merges.then_some(change)) {
        Some(order) => reorder((field, facts), items, order, &stored, left),
        None => Ok(()),
    }
}

/// What identifies an item: its merge key, or else its value.
fn identity(key: Option<&str>, item: &Value) -> String {
    key.and_then(|key| item.get(key)).unwrap_or(item).to_string()
}

/// The position of the first item with each identity.
fn identities(key: Option<&str>, items: &[Value]) -> BTreeMap<String, usize> {
    items.iter().enumerate().rev().map(|(position, item)| (identity(key, item), position)).collect()
}

/// Puts the items that `order` names in that order. Another item goes before a named one only if it did so in the stored
/// list, so new items come first.
fn reorder(
    (field, facts): (&str, Option<&Field>),
    items: &mut Vec<Value>,
    order: &[Value],
    stored: &BTreeMap<String, usize>,
    left: &mut usize,
) -> Result<(), Error> {
    compare(field, items.len(), order.len(), left)?;
    let key = merge_key(facts, items);
    let order = identities(key, order);
    let (mut named, others): (Vec<_>, Vec<_>) =
        items.drain(..).map(|item| (identity(key, &item), item)).partition(|(id, _)| order.contains_key(id));
    named.sort_by_key(|(id, _)| order[id]);
    let mut others = others.into_iter().peekable();
    for (id, item) in named {
        let was_before = |other: &String| stored.get(other).zip(stored.get(&id)).is_some_and(|(a, b)| a < b);
        items.extend(std::iter::from_fn(|| others.next_if(|(other, _)| was_before(other))).map(|(_, other)| other));
        items.push(item);
    }
    items.extend(others.map(|(_, other)| other));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const POD_SPEC: &str = "io.k8s.api.core.v1.PodSpec";

    fn strategic(object: Value, patch: Value) -> Value {
        let mut object = object;
        let schema = if object.get("env").is_some() { "io.k8s.api.core.v1.Container" } else { POD_SPEC };
        strategic_merge(&mut object, &patch, schema).unwrap();
        object
    }

    #[test]
    fn containers_merge_by_name() {
        let pod = json!({"containers": [{"name": "a", "image": "x"}, {"name": "b", "image": "y"}]});
        assert_eq!(
            strategic(pod, json!({"containers": [{"name": "b", "image": "z"}, {"name": "c"}]})),
            json!({"containers": [{"name": "a", "image": "x"}, {"name": "b", "image": "z"}, {"name": "c"}]})
        );
    }

    #[test]
    fn a_list_item_is_deleted_by_directive() {
        let pod = json!({"containers": [{"name": "a"}, {"name": "b"}]});
        let patch = json!({"containers": [{"name": "a", "$patch": "delete"}]});
        assert_eq!(strategic(pod, patch), json!({"containers": [{"name": "b"}]}));
    }

    #[test]
    fn null_removes_and_replace_replaces() {
        let object = json!({"metadata": {"labels": {"a": "1", "b": "2"}}, "spec": {"x": 1}});
        let patch = json!({"metadata": {"labels": {"a": null}}, "spec": {"$patch": "replace", "y": 2}});
        assert_eq!(strategic(object, patch), json!({"metadata": {"labels": {"b": "2"}}, "spec": {"y": 2}}));
    }

    #[test]
    fn order_and_primitive_lists() {
        let pod = json!({"env": [{"name": "a"}, {"name": "b"}], "finalizers": ["x", "y"], "command": ["p", "q"]});
        let patch = json!({
            "$setElementOrder/env": [{"name": "b"}, {"name": "a"}],
            "$deleteFromPrimitiveList/finalizers": ["x"], "command": ["r"],
        });
        assert_eq!(
            strategic(pod, patch),
            json!({"env": [{"name": "b"}, {"name": "a"}], "finalizers": ["y"], "command": ["r"]})
        );
    }

    #[test]
    fn retain_keys_drops_the_others() {
        let object = json!({"strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1}}});
        let patch = json!({"strategy": {"$retainKeys": ["type"], "type": "Recreate"}});
        assert_eq!(strategic(object, patch), json!({"strategy": {"type": "Recreate"}}));
    }

    #[test]
    fn unknown_directives_and_non_objects_are_refused() {
        assert!(strategic_merge(&mut json!({}), &json!({"a": {"$patch": "explode"}}), POD_SPEC).is_err());
        assert!(strategic_merge(&mut json!({}), &json!([]), POD_SPEC).is_err());
        assert!(json_patch(&mut json!({}), &json!([{"op": "remove", "path": "/a"}])).is_err());
        assert!(json_patch(&mut json!({}), &json!({"op": "add"})).is_err());
    }

    #[test]
    fn a_json_patch_grows_nothing_without_bound_and_fails_without_a_trace() {
        let patched =
            |object: &Value, patch: Value| json_patch(&mut object.clone(), &patch).map_err(|error| error.to_string());
        let object = json!({"data": {"a": "x".repeat(100)}, "annotations": {}});
        let double = |i: usize| json!({"op": "copy", "from": "/data", "path": format!("/data/{i}")});
        let told = patched(&object, (0..40).map(double).collect()).unwrap_err();
        assert_eq!(told, "the patch copies more than 3145728 bytes");
        let nest = |i: usize| json!({"op": "add", "path": format!("/data{}", "/a".repeat(i + 1)), "value": {}});
        let told = patched(&object, (0..200).map(nest).collect()).unwrap_err();
        assert_eq!(told, "the patch is nested deeper than 100 levels");
        // The target of a move has no parent, and what was added before cannot be taken back from where it was.
        let told = patched(
            &object,
            json!([
                {"op": "add", "path": "/annotations/a", "value": "1"},
                {"op": "move", "from": "/annotations/a", "path": "/labels/a"},
            ]),
        );
        assert!(told.unwrap_err().contains("operation '/1' failed"));
    }

    #[test]
    fn the_selector_of_a_budget_is_replaced() {
        let mut budget = json!({"spec": {"minAvailable": 1, "selector": {"matchLabels": {"old": "a"}}}});
        let patch = json!({"spec": {"selector": {"matchLabels": {"new": "a"}}}});
        strategic_merge(&mut budget, &patch, "io.k8s.api.policy.v1.PodDisruptionBudget").unwrap();
        assert_eq!(budget, json!({"spec": {"minAvailable": 1, "selector": {"matchLabels": {"new": "a"}}}}));
    }
}
