//! The memory that parsed JSON may take. Decoders and admission spend it while they build values.

use crate::json::OBJECTS_MAX;
use serde_json::Value;

/// The memory of a parsed body, apart from its text. Without a limit, it can be a hundred times the body's size.
const PARSED_BYTES_MAX: usize = 40 << 20;
/// The first node of a map: eleven keys and values.
const MAP_BYTES: usize = 640;
const VALUE_BYTES: usize = size_of::<Value>();

/// What is left for one object.
#[derive(Debug)]
pub struct Budget(usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Too many: a request can contain about {OBJECTS_MAX} objects; split it")]
pub struct Exhausted;

impl Default for Budget {
    fn default() -> Budget {
        Budget(PARSED_BYTES_MAX)
    }
}

impl Budget {
    pub fn is_exhausted(&self) -> bool {
        self.0 == 0
    }

    fn spend(&mut self, n_bytes: usize) -> Result<(), Exhausted> {
        self.0 = self.0.saturating_sub(n_bytes);
        if self.is_exhausted() { Err(Exhausted) } else { Ok(()) }
    }

    /// Pays for a new member of a map that has `n_members` so far.
    pub fn spend_on_member(&mut self, n_members: usize) -> Result<(), Exhausted> {
        self.spend(if n_members == 0 { MAP_BYTES } else { VALUE_BYTES })
    }

    /// Pays for a new item of a list. An empty object takes as much as any other once it has its defaults.
    pub fn spend_on_item(&mut self, item: &Value) -> Result<(), Exhausted> {
        let is_empty_object = item.as_object().is_some_and(serde_json::Map::is_empty);
        self.spend(if is_empty_object { MAP_BYTES } else { VALUE_BYTES })
    }

    /// Pays for a copy of a value, including its text.
    pub fn spend_on_copy(&mut self, value: &Value) -> Result<(), Exhausted> {
        self.spend(size_of_value(value))
    }
}

fn size_of_value(value: &Value) -> usize {
    let member = |(key, inner): (&String, &Value)| VALUE_BYTES + key.len() + size_of_value(inner);
    let content = match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(size_of_value).sum(),
        Value::Object(members) if !members.is_empty() => MAP_BYTES + members.iter().map(member).sum::<usize>(),
        _ => 0,
    };
    VALUE_BYTES + content
}

/// An estimate of the memory that compact JSON takes once it is parsed.
pub fn parsed_bytes(compact: &[u8]) -> usize {
    let n_values = memchr::memchr_iter(b',', compact).count();
    compact.len() + n_values * VALUE_BYTES + crate::json::count_objects(compact) * MAP_BYTES
}
