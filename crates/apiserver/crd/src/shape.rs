//! Pruning, defaulting and validation of a value by its schema.

use crate::Schema;
use crate::formats::has_format;
use crate::rules::Parts;
use objects::json::{FINDINGS_MAX, told};
use objects::schema::{OBJECT_META, schemas, type_name};
use objects::{FieldErrors, Value, ValueExt, validate};
use std::collections::{BTreeMap, BTreeSet};

/// Values that defaulting may add to an object. The default of a list item's field is repeated for each item.
const DEFAULTED_BYTES_MAX: usize = 3 << 20;
const INT_OR_STRING: &str = "integer,string";

/// Runs `work` with a step added to the path.
pub(crate) fn below<T>(path: &mut String, step: std::fmt::Arguments, work: impl FnOnce(&mut String) -> T) -> T {
    let length = path.len();
    std::fmt::Write::write_fmt(path, step).ok();
    let result = work(path);
    path.truncate(length);
    result
}

pub(crate) fn shown(path: &str) -> &str {
    if path.is_empty() { "<nil>" } else { path.trim_start_matches('.') }
}

/// Writes numbers such as `2.0` without their fraction. Typed clients reject it in an integer field.
pub fn shorten_whole_numbers(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(shorten_whole_numbers),
        Value::Object(fields) => fields.values_mut().for_each(shorten_whole_numbers),
        Value::Number(number) if number.is_f64() => {
            if let Some(whole) = number.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < i64::MAX as f64) {
                *value = (whole as i64).into();
            }
        }
        _ => {}
    }
}

impl Schema {
    fn declares_nothing(&self) -> bool {
        self.ty == "object"
            && self.properties.is_empty()
            && self.inner.is_none()
            && !self.keeps_unknown
            && !self.is_resource
    }

    /// Empties the objects that declare no fields. An apply may set their members, although they are not stored.
    pub fn prune_undeclared(&self, value: &mut Value) {
        match value {
            Value::Array(items) => {
                self.inner.iter().for_each(|inner| items.iter_mut().for_each(|item| inner.prune_undeclared(item)))
            }
            Value::Object(fields) if self.declares_nothing() => fields.clear(),
            Value::Object(fields) => {
                for (name, inner) in fields.iter_mut().filter(|(name, _)| !self.is_resource || *name != "metadata") {
                    self.field(name).inspect(|schema| schema.prune_undeclared(inner));
                }
            }
            _ => {}
        }
    }

    /// Removes the fields that the schema does not have, and adds their paths to `unknown`.
    pub fn prune(&self, value: &mut Value, path: &mut String, unknown: &mut Vec<String>) {
        match value {
            Value::Array(items) => {
                for (i, (item, inner)) in
                    items.iter_mut().filter_map(|item| Some((item, self.inner.as_ref()?))).enumerate()
                {
                    below(path, format_args!("[{i}]"), |path| inner.prune(item, path, unknown));
                }
            }
            Value::Object(fields) => fields.retain(|name, inner| {
                below(path, format_args!(".{name}"), |path| match (name.as_str(), self.field(name)) {
                    ("apiVersion" | "kind", _) if self.is_resource => true,
                    ("metadata", _) if self.is_resource => {
                        // The caller reports those of the object's own metadata.
                        if path != ".metadata" {
                            let findings = schemas().check(OBJECT_META, inner);
                            for field in findings.unknown {
                                unknown.extend(told(&format!("{}.{field}", shown(path)), unknown.len()));
                            }
                            if findings.mistyped.is_empty() {
                                normalize_metadata(inner);
                            }
                        }
                        schemas().prune(OBJECT_META, inner);
                        true
                    }
                    (_, Some(schema)) => {
                        schema.prune(inner, path, unknown);
                        // `fill` gives a null entry of a map its default.
                        let is_filled = schema.default.is_some() && !self.properties.contains_key(name);
                        !inner.is_null() || schema.is_nullable || is_filled
                    }
                    (_, None) => {
                        unknown.extend(told(shown(path), unknown.len()).filter(|_| !self.keeps_unknown));
                        self.keeps_unknown
                    }
                })
            }),
            _ => {}
        }
    }

