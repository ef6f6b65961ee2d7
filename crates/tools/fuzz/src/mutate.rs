//! Changes one random part of an object to a value of the right type.

use crate::values::{self, INTEGERS, KEYS, NAMES, QUANTITIES, TIMES, pick};
use objects::{Map, Value, ValueExt, json};
use std::sync::LazyLock;
use stdx::Rng;

static DEFINITIONS: LazyLock<Map<String, Value>> = LazyLock::new(objects::schema::definitions);
/// Levels of a new value.
const DEPTH_MAX: usize = 4;

/// The schema of a type by its name; null for a custom resource.
pub(crate) fn schema(name: &str) -> &'static Value {
    DEFINITIONS.get(name).unwrap_or(&Value::Null)
}

/// The name of the type that a field refers to, and its schema.
pub(crate) fn resolved(field: &'static Value) -> (&'static str, &'static Value) {
    let reference = field.items("allOf").first().unwrap_or(field).get("$ref").and_then(Value::as_str);
    match reference.and_then(|path| path.rsplit('/').next()) {
        Some(name) => (name.rsplit('.').next().unwrap_or(name), schema(name)),
        None => ("", field),
    }
}

/// A field's description names the values that it accepts.
fn word(field: &Value, rng: &mut Rng) -> String {
    let words = field.text("description").split(|c: char| !c.is_ascii_alphanumeric());
    let capitalized: Vec<&str> =
        words.skip(1).filter(|word| word.starts_with(|c: char| c.is_ascii_uppercase())).collect();
    match rng.below(4) {
        0 | 1 if !capitalized.is_empty() => pick(rng, &capitalized).to_string(),
        2 => pick(rng, &NAMES).to_string(),
        _ => values::text(rng),
    }
}

fn generate(field: &'static Value, depth: usize, rng: &mut Rng) -> Value {
    let (name, schema) = resolved(field);
    match (name, schema.text("type"), schema.text("format")) {
        ("Quantity", ..) => (*pick(rng, &QUANTITIES)).into(),
        ("IntOrString", ..) => {
            if rng.chance(1, 2) {
                (*pick(rng, &INTEGERS)).into()
            } else {
                values::text(rng).into()
            }
        }
        (_, "string", "date-time") => (*pick(rng, &TIMES)).into(),
        (_, "string", "byte") => (*pick(rng, &["", "AA==", "/w==", "w6k="])).into(),
        (_, "string", _) => word(field, rng).into(),
        (_, "integer", "int64") => (*pick(rng, &INTEGERS)).into(),
        (_, "integer", _) => (*pick(rng, &INTEGERS)).clamp(i32::MIN.into(), i32::MAX.into()).into(),
        (_, "boolean", _) => rng.chance(1, 2).into(),
        (_, "array", _) => (0..rng.below(3)).map(|_| generate(schema.at("items"), depth, rng)).collect(),
        (_, "object", _) if depth > DEPTH_MAX => json!({}),
        (_, "object", _) => match schema.at("properties").as_object() {
            Some(fields) => {
                let mut object = Map::new();
                for (name, inner) in fields {
                    if schema.items("required").contains(&name.as_str().into())
                        || rng.chance(2, fields.len() as u64 + 1)
                    {
                        object.insert(name.clone(), generate(inner, depth + 1, rng));
                    }
                }
                object.into()
            }
            None => json!({*pick(rng, &KEYS): generate(schema.at("additionalProperties"), depth + 1, rng)}),
        },
        _ => values::any(rng),
    }
}

/// Copies of an item that differ in the field that identifies it.
fn many(item: &Value, rng: &mut Rng) -> Vec<Value> {
    let n_copies = (*pick(rng, &[50, 2_000, 20_000])).min(700_000 / item.to_string().len());
    let copy = |i: usize| {
        let mut copy = item.clone();
        for field in ["name", "key", "type", "mountPath", "path", "uid", "topologyKey"] {
            if let Some(text) = item.at(field).as_str() {
                copy.set(field, format!("{text}{i}"));
            }
        }
        for field in ["port", "containerPort"].into_iter().filter(|field| item.at(field).is_number()) {
            copy.set(field, i + 1);
        }
        item.as_str().map_or(copy, |text| format!("{text}{i}").into())
    };
    (0..n_copies).map(copy).collect()
}

pub(crate) fn mutate(value: &mut Value, field: &'static Value, rng: &mut Rng) {
    let (_, schema) = resolved(field);
    match value {
        Value::Array(items) if !items.is_empty() && rng.chance(1, 25) => *items = many(&items[0], rng),
        Value::Array(items) if !items.is_empty() && rng.chance(3, 4) => {
            let at = rng.below(items.len() as u64) as usize;
            mutate(&mut items[at], schema.at("items"), rng);
        }
        Value::Array(items) if rng.chance(3, 4) => items.push(generate(schema.at("items"), 0, rng)),
        Value::Object(object) => {
            let of = |name: &str| schema.at("properties").get(name).unwrap_or(schema.at("additionalProperties"));
            let known: Vec<&str> = match schema.at("properties").as_object() {
                Some(fields) => fields.keys().map(String::as_str).collect(),
                None => KEYS.into(),
            };
            let present: Vec<String> = object.keys().cloned().collect();
            let name = if !present.is_empty() && rng.chance(3, 5) {
                pick(rng, &present).clone()
            } else {
                pick(rng, &known).to_string()
            };
            match object.get_mut(&name) {
                Some(_) if rng.chance(1, 20) => drop(object.remove(&name)),
                Some(inner) => mutate(inner, of(&name), rng),
                None => drop(object.insert(name.clone(), generate(of(&name), 0, rng))),
            }
        }
        _ => *value = generate(field, 0, rng),
    }
}
