//! Checks a body and brings it into its stored form in one pass.
//!
//! It handles only bodies without findings. The separate passes of `schema` report the others.

use crate::Value;
use crate::fields::{self, Field, Type};
use crate::json::has_null;
use crate::schema::{MICRO_TIMES, Schemas, Shape};
use crate::{Timestamp, quantity, time};
use base64::prelude::{BASE64_STANDARD, Engine};

/// Returns whether there is a canonical form.
fn rewrite(text: &mut String, canonical: impl Fn(&str) -> Option<String>) -> bool {
    let Some(canonical) = canonical(text) else { return false };
    *text = canonical;
    true
}

impl Schemas {
    /// Does the work of `check` and `normalize`, and removes null fields. If it returns `false`, they must still run. The
    /// part that it has done by then does not change their results.
    pub fn conform(&self, name: &str, object: &mut Value) -> bool {
        self.index.get(name).is_some_and(|i| self.conform_value(&Shape::Ref(*i), fields::by_schema(name), object))
    }

    fn conform_value(&self, shape: &Shape, ty: Option<&Type>, value: &mut Value) -> bool {
        match (shape, value) {
            (Shape::Ref(i), value) => self.conform_value(&self.types[*i], ty, value),
            (Shape::Text | Shape::IntOrString, Value::String(_)) => true,
            (Shape::Boolean, Value::Bool(_)) | (Shape::Number, Value::Number(_)) => true,
            (Shape::Integer { bits: 64 } | Shape::IntOrString, Value::Number(number)) => number.is_i64(),
            (Shape::Integer { .. }, Value::Number(number)) => number.as_i64().is_some_and(|n| i32::try_from(n).is_ok()),
            (Shape::Bytes, Value::String(text)) => BASE64_STANDARD.decode(text).is_ok(),
            (Shape::Time, Value::String(text)) => rewrite(text, |text| Timestamp::parse(text).map(Timestamp::rfc3339)),
            (Shape::Quantity, Value::String(text)) => {
                crate::Quantity::parse(text).is_some() && rewrite(text, quantity::canonical)
            }
            (Shape::Any, value) => ty.is_none() && !has_null(value),
            (Shape::List(shape), Value::Array(items)) => {
                items.iter_mut().all(|item| self.conform_value(shape, ty, item))
            }
            (Shape::Map(shape), Value::Object(entries)) => {
                entries.values_mut().all(|entry| self.conform_value(shape, None, entry))
            }
            (Shape::Object(shapes), Value::Object(members)) => {
                let field = |name: &str| ty?.field(name);
                let is_omitted = |name: &str, value: &Value| {
                    value.is_null() || (fields::is_zero(value) && field(name).is_some_and(Field::omits_zero))
                };
                let mut has_omitted = false;
                for (name, member) in members.iter_mut() {
                    let conforms = match (shapes.get(name.as_str()), &mut *member) {
                        (None, _) => false,
                        (Some(_), Value::Null) => true,
                        (Some(_), Value::String(text)) if MICRO_TIMES.contains(&name.as_str()) => {
                            rewrite(text, time::micro)
                        }
                        (Some(shape), Value::Object(_) | Value::Array(_)) => {
                            self.conform_value(shape, field(name).and_then(Field::inner), member)
                        }
                        (Some(shape), _) => self.conform_value(shape, None, member),
                    };
                    if !conforms {
                        return false;
                    }
                    has_omitted |= is_omitted(name, member);
                }
                if has_omitted {
                    members.retain(|name, member| !is_omitted(name, member));
                }
                true
            }
            _ => false,
        }
    }
}
