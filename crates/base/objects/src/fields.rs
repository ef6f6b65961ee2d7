//! Facts about fields that the published schemas lack, keyed by (type, field): protobuf numbers, list types and
//! patch strategies.
//!
//! `cargo xtask api-fields` generates `fields.txt`. Each line is a type and its fields, as
//! `NUMBER:JSON-NAME:TYPE[:FACT]...`. The types are `s` string, `b` bytes, `i` integer, `t` boolean, `d` double,
//! `Q` Quantity, `T` Time, `M` MicroTime, `I` IntOrString, `F` raw JSON, or the name of another type. The prefix `*`
//! marks a list and `%` a map with string keys. A field named `^` is embedded in its parent. The word `atomic` after
//! the name of a type means that server-side apply treats its values as a whole.

use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::OnceLock;

/// One field of a type.
#[derive(Clone, Copy)]
pub struct Field {
    pub number: u64,
    pub name: &'static str,
    pub ty: &'static str,
    facts: &'static str,
    is_atomic: bool,
    omits_zero: bool,
    is_always_written: bool,
    inner: &'static OnceLock<Option<&'static Type>>,
}

/// A type of the API, such as `core.PodSpec`.
pub struct Type {
    pub name: &'static str,
    fields: Vec<Field>,
    pub is_atomic: bool,
}

impl Field {
    fn fact(&self, key: &'static str) -> impl Iterator<Item = &'static str> + use<> {
        self.facts.split(':').filter_map(move |fact| fact.strip_prefix(key))
    }

    /// `atomic`, `set` or `map`.
    pub fn list_type(&self) -> Option<&'static str> {
        self.fact("list=").next()
    }

    /// The fields that identify an item of a list of type `map`.
    pub fn list_keys(&self) -> Vec<&'static str> {
        self.fact("key=").collect()
    }

    /// Whether server-side apply treats this map or struct as a whole.
    pub fn is_atomic(&self) -> bool {
        self.is_atomic
    }

    /// Whether server-side apply divides this struct although its type is atomic.
    pub fn is_granular(&self) -> bool {
        self.fact("granular").next().is_some()
    }

    /// The default of a string field.
    pub fn default(&self) -> Option<&'static str> {
        self.fact("default=").next()
    }

    /// `merge`, `retainKeys`, both, or neither.
    pub fn patch_strategies(&self) -> Vec<&'static str> {
        self.fact("patch=").flat_map(|strategies| strategies.split('+')).collect()
    }

    /// The field by which a strategic merge patch matches the items of this list.
    pub fn merge_key(&self) -> Option<&'static str> {
        self.fact("by=").next().filter(|_| self.merges())
    }

    /// Whether a strategic merge patch replaces this struct as a whole.
    pub fn is_replaced(&self) -> bool {
        self.fact("patch=").any(|strategy| strategy == "replace")
    }

    /// Whether a strategic merge patch merges this list. Other lists are replaced.
    pub fn merges(&self) -> bool {
        self.patch_strategies().contains(&"merge")
    }

    /// Whether the zero value of this field (`""`, `0`, `false`, an empty list or map) is the same as no value.
    pub fn omits_zero(&self) -> bool {
        self.omits_zero
    }

    /// What Go writes if this field is unset. A struct is given without its own fields.
    pub fn unset_value(&self) -> Option<Value> {
        if !self.is_always_written {
            return None;
        }
        Some(match self.ty {
            _ if self.fact("null").next().is_some() => Value::Null,
            "s" => "".into(),
            "i" | "d" | "I" => 0.into(),
            "t" => false.into(),
            "Q" => "0".into(),
            ty if ty.contains('.') && !ty.starts_with(['*', '%']) => Value::Object(Default::default()),
            _ => Value::Null,
        })
    }

    /// The type of this field or of its items, unless that is a scalar or a map.
    pub fn inner(&self) -> Option<&'static Type> {
        *self.inner.get_or_init(|| by_name(self.ty.trim_start_matches('*')))
    }

    pub fn is_map(&self) -> bool {
        self.ty.starts_with('%')
    }

    /// The same as `inner`, but also for the values of a map, and for a JSON schema that can be a list or a boolean instead.
    pub fn element(&self) -> Option<&'static Type> {
        by_name(self.ty.trim_start_matches(['*', '%']).trim_end_matches("OrArray").trim_end_matches("OrBool"))
    }
}

impl Type {
    pub fn fields(&self) -> &[Field] {
        &self.fields
    }

