//! How a value is divided into parts that can have different managers.

use compact_str::{CompactString, format_compact};
use crd::Schema;
use objects::Value;
use objects::fields::{self, Field, Type};
use serde::Serializer;

#[derive(Clone, Copy)]
pub enum Shape<'a> {
    /// No schema is known. The fields of an object are separate, and a list is one value.
    Any,
    Type(&'static Type),
    Field(&'static Field),
    Custom(&'a Schema),
}

/// A part of a value.
pub(crate) struct Part<'a, 'v> {
    pub(crate) step: CompactString,
    pub(crate) value: &'v Value,
    pub(crate) shape: Shape<'a>,
    /// It is a field that the schema names, and not an entry of a map or list.
    pub(crate) is_declared: bool,
}

pub(crate) fn field_step(name: &str) -> CompactString {
    let mut step = CompactString::const_new("f:");
    step.push_str(name);
    step
}

/// `keys` are sorted, and have their defaults.
fn item_step(keys: &[(&str, Option<Value>)], item: &Value, buffer: &mut Vec<u8>) -> CompactString {
    if keys.is_empty() {
        return format_compact!("v:{item}");
    }
    buffer.clear();
    buffer.reserve(64);
    buffer.extend_from_slice(b"k:");
    let present = keys.iter().filter_map(|(key, default)| match (item.get(key), default) {
        (None | Some(Value::Null), Some(default)) => Some((key, default)),
        (value, _) => Some((key, value?)),
    });
    serde_json::Serializer::new(&mut *buffer).collect_map(present).expect("a JSON map can be serialized");
    String::from_utf8_lossy(buffer).into()
}

impl<'a> Shape<'a> {
    pub fn built_in(schema: &str) -> Shape<'a> {
        fields::by_schema(schema).map_or(Shape::Any, Shape::Type)
    }

    pub(crate) fn item(self) -> Shape<'a> {
        match self {
            Shape::Field(field) => field.inner().map_or(Shape::Any, Shape::Type),
            Shape::Custom(schema) => schema.inner.as_deref().map_or(Shape::Any, Shape::Custom),
            Shape::Any | Shape::Type(_) => Shape::Any,
        }
    }

    pub(crate) fn field(self, name: &str) -> (Shape<'a>, bool) {
        match self {
            Shape::Custom(schema) if schema.is_resource && name == "metadata" => {
                (Shape::built_in(objects::schema::OBJECT_META), true)
            }
            Shape::Custom(schema) => {
                (schema.field(name).map_or(Shape::Any, Shape::Custom), schema.properties.contains_key(name))
            }
            Shape::Type(ty) => ty.field(name).map_or((Shape::Any, false), |field| (Shape::Field(field), true)),
            Shape::Field(_) => self.item().field(name),
            Shape::Any => (Shape::Any, false),
        }
    }

    /// Whether `value` is the default that the schema of a built-in field declares.
    pub(crate) fn is_default(self, value: &Value) -> bool {
        matches!(self, Shape::Field(field) if field.default().is_some_and(|default| value == default))
    }

    pub(crate) fn is_atomic_map(self) -> bool {
        match self {
            Shape::Any => false,
            Shape::Type(ty) => ty.is_atomic,
            Shape::Field(field) => {
                field.is_atomic() || field.ty == "F" || (self.item().is_atomic_map() && !field.is_granular())
            }
            Shape::Custom(schema) => schema.is_atomic_map,
        }
    }

    /// The keys of a list's items with their defaults: none for a set, and `None` for an atomic list.
    fn keys(self) -> Option<Vec<(&'a str, Option<Value>)>> {
        match self {
            Shape::Field(field) => {
                let keys = match field.list_type() {
                    Some("map" | "set") => field.list_keys(),
                    None if field.merges() => Vec::from_iter(field.merge_key()),
                    _ => return None,
                };
                Some(
                    keys.into_iter()
                        .map(|key| (key, field.inner().and_then(|item| item.field(key)?.default()).map(Value::from)))
                        .collect(),
                )
            }
            Shape::Custom(schema) if !schema.list_type.is_empty() => Some(
                schema
                    .list_keys
                    .iter()
                    .map(|key| (key.as_str(), schema.inner.as_ref().and_then(|item| item.field(key)?.default.clone())))
                    .collect(),
            ),
            _ => None,
        }
    }

    /// `None` for a value that is managed as a whole.
    pub(crate) fn parts<'v>(self, value: &'v Value) -> Option<Vec<Part<'a, 'v>>> {
        match value {
            Value::Object(fields) if !self.is_atomic_map() => {
                let part = |(name, value): (&String, &'v Value)| {
                    let (shape, is_declared) = self.field(name);
                    Part { step: field_step(name), value, shape, is_declared }
                };
                Some(fields.iter().map(part).collect())
            }
            Value::Array(items) => {
                let mut keys = self.keys()?;
                keys.sort_unstable_by_key(|(key, _)| *key);
                keys.dedup_by_key(|(key, _)| *key);
                let mut buffer = Vec::new();
                Some(
                    items
                        .iter()
                        .map(|value| Part {
                            step: item_step(&keys, value, &mut buffer),
                            value,
                            shape: self.item(),
                            is_declared: false,
                        })
                        .collect(),
                )
            }
            _ => None,
        }
    }
}
