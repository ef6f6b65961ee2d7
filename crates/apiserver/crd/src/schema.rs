//! A structural schema in the form that requests use, and the checks that make a schema structural.

use crate::rules::Rule;
use objects::{FieldErrors, Value, ValueExt, json};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// For the rules of one default value.
const DEFAULT_COST_MAX: u64 = 100_000;
const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];
const UNSUPPORTED: [&str; 7] =
    ["$ref", "$schema", "additionalItems", "definitions", "dependencies", "id", "patternProperties"];
/// Keywords that shape an object, which `allOf`, `anyOf`, `oneOf` and `not` may not contain.
const STRUCTURAL: [&str; 5] =
    ["additionalProperties", "default", "nullable", "x-kubernetes-embedded-resource", "x-kubernetes-validations"];
const BOUNDS: [&str; 9] = [
    "maxItems",
    "maxLength",
    "maxProperties",
    "maximum",
    "minItems",
    "minLength",
    "minProperties",
    "minimum",
    "multipleOf",
];

#[derive(Debug, Default)]
pub struct Schema {
    /// Empty if any type is allowed.
    pub(crate) ty: &'static str,
    pub(crate) format: Box<str>,
    pub is_nullable: bool,
    pub(crate) is_int_or_string: bool,
    pub(crate) keeps_unknown: bool,
    /// It has `apiVersion`, `kind` and `metadata`.
    pub is_resource: bool,
    pub is_atomic_map: bool,
    /// `set` or `map`; empty for an atomic list.
    pub list_type: &'static str,
    pub list_keys: Arc<[String]>,
    pub properties: BTreeMap<String, Schema>,
    /// The schema of a list's items, or of a map's values.
    pub inner: Option<Box<Schema>>,
    pub default: Option<Value>,
    pub(crate) required: Vec<String>,
    pub(crate) choices: Vec<Value>,
    /// (keyword, limit, whether the limit itself is excluded).
    pub(crate) bounds: Vec<(&'static str, f64, bool)>,
    pub(crate) pattern: Option<Box<(String, OnceLock<Option<expression::pattern::Pattern>>)>>,
    pub(crate) junctions: Vec<(&'static str, Vec<Schema>)>,
    pub(crate) rules: Vec<Rule>,
    /// It or a schema below it has rules.
    pub(crate) has_rules: bool,
}

fn texts(list: &[Value]) -> Vec<String> {
    list.iter().filter_map(Value::as_str).map(String::from).collect()
}

impl Schema {
    /// The schema of a whole custom resource. `path` is its place in the CRD, for the errors.
    pub fn of_resource(document: &Value, path: &str, errors: &mut FieldErrors) -> Schema {
        let schema = Schema { is_resource: true, ..Schema::compile(document, path, false, errors) };
        if !["", "object"].contains(&schema.ty) {
            errors.invalid(format!("{path}.type"), document.at("type"), "must be object at the root");
        }
        let metadata = schema.properties.get("metadata");
        if metadata
            .is_some_and(|metadata| metadata.properties.keys().any(|field| field != "name" && field != "generateName"))
        {
            errors.forbidden(
                format!("{path}.properties[metadata]"),
                "must not specify anything other than name and generateName, but metadata is implicitly specified",
            );
        }
        schema
    }

    fn compile(node: &Value, path: &str, in_junction: bool, errors: &mut FieldErrors) -> Schema {
        let mut below = |name: String, node: &Value, in_junction: bool| {
            Schema::compile(node, &format!("{path}.{name}"), in_junction, errors)
        };
        let properties: BTreeMap<String, Schema> = node
            .at("properties")
            .as_object()
            .into_iter()
            .flatten()
            .map(|(name, inner)| (name.clone(), below(format!("properties[{name}]"), inner, in_junction)))
            .collect();
        let inner = ["items", "additionalProperties"]
            .into_iter()
            .find(|field| node.at(field).is_object())
            .map(|field| Box::new(below(field.into(), node.at(field), in_junction)));
        let mut junctions =
            Vec::from_iter(node.get("not").map(|inner| ("not", vec![below("not".into(), inner, true)])));
        for name in ["allOf", "anyOf", "oneOf"].into_iter().filter(|name| !node.items(name).is_empty()) {
            junctions.push((
                name,
                node.items(name)
                    .iter()
                    .enumerate()
                    .map(|(i, inner)| below(format!("{name}[{i}]"), inner, true))
                    .collect(),
            ));
        }
        let rules: Vec<Rule> = node.items("x-kubernetes-validations").iter().map(Rule::new).collect();
        let is_excluded = |keyword: &str| {
            (keyword == "maximum" && node.at("exclusiveMaximum") == true)
                || (keyword == "minimum" && node.at("exclusiveMinimum") == true)
        };
        let schema = Schema {
            ty: TYPES.into_iter().find(|ty| *ty == node.text("type")).unwrap_or(""),
            format: node.text("format").into(),
            is_nullable: node.at("nullable") == true,
            is_int_or_string: node.at("x-kubernetes-int-or-string") == true,
            keeps_unknown: node.at("x-kubernetes-preserve-unknown-fields") == true
                || node.at("additionalProperties") == true,
            is_resource: node.at("x-kubernetes-embedded-resource") == true || path.ends_with(".openAPIV3Schema"),
            is_atomic_map: node.text("x-kubernetes-map-type") == "atomic",
            list_type: ["map", "set"].into_iter().find(|ty| *ty == node.text("x-kubernetes-list-type")).unwrap_or(""),
            list_keys: texts(node.items("x-kubernetes-list-map-keys")).into(),
            default: node.get("default").cloned(),
            required: texts(node.items("required")),
            choices: node.items("enum").to_vec(),
            bounds: BOUNDS
                .into_iter()
                .filter_map(|keyword| Some((keyword, node.at(keyword).as_f64()?, is_excluded(keyword))))
                .collect(),
            pattern: node.at("pattern").as_str().map(|source| Box::new((source.into(), OnceLock::new()))),
            has_rules: !rules.is_empty() || properties.values().chain(inner.as_deref()).any(|below| below.has_rules),
            properties,
            inner,
            junctions,
            rules,
        };
        // A stored schema is compiled without a path, and is not checked again.
        if path.starts_with("spec") {
            schema.check_keywords(node, path, in_junction, errors);
            schema.check_list(node, path, errors);
        }
        schema
    }

    fn check_keywords(&self, node: &Value, path: &str, in_junction: bool, errors: &mut FieldErrors) {
        let at = |field: &str| format!("{path}.{field}");
        match node.text("type") {
            "" if in_junction || self.is_int_or_string || self.keeps_unknown => {}
            "" => errors.required(at("type"), "must not be empty in a structural schema"),
            _ if self.ty.is_empty() => errors.unsupported(at("type"), node.at("type"), &TYPES),
            "array" if !node.at("items").is_object() && !in_junction => {
                errors.required(at("items"), "must be specified, as one schema")
            }
            _ => {}
        }
        UNSUPPORTED
            .iter()
            .filter(|field| !node.at(field).is_null())
            .for_each(|field| errors.forbidden(at(field), "is not supported"));
        STRUCTURAL
            .iter()
            .filter(|field| in_junction && !node.at(field).is_null())
            .for_each(|field| errors.forbidden(at(field), "must be undefined to be structural"));
        BOUNDS
            .iter()
            .filter(|field| !node.at(field).is_null() && !node.at(field).is_number())
            .for_each(|field| errors.invalid(at(field), node.at(field), "must be a number"));
        if node.at("uniqueItems") == true {
            errors.forbidden(
                at("uniqueItems"),
                "cannot be true, because it takes quadratic time; use x-kubernetes-list-type: set",
            );
        }
        if !self.properties.is_empty()
            && !node.at("additionalProperties").is_null()
            && node.at("additionalProperties") != true
        {
            errors.forbidden(at("additionalProperties"), "additionalProperties and properties are mutually exclusive");
        }
        if let Some(why) = node.at("pattern").as_str().and_then(|source| expression::pattern::compile(source).err()) {
            errors.invalid(
                at("pattern"),
                node.at("pattern"),
                &format!("must be a valid regular expression, but isn't: {why}"),
            );
        }
        self.rules
            .iter()
            .enumerate()
            .for_each(|(i, rule)| rule.check(self, &at(&format!("x-kubernetes-validations[{i}]")), errors));
        if self.ty == "array"
            && self.list_type != "map"
            && self.inner.as_ref().is_some_and(|items| items.has_transition_rules())
        {
            errors.forbidden(at("items"), "oldSelf cannot be used on the items of a list, unless its list type is map");
        }
        if let Some(mut value) = self.default.clone() {
            let mut unknown = Vec::new();
            self.prune(&mut value, &mut String::new(), &mut unknown);
            if !unknown.is_empty() {
                errors.invalid(at("default"), node.at("default"), "must not have unknown fields");
            }
            self.fill(&mut value);
            self.check_default(&value, &mut at("default"), errors);
            if errors.is_empty() {
                self.check_rules(&value, None, &mut at("default"), &mut expression::Budget(DEFAULT_COST_MAX), errors);
            }
        }
    }

    fn check_list(&self, node: &Value, path: &str, errors: &mut FieldErrors) {
        objects::validate::one_of(node, path, "x-kubernetes-list-type", &["atomic", "map", "set"], errors);
        objects::validate::one_of(node, path, "x-kubernetes-map-type", &["atomic", "granular"], errors);
        let path = format!("{path}.x-kubernetes-list-map-keys");
        if (self.list_type == "map") == self.list_keys.is_empty() {
            errors.required(&path, "must be set if, and only if, x-kubernetes-list-type is map");
        }
        for (key, item) in self.list_keys.iter().filter_map(|key| Some((key, self.inner.as_ref()?))) {
            let is_usable = |field: &Schema| {
                !["array", "object"].contains(&field.ty) && (field.default.is_some() || item.required.contains(key))
            };
            if !item.properties.get(key).is_some_and(is_usable) {
                errors.invalid(
                    &path,
                    &json!(key),
                    "must be a scalar property of the items that is required or has a default",
                );
            }
        }
    }

    /// The schema of a field of an object.
    pub fn field(&self, name: &str) -> Option<&Schema> {
        self.properties.get(name).or(self.inner.as_deref().filter(|_| self.ty != "array"))
    }

    /// What identifies an item of a list of the type `map`.
    pub(crate) fn key_of(&self, item: &Value) -> String {
        self.list_keys.iter().map(|key| format!("{},", item[key])).collect()
    }
}
