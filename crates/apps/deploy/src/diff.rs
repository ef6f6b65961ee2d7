//! The fields that a write changes. The guards, the checks and the printed plan all read this value. Pure.

use compose::release::VERSION;
use objects::{Map, Value};
use std::collections::BTreeSet;
use std::fmt;

/// These annotations change with other fields, and mean nothing to a user.
const DIGESTS: [&str; 2] = [VERSION, compose::SECRETS_DIGEST];

#[derive(Clone, Debug, PartialEq)]
enum Segment {
    Key(String),
    Index(usize),
}

/// `Null` stands for an absent field.
#[derive(Clone, Debug, PartialEq)]
struct FieldChange {
    path: Vec<Segment>,
    old: Value,
    new: Value,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Diff(Vec<FieldChange>);

impl FieldChange {
    fn keys(&self) -> impl Iterator<Item = &str> {
        self.path.iter().filter_map(|segment| match segment {
            Segment::Key(key) => Some(key.as_str()),
            Segment::Index(_) => None,
        })
    }

    fn is_below(&self, prefix: &[&str]) -> bool {
        self.keys().take(prefix.len()).eq(prefix.iter().copied())
    }

    fn has_key(&self, wanted: &str) -> bool {
        self.keys().any(|key| key == wanted)
    }

    /// A whole list of containers has their variables too.
    fn can_have_a_variable(&self) -> bool {
        self.is_below(&["data"]) || self.has_key("env") || self.keys().last() == Some("containers")
    }
}

impl fmt::Display for FieldChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, segment) in self.path.iter().enumerate() {
            match segment {
                Segment::Key(key) if n == 0 => write!(f, "{key}")?,
                Segment::Key(key) => write!(f, ".{key}")?,
                Segment::Index(index) => write!(f, "[{index}]")?,
            }
        }
        if self.can_have_a_variable() { write!(f, " changes") } else { write!(f, ": {} -> {}", self.old, self.new) }
    }
}

impl Diff {
    /// The keys in `ignored` are skipped at any depth.
    pub(crate) fn between(old: &Value, new: &Value, ignored: &[&str]) -> Diff {
        let mut diff = Diff::default();
        diff.add(&mut Vec::new(), old, new, ignored);
        diff
    }

    fn add(&mut self, path: &mut Vec<Segment>, old: &Value, new: &Value, ignored: &[&str]) {
        match (old, new) {
            _ if old == new => {}
            (Value::Object(_), Value::Object(_) | Value::Null) | (Value::Null, Value::Object(_)) => {
                let keys = BTreeSet::from_iter([old, new].into_iter().filter_map(Value::as_object).flat_map(Map::keys));
                for key in keys.into_iter().filter(|key| !ignored.contains(&key.as_str())) {
                    let [old, new] = [old, new].map(|side| side.get(key).unwrap_or(&Value::Null));
                    path.push(Segment::Key(key.clone()));
                    self.add(path, old, new, ignored);
                    path.pop();
                }
            }
            (Value::Array(before), Value::Array(after)) if before.len() == after.len() => {
                for (index, (old, new)) in before.iter().zip(after).enumerate() {
                    path.push(Segment::Index(index));
                    self.add(path, old, new, ignored);
                    path.pop();
                }
            }
            _ => self.0.push(FieldChange { path: path.clone(), old: old.clone(), new: new.clone() }),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the field at `path`, or one below it, changes.
    pub(crate) fn touches(&self, path: &[&str]) -> bool {
        self.0.iter().any(|change| change.is_below(path))
    }

    pub(crate) fn changes_resources(&self) -> bool {
        self.0.iter().any(|change| change.has_key("resources"))
    }

    /// For `--dry-run`. A value is shown only if it cannot be that of a variable.
    pub(crate) fn lines(&self) -> impl Iterator<Item = String> {
        let shown = self.0.iter().filter(|change| !DIGESTS.iter().any(|digest| change.has_key(digest)));
        shown.map(ToString::to_string)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn a_value_that_looks_like_a_path_is_no_change_of_that_path() {
        let with =
            |text: &str| json!({"metadata": {"annotations": {"a.resources": text}}, "spec.template": {"x": text}});
        let diff = Diff::between(&with("1"), &with("spec.template.resources"), &[]);
        assert!(!diff.is_empty() && !diff.changes_resources() && !diff.touches(&["spec", "template"]));
    }

    #[test]
    fn no_line_has_the_value_of_a_variable() {
        let with =
            |text: &str| json!({"containers": [{"env": [{"value": text}], "image": text}], "data": {"KEY": text}});
        let lines = Vec::from_iter(Diff::between(&with("a"), &with("b"), &[]).lines());
        assert_eq!(
            lines,
            ["containers[0].env[0].value changes", r#"containers[0].image: "a" -> "b""#, "data.KEY changes"]
        );
    }
}
