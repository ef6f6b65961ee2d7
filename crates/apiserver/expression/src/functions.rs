//! Function calls. Those whose cost can exceed the size of their arguments are charged, or implemented, here.

use crate::evaluate::{MACROS, Machine, Outcome, as_optional, failed, mismatch, prefix_of};
use crate::{Val, optional, pattern};
use kube_cel::KubeCelExt;
use kube_cel::cel::common::ast::{CallExpr, Expr, IdedExpr};
use kube_cel::cel::{Context, ExecutionError};
use std::sync::{Arc, LazyLock};
use stdx::contain::{self, Unit};

/// The key that marks a map as an authorization check in the making.
pub(crate) const AUTHORIZER: &str = "@authorizer";
/// A type is represented as a string. No object has this prefix by chance.
pub(crate) const TYPE_PREFIX: &str = "\0type ";
const CHECK_PARTS: [&str; 10] = [
    "check",
    "fieldSelector",
    "group",
    "labelSelector",
    "name",
    "namespace",
    "path",
    "resource",
    "serviceAccount",
    "subresource",
];
const OWN: [&str; 7] = ["allowed", "bool", "dyn", "error", "errored", "reason", "type"];
const QUADRATIC: [&str; 4] = ["distinct", "sets.contains", "sets.equivalent", "sets.intersects"];
const LIBRARY_CALL_COST: usize = 20;
/// As in Kubernetes, this allows two checks in an expression.
const CHECK_COST: usize = 350_000;

static LIBRARY: LazyLock<Context<'static>> = LazyLock::new(|| Context::default().with_all());

fn invoke(name: &str, target: Option<Val>, arguments: Vec<Val>) -> Result<Val, ExecutionError> {
    let (mut scope, mut n) = (LIBRARY.new_inner_scope(), 0);
    let mut variable = |value: Val| {
        n += 1;
        scope.add_variable_from_value(format!("a{n}"), value);
        IdedExpr { id: n, expr: Expr::Ident(format!("a{n}")) }
    };
    let call = CallExpr {
        func_name: name.into(),
        target: target.map(&mut variable).map(Box::new),
        args: arguments.into_iter().map(variable).collect(),
    };
    scope.resolve(&IdedExpr { id: 0, expr: Expr::Call(call) })
}

/// Calls a function of the library, unless it is known to panic on these arguments.
pub(crate) fn library(name: &str, target: Option<Val>, arguments: Vec<Val>) -> Outcome {
    crate::arguments::check(name, &Vec::from_iter(target.iter().chain(&arguments)))?;
    contain::run(Unit::Expression, || invoke(name, target, arguments)).map_err(failed)?.map_err(failed)
}

pub(crate) fn exists(prefix: Option<&str>, name: &str) -> bool {
    let is_own = name.starts_with(['_', '@', '!', '-'])
        || OWN.contains(&name)
        || CHECK_PARTS.contains(&name)
        || MACROS.iter().any(|(known, _)| *known == name);
    let full = prefix.map_or(name.into(), |prefix| format!("{prefix}.{name}"));
    let is_in_library = || {
        !matches!(
            contain::run(Unit::Expression, || invoke(&full, Some(Val::Null), vec![Val::Null; 3])),
            Ok(Err(ExecutionError::UndeclaredReference(_)))
        )
    };
    full == "cel.bind"
        || crate::builtins::ADDED.contains(&full.as_str())
        || (prefix.is_none() && is_own)
        || is_in_library()
}

pub(crate) fn type_named(name: &str) -> Val {
    format!("{TYPE_PREFIX}{name}").into()
}

pub(crate) fn text_of(value: &Val) -> String {
    if let Val::String(text) = value { text.to_string() } else { format!("{value:?}") }
}

fn type_of(value: &Val) -> Val {
    type_named(&match value {
        Val::Float(_) => "double".into(),
        Val::Null => "null_type".into(),
        Val::Timestamp(_) => "google.protobuf.Timestamp".into(),
        Val::Duration(_) => "google.protobuf.Duration".into(),
        Val::String(text) if text.starts_with(TYPE_PREFIX) => "type".into(),
        Val::Opaque(opaque) => opaque.runtime_type_name().into(),
        other => other.type_of().to_string(),
    })
}

impl<'a> Machine<'a> {
    fn search(&mut self, name: &str, text: &str, source: &str, limit: i64) -> Outcome {
        let regex = pattern::cached(source, |cost| self.charge(cost))?;
        let n_passes = if name == "findAll" { 1 + text.len() / 100 } else { 1 };
        self.charge((1 + text.len() / 10).saturating_mul(1 + source.len() / 4).saturating_mul(n_passes))?;
        Ok(match name {
            "matches" => Val::Bool(regex.is_match(text)),
            "find" => regex.find(text, 1).first().copied().unwrap_or("").into(),
            _ => {
                let found = regex.find(text, usize::try_from(limit).unwrap_or(usize::MAX));
                Val::List(Arc::new(found.into_iter().map(Val::from).collect()))
            }
        })
    }

