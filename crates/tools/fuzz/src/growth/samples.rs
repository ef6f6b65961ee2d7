//! Builds a valid object that has a given field, and copies of it in which that field is large.

use super::fields::{ENTRY, Field, Shape, Step};
use super::pipeline;
use crate::mutate::{resolved, schema};
use crate::world::{SEEDS, World};
use api::{Patch, Request, Verb};
use objects::{FieldError, Map, Value, ValueExt, json};
use std::collections::BTreeMap;

/// The values that are tried in turn for a string that validation rejects.
const TEXTS: [&str; 9] =
    ["a", "/a", "10.0.0.1", "10.0.0.0/24", "example.com/a", "a.example.com", "metadata.name", "true", "1"];
const REPAIRS_MAX: usize = 12;
/// A string of size `n` has this many characters for each.
const CHARACTERS: usize = 24;
/// The members that tell the items of a list apart.
const IDENTIFYING: [&str; 16] = [
    "name",
    "key",
    "type",
    "mountPath",
    "devicePath",
    "path",
    "uid",
    "topologyKey",
    "ip",
    "cidr",
    "host",
    "manager",
    "conditionType",
    "port",
    "containerPort",
    "hostPort",
];

/// A value with only the required members.
fn minimal(field: &'static Value) -> Value {
    let (name, schema) = resolved(field);
    match (name, schema.text("type"), schema.text("format")) {
        ("Quantity", ..) => "1".into(),
        ("IntOrString", ..) | (_, "integer" | "number", _) => 1.into(),
        (_, "string", "date-time") => "2023-11-14T22:13:20Z".into(),
        (_, "string", "byte") => "YQ==".into(),
        (_, "string", _) => TEXTS[0].into(),
        (_, "boolean", _) => false.into(),
        (_, "array", _) => json!([minimal(schema.at("items"))]),
        _ => {
            let required = schema.items("required").iter().filter_map(Value::as_str);
            required.map(|member| (member, minimal(&schema.at("properties")[member]))).collect()
        }
    }
}

/// The part of `value` at a step, and its schema. A missing part is added.
fn part<'a>(value: &'a mut Value, field: &'static Value, step: &str) -> Option<(&'a mut Value, &'static Value)> {
    let (_, schema) = resolved(field);
    match value {
        Value::Array(items) => {
            if items.is_empty() {
                items.push(minimal(schema.at("items")));
            }
            Some((items.get_mut(step.parse::<usize>().ok()?)?, schema.at("items")))
        }
        Value::Object(members) => {
            let inner = match schema.get("properties") {
                Some(known) => known.get(step)?,
                None => schema.at("additionalProperties"),
            };
            Some((members.entry(step).or_insert_with(|| minimal(inner)), inner))
        }
        _ => None,
    }
}

fn reach<'a>(object: &'a mut Value, field: &Field, pointer: &str) -> Option<(&'a mut Value, &'static Value)> {
    let root = (object, schema(field.served.schema));
    pointer.split('/').skip(1).try_fold(root, |(value, schema), step| part(value, schema, step))
}

/// Changes the field that an error names. `n_tries` counts the earlier errors about it.
fn repair(object: &mut Value, field: &Field, error: &FieldError, n_tries: usize) -> Option<()> {
    let pointer = format!("/{}", error.path.replace(['.', '['], "/").replace(']', ""));
    if error.reason == "FieldValueForbidden" && !field.pointer().starts_with(&pointer) {
        let (parent, member) = pointer.rsplit_once('/')?;
        return object.pointer_mut(parent)?.as_object_mut()?.remove(member).map(drop);
    }
    let (value, schema) = reach(object, field, &pointer)?;
    let supported = error.message.split_once("supported values: ").map(|(_, all)| all.split('"').skip(1).step_by(2));
    match (supported, &mut *value) {
        (Some(mut words), Value::Array(items)) => *items = vec![words.find(|word| !word.is_empty())?.into()],
        (None, Value::String(text)) if pointer.ends_with("/operator") => *text = ["In", "Exists"][n_tries % 2].into(),
        (Some(mut words), _) => *value = words.find(|word| !word.is_empty())?.into(),
        (None, Value::String(text)) => *text = TEXTS[n_tries % TEXTS.len()].into(),
        (None, Value::Number(_)) => *value = [1, 80, 3_600, 0][n_tries % 4].into(),
        // Of several alternatives, one must be present.
        (None, Value::Object(_)) => {
            let member = resolved(schema).1.at("properties").as_object()?.keys().nth(n_tries)?;
            part(value, schema, member)?;
        }
        _ => {}
    }
    Some(())
}

