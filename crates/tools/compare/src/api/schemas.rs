//! Generates schemas of custom resources, and objects for them.

use crate::case::{Edit, merged, pointers};
use crate::random::Choose;
use objects::{Value, ValueExt, json};
use stdx::Rng;

const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";
const EMBEDDED: &str = "x-kubernetes-embedded-resource";
const INT_OR_STRING: &str = "x-kubernetes-int-or-string";
const LIST_TYPE: &str = "x-kubernetes-list-type";
const LIST_KEYS: &str = "x-kubernetes-list-map-keys";
const MAP_TYPE: &str = "x-kubernetes-map-type";
const RULES: &str = "x-kubernetes-validations";
/// Kubernetes checks a default as its own `oldSelf`. The ledger knows this rule by its default message.
const FAILS_WHEN_UNCHANGED: &str = "size(self + oldSelf) < 4";

/// Each format with a valid value, and one that is close to the boundary.
const FORMATS: [(&str, [&str; 2]); 21] = [
    ("uuid4", ["ABCDEF01-0000-4000-8000-000000000000", "ABCDEF00-0000-3000-8000-000000000000"]),
    ("bsonobjectid", ["0123456789abcdef01234567", "0123456789abcdef0123456"]),
    ("rgbcolor", ["rgb(0, 1,255)", "rgb(0,1,256)"]),
    ("ssn", ["000-12-3456", "000123456"]),
    ("isbn", ["0-00-000006-X", "978-0-00-000000-3"]),
    ("creditcard", ["5555 5555 5555 4444", "5555 5555 5555 4445"]),
    ("date", ["2020-02-29", "2021-02-29"]),
    ("date-time", ["2020-01-01T00:00:00Z", "2020-01-01t00:00:00.5+01:00"]),
    ("duration", ["1h30m", "2 days"]),
    ("byte", ["YQ==", "YQ"]),
    ("ipv4", ["192.0.2.1", "192.0.2.01"]),
    ("ipv6", ["2001:db8::1", "::ffff:192.0.2.1"]),
    ("cidr", ["192.0.2.0/24", "192.0.2.1/33"]),
    ("mac", ["00:00:5e:00:53:01", "0000.5e00.5301"]),
    ("uuid", ["ABCDEF00-0000-4000-8000-000000000000", "ABCDEF00000040008000000000000000"]),
    ("uri", ["https://a.example/b", "/b"]),
    ("email", ["a@b.example", "A <a@b>"]),
    ("hostname", ["a.example", "a_b.example"]),
    ("hexcolor", ["#a0b1c2", "abc"]),
    ("k8s-short-name", ["a-b", "a.b"]),
    ("k8s-long-name", ["a.b", "A.b"]),
];

/// An object with a few properties, which have up to `depth` further levels.
pub(super) fn object(depth: u32, rng: &mut Rng) -> Value {
    let mut schema =
        json!({"type": "object", "properties": {"a": any(depth, rng), "b": any(depth, rng), "c-d": any(0, rng)}});
    let choices = json!([
        {}, {}, {}, {"required": ["a"]}, {PRESERVE: true}, {MAP_TYPE: "atomic"}, {"minProperties": 1}, {"maxProperties": 3},
        {"anyOf": [{"required": ["a"]}, {"required": ["b"]}]},
    ]);
    schema = merged(schema, &rng.item(choices));
    with_rule(schema, rng)
}

fn any(depth: u32, rng: &mut Rng) -> Value {
    let mut schema = match rng.below(if depth == 0 { 4 } else { 10 }) {
        0..3 => with_rule(scalar(rng), rng),
        3 => rng.item(json!([
            {INT_OR_STRING: true}, {PRESERVE: true}, {"type": "object"}, {"type": "object", PRESERVE: true},
            {INT_OR_STRING: true, "anyOf": [{"type": "integer"}, {"type": "string"}]}, {"type": "object", "additionalProperties": true},
            {"type": "object", EMBEDDED: true, PRESERVE: true}, {"type": "object", EMBEDDED: true, "properties": {"a": {"type": "string"}}},
        ])),
        4 | 5 => object(depth - 1, rng),
        6 => {
            let map = json!({"type": "object", "maxProperties": 4, "additionalProperties": any(depth - 1, rng)});
            with_rule(merged(map, &rng.optional_fields(&json!({MAP_TYPE: ["atomic", "granular"]}))), rng)
        }
        _ => with_rule(list(depth - 1, rng), rng),
    };
    if rng.chance(1, 6) {
        schema["nullable"] = true.into();
    }
    if depth == 0 && rng.chance(1, 4) || rng.chance(1, 12) {
        schema["default"] = instance(&schema, rng);
    }
    schema
}

