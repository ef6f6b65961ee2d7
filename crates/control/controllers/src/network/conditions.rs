//! Merges the conditions of a new Gateway API status with those of the stored one.

use objects::views::{Condition, StatusEntry};
use objects::{Timestamp, Value, ValueExt};
use std::collections::BTreeMap;

/// The types that the gateway controller writes. Every other type belongs to another controller.
const OWN_TYPES: [&str; 6] =
    ["Accepted", "Programmed", "ResolvedRefs", "PartiallyInvalid", "Conflicted", "InsecureFrontendValidationMode"];
/// The CRDs allow no more conditions in one list.
const CONDITIONS_MAX: usize = 8;

/// Gives each condition in `status` its transition time, and keeps the conditions that other controllers wrote.
pub(super) fn carry_over(status: &mut Value, old: &Value, now: Timestamp) {
    merge(status, StatusEntry::of(old), now);
    for field in ["listeners", "parents", "ancestors"] {
        let old_entries: BTreeMap<String, &Value> =
            old.items(field).iter().map(|entry| (identity(entry), entry)).collect();
        for entry in status.get_mut(field).and_then(Value::as_array_mut).into_iter().flatten() {
            let old_entry = old_entries.get(&identity(entry)).copied().unwrap_or(&Value::Null);
            merge(entry, StatusEntry::of(old_entry), now);
        }
    }
}

/// Identifies the entry of a listener or of a route's parent within its list.
fn identity(entry: &Value) -> String {
    ["name", "controllerName", "parentRef", "ancestorRef"].map(|field| entry.at(field).to_string()).join(" ")
}

fn merge(owner: &mut Value, old_owner: StatusEntry, now: Timestamp) {
    let Some(conditions) = owner.get_mut("conditions").and_then(Value::as_array_mut) else { return };
    let old = old_owner.conditions();
    for condition in conditions.iter_mut() {
        let is_same = |one: &Condition| {
            one.type_() == Condition::of(condition).type_() && one.status() == Condition::of(condition).status()
        };
        let since = old.iter().find(is_same).and_then(|one| one.member("lastTransitionTime").as_str());
        Condition::edit(condition)
            .last_transition_time()
            .set_default(Value::from(since.map_or_else(|| now.rfc3339(), String::from)));
    }
    for foreign in old.iter().filter(|one| !OWN_TYPES.contains(&one.type_())) {
        if conditions.len() < CONDITIONS_MAX
            && !conditions.iter().any(|one| Condition::of(one).type_() == foreign.type_())
        {
            conditions.push(foreign.to_value());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    const NOW: &str = "1970-01-01T00:00:00Z";

    fn stamped(ty: &str, status: &str, time: &str) -> Value {
        json!({"type": ty, "status": status, "lastTransitionTime": time})
    }

    fn merged(mut status: Value, old: &Value) -> Value {
        carry_over(&mut status, old, Timestamp::default());
        status
    }

    #[test]
    fn foreign_conditions_stay_and_own_ones_are_replaced() {
        let foreign = stamped("example.com/Protected", "True", "a");
        let old = json!({"conditions": [
            foreign, stamped("Accepted", "True", "b"), stamped("Programmed", "False", "c"),
            stamped("PartiallyInvalid", "True", "d"),
        ]});
        let new =
            json!({"conditions": [{"type": "Accepted", "status": "True"}, {"type": "Programmed", "status": "True"}]});
        let result = merged(new.clone(), &old);
        let expected = [stamped("Accepted", "True", "b"), stamped("Programmed", "True", NOW), foreign];
        assert_eq!(result, json!({"conditions": expected}));
        assert_eq!(merged(new, &result), result);
    }

    #[test]
    fn a_foreign_condition_follows_its_listener() {
        let foreign = stamped("example.com/Protected", "True", "a");
        let old = json!({"listeners": [{"name": "web", "conditions": [foreign]}]});
        let new = json!({"listeners": [{"name": "added", "conditions": []}, {"name": "web", "conditions": []}]});
        let expected = json!([{"name": "added", "conditions": []}, {"name": "web", "conditions": [foreign]}]);
        assert_eq!(merged(new, &old), json!({"listeners": expected}));
    }

    #[test]
    fn the_parent_entry_of_another_controller_is_unchanged() {
        let conditions = [stamped("Accepted", "False", "a"), stamped("example.com/Protected", "True", "b")];
        let old = json!({"parents": [{"controllerName": "example.com/other", "conditions": conditions}]});
        assert_eq!(merged(old.clone(), &old), old);
    }
}
