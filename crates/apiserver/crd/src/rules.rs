//! The CEL rules of a schema, `x-kubernetes-validations`.

use crate::Schema;
use crate::shape::shown;
use base64::prelude::{BASE64_STANDARD, Engine};
use expression::{Budget, Error, Expression, Type, Unordered, Val};
use objects::json::FINDINGS_MAX;
use objects::{FieldErrors, Value, ValueExt, validate};
use std::sync::{Arc, OnceLock};

const VARIABLES: [&str; 2] = ["self", "oldSelf"];
const REASONS: [&str; 4] = ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];

#[derive(Debug)]
pub(crate) struct Rule {
    source: Value,
    compiled: OnceLock<Result<Expression, String>>,
    message: OnceLock<Result<Expression, String>>,
}

impl Rule {
    pub(crate) fn new(source: &Value) -> Rule {
        Rule { source: source.clone(), compiled: OnceLock::new(), message: OnceLock::new() }
    }

    fn condition(&self) -> &Result<Expression, String> {
        self.compiled.get_or_init(|| Expression::compile(self.source.text("rule"), &VARIABLES))
    }

    fn message(&self) -> Option<&Result<Expression, String>> {
        let source = self.source.at("messageExpression").as_str()?;
        Some(self.message.get_or_init(|| Expression::compile(source, &VARIABLES)))
    }

    /// `schema` is that of the value that the rule is about.
    pub(crate) fn check(&self, schema: &Schema, path: &str, errors: &mut FieldErrors) {
        let is_optional = self.source.at("optionalOldSelf") == true;
        let old = if is_optional { Type::Optional(Box::new(schema.cel_type())) } else { schema.cel_type() };
        let variables = [("self", schema.cel_type()), ("oldSelf", old)];
        let expressions =
            [("rule", Some(self.condition()), Type::Bool), ("messageExpression", self.message(), Type::String)];
        for (field, compiled, expected) in expressions {
            let Some(compiled) = compiled else { continue };
            let checked =
                compiled.as_ref().map_err(String::clone).and_then(|own| own.check_types(&variables, &expected));
            if let Err(why) = checked {
                errors.invalid(format!("{path}.{field}"), self.source.at(field), &format!("compilation failed: {why}"));
            }
        }
        if is_optional && self.condition().is_ok() && !self.is_transition() {
            errors.invalid(
                format!("{path}.optionalOldSelf"),
                &true.into(),
                "may not be set if oldSelf is not used in rule",
            );
        }
        if !schema.has_path(self.source.text("fieldPath")) {
            errors.invalid(format!("{path}.fieldPath"), self.source.at("fieldPath"), "must be a valid path");
        }
        validate::one_of(&self.source, path, "reason", &REASONS, errors);
    }

    /// See `Expression::n_linear_nodes`. Long literals count too.
    pub(crate) fn n_linear_nodes(&self) -> Option<usize> {
        if self.message().is_some() {
            return None;
        }
        Some(self.condition().as_ref().ok()?.n_linear_nodes()? + self.source.to_string().len() / 64)
    }

    pub(crate) fn is_transition(&self) -> bool {
        self.condition().as_ref().is_ok_and(|condition| condition.uses("oldSelf"))
    }

    fn report(
        &self,
        variables: &[(&str, Val)],
        value: &Value,
        path: &str,
        budget: &mut Budget,
        errors: &mut FieldErrors,
    ) {
        let computed = self.message().and_then(|message| message.as_ref().ok()?.evaluate(variables, None, budget).ok());
        let message = match (computed, self.source.text("message").trim()) {
            (Some(Val::String(text)), _)
                if !text.trim().is_empty() && !text.contains('\n') && text.len() <= 5 << 10 =>
            {
                text.to_string()
            }
            (_, "") => format!("failed rule: {}", self.source.text("rule").trim()),
            (_, message) => message.into(),
        };
        let path = format!("{path}{}", self.source.text("fieldPath"));
        match self.source.text("reason") {
            "FieldValueForbidden" => errors.forbidden(shown(&path), &message),
            "FieldValueRequired" => errors.required(shown(&path), &message),
            "FieldValueDuplicate" => errors.duplicate(shown(&path), value),
            _ if value.is_object() || value.is_array() => {
                errors.told(shown(&path), format!("Invalid value: {message}"))
            }
            _ => errors.invalid(shown(&path), value, &message),
        }
    }
}

/// The values whose rules are evaluated. Transition rules belong to the changed ones.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Parts {
    Changed,
    Unchanged,
}

impl expression::Fields for Schema {
    fn type_of(&self, name: &str) -> Option<Type<'_>> {
        if self.is_resource && ["apiVersion", "kind", "metadata"].contains(&name) {
            return Some(Type::Dyn);
        }
        self.properties.get(name).map(Schema::cel_type)
    }
}

