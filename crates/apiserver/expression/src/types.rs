//! Checks the types of an expression before it is stored.
//!
//! The check is gradual: what it cannot infer is `Dyn` and passes, so it rejects only what Kubernetes also rejects.

use crate::evaluate::{bound_by, prefix_of, qualified_type, unescaped};
use kube_cel::cel::common::ast::{CallExpr, EntryExpr, Expr, IdedExpr, LiteralValue, operators as op};

/// The fields of an object with a schema.
pub trait Fields {
    /// `None` if the object cannot have this field.
    fn type_of(&self, name: &str) -> Option<Type<'_>>;
}

/// The static type of a value.
#[derive(Clone)]
pub enum Type<'a> {
    /// Not known before the evaluation.
    Dyn,
    Bool,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    Timestamp,
    Duration,
    List(Box<Type<'a>>),
    /// With the type of its values.
    Map(Box<Type<'a>>),
    Object(&'a dyn Fields),
    Optional(Box<Type<'a>>),
}

impl Type<'_> {
    /// Its name in CEL.
    pub fn name(&self) -> &'static str {
        match self {
            Type::Dyn => "dyn",
            Type::Bool => "bool",
            Type::Int => "int",
            Type::Uint => "uint",
            Type::Double => "double",
            Type::String => "string",
            Type::Bytes => "bytes",
            Type::Timestamp => "timestamp",
            Type::Duration => "duration",
            Type::List(_) => "list",
            Type::Map(_) => "map",
            Type::Object(_) => "object",
            Type::Optional(_) => "optional",
        }
    }

    /// Whether a value of this type can be used where `other` is expected.
    pub fn fits(&self, other: &Type) -> bool {
        matches!(self, Type::Dyn) || matches!(other, Type::Dyn) || self.name() == other.name()
    }

    fn is_number(&self) -> bool {
        matches!(self, Type::Int | Type::Uint | Type::Double)
    }

    fn is_comparable_to(&self, other: &Type) -> bool {
        self.fits(other) || (self.is_number() && other.is_number())
    }
}

type Checked<'a> = Result<Type<'a>, String>;

/// Functions whose first value must be a string.
const OF_STRINGS: [&str; 12] = [
    "charAt",
    "endsWith",
    "find",
    "findAll",
    "lowerAscii",
    "matches",
    "replace",
    "split",
    "startsWith",
    "substring",
    "trim",
    "upperAscii",
];

fn no_overload(name: &str, types: &[Type]) -> String {
    let names: Vec<&str> = types.iter().map(Type::name).collect();
    format!("found no matching overload for '{name}' applied to '({})'", names.join(", "))
}

fn select<'a>(operand: Type<'a>, field: &str) -> Checked<'a> {
    match operand {
        Type::Dyn => Ok(Type::Dyn),
        Type::Map(value) => Ok(*value),
        Type::Optional(inner) => select(*inner, field).map(optional),
        Type::Object(fields) => {
            let found = fields.type_of(field).or_else(|| fields.type_of(&unescaped(field)));
            found.ok_or_else(|| format!("undefined field '{field}'"))
        }
        other => Err(format!("type '{}' does not support field selection", other.name())),
    }
}

fn optional(inner: Type) -> Type {
    if matches!(inner, Type::Optional(_)) { inner } else { Type::Optional(Box::new(inner)) }
}

fn item<'a>(container: &Type<'a>) -> Option<Type<'a>> {
    match container {
        Type::List(item) | Type::Map(item) => Some((**item).clone()),
        Type::Optional(inner) => item(inner).map(optional),
        Type::Dyn | Type::Object(_) => Some(Type::Dyn),
        _ => None,
    }
}

/// The type that all of several values have.
fn common<'a>(types: &[Type<'a>]) -> Type<'a> {
    let is_scalar = |ty: &Type| !matches!(ty, Type::List(_) | Type::Map(_) | Type::Object(_) | Type::Optional(_));
    match types {
        [first, rest @ ..] if is_scalar(first) && rest.iter().all(|ty| ty.name() == first.name()) => first.clone(),
        _ => Type::Dyn,
    }
}

fn arithmetic<'a>(name: &str, left: &Type<'a>, right: &Type<'a>) -> Option<Type<'a>> {
    Some(match (name, left, right) {
        (_, Type::Dyn, _) | (_, _, Type::Dyn) => Type::Dyn,
        _ if left.is_number() && left.fits(right) => left.clone(),
        (op::ADD, Type::String, Type::String) | (op::ADD, Type::Bytes, Type::Bytes) => left.clone(),
        (op::ADD, Type::List(_), Type::List(_)) => Type::List(Box::new(Type::Dyn)),
        (op::ADD | op::SUBSTRACT, Type::Timestamp | Type::Duration, Type::Duration) => left.clone(),
        (op::ADD, Type::Duration, Type::Timestamp) => Type::Timestamp,
        (op::SUBSTRACT, Type::Timestamp, Type::Timestamp) => Type::Duration,
        _ => return None,
    })
}