    fn check(&mut self, name: &str, parts: &kube_cel::cel::objects::Map, arguments: &[Val]) -> Outcome {
        let mut parts: Vec<(String, String)> = parts
            .map
            .iter()
            .map(|(part, value)| (text_of(&part.into()), text_of(value)))
            .filter(|(part, _)| CHECK_PARTS.contains(&part.as_str()))
            .collect();
        match name {
            "allowed" => {
                self.charge(CHECK_COST)?;
                Ok(Val::Bool(self.authorize.is_some_and(|authorize| authorize(&parts.into_iter().collect()))))
            }
            "errored" => Ok(Val::Bool(false)),
            "reason" | "error" => Ok("".into()),
            _ => {
                parts.push((name.into(), arguments.iter().map(text_of).collect::<Vec<_>>().join(":")));
                Ok(crate::authorizer(parts.iter().map(|(part, value)| (part.as_str(), value.as_str()))))
            }
        }
    }

    pub(crate) fn apply(&mut self, call: &'a CallExpr) -> Outcome {
        let prefix = prefix_of(call);
        let name = &prefix.map_or(call.func_name.clone(), |prefix| format!("{prefix}.{}", call.func_name));
        let target = call.target.as_deref().filter(|_| prefix.is_none());
        let mut values = Vec::new();
        for node in target.into_iter().chain(&call.args) {
            let value = self.run(node)?;
            // These do not read the content of a list, a map or an optional.
            if matches!(value, Val::String(_)) || !["size", "hasValue", "value", "dyn", "type"].contains(&name.as_str())
            {
                self.weigh(&value, 0)?;
            }
            values.push(value);
        }
        let length = |value: &Val| match value {
            Val::String(text) => text.len(),
            Val::List(items) => items.len(),
            _ => 0,
        };
        match (name.as_str(), values.as_slice()) {
            ("size", [Val::String(text)]) => return Ok(Val::Int(text.chars().count() as i64)),
            ("size", [Val::List(items)]) => return Ok(Val::Int(items.len() as i64)),
            ("size", [Val::Map(map)]) => return Ok(Val::Int(map.map.len() as i64)),
            ("dyn", [value]) | ("bool", [value @ Val::Bool(_)]) | ("string", [value @ Val::String(_)]) => {
                return Ok(value.clone());
            }
            ("string", [Val::Bool(value)]) => return Ok(value.to_string().into()),
            ("type", [value]) => return Ok(type_of(value)),
            ("optional.of", [value]) => return Ok(optional(Some(value.clone()))),
            ("hasValue" | "value", [first]) => {
                return match (name.as_str(), as_optional(first).ok_or_else(|| mismatch(name))?) {
                    ("hasValue", inner) => Ok(Val::Bool(inner.is_some())),
                    (_, inner) => inner.cloned().ok_or_else(|| failed("optional.none() dereference")),
                };
            }
            ("matches" | "find" | "findAll", [Val::String(text), Val::String(source)]) => {
                return self.search(name, text, source, -1);
            }
            ("findAll", [Val::String(text), Val::String(source), Val::Int(limit)]) => {
                return self.search(name, text, source, *limit);
            }
            ("matches" | "find" | "findAll", _) => return Err(mismatch(name)),
            (_, [Val::Map(parts), arguments @ ..])
                if parts.map.contains_key(&kube_cel::cel::objects::Key::from(AUTHORIZER)) =>
            {
                return self.check(name, parts, arguments);
            }
            ("replace", [Val::String(text), Val::String(old), new, ..]) => {
                self.charge(text.matches(old.as_str()).count().saturating_mul(length(new)) / 10)?
            }
            ("join" | "indexOf" | "lastIndexOf", [first, second, ..]) => {
                self.charge(length(first).saturating_mul(length(second)) / 10)?
            }
            ("split", [text, ..]) => self.charge(length(text) / 2)?,
            // A precision makes a short format produce a long text.
            ("format", [Val::String(format), ..]) => self.charge(
                format
                    .split("%.")
                    .skip(1)
                    .map(|rest| rest.bytes().take_while(u8::is_ascii_digit).count())
                    .map(|digits| 10_usize.pow(digits.min(9) as u32))
                    .sum(),
            )?,
            ("lists.range", [Val::Int(n)]) => self.charge(usize::try_from(*n).unwrap_or(0))?,
            (name, [first, ..]) if QUADRATIC.contains(&name) => {
                let before = self.left;
                self.weigh(first, 0)?;
                self.charge(
                    ((before - self.left) as usize).saturating_mul(values.iter().map(length).max().unwrap_or(0)) / 4,
                )?;
            }
            _ => {}
        }
        self.charge(LIBRARY_CALL_COST)?;
        if let Some(outcome) = crate::builtins::call(name, &values) {
            return outcome;
        }
        let target = target.map(|_| values.remove(0));
        library(name, target, values)
    }
}