    /// Adds the defaults of absent fields. It stops once the object is too large to be stored.
    pub fn fill(&self, value: &mut Value) {
        self.fill_within(value, &mut { DEFAULTED_BYTES_MAX });
    }

    fn fill_within(&self, value: &mut Value, left: &mut usize) {
        match (value, &self.inner) {
            (Value::Array(items), Some(inner)) => items.iter_mut().for_each(|item| inner.fill_within(item, left)),
            (Value::Object(fields), _) => {
                for (name, default) in
                    self.properties.iter().filter_map(|(name, schema)| Some((name, schema.default.as_ref()?)))
                {
                    if *left > 0 && !fields.contains_key(name) {
                        *left = left.saturating_sub(name.len() + default.to_string().len());
                        fields.insert(name.clone(), default.clone());
                    }
                }
                for (name, inner) in fields {
                    self.field(name).inspect(|schema| schema.fill_within(inner, left));
                }
            }
            (value @ Value::Null, _) if !self.is_nullable && *left > 0 => {
                *value = self.default.clone().unwrap_or_default();
                *left = left.saturating_sub(value.to_string().len());
                if !value.is_null() {
                    self.fill_within(value, left);
                }
            }
            _ => {}
        }
    }

    /// Validates an object. What an update leaves unchanged is not validated again, except by transition rules.
    pub fn validate(&self, object: &Value, old: Option<&Value>, errors: &mut FieldErrors) {
        self.check_value(object, old, &mut String::new(), errors);
        if !errors.0.iter().any(|error| {
            [
                "FieldValueTypeInvalid",
                "FieldValueRequired",
                "FieldValueTooMany",
                "FieldValueTooLong",
                "FieldValueNotSupported",
            ]
            .contains(&error.reason)
        }) {
            self.check_rules(object, old, &mut String::new(), &mut expression::Budget::default(), errors);
        }
    }

    /// Whether a value has an embedded resource that cannot be decoded.
    pub fn embeds_malformed(&self, value: &Value) -> bool {
        let mut found = self.is_resource && mistyped_field(value).is_some();
        self.each_part(value, None, &mut String::new(), |schema, part, _, _| found |= schema.embeds_malformed(part));
        found
    }

    /// The rules that the unchanged parts of an update break. `validate` accepts those.
    pub fn tolerated(&self, object: &Value, old: &Value) -> Vec<String> {
        let (mut found, mut budget) = (FieldErrors::default(), expression::Budget::default());
        self.check_rules_of(Parts::Unchanged, (object, Some(old)), &mut String::new(), &mut budget, &mut found);
        found.0.iter().map(ToString::to_string).collect()
    }

    /// Calls `visit` with each part of a value that has a schema, and with its earlier value where that can be identified.
    pub(crate) fn each_part(
        &self,
        value: &Value,
        old: Option<&Value>,
        path: &mut String,
        mut visit: impl FnMut(&Schema, &Value, Option<&Value>, &mut String),
    ) {
        match (value, &self.inner) {
            (Value::Array(items), Some(inner)) => {
                let earlier = old.and_then(Value::as_array).into_iter().flatten().filter(|_| self.list_type == "map");
                let earlier: BTreeMap<String, &Value> = earlier.map(|item| (self.key_of(item), item)).collect();
                for (i, item) in items.iter().enumerate() {
                    below(path, format_args!("[{i}]"), |path| {
                        visit(inner, item, earlier.get(&self.key_of(item)).copied(), path)
                    });
                }
            }
            (Value::Object(fields), _) => {
                for (name, inner, schema) in
                    fields.iter().filter_map(|(name, inner)| Some((name, inner, self.field(name)?)))
                {
                    below(path, format_args!(".{name}"), |path| {
                        visit(schema, inner, old.and_then(|old| old.get(name)), path)
                    });
                }
            }
            _ => {}
        }
    }