/// `None` if the function cannot be applied to these types.
fn result_of<'a>(name: &str, types: &[Type<'a>]) -> Option<Type<'a>> {
    let all_fit = |expected: Type| types.iter().all(|ty| ty.fits(&expected));
    match (name, types) {
        (op::LOGICAL_AND | op::LOGICAL_OR | op::LOGICAL_NOT, _) => all_fit(Type::Bool).then_some(Type::Bool),
        (op::CONDITIONAL, [condition, branches @ ..]) => condition.fits(&Type::Bool).then(|| common(branches)),
        (
            op::EQUALS | op::NOT_EQUALS | op::LESS | op::LESS_EQUALS | op::GREATER | op::GREATER_EQUALS,
            [left, right],
        ) => left.is_comparable_to(right).then_some(Type::Bool),
        (op::IN, [value, Type::List(item)]) => value.is_comparable_to(item).then_some(Type::Bool),
        (op::IN, [_, container]) => item(container).map(|_| Type::Bool),
        (op::ADD | op::SUBSTRACT | op::MULTIPLY | op::DIVIDE | op::MODULO, [left, right]) => {
            arithmetic(name, left, right)
        }
        (op::NEGATE, [operand]) => Some(operand.clone()),
        (op::INDEX, [container, _]) => item(container),
        (op::OPT_INDEX, [container, _]) => item(container).map(optional),
        ("size", [Type::Dyn | Type::String | Type::Bytes | Type::List(_) | Type::Map(_) | Type::Object(_)]) => {
            Some(Type::Int)
        }
        ("size", _) => None,
        (_, [first, ..]) if OF_STRINGS.contains(&name) && !first.fits(&Type::String) => None,
        ("contains" | "endsWith" | "matches" | "startsWith", _) => all_fit(Type::String).then_some(Type::Bool),
        ("split" | "findAll", _) => Some(Type::List(Box::new(Type::String))),
        _ if OF_STRINGS.contains(&name) => Some(Type::String),
        ("value" | "orValue", [Type::Optional(inner), ..]) => Some((**inner).clone()),
        ("bool" | "hasValue" | "isCIDR" | "isIP" | "isQuantity" | "isSemver" | "isSorted" | "isURL", _) => {
            Some(Type::Bool)
        }
        ("int" | "indexOf" | "lastIndexOf", _) => Some(Type::Int),
        ("uint", _) => Some(Type::Uint),
        ("double", _) => Some(Type::Double),
        ("string" | "format" | "join", _) => Some(Type::String),
        ("bytes", _) => Some(Type::Bytes),
        ("timestamp", _) => Some(Type::Timestamp),
        ("duration", _) => Some(Type::Duration),
        _ => Some(Type::Dyn),
    }
}

/// The variables in scope, the innermost last.
pub(crate) struct Checker<'a>(pub(crate) Vec<(&'a str, Type<'a>)>);

impl<'a> Checker<'a> {
    fn all(&mut self, nodes: impl IntoIterator<Item = &'a IdedExpr>) -> Result<Vec<Type<'a>>, String> {
        nodes.into_iter().map(|node| self.check(node)).collect()
    }

    fn with(&mut self, bound: Vec<(&'a str, Type<'a>)>, nodes: Vec<&'a IdedExpr>) -> Checked<'a> {
        let n_outer = self.0.len();
        self.0.extend(bound);
        let last = self.all(nodes)?.pop();
        self.0.truncate(n_outer);
        Ok(last.unwrap_or(Type::Dyn))
    }

    pub(crate) fn check(&mut self, node: &'a IdedExpr) -> Checked<'a> {
        Ok(match &node.expr {
            Expr::Literal(LiteralValue::Boolean(_)) => Type::Bool,
            Expr::Literal(LiteralValue::Int(_)) => Type::Int,
            Expr::Literal(LiteralValue::UInt(_)) => Type::Uint,
            Expr::Literal(LiteralValue::Double(_)) => Type::Double,
            Expr::Literal(LiteralValue::String(_)) => Type::String,
            Expr::Literal(LiteralValue::Bytes(_)) => Type::Bytes,
            Expr::Ident(name) => {
                self.0.iter().rfind(|(known, _)| known == name).map_or(Type::Dyn, |(_, ty)| ty.clone())
            }
            Expr::Select(selection) if qualified_type(node).is_none() => {
                let field = select(self.check(&selection.operand)?, &selection.field)?;
                if selection.test { Type::Bool } else { field }
            }
            Expr::List(list) => Type::List(Box::new(common(&self.all(&list.elements)?))),
            Expr::Map(map) => {
                for entry in &map.entries {
                    if let EntryExpr::MapEntry(pair) = &entry.expr {
                        self.all([&pair.key, &pair.value])?;
                    }
                }
                Type::Map(Box::new(Type::Dyn))
            }
            Expr::Comprehension(each) => {
                let variable = match self.check(&each.iter_range)? {
                    Type::List(item) => *item,
                    Type::Map(_) | Type::Dyn | Type::Object(_) => Type::Dyn,
                    other => return Err(format!("expression of type '{}' cannot be iterated", other.name())),
                };
                let bound = vec![(&*each.iter_var, variable), (&*each.accu_var, self.check(&each.accu_init)?)];
                self.with(bound, vec![&each.loop_step, &each.result])?
            }
            Expr::Call(call) => self.call(call)?,
            _ => Type::Dyn,
        })
    }

    fn call(&mut self, call: &'a CallExpr) -> Checked<'a> {
        let (name, variables, prefix) = (call.func_name.as_str(), bound_by(call), prefix_of(call));
        let target = call.target.as_deref().filter(|_| prefix.is_none());
        if !variables.is_empty() {
            self.all(target)?;
            let rest = call.args[variables.len()..].iter().collect();
            return self.with(variables.into_iter().map(|name| (name, Type::Dyn)).collect(), rest).map(|_| Type::Dyn);
        }
        let types = self.all(target.into_iter().chain(&call.args))?;
        if prefix.is_some() {
            return Ok(Type::Dyn);
        }
        if let (op::OPT_SELECT, [operand, _], [_, field]) = (name, &types[..], &call.args[..]) {
            let Expr::Literal(LiteralValue::String(field)) = &field.expr else { return Ok(Type::Dyn) };
            return select(operand.clone(), field.inner()).map(optional);
        }
        result_of(name, &types).ok_or_else(|| no_overload(name, &types))
    }
}