fn scalar(rng: &mut Rng) -> Value {
    let (base, limits) = match rng.below(6) {
        0 | 1 => (
            json!({"type": "string", "maxLength": 40}),
            json!([{}, {"minLength": 1}, {"maxLength": 2}, {"pattern": "^[a-z]"}, {"enum": ["a", "bé"]}, {"not": {"enum": [""]}}]),
        ),
        2 => (json!({"type": "string", "maxLength": 40}), json!([{"format": rng.one(&FORMATS).0}])),
        3 | 4 => (
            json!({"type": rng.one(&["integer", "integer", "number"])}),
            json!([
                {}, {"minimum": 0}, {"minimum": 0, "exclusiveMinimum": true}, {"maximum": 4}, {"multipleOf": 2}, {"enum": [2, 4]},
                {"oneOf": [{"maximum": 2}, {"minimum": 4}, {"enum": [0]}]}, {"allOf": [{"minimum": 1}, {"maximum": 9}]},
            ]),
        ),
        _ => (json!({"type": "boolean"}), json!([{}])),
    };
    merged(base, &rng.item(limits))
}

fn list(depth: u32, rng: &mut Rng) -> Value {
    let shape = match rng.below(5) {
        0 => json!({LIST_TYPE: "set", "items": scalar(rng)}),
        1 | 2 => {
            let properties = json!({"k": {"type": "string", "maxLength": 8}, "p": {"type": "integer", "default": 2}, "a": any(depth, rng)});
            let items = json!({"type": "object", "required": ["k"], "properties": properties});
            json!({LIST_TYPE: "map", LIST_KEYS: rng.item(json!([["k"], ["p", "k"]])), "items": items})
        }
        3 => json!({LIST_TYPE: "atomic", "minItems": 1, "items": any(depth, rng)}),
        _ => json!({"items": any(depth, rng)}),
    };
    merged(shape, &json!({"type": "array", "maxItems": 4}))
}

fn with_rule(mut schema: Value, rng: &mut Rng) -> Value {
    if !rng.chance(1, 5) {
        return schema;
    }
    let rules: &[&str] = match (schema.text("type"), schema.text("format")) {
        (_, "date" | "date-time") => &["self.getFullYear() == 2020", "self >= oldSelf"],
        (_, "duration") => &["self < duration('24h')"],
        ("string", _) => &["self.size() != 0", "size(self) >= size(oldSelf)"],
        ("integer", _) => &["self % 2 == 0", "8 / self > 0", "self >= oldSelf", "self * 4 > 0"],
        ("number", _) => &["self > 1", "self / 4.0 >= 0.5"],
        ("array", _) => &[
            "self.all(x, self.exists_one(y, x == y))",
            "oldSelf.all(x, x in self)",
            FAILS_WHEN_UNCHANGED,
            "self[0] == self[0]",
        ],
        ("object", _) if schema["properties"].is_null() => {
            &["self.all(k, k != 'unknown')", "oldSelf.all(k, k in self)"]
        }
        ("object", _) => &[
            "has(self.a) || has(self.c__dash__d)",
            "self.?a.hasValue() || has(self.b)",
            "has(self.a) == has(oldSelf.a)",
            "self.?b == oldSelf.?b",
        ],
        _ => &["self || !oldSelf"],
    };
    let rule = match rng.below(6) {
        0 => json!({"rule": "self == oldSelf"}),
        1 => json!({"rule": "oldSelf.orValue(self) == self", "optionalOldSelf": true}),
        _ => json!({"rule": rng.one(rules)}),
    };
    if compares_untyped_values(&rule, &schema) {
        // The ledger knows this rule by its message.
        schema[RULES] = json!([merged(rule, &json!({"message": "compares untyped fields"}))]);
        return schema;
    }
    if rule["rule"] == FAILS_WHEN_UNCHANGED {
        schema[RULES] = json!([rule]);
        return schema;
    }
    let extras = json!({"message": ["a"], "messageExpression": ["'a' + 'b'"], "reason": ["FieldValueForbidden"]});
    schema[RULES] = json!([merged(rule, &rng.optional_fields(&extras))]);
    schema
}

/// Kubernetes compares fields without a schema loosely, and converts an optional `oldSelf` without its schema.
fn compares_untyped_values(rule: &Value, schema: &Value) -> bool {
    let is_untyped = |at: &String| match at.rsplit('/').next() {
        Some(PRESERVE | EMBEDDED) => true,
        Some("additionalProperties") => schema.pointer(at) == Some(&json!(true)),
        Some(LIST_TYPE) if schema.pointer(&at.replace(LIST_TYPE, "items/type")) == Some(&json!("number")) => true,
        Some(LIST_TYPE | "format") => rule["optionalOldSelf"] == true,
        _ => false,
    };
    let compares = ["== self", "== oldSelf", "== y", "x in self"].iter().any(|part| rule.text("rule").contains(part));
    compares && pointers(schema).iter().any(is_untyped)
}