    fn has_type(&self, value: &Value) -> bool {
        let is_integer = value.as_f64().is_some_and(|number| number.fract() == 0.0 && number.abs() <= i64::MAX as f64);
        match self.ty {
            _ if self.is_int_or_string => is_integer || value.is_string(),
            "" => true,
            "integer" => {
                is_integer
                    && (&*self.format != "int32"
                        || value.as_f64().is_some_and(|number| i32::try_from(number as i64).is_ok()))
            }
            "boolean" => value.is_boolean(),
            ty => ty == type_name(value),
        }
    }

    /// Kubernetes applies `x-kubernetes-int-or-string` to objects, and not to the defaults in their schema.
    pub(crate) fn check_default(&self, value: &Value, path: &mut String, errors: &mut FieldErrors) {
        let mut found = FieldErrors::default();
        self.check_value(value, None, path, &mut found);
        found.0.retain(|error| error.reason != "FieldValueTypeInvalid" || !error.message.contains(INT_OR_STRING));
        errors.extend(found);
    }

    pub(crate) fn check_value(&self, value: &Value, old: Option<&Value>, path: &mut String, errors: &mut FieldErrors) {
        if old == Some(value) || errors.0.len() >= FINDINGS_MAX || (value.is_null() && self.is_nullable) {
            return;
        }
        let at = shown(path);
        if !self.has_type(value) {
            let (expected, found) = (if self.is_int_or_string { INT_OR_STRING } else { self.ty }, type_name(value));
            return errors.type_invalid(
                at,
                &found.into(),
                &format!("{at} in body must be of type {expected}: {found:?}"),
            );
        }
        if !self.choices.is_empty()
            && !self
                .choices
                .iter()
                .any(|choice| choice == value || (choice.is_number() && choice.as_f64() == value.as_f64()))
        {
            let names: Vec<String> = self
                .choices
                .iter()
                .map(|choice| choice.as_str().map_or_else(|| choice.to_string(), String::from))
                .collect();
            errors.unsupported(at, value, &names.iter().map(String::as_str).collect::<Vec<_>>());
        }
        self.bounds.iter().for_each(|bound| check_bound(*bound, value, at, errors));
        match value {
            Value::String(text) => self.check_text(text, value, at, errors),
            Value::Array(items) if !self.list_type.is_empty() => {
                let mut seen = BTreeSet::new();
                let repeated = items.iter().enumerate().filter(|(_, item)| {
                    !seen.insert(if self.list_type == "map" { self.key_of(item) } else { item.to_string() })
                });
                repeated.take(FINDINGS_MAX).for_each(|(i, item)| errors.duplicate(format!("{at}[{i}]"), item));
            }
            Value::Object(fields) => {
                let implied = ["apiVersion", "kind"].into_iter().filter(|_| self.is_resource && !path.is_empty());
                let missing =
                    self.required.iter().map(String::as_str).chain(implied).filter(|name| !fields.contains_key(*name));
                missing.for_each(|name| errors.required(shown(&format!("{path}.{name}")), ""));
                let is_kept = |old: &Value| {
                    ["apiVersion", "kind", "metadata"].iter().all(|name| old.get(name) == value.get(name))
                };
                if self.is_resource && !path.is_empty() && !old.is_some_and(is_kept) {
                    check_embedded(value, at, errors);
                }
            }
            _ => {}
        }
        for (name, alternatives) in &self.junctions {
            let failures = |schema: &Schema| {
                let mut found = FieldErrors::default();
                schema.check_value(value, None, &mut path.clone(), &mut found);
                found
            };
            let n_passed = || alternatives.iter().filter(|schema| failures(schema).is_empty()).count();
            match *name {
                "allOf" => alternatives.iter().for_each(|schema| errors.extend(failures(schema))),
                "anyOf" if n_passed() == 0 => errors.invalid(at, value, "must validate at least one schema (anyOf)"),
                "oneOf" if n_passed() != 1 => {
                    errors.invalid(at, value, "must validate one and only one schema (oneOf)")
                }
                "not" if n_passed() > 0 => errors.invalid(at, value, "must not validate the schema (not)"),
                _ => {}
            }
        }
        self.each_part(value, old, path, |schema, inner, old, path| schema.check_value(inner, old, path, errors));
    }

