//! Schemas: fixtures for validation, and seeded properties of pruning and defaulting.

use crate::Schema;
use objects::{FieldErrors, Value, json};
use stdx::Rng;

fn compile(spec: &Value) -> (Schema, String) {
    let mut errors = FieldErrors::default();
    let schema = Schema::of_resource(&json!({"type": "object", "properties": {"spec": spec}}), "spec", &mut errors);
    (schema, errors.0.iter().map(ToString::to_string).collect())
}

fn findings(spec: &Value, new: Value, old: Option<Value>) -> String {
    let ((schema, problems), mut errors) = (compile(spec), FieldErrors::default());
    assert_eq!(problems, "");
    schema.validate(&json!({"spec": new}), old.map(|old| json!({"spec": old})).as_ref(), &mut errors);
    errors.0.iter().map(ToString::to_string).collect()
}

#[test]
fn each_keyword_accepts_one_value_and_rejects_another() {
    let named =
        json!({"type": "object", "required": ["n"], "properties": {"n": {"type": "string"}, "v": {"type": "integer"}}});
    for (spec, good, bad, expected) in [
        (
            json!({"type": "integer", "maximum": 3, "exclusiveMaximum": true}),
            json!(2),
            json!(3),
            "should be less than 3",
        ),
        (json!({"type": "integer"}), json!(2.0), json!(2.5), "must be of type integer"),
        (json!({"type": "number", "multipleOf": 0.1}), json!(0.3), json!(0.35), "multiple of 0.1"),
        (json!({"type": "string", "maxLength": 1}), json!("\u{e9}"), json!("ab"), "Too long"),
        (json!({"type": "string", "pattern": "^a"}), json!("ab"), json!("ba"), "should match '^a'"),
        (json!({"type": "string", "format": "ipv4"}), json!("10.0.0.1"), json!("10.0.0"), "must be of type ipv4"),
        (json!({"x-kubernetes-int-or-string": true}), json!("1%"), json!(true), "integer,string"),
        (
            json!({"type": "string", "oneOf": [{"minLength": 2}, {"enum": ["a", "ab"]}]}),
            json!("a"),
            json!("ab"),
            "oneOf",
        ),
        (named.clone(), json!({"n": ""}), json!({}), "spec.n: Required"),
        (
            json!({"type": "array", "items": named, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["n"]}),
            json!([{"n": "a"}, {"n": "b"}]),
            json!([{"n": "a"}, {"n": "a", "v": 1}]),
            "spec[1]: Duplicate",
        ),
        (
            json!({"type": "string", "format": "duration", "x-kubernetes-validations": [{"rule": "self < duration('1h')", "messageExpression": "'too ' + 'long'"}]}),
            json!("5m"),
            json!("2h"),
            "too long",
        ),
    ] {
        assert_eq!(findings(&spec, good, None), "", "{spec}");
        assert!(findings(&spec, bad.clone(), None).contains(expected), "{spec}: {}", findings(&spec, bad, None));
        assert_eq!(findings(&spec, bad.clone(), Some(bad)), "", "an unchanged value is not validated again");
    }
}

#[test]
fn a_transition_rule_follows_an_item_by_its_key() {
    let item = json!({"type": "object", "required": ["n"], "properties": {"n": {"type": "string"}, "v": {"type": "integer", "x-kubernetes-validations": [{"rule": "self >= oldSelf"}]}}});
    let spec =
        json!({"type": "array", "items": item, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["n"]});
    let found = findings(&spec, json!([{"n": "b", "v": 0}, {"n": "a", "v": 1}]), Some(json!([{"n": "a", "v": 2}])));
    assert_eq!(found, "spec[1].v: Invalid value: 1: failed rule: self >= oldSelf");
}

#[test]
fn an_unchanged_value_that_breaks_a_rule_is_a_warning() {
    let rules = json!([{"rule": "self < 9"}, {"rule": "self > oldSelf"}]);
    let (schema, _) = compile(&json!({"type": "integer", "x-kubernetes-validations": rules}));
    let tolerated = |new: i64, old: i64| schema.tolerated(&json!({"spec": new}), &json!({"spec": old}));
    assert_eq!(tolerated(50, 50), ["spec: Invalid value: 50: failed rule: self < 9"]);
    assert!(tolerated(5, 5).is_empty() && tolerated(51, 50).is_empty());
}

