//! The CEL rules of a schema, `x-kubernetes-validations`.

use crate::Schema;
use crate::shape::shown;
use base64::prelude::{BASE64_STANDARD, Engine};
use expression::{Budget, Error, Expression, Unordered, Val};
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

    pub(crate) fn check(&self, path: &str, errors: &mut FieldErrors) {
        for (field, compiled) in [("rule", Some(self.condition())), ("messageExpression", self.message())] {
            if let Some(Err(why)) = compiled {
                errors.invalid(format!("{path}.{field}"), self.source.at(field), &format!("compilation failed: {why}"));
            }
        }
        validate::one_of(&self.source, path, "reason", &REASONS, errors);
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

impl Schema {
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
                if self.list_type.is_empty() { Val::List(Arc::new(items)) } else { unordered.list(items) }
            }
            (Value::Object(fields), _) => {
                let present = fields.iter().filter(|(_, inner)| !inner.is_null());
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
        if !self.has_rules || value.is_null() || budget.0 == 0 || errors.0.len() >= FINDINGS_MAX {
            return;
        }
        let (old, mut converted) = (old.filter(|old| !old.is_null()), None);
        let mut unordered = Unordered::default();
        for rule in &self.rules {
            let is_transition = rule.condition().as_ref().is_ok_and(|condition| condition.uses("oldSelf"));
            let is_optional = rule.source.at("optionalOldSelf") == true;
            if if is_transition { old.is_none() && !is_optional } else { old == Some(value) } {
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
                .and_then(|condition| condition.evaluate_with(&variables, &unordered, None, budget))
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
            schema.check_rules(inner, old, path, budget, errors)
        });
    }
}