    fn check_text(&self, text: &str, value: &Value, at: &str, errors: &mut FieldErrors) {
        if let Some((source, compiled)) = self.pattern.as_deref()
            && !compiled
                .get_or_init(|| expression::pattern::compile(source).ok())
                .as_ref()
                .is_some_and(|regex| regex.is_match(text))
        {
            errors.invalid(at, value, &format!("{at} in body should match '{source}'"));
        }
        if !has_format(&self.format, text) {
            errors.type_invalid(at, value, &format!("{at} in body must be of type {}", self.format));
        }
    }
}

fn normalize_metadata(metadata: &mut Value) {
    schemas().fill_null_entries(OBJECT_META, metadata);
    match metadata {
        Value::Object(fields) => fields.retain(|_, field| !field.is_null()),
        _ => *metadata = objects::json!({}),
    }
    schemas().normalize(OBJECT_META, metadata);
}

/// The field of an embedded resource that a typed client could not decode.
fn mistyped_field(object: &Value) -> Option<&'static str> {
    let name = ["apiVersion", "kind"].into_iter().find(|name| object.get(name).is_some_and(|value| !value.is_string()));
    name.or_else(|| (!schemas().check(OBJECT_META, &object["metadata"]).mistyped.is_empty()).then_some("metadata"))
}

fn check_embedded(object: &Value, at: &str, errors: &mut FieldErrors) {
    if let Some(name) = mistyped_field(object) {
        return errors.type_invalid(
            format!("{at}.{name}"),
            &object[name],
            "must have the type that it has in any object",
        );
    }
    if object["kind"].as_str().is_some_and(|kind| !validate::is_identifier(kind)) {
        errors.invalid(
            format!("{at}.kind"),
            &object["kind"],
            "must be letters, digits and '-', and start with a letter",
        );
    }
    if object["apiVersion"] == "" || object.text("apiVersion").matches('/').count() > 1 {
        errors.invalid(format!("{at}.apiVersion"), object.at("apiVersion"), "must be VERSION or GROUP/VERSION");
    }
    let name = object.text("metadata.name");
    if name.contains(['/', '%']) || [".", ".."].contains(&name) {
        errors.invalid(
            format!("{at}.metadata.name"),
            object.at("metadata.name"),
            "may not be '.' or '..', or contain '/' or '%'",
        );
    }
    validate::labels(object.at("metadata.labels"), &format!("{at}.metadata.labels"), errors);
}

fn check_bound((keyword, limit, is_excluded): (&str, f64, bool), value: &Value, at: &str, errors: &mut FieldErrors) {
    let (measure, unit) = match (&keyword[3..], value) {
        ("Length", Value::String(text)) => (text.chars().count() as f64, "characters"),
        ("Items", Value::Array(items)) => (items.len() as f64, "items"),
        ("Properties", Value::Object(fields)) => (fields.len() as f64, "properties"),
        ("imum" | "tipleOf", Value::Number(number)) => (number.as_f64().unwrap_or(0.0), ""),
        _ => return,
    };
    let (or_equal, is_edge) = (if is_excluded { "" } else { " or equal to" }, is_excluded && measure == limit);
    let why = match (&keyword[..3], unit) {
        ("max", "characters") if measure > limit => return errors.too_long(at, limit as usize),
        ("max", "items" | "properties") if measure > limit => {
            return errors.too_many(at, measure as usize, limit as usize);
        }
        ("max", "") if measure > limit || is_edge => format!("should be less than{or_equal} {limit}"),
        ("min", "") if measure < limit || is_edge => format!("should be greater than{or_equal} {limit}"),
        ("min", _) if measure < limit => format!("should have at least {limit} {unit}"),
        ("mul", _) if (measure / limit - (measure / limit).round()).abs() > 1e-9 => {
            format!("should be a multiple of {limit}")
        }
        _ => return,
    };
    errors.invalid(at, value, &format!("{at} in body {why}"));
}
