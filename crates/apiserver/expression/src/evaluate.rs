//! Walks a syntax tree, and charges the budget for each step.

use crate::{Absent, Authorize, Error, PREFIXES, TYPES, Val, optional};
use kube_cel::cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedExpr, StructExpr, StructFieldExpr, operators as op,
};
use kube_cel::cel::objects::{Key, Map, OptionalValue};
use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;

pub(crate) type Outcome = Result<Val, Error>;

/// Macros that the parser leaves as calls, with the number of variables that their first arguments name.
pub(crate) const MACROS: [(&str, usize); 11] = [
    ("all", 2),
    ("exists", 2),
    ("existsOne", 2),
    ("exists_one", 2),
    ("transformList", 2),
    ("transformMap", 2),
    ("transformMapEntry", 2),
    ("sortBy", 1),
    ("bind", 1),
    ("optMap", 1),
    ("optFlatMap", 1),
];

pub(crate) struct Machine<'a> {
    pub(crate) scope: Vec<(&'a str, Val)>,
    pub(crate) left: u64,
    pub(crate) authorize: Option<Authorize<'a>>,
    pub(crate) absent: Option<Absent<'a>>,
    pub(crate) unordered: &'a mut crate::Unordered,
}

pub(crate) fn failed(why: impl ToString) -> Error {
    Error::Failed(why.to_string().chars().take(300).collect())
}

pub(crate) fn mismatch(function: &str) -> Error {
    failed(format!("no such overload: {function}"))
}

fn identifier(node: &IdedExpr) -> Option<&str> {
    if let Expr::Ident(name) = &node.expr { Some(name) } else { None }
}

/// The name of a type that is written like a selection, such as `google.protobuf.Duration`.
pub(crate) fn qualified_type(node: &IdedExpr) -> Option<&'static str> {
    const NAMES: [&str; 4] = ["google.protobuf.Duration", "google.protobuf.Timestamp", "net.CIDR", "net.IP"];
    let is_written = |name: &&str| {
        let (mut here, mut parts) = (node, name.rsplit('.'));
        while let Expr::Select(select) = &here.expr {
            if select.test || parts.next() != Some(&select.field) {
                return false;
            }
            here = &select.operand;
        }
        identifier(here).is_some() && identifier(here) == parts.next() && parts.next().is_none()
    };
    NAMES.into_iter().find(is_written)
}

/// The fields of an expression such as `Object{a: 1}`.
pub(crate) fn members(object: &StructExpr) -> impl Iterator<Item = &StructFieldExpr> {
    object
        .entries
        .iter()
        .filter_map(|entry| if let EntryExpr::StructField(member) = &entry.expr { Some(member) } else { None })
}

/// The `sets` of `sets.contains(a, b)`.
pub(crate) fn prefix_of(call: &CallExpr) -> Option<&str> {
    identifier(call.target.as_ref()?)
        .filter(|name| PREFIXES.contains(name) && crate::functions::exists(Some(name), &call.func_name))
}

pub(crate) fn bound_by(call: &CallExpr) -> Vec<&str> {
    let n = MACROS.iter().find(|(name, _)| *name == call.func_name).map_or(0, |(_, n)| *n);
    call.args.iter().take(n.min(call.args.len().saturating_sub(1))).filter_map(identifier).collect()
}

pub(crate) fn as_optional(value: &Val) -> Option<Option<&Val>> {
    <&OptionalValue>::try_from(value).ok().map(OptionalValue::value)
}

/// A property name as the object has it. Kubernetes escapes the characters and words that CEL does not allow.
pub(crate) fn unescaped(field: &str) -> String {
    if field.starts_with('`') {
        return field.trim_matches('`').into();
    }
    let escapes = [("__dash__", "-"), ("__dot__", "."), ("__slash__", "/"), ("__underscores__", "__")];
    match escapes.iter().fold(field.to_string(), |name, (from, to)| name.replace(from, to)) {
        same if same == field => {
            field.strip_prefix("__").and_then(|rest| rest.strip_suffix("__")).unwrap_or(field).into()
        }
        name => name,
    }
}

fn field_of(value: &Val, field: &str) -> Option<Val> {
    let Val::Map(map) = value else { return None };
    let get = |name: String| map.map.get(&Key::String(Arc::new(name))).cloned();
    get(field.into()).or_else(|| get(unescaped(field)))
}

