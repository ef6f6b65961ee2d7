//! Merges a later file or an extending service over an earlier one. Pure. Both are in the long syntax.
//!
//! Rules: github.com/compose-spec/compose-spec, 13-merge.md.

use objects::{Value, ValueExt};
use std::collections::BTreeMap;

/// A key in an `environment` that was written as a list, or that has been merged. Compose ignores a `!reset` of one of its
/// variables, and gives only its names the values of an included project's variables. No variable's name has a `=`.
pub(super) const AS_LIST: &str = "=list";
const SETS: [&str; 10] =
    ["cap_add", "cap_drop", "dns", "dns_opt", "dns_search", "expose", "extra_hosts", "links", "profiles", "tmpfs"];

pub(super) fn merge(earlier: &mut Value, later: Value, path: &[&str]) {
    let is_replaced = matches!(
        path,
        ["services", _, "command" | "entrypoint"]
            | ["services", _, "healthcheck", "test"]
            | ["services", _, "environment" | "labels" | "annotations", _]
    );
    match (earlier, later) {
        (earlier, later) if is_replaced => *earlier = later,
        (_, Value::Null) => {}
        (Value::Object(earlier), Value::Object(later)) => {
            if matches!(path, ["services", _, "environment"]) {
                earlier.insert(AS_LIST.into(), true.into());
            }
            for (key, value) in later {
                merge(earlier.entry(key.clone()).or_insert(Value::Null), value, &[path, &[&key]].concat());
            }
        }
        (Value::Array(earlier), Value::Array(later)) => earlier.extend(later),
        (earlier, later) => *earlier = later,
    }
}

/// Of the entries of a list that mean the same thing, the last takes the place of the first.
pub(super) fn remove_duplicates(service: &mut Value) {
    for (key, list) in service.as_object_mut().into_iter().flatten() {
        let identity: fn(&Value) -> String = match key.as_str() {
            "volumes" | "secrets" | "configs" => |entry| entry.text("target").into(),
            "env_file" => |entry| entry.text("path").into(),
            key if SETS.contains(&key) => Value::to_string,
            _ => continue,
        };
        let Value::Array(entries) = list else { continue };
        let mut places = BTreeMap::new();
        for entry in std::mem::take(entries) {
            let place = *places.entry(identity(&entry)).or_insert(entries.len());
            match entries.get_mut(place) {
                Some(first) => *first = entry,
                None => entries.push(entry),
            }
        }
    }
}