/// A value that is valid for most schemas of this module.
pub(super) fn instance(schema: &Value, rng: &mut Rng) -> Value {
    if let Some((_, [valid, _])) = FORMATS.iter().find(|(name, _)| schema["format"] == *name) {
        return (*valid).into();
    }
    match schema.text("type") {
        "string" => rng.one(&["a", "bé"]).into(),
        "integer" | "number" => rng.one(&[2, 4]).into(),
        "boolean" => rng.chance(1, 2).into(),
        "array" => {
            let mut items = vec![instance(&schema["items"], rng), instance(&schema["items"], rng)];
            items.dedup_by(|a, b| a.get("k").unwrap_or(a) == b.get("k").unwrap_or(b));
            items.into()
        }
        "object" => {
            let mut object = json!({});
            for (name, property) in schema["properties"].as_object().into_iter().flatten() {
                if schema.items("required").contains(&json!(name)) || rng.chance(4, 5) {
                    object[name] = instance(property, rng);
                }
            }
            if schema[PRESERVE] == true || !schema["additionalProperties"].is_null() {
                let key = rng.one(&["x", "y"]);
                object[key] = instance(&schema["additionalProperties"], rng);
            }
            if schema[EMBEDDED] == true {
                object = merged(
                    object,
                    &json!({"apiVersion": "v1", "kind": "A", "metadata": {"name": "a", "labels": {"a": "b"}}}),
                );
            }
            object
        }
        // Kubernetes empties objects below `additionalProperties: true`.
        _ if schema == true || schema[INT_OR_STRING] == true => rng.item(json!([1, "a"])),
        _ => rng.item(json!([1, "a", [1, {"a": 1}], {"a": {"b": 1}}, {"b": 2}])),
    }
}

/// One change below `spec` that may make an object invalid.
pub(super) fn odd_edit(object: &Value, rng: &mut Rng) -> Edit {
    let at = rng.one(&Vec::from_iter(pointers(object).into_iter().filter(|at| at.starts_with("/spec"))));
    let value = object.pointer(&at).unwrap_or(&Value::Null);
    let near = FORMATS.iter().find(|(_, [valid, _])| value == valid).map_or("A b/c", |(_, [_, near])| near);
    let choices = match (value, rng.below(6)) {
        (_, 0) => return Edit::Remove(at),
        (_, 1) => json!([null]),
        (_, 2) => json!([1, "a", true, [], {}]),
        (Value::String(_), _) => json!(["", "éé", near, near, "a".repeat(41)]),
        (Value::Number(_), _) => json!([0, -1, 3, 2.0, 1.5, 5, i64::MAX, 1e30]),
        (Value::Array(items), _) => {
            json!([[], [null], [value[0], value[0]], Vec::from_iter(items.iter().rev()), vec![&value[0]; 5]])
        }
        (Value::Object(_), 3 | 4) => {
            return Edit::Set(format!("{at}/unknown"), rng.item(json!([1, null, [null]])));
        }
        _ => json!([{}]),
    };
    Edit::Set(at, rng.item(choices))
}

/// One change that may make a schema invalid, as a pointer to a node and a merge patch for it.
pub(super) fn odd_keyword(schema: &Value, rng: &mut Rng) -> (String, Value) {
    let mut nodes = Vec::from_iter(pointers(schema).iter().filter_map(|at| at.strip_suffix("/type")).map(String::from));
    nodes.retain(|at| !at.contains("Of/"));
    let structure = json!([
        {"type": null}, {"type": "null"}, {"type": "string"}, {"type": "array"}, {"items": [{"type": "string"}]}, {"nullable": true},
        {"additionalProperties": false}, {"additionalProperties": true}, {"additionalProperties": {"type": "string"}},
        {"properties": {"metadata": {"type": "object", "properties": {"labels": {"type": "object"}}}}},
        {"properties": {"kind": {"type": "integer"}}}, {"required": ["none"]}, {"required": null}, {"uniqueItems": true},
    ]);
    let values = json!([
        {"default": "a"}, {"default": {}}, {"default": {"unknown": 1}}, {"pattern": "("}, {"pattern": "(?=a)"}, {"format": "int32"},
        {"anyOf": [{"type": "string"}]}, {"allOf": [{"default": 1}]}, {"oneOf": [{"properties": {"none": {}}}]}, {"not": {"nullable": true}},
        {"anyOf": [{"description": "a"}]}, {"enum": []}, {"maxLength": -1}, {"$ref": "#/a"}, {"unknown": 1}, {"minimum": "a"},
    ]);
    let extensions = json!([
        {PRESERVE: false}, {PRESERVE: true}, {EMBEDDED: true}, {INT_OR_STRING: true}, {LIST_TYPE: "set"}, {LIST_TYPE: "map"},
        {LIST_TYPE: "other"}, {LIST_KEYS: ["a"]}, {LIST_KEYS: ["k", "k"]}, {MAP_TYPE: "atomic"}, {MAP_TYPE: "other"},
    ]);
    let rule = rng.item(json!([
        {"rule": ""}, {"rule": "self"}, {"rule": "self.none == 1"}, {"rule": "self == 1"}, {"rule": "self == oldSelf"}, {"rule": "other"},
        {"optionalOldSelf": true}, {"message": "a\nb"}, {"messageExpression": "1"}, {"reason": "Other"}, {"fieldPath": ".a"},
        {"fieldPath": "['c-d']"}, {"fieldPath": "a"},
    ]));
    let choices = rng.one(&[structure, values, extensions, json!([{RULES: [merged(json!({"rule": "true"}), &rule)]}])]);
    (rng.one(&nodes), rng.item(choices))
}