fn whole(number: &Val) -> Option<i128> {
    match number {
        Val::Int(number) => Some((*number).into()),
        Val::UInt(number) => Some((*number).into()),
        Val::Float(number) if number.fract() == 0.0 => Some(*number as i128),
        _ => None,
    }
}

/// `Ok(None)` if a value is NaN.
fn order(name: &str, left: &Val, right: &Val) -> Result<Option<Ordering>, Error> {
    let is_number = |value: &Val| matches!(value, Val::Int(_) | Val::UInt(_) | Val::Float(_));
    match (left, right) {
        (Val::Bytes(left), Val::Bytes(right)) => Ok(Some(left.cmp(right))),
        (Val::Null, _) => Err(mismatch(name)),
        _ if is_number(left) && is_number(right) => Ok(left.partial_cmp(right)),
        _ => left.partial_cmp(right).map(Some).ok_or_else(|| mismatch(name)),
    }
}

fn item_of(value: &Val, index: &Val) -> Result<Option<Val>, Error> {
    match (value, index) {
        (Val::List(items), _) => {
            let at = whole(index).ok_or_else(|| mismatch("_[_]"))?;
            Ok(usize::try_from(at).ok().and_then(|at| items.get(at)).cloned())
        }
        // Numbers of different types can be equal.
        (Val::Map(map), Val::Int(_) | Val::UInt(_) | Val::Float(_)) => {
            let Some(number) = whole(index) else { return Ok(None) };
            let keys = [i64::try_from(number).map(Key::Int), u64::try_from(number).map(Key::Uint)];
            Ok(keys.into_iter().flatten().find_map(|key| map.map.get(&key)).cloned())
        }
        (Val::Map(map), key) => Ok(map.map.get(&key_of(key)?).cloned()),
        _ => Err(mismatch("_[_]")),
    }
}

fn key_of(value: &Val) -> Result<Key, Error> {
    value.clone().try_into().map_err(|_| failed("unsupported type of map key"))
}

fn truth(outcome: Outcome) -> Result<bool, Error> {
    if let Val::Bool(holds) = outcome? { Ok(holds) } else { Err(mismatch("a condition must be a bool")) }
}

impl<'a> Machine<'a> {
    pub(crate) fn charge(&mut self, cost: usize) -> Result<(), Error> {
        let left = self.left.checked_sub(cost as u64);
        self.left = left.unwrap_or(0);
        left.map(drop).ok_or(Error::TooCostly)
    }

    /// Charges for reading all of a value. This also limits how deep a value can be nested.
    pub(crate) fn weigh(&mut self, value: &Val, depth: usize) -> Result<(), Error> {
        self.charge(if depth > 2 * crate::DEPTH_MAX { usize::MAX } else { 1 })?;
        match value {
            Val::String(text) => self.charge(text.len() / 10),
            Val::Bytes(bytes) => self.charge(bytes.len() / 10),
            Val::List(items) => items.iter().try_for_each(|item| self.weigh(item, depth + 1)),
            Val::Map(map) => map
                .map
                .iter()
                .try_for_each(|(key, item)| self.weigh(&key.into(), 0).and_then(|()| self.weigh(item, depth + 1))),
            other => match as_optional(other).flatten() {
                Some(inner) => self.weigh(inner, depth + 1),
                None => self.charge(crate::builtins::url::size(other) / 10),
            },
        }
    }

    pub(crate) fn weighed(&mut self, node: &'a IdedExpr) -> Outcome {
        let value = self.run(node)?;
        self.weigh(&value, 0).map(|()| value)
    }