/// A copy of a value that differs from the copies with other numbers.
fn varied(value: &Value, i: usize) -> Value {
    match value {
        Value::String(text) if text.starts_with("10.") => {
            let prefix = if text.contains('/') { "0/24" } else { "1" };
            format!("10.{}.{}.{prefix}", 100 + i / 250, i % 250).into()
        }
        Value::String(text) => format!("{text}{i}").into(),
        Value::Number(_) => (i + 1).into(),
        Value::Object(members) => {
            // The name in a mount refers to a volume.
            let is_own =
                |name: &str| IDENTIFYING.contains(&name) && !(name == "name" && members.contains_key("mountPath"));
            let member = |(name, inner): (&String, &Value)| {
                (name.clone(), if is_own(name) { varied(inner, i) } else { inner.clone() })
            };
            members.iter().map(member).collect()
        }
        other => other.clone(),
    }
}

pub(super) struct Sample {
    field: Field,
    seed: Value,
    object: Value,
    /// The items of a list differ from each other.
    is_varied: bool,
}

impl Sample {
    /// If no valid object is found, the sample shows the cost of a rejection.
    pub(super) fn of(field: &Field) -> Sample {
        let is_its_kind = |(served, _): &&(objects::Served, Value)| served.schema == field.served.schema;
        let mut seed = SEEDS.iter().find(is_its_kind).expect("every kind has a seed").1.clone();
        if !field.served.kind.create_only {
            seed.default_to("metadata.name", "a");
        }
        for idle in ["spec.replicas", "spec.suspend"] {
            seed.remove_at(idle);
        }
        let mut sample = Sample { field: field.clone(), object: seed.clone(), seed, is_varied: true };
        let mut with_part = field.clone();
        match field.shape {
            Shape::List => with_part.path.push(Step::Item),
            Shape::Map => with_part.path.push(Step::Entry),
            Shape::Text => {}
        }
        reach(&mut sample.object, field, &with_part.pointer());
        if let Some((spec, _)) = field.pointer().split_once("/containers/0/volumeMounts") {
            reach(&mut sample.object, field, &format!("{spec}/volumes/0/emptyDir"));
        }
        let mut tries: BTreeMap<String, usize> = BTreeMap::new();
        for _ in 0..REPAIRS_MAX {
            let Err(status) = pipeline::admit(&sample.requests(&sample.object)) else { break };
            let before = (sample.object.clone(), tries.len());
            for error in &status.causes.0 {
                let n_tries = tries.entry(error.path.clone()).and_modify(|n| *n += 1).or_default();
                repair(&mut sample.object, field, error, *n_tries);
            }
            if before == (sample.object.clone(), tries.len()) {
                break;
            }
        }
        if field.shape == Shape::List {
            sample.is_varied = pipeline::admit(&sample.at(3)).is_ok();
        }
        sample
    }

    /// The requests that store the object with the field at size `n`.
    pub(super) fn at(&self, n: usize) -> Vec<Request> {
        let mut object = self.object.clone();
        match object.pointer_mut(&self.field.pointer()) {
            Some(Value::Array(items)) if !items.is_empty() => {
                let first = items[0].clone();
                items.extend((1..n).map(|i| if self.is_varied { varied(&first, i) } else { first.clone() }));
            }
            Some(Value::Object(entries)) => {
                let value = entries.get(ENTRY).cloned().unwrap_or_default();
                let is_qualified = ["limits", "requests", "hard", "overhead", "default", "max", "min", "capacity"]
                    .iter()
                    .any(|name| self.field.path.last() == Some(&Step::Member(name)));
                let prefix = if is_qualified { "example.com/" } else { "" };
                entries.extend((1..n).map(|i| (format!("{prefix}{ENTRY}{i}"), value.clone())).collect::<Map<_, _>>());
            }
            Some(Value::String(text)) if text == "YQ==" => *text = "YWFh".repeat(n * CHARACTERS / 4),
            Some(Value::String(text)) => *text += &"a".repeat((n - 1) * CHARACTERS),
            _ => {}
        }
        self.requests(&object)
    }

    fn requests(&self, object: &Value) -> Vec<Request> {
        let served = self.field.served;
        if self.field.pointer().starts_with("/spec/ephemeralContainers") {
            let added = json!({"spec": {"ephemeralContainers": object.at("spec.ephemeralContainers")}});
            return self.with_patch("ephemeralcontainers", added);
        }
        if !self.field.is_status() {
            return vec![World::request(served, Verb::Create, "", object.clone())];
        }
        self.with_patch("status", json!({"status": object.at("status")}))
    }

    /// Creates the seed, and then patches a subresource of it.
    fn with_patch(&self, subresource: &str, patch: Value) -> Vec<Request> {
        let served = self.field.served;
        let patch = World::request(served, Verb::Patch, self.seed.text("metadata.name"), patch);
        let patch = Request { subresource: subresource.into(), patch: Some(Patch::Merge), ..patch };
        vec![World::request(served, Verb::Create, "", self.seed.clone()), patch]
    }
}
