//! The types of the built-in kinds, and the values that are worth trying for each.

use crate::random::Choose;
use anyhow::Result;
use fuzz::values::{self, INTEGERS, QUANTITIES, TIMES};
use objects::{Map, Value, ValueExt, json};
use reference::client::Client;
use std::collections::BTreeSet;
use stdx::Rng;

/// The reference's schemas, by name.
pub(super) struct Types(Map<String, Value>);

/// The name of the type that a field refers to.
fn target(field: &Value) -> Option<&str> {
    field.items("allOf").first().unwrap_or(field).get("$ref")?.as_str()?.rsplit('/').next()
}

/// `TYPE.FIELD` for every field that Balsa has in or below these types.
pub(super) fn served_fields(roots: impl Iterator<Item = &'static str>) -> BTreeSet<String> {
    let definitions = objects::schema::definitions();
    let (mut found, mut pending) = (BTreeSet::new(), Vec::<&str>::from_iter(roots));
    while let Some(ty) = pending.pop() {
        for (name, field) in
            definitions.get(ty).and_then(|schema| schema["properties"].as_object()).into_iter().flatten()
        {
            if found.insert(format!("{ty}.{name}")) {
                pending.extend([field, &field["items"], &field["additionalProperties"]].into_iter().filter_map(target));
            }
        }
    }
    found
}

impl Types {
    pub(super) async fn load(reference: &Client) -> Result<Types> {
        let (index, mut schemas) = (reference.get("/openapi/v3").await?, Map::new());
        for (path, _) in index["paths"]
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(path, _)| path.starts_with("api") && path.contains("/v"))
        {
            let text = String::from_utf8(reference.get_bytes(&format!("/openapi/v3/{path}")).await?)?;
            let mut document: Value = serde_json::from_str(&text.replace(".v1beta1.", ".v1."))?;
            for (name, schema) in std::mem::take(document.object("components.schemas")) {
                schemas.entry(name).or_insert(schema);
            }
        }
        Ok(Types(schemas))
    }

    /// The name and the schema of a field's type. A type that is written in place has no name.
    pub(super) fn resolve<'a>(&'a self, field: &'a Value) -> (&'a str, &'a Value) {
        target(field).and_then(|name| Some((name, self.0.get(name)?))).unwrap_or(("", field))
    }

    /// The schema of `TYPE.FIELD`.
    pub(super) fn field(&self, name: &str) -> &Value {
        let (ty, field) = name.rsplit_once('.').unwrap_or_default();
        &self.0[ty]["properties"][field]
    }

    /// Adds the defaults within the parts that server-side apply treats as a whole.
    pub(super) fn complete_atomic_parts(&self, field: &Value, value: &mut Value, is_within: bool) {
        let schema = self.resolve(field).1;
        match value {
            Value::Array(items) => {
                let is_atomic = is_within || schema["x-kubernetes-list-type"] != "map";
                items.iter_mut().for_each(|item| self.complete_atomic_parts(&schema["items"], item, is_atomic));
            }
            Value::Object(members) => {
                let is_atomic = is_within || schema["x-kubernetes-map-type"] == "atomic";
                for (name, property) in schema["properties"].as_object().into_iter().flatten() {
                    if is_atomic && let Some(default) = property.get("default") {
                        members.entry(name).or_insert_with(|| default.clone());
                    }
                }
                for (name, member) in members {
                    let inner = schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]);
                    self.complete_atomic_parts(inner, member, is_atomic);
                }
            }
            _ => {}
        }
    }

    /// Null, empty, mistyped and extreme values for a field. `example` is a valid value, or null.
    pub(super) fn values(&self, field: &Value, example: &Value, rng: &mut Rng) -> Vec<Value> {
        let (name, schema) = self.resolve(field);
        let mut found = vec![Value::Null, if schema["type"] == "boolean" { json!("true") } else { json!(true) }];
        let typical = match (name.rsplit('.').next().unwrap_or_default(), schema.text("type"), schema.text("format")) {
            ("Quantity", ..) => json!(["", "0", "-1", "1500m", 2, "1x", rng.one(&QUANTITIES)]),
            ("IntOrString", ..) => json!(["", 0, -1, 1, 65_536, "a", "1", "0%", "101%", rng.one(&INTEGERS)]),
            (_, _, "date-time") => {
                json!(["", "2020-01-01T01:00:00+01:00", "2020-01-01T00:00:00.123456Z", rng.one(&TIMES)])
            }
            (_, _, "byte") => json!(["", "YQ==", "YQ"]),
            (_, "string", _) if schema["enum"].is_array() => {
                found.extend_from_slice(schema.items("enum"));
                json!(["", "Other"])
            }
            (_, "string", _) => {
                let long = "a".repeat(rng.one(&[63, 64, 253, 254, 1_025]));
                json!(["", "a", "a b", rng.one(&["A_b", "a.b", "a/b", "/a", "../a", "1a"]), long, values::text(rng)])
            }
            (_, "integer" | "number", _) => json!([-1, 0, 1, i32::MAX, rng.one(&INTEGERS)]),
            (_, "boolean", _) => json!([false, true]),
            (_, "array", _) => {
                let items = self.values(&schema["items"], &example[0], rng);
                found.extend(rng.some(items, 5).into_iter().map(|item| json!([item])));
                json!([[], [example[0], example[0]]])
            }
            _ if schema["additionalProperties"].is_object() => {
                let first = example.as_object().and_then(|entries| entries.iter().next());
                let (key, entry) = first.map_or(("a", &Value::Null), |(key, entry)| (key, entry));
                let entries = self.values(&schema["additionalProperties"], entry, rng);
                found.extend(rng.some(entries, 4).into_iter().map(|entry| json!({key: entry})));
                json!([{}, {"": entry}, {"a b": entry}, {rng.one(&["a", "example.com/a", "kubernetes.io/a", ".."]): entry}])
            }
            _ => json!([{}, {"unknown": 1}]),
        };
        found.extend(typical.as_array().into_iter().flatten().cloned());
        found
    }
}