    fn with(&mut self, bindings: impl IntoIterator<Item = (&'a str, Val)>, node: &'a IdedExpr) -> Outcome {
        let n = self.scope.len();
        self.scope.extend(bindings);
        let result = self.run(node);
        self.scope.truncate(n);
        result
    }

    pub(crate) fn run(&mut self, node: &'a IdedExpr) -> Outcome {
        self.charge(1)?;
        match &node.expr {
            Expr::Literal(literal) => Val::try_from(literal.to_val().as_ref()).map_err(failed),
            Expr::Ident(name) => match self.scope.iter().rfind(|(known, _)| known == name) {
                Some((_, value)) => Ok(value.clone()),
                None if TYPES.contains(&name.as_str()) => Ok(crate::functions::type_named(name)),
                None => Err(failed(format!("no such attribute: {name}"))),
            },
            Expr::Select(_) if let Some(name) = qualified_type(node) => Ok(crate::functions::type_named(name)),
            Expr::Select(select) => {
                let operand = self.run(&select.operand)?;
                let inner = as_optional(&operand);
                match inner.unwrap_or(Some(&operand)).and_then(|operand| field_of(operand, &select.field)) {
                    found if select.test => Ok(Val::Bool(found.is_some())),
                    found if inner.is_some() => Ok(optional(found)),
                    Some(found) => Ok(found),
                    None => {
                        let known = identifier(&select.operand).and_then(|name| self.absent?(name, &select.field));
                        known.unwrap_or_else(|| Err(failed(format!("no such key: {}", select.field))))
                    }
                }
            }
            Expr::List(list) => {
                let mut items = Vec::new();
                for (i, element) in list.elements.iter().enumerate() {
                    let item = self.weighed(element)?;
                    items.extend(
                        as_optional(&item)
                            .filter(|_| list.optional_indices.contains(&i))
                            .unwrap_or(Some(&item))
                            .cloned(),
                    );
                }
                Ok(Val::List(Arc::new(items)))
            }
            Expr::Map(map) => {
                let mut entries = HashMap::new();
                for entry in &map.entries {
                    let EntryExpr::MapEntry(pair) = &entry.expr else { continue };
                    let (key, value) = (key_of(&self.weighed(&pair.key)?)?, self.weighed(&pair.value)?);
                    if entries.contains_key(&key) {
                        return Err(failed("a key of the map is repeated"));
                    }
                    entries.extend(
                        as_optional(&value)
                            .filter(|_| pair.optional)
                            .unwrap_or(Some(&value))
                            .map(|value| (key, value.clone())),
                    );
                }
                Ok(Val::Map(Map { map: Arc::new(entries) }))
            }
            Expr::Comprehension(comprehension) => self.comprehend(comprehension),
            Expr::Call(call) => self.call(call),
            Expr::Struct(object) => {
                let mut entries = HashMap::new();
                for member in members(object) {
                    let value = self.weighed(&member.value)?;
                    let present = if member.optional { as_optional(&value).flatten() } else { Some(&value) };
                    entries.extend(present.map(|value| (Key::from(unescaped(&member.field)), value.clone())));
                }
                Ok(Val::Map(Map { map: Arc::new(entries) }))
            }
            Expr::Unspecified => Err(failed("unsupported expression")),
        }
    }

    /// (index, item) of a list, or (key, value) of a map in key order.
    fn pairs(&mut self, range: &Val) -> Result<Vec<(Val, Val)>, Error> {
        let pairs: Vec<(Val, Val)> = match range {
            Val::List(items) => (0..).map(Val::Int).zip(items.iter().cloned()).collect(),
            Val::Map(map) => std::collections::BTreeMap::from_iter(map.map.iter())
                .into_iter()
                .map(|(key, value)| (key.into(), value.clone()))
                .collect(),
            _ => return Err(mismatch("only a list or a map can be iterated")),
        };
        self.charge(pairs.len()).map(|()| pairs)
    }

    fn comprehend(&mut self, loop_: &'a ComprehensionExpr) -> Outcome {
        let (range, initial) = (self.run(&loop_.iter_range)?, self.run(&loop_.accu_init)?);
        let is_list = matches!(range, Val::List(_));
        // `all` and `exists` ignore an error if another item decides the result.
        let (mut accumulated, mut error) = (initial.clone(), None);
        for (key, item) in self.pairs(&range)? {
            if !truth(self.with([(&*loop_.accu_var, accumulated.clone())], &loop_.loop_cond))? {
                break;
            }
            let bindings =
                [(&*loop_.iter_var, if is_list { item } else { key }), (&*loop_.accu_var, accumulated.clone())];
            match self.with(bindings, &loop_.loop_step) {
                Ok(next) => accumulated = next,
                Err(Error::Failed(why)) if matches!(initial, Val::Bool(_)) => error = Some(Error::Failed(why)),
                Err(other) => return Err(other),
            }
        }
        match error.filter(|_| accumulated == initial) {
            Some(error) => Err(error),
            None => self.with([(&*loop_.accu_var, accumulated)], &loop_.result),
        }
    }

    fn expand(&mut self, call: &'a CallExpr, names: &[&'a str]) -> Outcome {
        let (name, rest) = (call.func_name.as_str(), &call.args[names.len()..]);
        let (Some(target), Some((body, before))) = (&call.target, rest.split_last()) else {
            return Err(mismatch(name));
        };
        if let ("bind", [value]) = (name, before) {
            let value = self.run(value)?;
            return self.with([(names[0], value)], body);
        }
        let range = self.run(target)?;
        if let Some(inner) = as_optional(&range) {
            let Some(inner) = inner else { return Ok(range) };
            let result = self.with([(names[0], inner.clone())], body)?;
            return self.weigh(&result, 0).map(|()| if name == "optMap" { optional(Some(result)) } else { result });
        }
        let (mut results, mut error) = (Vec::new(), None);
        for (key, item) in self.pairs(&range)? {
            let bindings: Vec<_> = names.iter().rev().copied().zip([item.clone(), key.clone()]).collect();
            if before.first().map_or(Ok(true), |filter| truth(self.with(bindings.clone(), filter)))? {
                let result = match self.with(bindings, body) {
                    // Another item can still decide the result.
                    Err(Error::Failed(why)) if ["all", "exists"].contains(&name) => {
                        error = Some(Error::Failed(why));
                        continue;
                    }
                    result => result?,
                };
                self.weigh(&result, 0)?;
                if [("all", Val::Bool(false)), ("exists", Val::Bool(true))].contains(&(name, result.clone())) {
                    return Ok(result);
                }
                results.push((key, item, result));
            }
        }
        if let Some(error) = error {
            return Err(error);
        }
        match name {
            "transformMapEntry" => {
                let mut entries = HashMap::new();
                for (_, _, result) in results {
                    let Val::Map(part) = result else { return Err(mismatch(name)) };
                    if part.map.iter().any(|(key, value)| entries.insert(key.clone(), value.clone()).is_some()) {
                        return Err(failed("insert failed: a key of the map is repeated"));
                    }
                }
                Ok(Val::Map(Map { map: Arc::new(entries) }))
            }
            "transformList" => Ok(Val::List(Arc::new(results.into_iter().map(|(_, _, result)| result).collect()))),
            "transformMap" => Ok(Val::Map(Map {
                map: Arc::new(
                    results
                        .into_iter()
                        .map(|(key, _, result)| Ok((key_of(&key)?, result)))
                        .collect::<Result<_, Error>>()?,
                ),
            })),
            "sortBy"
                if results.iter().all(|(_, _, key)| {
                    key.partial_cmp(key).is_some()
                        && std::mem::discriminant(key) == std::mem::discriminant(&results[0].2)
                }) =>
            {
                results.sort_by(|a, b| a.2.partial_cmp(&b.2).unwrap_or(Ordering::Equal));
                Ok(Val::List(Arc::new(results.into_iter().map(|(_, item, _)| item).collect())))
            }
            _ => {
                let n_true = results
                    .into_iter()
                    .try_fold(0, |n, (_, _, result)| truth(Ok(result)).map(|holds| n + usize::from(holds)))?;
                Ok(Val::Bool(name == "all" || n_true == 1))
            }
        }
    }

