//! Compose's `${NAME}` interpolation and `.env` files. Pure.

use anyhow::{Context, Result, bail};
use objects::Value;
use std::collections::{BTreeMap, BTreeSet};

const NESTING_MAX: usize = 16;
/// Variables that refer to each other can double in size with each line.
const VALUE_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Default)]
pub struct Variables {
    pub(crate) values: BTreeMap<String, String>,
    /// Names that were used without a value or a default.
    pub(crate) unset: BTreeSet<String>,
    /// The same, each after the service that uses it. That is empty for any other place, and for a service that is extended.
    pub(crate) unset_by_service: BTreeSet<(String, String)>,
    /// The service that is being interpolated.
    pub(crate) service: String,
    /// Names that were used with a value.
    pub(crate) used: BTreeSet<String>,
    /// Each text of the files that has the value of a variable, with the way in which it is written.
    pub(crate) written: BTreeMap<String, String>,
    /// Whether the text that is being interpolated is one of these.
    has_value: bool,
}

fn name_length(text: &str) -> usize {
    if text.starts_with(|first: char| first.is_ascii_digit()) {
        return 0;
    }
    text.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_').unwrap_or(text.len())
}

/// The position of the brace that closes one before `text`.
fn closing(text: &str) -> Option<usize> {
    let mut depth = 0_usize;
    for (at, letter) in text.char_indices() {
        match letter {
            '{' => depth += 1,
            '}' if depth == 0 => return Some(at),
            '}' => depth -= 1,
            _ => {}
        }
    }
    None
}

/// The value of a double-quoted string, and the text after it.
fn unquote(text: &str) -> Option<(String, &str)> {
    let (mut value, mut letters) = (String::new(), text.chars());
    loop {
        match letters.next()? {
            '"' => return Some((value, letters.as_str())),
            '\\' => match letters.next()? {
                'n' => value.push('\n'),
                'r' => value.push('\r'),
                't' => value.push('\t'),
                '$' => value.push_str("$$"),
                plain @ ('"' | '\\') => value.push(plain),
                other => value.extend(['\\', other]),
            },
            letter => value.push(letter),
        }
    }
}

/// The same for single quotes, in which only a quote can be escaped.
fn unquote_single(text: &str) -> Option<(String, &str)> {
    let (mut value, mut letters) = (String::new(), text.chars());
    loop {
        match letters.next()? {
            '\'' => return Some((value, letters.as_str())),
            '\\' => match letters.next()? {
                '\'' => value.push('\''),
                other => value.extend(['\\', other]),
            },
            letter => value.push(letter),
        }
    }
}

fn rest_of_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

impl Variables {
    pub fn of_process() -> Variables {
        let values =
            std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        Variables { values: values.collect(), ..Variables::default() }
    }

    fn substitute(&mut self, expression: &str, depth: usize) -> Result<String> {
        let (name, rest) = expression.split_at(name_length(expression));
        let (operation, rejects_empty) = rest.strip_prefix(':').map_or((rest, false), |rest| (rest, true));
        let value = self.values.get(name).filter(|value| !(rejects_empty && value.is_empty())).cloned();
        self.used.extend(value.is_some().then(|| name.to_string()));
        self.has_value |= value.is_some() && name != "COMPOSE_PROJECT_NAME";
        match (operation.split_at_checked(1), value) {
            _ if name.is_empty() => bail!("${{{expression}}} has no variable name; write $$ for a dollar sign"),
            (None | Some(("-" | "?", _)), Some(value)) => Ok(value),
            (None, None) => {
                self.unset.insert(name.into());
                self.unset_by_service.insert((self.service.clone(), name.into()));
                Ok(String::new())
            }
            (Some(("-", other)), None) | (Some(("+", other)), Some(_)) => self.expand_nested(other, depth + 1),
            (Some(("+", _)), None) => Ok(String::new()),
            (Some(("?", message)), None) => {
                bail!("the variable {name} is required; set it in .env or the environment: {message}")
            }
            _ => bail!("${{{expression}}} is not a valid substitution; write $$ for a dollar sign"),
        }
    }