    pub fn by_number(&self, number: u64) -> Option<&Field> {
        self.fields.iter().find(|field| field.number == number)
    }

    /// Finds a field by its JSON name, also in embedded types.
    pub fn field(&self, name: &str) -> Option<&Field> {
        self.fields.iter().find_map(|field| match field.name {
            "^" => field.inner()?.field(name),
            own => (own == name).then_some(field),
        })
    }
}

/// Whether a value is `""`, `0`, `false`, or an empty list or map.
pub fn is_zero(value: &Value) -> bool {
    match value {
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(entries) => entries.is_empty(),
        other => *other == false || other.as_i64() == Some(0),
    }
}

/// Removes the zero values that Kubernetes does not store, so that objects that mean the same are equal.
pub fn drop_zeros(ty: &Type, value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| drop_zeros(ty, item)),
        Value::Object(entries) => entries.retain(|name, inner| {
            let Some(field) = ty.field(name) else { return true };
            if (inner.is_object() || inner.is_array())
                && let Some(ty) = field.inner()
            {
                drop_zeros(ty, inner);
            }
            !(is_zero(inner) && field.omits_zero())
        }),
        _ => {}
    }
}

/// Finds a type by its name in the table.
pub fn by_name(name: &str) -> Option<&'static Type> {
    static TYPES: OnceLock<BTreeMap<&'static str, Type>> = OnceLock::new();
    let field = |text: &'static str| {
        let mut parts = text.splitn(4, ':');
        let number = parts.next()?.parse().ok()?;
        let (name, ty, facts) = (parts.next()?, parts.next()?, parts.next().unwrap_or(""));
        let has = |key: &str| facts.split(':').any(|fact| fact.starts_with(key));
        let inner = Box::leak(Box::default());
        let (is_atomic, omits_zero, is_always_written) = (has("atomic"), has("omit"), has("always") || has("null"));
        Some(Field { number, name, ty, facts, is_atomic, omits_zero, is_always_written, inner })
    };
    let line = |line: &'static str| {
        let (name, fields) = line.split_once(' ').unwrap_or((line, ""));
        (
            name,
            Type {
                name,
                fields: fields.split(' ').filter_map(field).collect(),
                is_atomic: fields.starts_with("atomic"),
            },
        )
    };
    TYPES.get_or_init(|| include_str!("fields.txt").lines().map(line).collect()).get(name)
}

/// Finds a type by the name of its schema, such as `io.k8s.api.core.v1.Pod`.
pub fn by_schema(schema: &str) -> Option<&'static Type> {
    let mut parts = schema.rsplit('.');
    let (name, version, group) = (parts.next()?, parts.next()?, parts.next()?);
    by_name(&name_of(group, version, name))
}

/// The name of a type in the table. `group` is the first word of the API group.
pub fn name_of(group: &str, version: &str, name: &str) -> String {
    [group, if version == "v2" { "2." } else { "." }, name].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{registry, schema};

    #[test]
    fn the_same_field_name_has_different_facts_in_different_types() {
        let key = |ty: &str, field: &str| by_name(ty).unwrap().field(field).unwrap().merge_key();
        assert_eq!(key("core.Container", "ports"), Some("containerPort"));
        assert_eq!(key("core.EphemeralContainer", "ports"), Some("containerPort"));
        assert_eq!(key("core.ServiceSpec", "ports"), Some("port"));
        assert_eq!(key("discovery.EndpointSlice", "ports"), None);
    }

    #[test]
    fn every_served_kind_has_a_schema_and_the_facts_of_all_its_fields() {
        let mut definitions = schema::definitions();
        for served in registry::served() {
            assert!(definitions.contains_key(served.schema), "{} has no schema", served.kind.kind);
            if served.kind.is_of_balsa() {
                definitions.remove(served.schema);
                continue;
            }
            assert!(by_schema(served.schema).is_some(), "{} is not in fields.txt", served.kind.kind);
        }
        let mut missing = Vec::new();
        for (name, definition) in &definitions {
            for (field, shape) in definition["properties"].as_object().into_iter().flatten() {
                // The envelope carries the type, and `extra` has no JSON form of the same shape.
                if ["apiVersion", "kind", "extra"].contains(&field.as_str()) {
                    continue;
                }
                match by_schema(name).and_then(|ty| ty.field(field)) {
                    Some(found) if (shape["type"] == "array") == found.ty.starts_with('*') => {}
                    _ => missing.push(format!("{name}.{field}")),
                }
            }
        }
        assert_eq!(missing, [""; 0], "run `cargo xtask api-fields`");
    }
}
