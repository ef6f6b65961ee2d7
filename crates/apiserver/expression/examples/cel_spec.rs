//! Counts the conformance tests of cel-spec that pass: `cel_spec DIR`, with its `tests/simple/testdata`.
//!
//! Tests that need protobuf messages or a namespace are left out, because Kubernetes objects have neither.

use expression::{Budget, Expression, Val};
use kube_cel::cel::objects::{Key, Map};
use std::iter::Peekable;
use std::sync::Arc;

const FILES: [&str; 17] = [
    "basic",
    "bindings_ext",
    "comparisons",
    "conversions",
    "fields",
    "fp_math",
    "integer_math",
    "lists",
    "logic",
    "macros",
    "macros2",
    "network_ext",
    "optionals",
    "parse",
    "string",
    "string_ext",
    "timestamps",
];
const TOKEN: &str = r#"#.*|"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|\[[^\]]*\]|[{}<>]|[^\s{}<>:,;"'\[]+"#;

/// A field in protobuf's text format: a scalar, or the fields of a message.
#[derive(Default)]
struct Node {
    bytes: Vec<u8>,
    fields: Vec<(String, Node)>,
}

fn unquote(token: &str) -> Vec<u8> {
    let (mut bytes, mut rest) = (Vec::new(), &token[1..token.len() - 1]);
    while let Some((before, escape)) = rest.split_once('\\') {
        bytes.extend(before.bytes());
        let (skip, n_digits_max, radix) = match escape.as_bytes()[0] {
            b'x' => (1, 2, 16),
            b'u' => (1, 4, 16),
            b'U' => (1, 8, 16),
            b'0'..=b'7' => (0, 3, 8),
            other => {
                bytes.push(b"abtnvfr".iter().position(|known| *known == other).map_or(other, |at| 7 + at as u8));
                rest = &escape[1..];
                continue;
            }
        };
        let n_digits = escape[skip..].chars().take(n_digits_max).take_while(|c| c.is_digit(radix)).count();
        let code = u32::from_str_radix(&escape[skip..skip + n_digits], radix).expect("digits");
        if n_digits_max < 4 {
            bytes.push(code as u8);
        } else {
            bytes.extend(char::from_u32(code).unwrap_or_default().to_string().bytes());
        }
        rest = &escape[skip + n_digits..];
    }
    [bytes, rest.into()].concat()
}

fn message<'a>(tokens: &mut Peekable<impl Iterator<Item = &'a str>>) -> Node {
    let mut node = Node::default();
    while let Some(name) = tokens.next().filter(|token| !["}", ">"].contains(token)) {
        let mut value = Node::default();
        if tokens.next_if(|token| ["{", "<"].contains(token)).is_some() {
            value = message(tokens);
        } else if let Some(word) = tokens.next_if(|token| !token.starts_with(['"', '\''])) {
            value.bytes = word.into();
        }
        while let Some(quoted) = tokens.next_if(|token| token.starts_with(['"', '\''])) {
            value.bytes.extend(unquote(quoted));
        }
        node.fields.push((name.into(), value));
    }
    node
}

impl Node {
    fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Node> {
        self.fields.iter().filter(move |(own, _)| own == name).map(|(_, node)| node)
    }

    fn get<'a>(&'a self, name: &'a str) -> Option<&'a Node> {
        self.all(name).next()
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.bytes).into_owned()
    }

    /// A `cel.expr.Value`. `None` if it is a message.
    fn value(&self) -> Option<Val> {
        let (kind, inner) = self.fields.first()?;
        Some(match kind.as_str() {
            "null_value" => Val::Null,
            "bool_value" => Val::Bool(inner.text() == "true"),
            "int64_value" => Val::Int(inner.text().parse().ok()?),
            "uint64_value" => Val::UInt(inner.text().parse().ok()?),
            "double_value" => Val::Float(inner.text().parse().ok()?),
            "string_value" => inner.text().into(),
            "bytes_value" => inner.bytes.clone().into(),
            "type_value" => evaluate(&inner.text(), &[]).ok()?,
            "list_value" => Val::List(Arc::new(inner.all("values").map(Node::value).collect::<Option<_>>()?)),
            "map_value" => {
                let entry = |entry: &Node| {
                    let key: Key = entry.get("key")?.value()?.try_into().ok()?;
                    Some((key, entry.get("value")?.value()?))
                };
                Val::Map(Map { map: Arc::new(inner.all("entries").map(entry).collect::<Option<_>>()?) })
            }
            _ => return None,
        })
    }
}

fn evaluate(source: &str, variables: &[(&str, Val)]) -> Result<Val, String> {
    // Many tests name a variable without a value, and expect the error to be ignored.
    let names: Vec<&str> = source.split(|c: char| c != '_' && !c.is_alphanumeric()).collect();
    let expression = Expression::compile(source, &names)?;
    expression.evaluate(variables, None, &mut Budget::default()).map_err(|error| error.to_string())
}

/// `None` for a test that is left out, and otherwise why it failed.
fn run(test: &Node) -> Option<Result<(), String>> {
    let source = test.get("expr")?.text();
    let builds_message =
        source.contains("TestAllTypes") || (source.contains("google.protobuf.") && source.contains('{'));
    if builds_message || test.get("container").is_some() || test.get("check_only").is_some() {
        return None;
    }
    let binding = |binding: &Node| Some((binding.get("key")?.text(), binding.get("value")?.get("value")?.value()?));
    let bindings: Vec<(String, Val)> = test.all("bindings").map(binding).collect::<Option<_>>()?;
    let variables: Vec<(&str, Val)> = bindings.iter().map(|(name, value)| (name.as_str(), value.clone())).collect();
    let expected = test.get("value").map_or(Some(Val::Bool(true)), Node::value)?;
    let result = evaluate(&source, &variables);
    let passes = match &result {
        _ if test.get("eval_error").is_some() => result.is_err(),
        Ok(Val::Float(number)) if number.is_nan() => matches!(expected, Val::Float(other) if other.is_nan()),
        Ok(value) => *value == expected && value.type_of().to_string() == expected.type_of().to_string(),
        Err(_) => false,
    };
    Some(if passes { Ok(()) } else { Err(format!("{source}: {result:?}")) })
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (dir, token) = (std::env::args().nth(1).ok_or("usage: cel_spec DIR")?, regex::Regex::new(TOKEN)?);
    let (mut n_passed, mut n_run, mut n_all) = (0, 0, 0);
    for name in FILES {
        let text = std::fs::read_to_string(format!("{dir}/{name}.textproto"))?;
        let file = message(
            &mut token.find_iter(&text).map(|found| found.as_str()).filter(|token| !token.starts_with('#')).peekable(),
        );
        for result in file.all("section").flat_map(|section| section.all("test")).map(run) {
            (n_all, n_run) = (n_all + 1, n_run + usize::from(result.is_some()));
            match result {
                Some(Ok(())) => n_passed += 1,
                Some(Err(why)) => println!("{name}: {why:.200}"),
                None => {}
            }
        }
    }
    println!("{n_passed} of {n_run} tests pass; {} are left out", n_all - n_run);
    Ok(())
}
