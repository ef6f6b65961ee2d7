//! The vocabulary of the rules.

use objects::validate::{self, NameRule};
use objects::{FieldErrors, Quantity, Value};
use std::collections::HashSet;
use std::net::IpAddr;

pub(super) struct Rule {
    /// A name in `objects::fields`.
    pub(super) ty: &'static str,
    /// Separated by spaces.
    pub(super) fields: &'static str,
    pub(super) check: Check,
    pub(super) severity: Severity,
}

#[derive(Clone, Copy)]
pub(super) enum Severity {
    Reject,
    /// Kubernetes rejects the input. It is harmless, and earlier releases accepted it, so it causes a warning.
    Tolerate,
    /// Kubernetes warns too.
    Warn,
}

/// Only `Required` and `Holds` apply to an absent field.
pub(super) enum Check {
    Required,
    /// For a value, each item of a list, or each value of a map.
    Is(Format),
    Keys(Format),
    /// The items of a list differ in this field, or at all if it is empty.
    UniqueBy(&'static str),
    /// A condition on the object that has the field, and the message.
    Holds(fn(&Value) -> bool, &'static str),
    /// The same if the field is present.
    Needs(fn(&Value) -> bool, &'static str),
}

pub(super) enum Format {
    NotEmpty,
    Label,
    Subdomain,
    PathSegment,
    Qualified,
    LabelValue,
    /// The name of a CSI driver.
    Driver,
    /// The name of a kind or a version.
    Identifier,
    /// A standard resource, or one with a domain.
    Resource,
    Ip,
    NonNegative,
    /// A user or group ID.
    Id,
    MaxBytes(usize),
    OneOf(&'static [&'static str]),
}

/// Writes a finding for the field at a path.
type Report<'a> = &'a dyn Fn(&str, &mut FieldErrors);

pub(super) const fn reject(ty: &'static str, fields: &'static str, check: Check) -> Rule {
    Rule { ty, fields, check, severity: Severity::Reject }
}

pub(super) const fn tolerate(ty: &'static str, fields: &'static str, check: Check) -> Rule {
    Rule { ty, fields, check, severity: Severity::Tolerate }
}

pub(super) const fn warn(ty: &'static str, fields: &'static str, check: Check) -> Rule {
    Rule { ty, fields, check, severity: Severity::Warn }
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn entries(map: &Value) -> impl Iterator<Item = (&String, &Value)> {
    map.as_object().into_iter().flatten()
}

pub(super) fn number(value: &Value) -> i64 {
    value.as_i64().unwrap_or(0)
}

/// The first value that is repeated. A short list needs no allocation.
pub(super) fn repeated<'a>(values: impl Iterator<Item = &'a Value> + Clone) -> Option<&'a Value> {
    if values.clone().nth(8).is_none() {
        return values.clone().enumerate().find_map(|(i, value)| values.clone().take(i).find(|other| *other == value));
    }
    let mut seen = HashSet::new();
    for value in values {
        if let Some(earlier) = seen.replace(value) {
            return Some(earlier);
        }
    }
    None
}

impl Check {
    pub(super) fn apply(&self, object: &Value, field: &str, breach: &mut dyn FnMut(Report)) {
        let value = &object[field];
        let mut test = |format: &Format, value: &Value| {
            if let Some(why) = format.problem(value) {
                breach(&|path, errors| errors.invalid(path, value, &why));
            }
        };
        match (self, value) {
            (Check::Required, _) if value.is_null() || value == "" => breach(&|path, errors| errors.required(path, "")),
            (Check::Is(_) | Check::Needs(..), Value::Null) => {}
            (Check::Holds(holds, why) | Check::Needs(holds, why), _) if !holds(object) => {
                breach(&|path, errors| errors.told(path, (*why).into()))
            }
            (Check::Is(format), Value::Array(items)) => items.iter().for_each(|item| test(format, item)),
            (Check::Is(format), Value::Object(entries)) => entries.values().for_each(|entry| test(format, entry)),
            (Check::Is(format), _) => test(format, value),
            (Check::Keys(format), Value::Object(entries)) => {
                entries.keys().for_each(|key| test(format, &key.as_str().into()))
            }
            (Check::UniqueBy(key), Value::Array(items)) => {
                if let Some(value) = repeated(items.iter().map(|item| if key.is_empty() { item } else { &item[key] })) {
                    breach(&|path, errors| errors.duplicate(path, value));
                }
            }
            _ => {}
        }
    }
}

impl Format {
    pub(super) fn problem(&self, value: &Value) -> Option<String> {
        let unless = |holds: bool, why: &str| (!holds).then(|| why.to_string());
        let text = text(value);
        match self {
            Format::NotEmpty => unless(!text.is_empty(), "must not be empty"),
            Format::Label => NameRule::Label.problems(text).pop(),
            Format::Subdomain => NameRule::Subdomain.problems(text).pop(),
            Format::PathSegment => NameRule::PathSegment.problems(text).pop(),
            Format::Qualified => validate::qualified_name_problems(text).pop(),
            Format::LabelValue => unless(validate::is_label_value(text), "must be a valid label value"),
            Format::Driver => {
                Format::MaxBytes(63).problem(value).or_else(|| NameRule::Subdomain.problems(&text.to_lowercase()).pop())
            }
            Format::Identifier => unless(
                validate::is_identifier(text),
                "must be at most 63 letters, digits and '-', and start with a letter",
            ),
            Format::Resource => Format::Qualified
                .problem(value)
                .or_else(|| unless(is_resource(text), "must be a standard resource, or have a domain")),
            Format::Ip => unless(text.parse::<IpAddr>().is_ok(), "must be a valid IP address"),
            Format::NonNegative => unless(
                number(value) >= 0 && !Quantity::parse(text).is_some_and(|amount| amount.is_negative()),
                "must be greater than or equal to 0",
            ),
            Format::Id => {
                unless((0..=i32::MAX.into()).contains(&number(value)), "must be between 0 and 2147483647, inclusive")
            }
            Format::MaxBytes(max) => (text.len() > *max).then(|| validate::too_many_bytes(*max)),
            Format::OneOf(choices) => (!choices.contains(&text)).then(|| format!("must be one of {choices:?}")),
        }
    }
}

fn is_resource(name: &str) -> bool {
    const STANDARD: [&str; 13] = [
        "cpu",
        "memory",
        "ephemeral-storage",
        "storage",
        "pods",
        "services",
        "services.nodeports",
        "services.loadbalancers",
        "replicationcontrollers",
        "resourcequotas",
        "secrets",
        "configmaps",
        "persistentvolumeclaims",
    ];
    let plain = name.trim_start_matches("requests.").trim_start_matches("limits.");
    name.contains('/') || plain.starts_with("hugepages-") || STANDARD.contains(&plain)
}