    fn call(&mut self, call: &'a CallExpr) -> Outcome {
        let name = call.func_name.as_str();
        match (name, call.args.as_slice()) {
            (op::CONDITIONAL, [condition, yes, no]) => {
                let chosen = if truth(self.run(condition))? { yes } else { no };
                self.run(chosen)
            }
            (op::LOGICAL_AND | op::LOGICAL_OR, [left, right]) => {
                let (decisive, left) = (name == op::LOGICAL_OR, truth(self.run(left)));
                if left == Ok(decisive) || left == Err(Error::TooCostly) {
                    return left.map(Val::Bool);
                }
                let right = truth(self.run(right));
                if right == Ok(decisive) || right == Err(Error::TooCostly) { right } else { left.and(right) }
                    .map(Val::Bool)
            }
            // As in cel-go, a value that is not optional counts as present, and the alternative is evaluated only if needed.
            ("or" | "orValue", [alternative]) if let Some(target) = &call.target => {
                let value = self.run(target)?;
                match as_optional(&value) {
                    Some(None) => self.run(alternative),
                    Some(Some(inner)) if name == "orValue" => Ok(inner.clone()),
                    _ => Ok(value),
                }
            }
            (op::LOGICAL_NOT, [operand]) => truth(self.run(operand)).map(|holds| Val::Bool(!holds)),
            (op::NOT_STRICTLY_FALSE, [operand]) => self.run(operand).map(|value| Val::Bool(value != Val::Bool(false))),
            (op::NEGATE, [operand]) => match self.run(operand)? {
                Val::Float(number) => Ok(Val::Float(-number)),
                Val::Duration(duration) => Ok(Val::Duration(-duration)),
                other => (Val::Int(0) - other).map_err(failed),
            },
            (op::INDEX | op::OPT_INDEX | op::OPT_SELECT, [operand, index]) => {
                let (operand, index) = (self.run(operand)?, self.weighed(index)?);
                let inner = as_optional(&operand);
                let found = match (inner.unwrap_or(Some(&operand)), &index) {
                    (Some(operand), Val::String(field)) if name == op::OPT_SELECT => field_of(operand, field),
                    (Some(operand), _) => item_of(operand, &index)?,
                    (None, _) => None,
                };
                if name != op::INDEX || inner.is_some() {
                    Ok(optional(found))
                } else {
                    found.ok_or_else(|| failed(format!("no such key: {}", crate::functions::text_of(&index))))
                }
            }
            (_, [left, right]) if name.starts_with(['_', '@']) => {
                let (left, right) = (self.run(left)?, self.run(right)?);
                self.operate(name, left, right)
            }
            _ => match bound_by(call) {
                names if names.is_empty() => self.apply(call),
                names => self.expand(call, &names),
            },
        }
    }