    fn expand_nested(&mut self, mut text: &str, depth: usize) -> Result<String> {
        anyhow::ensure!(depth <= NESTING_MAX, "variables are nested more than {NESTING_MAX} deep");
        let mut expanded = String::new();
        while let Some((before, after)) = text.split_once('$') {
            expanded += before;
            if let Some(inside) = after.strip_prefix('{') {
                let end = closing(inside).context("a `${` has no closing brace")?;
                expanded += &self.substitute(&inside[..end], depth)?;
                text = &inside[end + 1..];
            } else if name_length(after) > 0 {
                let (name, rest) = after.split_at(name_length(after));
                expanded += &self.substitute(name, depth)?;
                text = rest;
            } else {
                expanded.push('$');
                text = after.strip_prefix('$').unwrap_or(after);
            }
            anyhow::ensure!(expanded.len() <= VALUE_BYTES_MAX, "a value is longer than 1 MiB");
        }
        Ok(expanded + text)
    }

    /// Interpolates every string, but no key.
    pub(crate) fn expand_all(&mut self, value: &mut Value, path: &str) -> Result<()> {
        match value {
            Value::String(text) => {
                self.has_value = false;
                let expanded = self.expand_nested(text, 0).with_context(|| path.to_string())?;
                let written = std::mem::replace(text, expanded);
                if self.has_value {
                    self.written.insert(text.clone(), written);
                }
            }
            Value::Array(items) => items.iter_mut().try_for_each(|item| self.expand_all(item, path))?,
            Value::Object(fields) => {
                for (key, inner) in fields {
                    if path == "services" {
                        self.service.clone_from(key);
                    }
                    self.expand_all(inner, format!("{path}.{key}").trim_start_matches('.'))?;
                    if path == "services" {
                        self.service.clear();
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Adds the assignments of an env file to `found`. A value can use the project's variables and earlier assignments.
    pub(crate) fn read_file(&self, text: &str, found: &mut BTreeMap<String, String>) -> Result<()> {
        let values = found.clone().into_iter().chain(self.values.clone()).collect();
        let (text, mut scope) = (text.replace("\r\n", "\n"), Variables { values, ..Variables::default() });
        let mut rest = text.trim_start();
        while !rest.is_empty() {
            let (line, following) = rest_of_line(rest);
            let separator = if line.starts_with('#') { None } else { line.find(['=', ':']) };
            let Some(at) = separator else {
                found.extend(self.values.get_key_value(line.trim()).map(|(name, value)| (name.clone(), value.clone())));
                rest = following.trim_start();
                continue;
            };
            let name = line[..at].trim_start_matches("export ").trim();
            let raw = rest[at + 1..].trim_start_matches([' ', '\t']);
            let unclosed = || format!("the value of {name} has no closing quote");
            let (value, after) = if let Some(quoted) = raw.strip_prefix('\'') {
                unquote_single(quoted).with_context(unclosed)?
            } else if let Some(quoted) = raw.strip_prefix('"') {
                let (value, after) = unquote(quoted).with_context(unclosed)?;
                (scope.expand_nested(&value, 0)?, after)
            } else {
                let written = line[at + 1..].trim_start();
                (scope.expand_nested(written.split(" #").next().unwrap_or(written).trim(), 0)?, raw)
            };
            if !self.values.contains_key(name) {
                scope.values.insert(name.into(), value.clone());
            }
            found.insert(name.into(), value);
            rest = rest_of_line(after).1.trim_start();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables() -> Variables {
        Variables { values: [("A".into(), "a".into()), ("E".into(), String::new())].into(), ..Variables::default() }
    }

    #[test]
    fn substitutions_follow_the_shell() {
        for (text, expected) in [
            ("$A ${A}b $$A $1 $", "a ab $A $1 $"),
            ("${E:-x}|${E-x}|${N-x}|${N:-${M:-$A}}", "x||x|a"),
            ("${A:+y}|${E:+y}|${E+y}|${N+y}", "y||y|"),
        ] {
            assert_eq!(variables().expand_nested(text, 0).unwrap(), expected);
        }
        for bad in ["${E:?needed}", "${A", "${}", "${A/x}", &format!("{}{}", "${N:-".repeat(99), "}".repeat(99))] {
            assert!(variables().expand_nested(bad, 0).is_err(), "{bad}");
        }
    }

    #[test]
    fn env_files_have_comments_quotes_and_references() {
        let text = "# c=1\r\nexport B=b c # note\r\nC='$A\n#2'\nD=\"${B}\\n\\$\" # x\nF=\nG=a#b\nA\n";
        let mut found = BTreeMap::new();
        variables().read_file(text, &mut found).unwrap();
        let found: Vec<String> = found.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(found, ["A=a", "B=b c", "C=$A\n#2", "D=b c\n$", "F=", "G=a#b"]);
    }
}
