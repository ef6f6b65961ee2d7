//! Reads a Compose mapping key by key, so that the keys that remain can be reported.

use objects::{Map, Value};
use std::collections::BTreeMap;

pub(crate) struct Fields {
    path: String,
    map: Map<String, Value>,
}

/// YAML gives numbers and booleans where Compose expects text.
pub(crate) fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) if number.is_f64() => number.as_f64().map(as_in_go),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}

/// Compose prints `1.0` as `1`, and `0.00001` as `1e-05`.
fn as_in_go(number: f64) -> String {
    let scientific = format!("{number:e}");
    match scientific.split_once('e').map(|(digits, exponent)| (digits, exponent.parse::<i32>())) {
        Some((digits, Ok(exponent))) if !(-4..6).contains(&exponent) => format!("{digits}e{exponent:+03}"),
        _ => number.to_string(),
    }
}

pub(crate) fn is_true(value: &Value) -> bool {
    scalar(value).is_some_and(|text| ["true", "yes", "on", "y"].contains(&text.to_lowercase().as_str()))
}

/// A valid name for a Service, a container or a volume.
pub fn label(name: &str) -> String {
    const LENGTH_MAX: usize = 50;
    let plain = name
        .to_lowercase()
        .chars()
        .map(|letter| if letter.is_ascii_alphanumeric() { letter } else { '-' })
        .take(LENGTH_MAX)
        .collect::<String>();
    let plain = plain.trim_matches('-');
    if plain.starts_with(|first: char| first.is_ascii_alphabetic()) { plain.into() } else { format!("x{plain}") }
}

impl Fields {
    pub(crate) fn of(path: &str, value: Value) -> Fields {
        let map = match value {
            Value::Object(map) => map,
            _ => Map::new(),
        };
        Fields { path: path.into(), map }
    }

    pub(crate) fn take(&mut self, key: &str) -> Value {
        self.map.remove(key).unwrap_or_default()
    }

    pub(crate) fn text(&mut self, key: &str) -> Option<String> {
        let text = scalar(self.map.get(key)?)?;
        self.map.remove(key);
        Some(text)
    }

    pub(crate) fn flag(&mut self, key: &str) -> bool {
        self.flag_or(key, false)
    }

    pub(crate) fn flag_or(&mut self, key: &str, default: bool) -> bool {
        self.text(key).map_or(default, |text| is_true(&text.into()))
    }

    /// A single value counts as a list of one.
    pub(crate) fn list(&mut self, key: &str) -> Vec<Value> {
        match self.take(key) {
            Value::Array(items) => items,
            Value::Null => Vec::new(),
            one => vec![one],
        }
    }

    pub(crate) fn texts(&mut self, key: &str) -> Vec<String> {
        self.list(key).iter().filter_map(scalar).collect()
    }

    /// A mapping, or a list of `KEY=VALUE` or `KEY`.
    pub(crate) fn pairs(&mut self, key: &str) -> BTreeMap<String, Value> {
        if self.map.get(key).is_some_and(Value::is_object) {
            return self.nested(key).map.into_iter().collect();
        }
        let pair = |item: String| {
            item.split_once('=').map_or((item.clone(), Value::Null), |(key, value)| (key.into(), value.into()))
        };
        self.texts(key).into_iter().map(pair).collect()
    }

    pub(crate) fn nested(&mut self, key: &str) -> Fields {
        // A value of another type stays, and is reported.
        let inner = if self.map.get(key).is_some_and(Value::is_object) { self.take(key) } else { Value::Null };
        Fields::of(&format!("{}{key}.", self.path), inner)
    }

    /// A note for each key that was not read. Keys that start with `x-` are for anchors and other tools.
    pub(crate) fn unsupported(self) -> Vec<String> {
        let left = self
            .map
            .iter()
            .filter(|(key, value)| !key.starts_with("x-") && !value.is_null() && **value != objects::json!({}));
        left.map(|(key, _)| format!("{}{key} is not supported, and is ignored", self.path)).collect()
    }
}
