//! Compares two observations, and groups the differences into kinds.

use objects::{Value, ValueExt};
use regex::Regex;
use std::collections::BTreeSet;
use std::sync::LazyLock;

/// The parts of a message that vary within one kind of difference: the object, the start of paths, and values.
static PARTICULARS: LazyLock<Regex> = LazyLock::new(|| {
    let patterns = [
        r#"^\S+ (in version )?"(\\.|[^"])*""#,
        r#""(\\.|[^"])*""#,
        r"\[[^\[\]:]*\]|\{.*\}|-?[0-9]+",
        r"\S*properties\[[^\]]*\]\.(items\.|additionalProperties\.)*",
        r"\S*(spec|Schema)\.",
        r"(?-u:\b)([abxy]|c-d)(?-u:\b)\.?",
    ];
    Regex::new(&patterns.join("|")).expect("the pattern is valid")
});

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Difference {
    /// `PATH: KUBERNETES != BALSA`
    pub(crate) text: String,
    /// Equal for differences that probably have one cause.
    pub(crate) kind: String,
}

/// The messages of errors and warnings are wording. They are shown, but not compared.
pub(crate) fn between(expected: &Value, actual: &Value) -> Vec<Difference> {
    if expected["code"] != actual["code"] {
        let codes = format!("code: {} != {}", expected["code"], actual["code"]);
        let (theirs, ours) = (expected.text("message"), actual.text("message"));
        let kind = format!("{codes} {}", general(if theirs.is_empty() { ours } else { theirs }));
        return vec![Difference { text: format!("{codes} ({theirs}) ({ours})"), kind }];
    }
    let mut found = Vec::new();
    let (theirs, ours) = (expected.items("warnings"), actual.items("warnings"));
    if theirs.len() != ours.len() {
        let (form, more, fewer) =
            if theirs.len() > ours.len() { ("missing", theirs, ours) } else { ("extra", ours, theirs) };
        let unmatched =
            Vec::from_iter(more.iter().filter(|one| !fewer.contains(one)).filter_map(Value::as_str)).join("; ");
        let kind = format!("{form} warning: {}", general(&unmatched));
        found.push(Difference { text: format!("{form} warning: {unmatched}"), kind });
    }
    for key in keys(Some(expected), Some(actual)).into_iter().filter(|key| !["message", "warnings"].contains(key)) {
        walk(&mut vec![key], expected.get(key), actual.get(key), &mut found);
    }
    found
}

fn general(message: &str) -> String {
    PARTICULARS
        .replace_all(message, "")
        .replace('[', "")
        .split(", ")
        .next()
        .unwrap_or_default()
        .chars()
        .take(110)
        .collect()
}

fn keys<'a>(a: Option<&'a Value>, b: Option<&'a Value>) -> BTreeSet<&'a str> {
    a.into_iter().chain(b).filter_map(Value::as_object).flatten().map(|(key, _)| key.as_str()).collect()
}

fn walk<'a>(path: &mut Vec<&'a str>, theirs: Option<&'a Value>, ours: Option<&'a Value>, found: &mut Vec<Difference>) {
    if theirs == ours {
        return;
    }
    let keys = keys(theirs, ours);
    if !keys.is_empty() && theirs.is_none_or(Value::is_object) && ours.is_none_or(Value::is_object) {
        let start = found.len();
        for key in keys {
            path.push(key);
            walk(path, theirs.and_then(|one| one.get(key)), ours.and_then(|one| one.get(key)), found);
            path.pop();
        }
        // The ledger sees each value of a missing object, but they have one cause.
        if theirs.is_none() || ours.is_none() {
            for difference in &mut found[start..] {
                difference.kind = kind(path, theirs, ours);
            }
        }
    } else if let (Some(Value::Array(a)), Some(Value::Array(b))) = (theirs, ours)
        && a.len() == b.len()
    {
        for (a, b) in a.iter().zip(b) {
            walk(path, Some(a), Some(b), found);
        }
    } else {
        let show = |value: Option<&Value>| value.map_or("absent".into(), Value::to_string);
        found.push(Difference {
            text: format!("{}: {} != {}", path.join("."), show(theirs), show(ours)),
            kind: kind(path, theirs, ours),
        });
    }
}

fn kind(path: &[&str], theirs: Option<&Value>, ours: Option<&Value>) -> String {
    // Below this, the path names a manager and then the owned field.
    let end = path.iter().position(|key| *key == "managedFields").map_or(path.len(), |i| i + 1);
    let mut place = path[end.saturating_sub(2)..end].join(".");
    if let Some(entry) = path.get(end) {
        place += &format!(" {} at depth {}", entry.split_once('/').unwrap_or_default().1, path.len() - end);
    }
    format!("{place}: {} != {}", class(theirs), class(ours))
}

fn class(value: Option<&Value>) -> &'static str {
    value.map_or("absent", objects::schema::type_name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    fn texts(expected: Value, actual: Value) -> Vec<String> {
        between(&expected, &actual).into_iter().map(|difference| difference.text).collect()
    }

    #[test]
    fn absent_null_and_empty_differ() {
        let found = texts(json!({"body": {"a": [{"b": null}], "c": {}, "d": {"e": 1}}}), json!({"body": {"a": [{}]}}));
        assert_eq!(found, ["body.a.b: null != absent", "body.c: {} != absent", "body.d.e: 1 != absent"]);
    }

    #[test]
    fn wording_is_no_difference() {
        assert!(
            texts(json!({"message": "a", "warnings": ["a"]}), json!({"message": "b", "warnings": ["b"]})).is_empty()
        );
        assert_eq!(texts(json!({"warnings": ["a"]}), json!({})), ["missing warning: a"]);
    }

    #[test]
    fn one_rule_is_one_kind_in_any_object() {
        let kind =
            |message: &str| between(&json!({"code": 422, "message": message}), &json!({"code": 201})).remove(0).kind;
        let pod = kind(r#"Pod "a" is invalid: spec.volumes[0].name: Invalid value: "x""#);
        assert_eq!(pod, kind(r#"Job.batch "b" is invalid: spec.template.spec.volumes[1].name: Invalid value: "y""#));
        assert_ne!(pod, kind(r#"Pod "a" is invalid: spec.hostname: Invalid value: "x""#));
    }
}