    fn operate(&mut self, name: &str, left: Val, right: Val) -> Outcome {
        match (name, &left, &right) {
            (op::ADD, Val::Bytes(first), Val::Bytes(second)) => {
                self.charge((first.len() + second.len()) / 10)?;
                return Ok(Val::Bytes(Arc::new([&first[..], &second[..]].concat())));
            }
            (op::IN, key, Val::Map(_)) => {
                return self.weigh(key, 0).and(item_of(&right, key)).map(|found| Val::Bool(found.is_some()));
            }
            (op::ADD, Val::List(first), Val::List(second)) if let Some(keys) = self.unordered.keys(&left) => {
                self.weigh(&left, 0)?;
                self.weigh(&right, 0)?;
                let key_cost: usize = keys.iter().map(|key| 1 + key.len() / 10).sum();
                // The sum is kept until the rules of this value end, so even an empty one has a cost.
                self.charge(10 + key_cost + (first.len() + second.len()) * (4 + key_cost))?;
                return Ok(self.unordered.union(first, second, keys));
            }
            // The items are shared, and were weighed when the lists were made.
            (op::ADD, Val::List(first), Val::List(second)) => self.charge(first.len() / 16 + second.len())?,
            (op::EQUALS | op::NOT_EQUALS, Val::List(_), Val::List(_))
            | (op::EQUALS | op::NOT_EQUALS, Val::Map(_), Val::Map(_))
                if !self.unordered.is_empty() =>
            {
                self.weigh(&right, 0)?;
                let is_equal =
                    left == right || self.weigh(&left, 0).map(|()| self.unordered.are_equal(&left, &right))?;
                return Ok(Val::Bool(is_equal == (name == op::EQUALS)));
            }
            (op::EQUALS | op::NOT_EQUALS, ..) => self.weigh(&right, 0)?,
            _ => self.weigh(&left, 0).and_then(|()| self.weigh(&right, 0))?,
        }
        let order = |is_true: fn(Ordering) -> bool| {
            order(name, &left, &right).map(|order| Val::Bool(order.is_some_and(is_true)))
        };
        match (name, &right) {
            (op::EQUALS | op::NOT_EQUALS, _) => Ok(Val::Bool((left == right) == (name == op::EQUALS))),
            (op::IN, Val::List(items)) => Ok(Val::Bool(items.contains(&left))),
            (op::LESS, _) => order(Ordering::is_lt),
            (op::LESS_EQUALS, _) => order(Ordering::is_le),
            (op::GREATER, _) => order(Ordering::is_gt),
            (op::GREATER_EQUALS, _) => order(Ordering::is_ge),
            _ => match name {
                op::ADD => left + right,
                op::SUBSTRACT => left - right,
                op::MULTIPLY => left * right,
                op::DIVIDE => left / right,
                op::MODULO => left % right,
                _ => return Err(mismatch(name)),
            }
            .map_err(failed)
            .and_then(crate::builtins::time::in_range),
        }
    }
}
