//! The checks of CEL rules when a definition is stored, and the equality of lists.

use crate::Schema;
use objects::{FieldErrors, Value, json};

fn schema(rule: Value) -> (Schema, String) {
    let set = json!({"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}});
    let list = json!({
        "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["key"],
        "items": {"type": "object", "required": ["key"], "properties": {"key": {"type": "string"}, "value": {"type": "integer"}}},
    });
    let properties = json!({"size": {"type": "integer"}, "a-b": {"type": "string"}, "set": set, "list": list});
    let document = json!({"type": "object", "properties": properties, "x-kubernetes-validations": [rule]});
    let mut errors = FieldErrors::default();
    let schema = Schema::of_resource(&document, "spec.versions[0].schema.openAPIV3Schema", &mut errors);
    (schema, errors.0.iter().map(ToString::to_string).collect())
}

#[test]
fn a_rule_with_a_wrong_type_is_rejected() {
    for (rule, expected) in [
        (json!({"rule": "self.sise > 0"}), "undefined field 'sise'"),
        (json!({"rule": "self.?sise.hasValue()"}), "undefined field 'sise'"),
        (json!({"rule": "self.size"}), "must evaluate to a bool"),
        (json!({"rule": "self.size == 'a'"}), "applied to '(int, string)'"),
        (json!({"rule": "self.set.all(item, item > 1)"}), "applied to '(string, int)'"),
        (json!({"rule": "true", "messageExpression": "self.size"}), "must evaluate to a string"),
        (json!({"rule": "true", "fieldPath": ".size.nothing"}), "must be a valid path"),
        (json!({"rule": "true", "optionalOldSelf": true}), "oldSelf is not used"),
    ] {
        assert!(schema(rule.clone()).1.contains(expected), "{rule}: {}", schema(rule.clone()).1);
    }
    let rule =
        "self.metadata.name == self.a__dash__b && self.?size.orValue(1) < 2.5 && self.set.exists_one(s, s in ['a'])";
    assert_eq!(schema(json!({"rule": rule, "fieldPath": "['a-b']"})).1, "");
}

#[test]
fn the_order_of_a_set_does_not_count() {
    let (schema, _) = schema(json!({"rule": "self == oldSelf && self.set == ['a', 'b']"}));
    let is_valid = |set: Value| {
        let mut errors = FieldErrors::default();
        schema.validate(&json!({"set": set}), Some(&json!({"set": ["a", "b"]})), &mut errors);
        errors.is_empty()
    };
    assert!(is_valid(json!(["b", "a"])) && !is_valid(json!(["b"])));
}

#[test]
fn the_sum_of_sets_is_a_union_and_that_of_map_lists_a_merge() {
    let rule = "self.set + oldSelf.set == ['c', 'b', 'a'] && size(['b'] + self.set) == 3 \
        && (oldSelf.list + self.list).map(item, item.value) == [3, 2, 4]";
    let (schema, problems) = schema(json!({"rule": rule}));
    assert_eq!(problems, "");
    let old = json!({"set": ["a", "b"], "list": [{"key": "a", "value": 1}, {"key": "b", "value": 2}]});
    let new = json!({"set": ["b", "c"], "list": [{"key": "c", "value": 4}, {"key": "a", "value": 3}]});
    let mut errors = FieldErrors::default();
    schema.validate(&new, Some(&old), &mut errors);
    assert_eq!(errors.0, []);
}