impl Schema {
    fn cel_type(&self) -> Type<'_> {
        let inner = || Box::new(self.inner.as_deref().map_or(Type::Dyn, Schema::cel_type));
        match (self.ty, &*self.format) {
            _ if self.is_int_or_string || self.keeps_unknown => Type::Dyn,
            ("boolean", _) => Type::Bool,
            ("integer", _) => Type::Int,
            ("number", _) => Type::Double,
            ("string", "byte") => Type::Bytes,
            ("string", "date" | "date-time") => Type::Timestamp,
            ("string", "duration") => Type::Duration,
            ("string", _) => Type::String,
            ("array", _) => Type::List(inner()),
            ("object", _) if self.inner.is_some() && self.properties.is_empty() => Type::Map(inner()),
            ("object", _) => Type::Object(self),
            _ => Type::Dyn,
        }
    }

    /// Whether a path such as `.a['b.c']` leads to a field.
    fn has_path(&self, path: &str) -> bool {
        let step = match path.strip_prefix("['") {
            Some(rest) => rest.split_once("']"),
            None => path.strip_prefix('.').map(|rest| rest.split_at(rest.find(['.', '[']).unwrap_or(rest.len()))),
        };
        let Some((name, rest)) = step else { return path.is_empty() };
        self.field(name).map_or(self.keeps_unknown || self.is_resource, |field| field.has_path(rest))
    }

    /// Whether a rule at or below this schema uses `oldSelf`.
    pub(crate) fn has_transition_rules(&self) -> bool {
        let mut below = self.properties.values().chain(self.inner.as_deref());
        self.has_rules && (self.rules.iter().any(Rule::is_transition) || below.any(Schema::has_transition_rules))
    }

    /// A value with the CEL types that its schema gives it.
    fn typed(&self, value: &Value, unordered: &mut Unordered) -> Val {
        match (value, &self.inner) {
            (Value::Number(number), _) if self.ty == "number" => Val::Float(number.as_f64().unwrap_or(0.0)),
            (Value::Number(number), _) if self.ty == "integer" && number.is_f64() => {
                Val::Int(number.as_f64().unwrap_or(0.0) as i64)
            }
            (Value::String(text), _) if &*self.format == "byte" => {
                BASE64_STANDARD.decode(text).unwrap_or_default().into()
            }
            (Value::String(text), _) => {
                expression::formatted(&self.format, text).unwrap_or_else(|| text.as_str().into())
            }
            (Value::Array(items), Some(inner)) => {
                let items = items.iter().map(|item| inner.typed(item, unordered)).collect();
                if self.list_type.is_empty() {
                    Val::List(Arc::new(items))
                } else {
                    unordered.list(items, self.list_keys.clone())
                }
            }
            (Value::Object(fields), _) => {
                // A null field counts as absent, but a null entry of a map does not.
                let is_map = self.inner.is_some();
                let present = fields.iter().filter(|(_, inner)| is_map || !inner.is_null());
                expression::map(present.map(|(name, inner)| {
                    (
                        name.as_str(),
                        self.field(name)
                            .map_or_else(|| expression::from_json(inner), |schema| schema.typed(inner, unordered)),
                    )
                }))
            }
            _ => expression::from_json(value),
        }
    }

    pub(crate) fn check_rules(
        &self,
        value: &Value,
        old: Option<&Value>,
        path: &mut String,
        budget: &mut Budget,
        errors: &mut FieldErrors,
    ) {
        self.check_rules_of(Parts::Changed, (value, old), path, budget, errors);
    }

    pub(crate) fn check_rules_of(
        &self,
        parts: Parts,
        (value, old): (&Value, Option<&Value>),
        path: &mut String,
        budget: &mut Budget,
        errors: &mut FieldErrors,
    ) {
        if !self.has_rules || value.is_null() || budget.0 == 0 || errors.0.len() >= FINDINGS_MAX {
            return;
        }
        let (old, mut converted) = (old.filter(|old| !old.is_null()), None);
        let mut unordered = Unordered::default();
        for rule in &self.rules {
            let is_transition = rule.is_transition();
            let is_optional = rule.source.at("optionalOldSelf") == true;
            let applies = if is_transition {
                parts == Parts::Changed && (old.is_some() || is_optional)
            } else {
                (parts == Parts::Unchanged) == (old == Some(value))
            };
            if !applies {
                continue;
            }
            let (new, before) = converted
                .get_or_insert_with(|| {
                    (self.typed(value, &mut unordered), old.map(|old| self.typed(old, &mut unordered)))
                })
                .clone();
            let variables = [
                ("self", new),
                ("oldSelf", if is_optional { expression::optional(before) } else { before.unwrap_or(Val::Null) }),
            ];
            let result = rule
                .condition()
                .as_ref()
                .map_err(|why| Error::Failed(why.clone()))
                .and_then(|condition| condition.evaluate_with(&variables, &mut unordered, None, budget))
                .and_then(expression::condition);
            match result {
                Ok(true) => {}
                Ok(false) => rule.report(&variables, value, path, budget, errors),
                Err(error) => errors.invalid(
                    shown(path),
                    &self.ty.into(),
                    &format!("{error} evaluating rule: {}", rule.source.text("rule").trim()),
                ),
            }
            if budget.0 == 0 {
                return errors.told(
                    shown(path),
                    "validation failed due to running out of cost budget, no further validation rules will be run"
                        .into(),
                );
            }
        }
        self.each_part(value, old, path, |schema, inner, old, path| {
            schema.check_rules_of(parts, (inner, old), path, budget, errors)
        });
    }
}