#[test]
fn a_null_entry_of_a_map_gets_its_default() {
    let entry = json!({"type": "object", "default": {}, "properties": {"n": {"type": "integer", "default": 7}}});
    let (schema, _) = compile(&json!({"type": "object", "additionalProperties": entry}));
    let mut object = json!({"spec": {"a": null}});
    schema.prune(&mut object, &mut String::new(), &mut Vec::new());
    schema.fill(&mut object);
    assert_eq!(object, json!({"spec": {"a": {"n": 7}}}));
}

#[test]
fn an_embedded_object_has_its_type_and_metadata_checked() {
    let spec =
        json!({"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true});
    let of =
        |version: &str, name: &str| json!({"apiVersion": version, "kind": "K", "metadata": {"name": name, "odd": 1}});
    assert_eq!(findings(&spec, of("a/v1", "Any_Name"), None), "");
    assert!(findings(&spec, of("a/b/c", "n"), None).starts_with("spec.apiVersion"));
    assert!(findings(&spec, of("v1", "a/b"), None).starts_with("spec.metadata.name"));
    let mut unknown = Vec::new();
    compile(&spec).0.prune(&mut json!({"spec": of("v1", "n")}), &mut String::new(), &mut unknown);
    assert_eq!(unknown, ["spec.metadata.odd"]);
}

#[test]
fn a_schema_that_is_not_structural_is_rejected() {
    for (spec, expected) in [
        (json!({}), "type: Required"),
        (json!({"type": "array"}), "items: Required"),
        (json!({"type": "string", "pattern": "("}), "regular expression"),
        (json!({"type": "string", "default": 1}), "must be of type string"),
        (json!({"type": "object", "default": {"a": 1}}), "unknown fields"),
        (json!({"type": "string", "x-kubernetes-validations": [{"rule": "self =="}]}), "compilation failed"),
    ] {
        assert!(compile(&spec).1.contains(expected), "{spec}: {}", compile(&spec).1);
    }
}

#[test]
fn int_or_string_restricts_objects_and_not_defaults() {
    let mut spec = json!({"x-kubernetes-int-or-string": true, "default": 0.5});
    assert_eq!(findings(&spec, json!("1m"), None), "");
    assert!(findings(&spec, json!(0.5), None).contains("must be of type integer,string"));
    spec =
        json!({"type": "object", "properties": {"a": spec, "b": {"type": "string"}}, "default": {"a": true, "b": 1}});
    let problems = compile(&spec).1;
    assert!(problems.contains("default.b") && !problems.contains("default.a"), "{problems}");
}

/// A schema, a value that fits it, and the same value with unknown fields.
fn generate(rng: &mut Rng, depth: u32) -> [Value; 3] {
    match rng.below(if depth == 0 { 1 } else { 4 }) {
        0 => [
            if rng.chance(1, 2) { json!({"type": "integer", "default": 7}) } else { json!({"type": "integer"}) },
            json!(depth),
            json!(depth),
        ],
        1 => {
            let [schema, clean, noisy] = generate(rng, depth - 1);
            [json!({"type": "array", "items": schema}), json!([clean, clean]), json!([noisy, clean])]
        }
        2 => {
            let [schema, clean, noisy] = generate(rng, depth - 1);
            [json!({"type": "object", "additionalProperties": schema}), json!({"k": clean}), json!({"k": noisy})]
        }
        _ => {
            let mut all = [json!({"type": "object"}), json!({}), json!({"unknown": 1})];
            for name in ["a", "b", "c"] {
                let [schema, clean, noisy] = generate(rng, depth - 1);
                all[0]["properties"][name] = schema;
                if rng.chance(2, 3) {
                    (all[1][name], all[2][name]) = (clean, noisy);
                }
            }
            if rng.chance(1, 4) {
                (all[0]["x-kubernetes-preserve-unknown-fields"], all[1]["unknown"]) = (true.into(), 1.into());
            }
            all
        }
    }
}

fn contains(whole: &Value, part: &Value) -> bool {
    match part {
        Value::Object(fields) => fields.iter().all(|(name, inner)| contains(&whole[name], inner)),
        Value::Array(items) => items.iter().enumerate().all(|(i, inner)| contains(&whole[i], inner)),
        scalar => whole == scalar,
    }
}

#[test]
fn pruning_removes_exactly_the_unknown_fields_and_defaulting_only_adds() {
    for seed in 0..500 {
        let [spec, clean, noisy] = generate(&mut Rng::new(seed), 4);
        let (schema, clean, mut object, mut unknown) =
            (compile(&spec).0, json!({"spec": clean}), json!({"spec": noisy}), Vec::new());
        let was_noisy = object != clean;
        schema.prune(&mut object, &mut String::new(), &mut unknown);
        assert_eq!((&object, !unknown.is_empty()), (&clean, was_noisy), "seed {seed}");
        schema.fill(&mut object);
        let (mut again, mut errors) = (object.clone(), FieldErrors::default());
        schema.prune(&mut again, &mut String::new(), &mut unknown);
        schema.fill(&mut again);
        schema.validate(&object, None, &mut errors);
        assert!(again == object && contains(&object, &clean) && errors.is_empty(), "seed {seed}");
    }
}

#[test]
fn whole_numbers_lose_their_fraction() {
    let mut value = json!({"a": [2.0, -0.0, 2.5, 1e300]});
    crate::shorten_whole_numbers(&mut value);
    assert_eq!(value, json!({"a": [2, 0, 2.5, 1e300]}));
}

#[test]
fn only_objects_without_declared_fields_are_emptied_for_an_apply() {
    let kept = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let (schema, _) = compile(&json!({"type": "object", "properties": {"open": {"type": "object"}, "kept": kept}}));
    let mut value = json!({"spec": {"open": {"a": 1}, "kept": {"a": 1}, "unknown": 1}});
    schema.prune_undeclared(&mut value);
    assert_eq!(value, json!({"spec": {"open": {}, "kept": {"a": 1}, "unknown": 1}}));
}

fn with_property(property: Value) -> crate::Schema {
    crate::Schema::of_resource(&json!({"type": "object", "properties": {"a": property}}), "", &mut Default::default())
}

fn is_valid(schema: &crate::Schema, value: Value, old: Option<Value>) -> bool {
    let mut errors = objects::FieldErrors::default();
    schema.validate(&json!({"a": value}), old.map(|old| json!({"a": old})).as_ref(), &mut errors);
    errors.is_empty()
}

#[test]
fn an_embedded_resource_can_be_decoded_unless_it_was_stored() {
    let schema = with_property(
        json!({"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true}),
    );
    let object = |kind: Value, label: Value, n: u8| json!({"apiVersion": "v1", "kind": kind, "metadata": {"labels": {"a": label}}, "n": n});
    assert!(is_valid(&schema, object(json!("A"), json!("b"), 0), None));
    for (kind, label) in [(json!(1), json!("b")), (json!("a b"), json!("b")), (json!("A"), json!(1))] {
        let (new, old) = (object(kind.clone(), label.clone(), 1), object(kind, label, 0));
        assert!(!is_valid(&schema, new.clone(), None) && is_valid(&schema, new, Some(old)));
    }
}

#[test]
fn a_mac_address_can_have_dots() {
    let schema = with_property(json!({"type": "string", "format": "mac"}));
    assert!(is_valid(&schema, json!("0000.5e00.5301"), None) && !is_valid(&schema, json!("0000.5e00"), None));
}

#[test]
fn a_color_has_three_or_six_digits() {
    let schema = with_property(json!({"type": "string", "format": "hexcolor"}));
    assert_eq!(
        ["#a0b1c2", "abc", "#ab", "red"].map(|text| is_valid(&schema, json!(text), None)),
        [true, true, false, false]
    );
}
