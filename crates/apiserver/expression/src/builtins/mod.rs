//! The functions for which the library's results differ from those of Kubernetes, or which it lacks.
//!
//! Each module has a `call` that returns `None` for a function or arguments that are not its own. The values start with the
//! target, if the call has one. The cost of each is proportional to the size of its arguments and its result.

mod convert;
mod quantity;
mod text;
pub(crate) mod time;
pub(crate) mod url;

use crate::evaluate::{Outcome, as_optional, failed, mismatch};
use crate::functions::library;
use crate::{Val, optional};
use std::sync::Arc;

/// The functions that exist only here.
pub(crate) const ADDED: [&str; 3] = ["optional.ofNonZeroValue", "optional.unwrap", "unwrapOpt"];

pub(crate) fn call(name: &str, values: &[Val]) -> Option<Outcome> {
    [convert::call, text::call, time::call, quantity::call, url::call, other].iter().find_map(|call| call(name, values))
}

fn list(items: impl IntoIterator<Item = Val>) -> Val {
    Val::List(Arc::new(items.into_iter().collect()))
}

fn is_zero(value: &Val) -> bool {
    match value {
        Val::List(items) => items.is_empty(),
        Val::Map(map) => map.map.is_empty(),
        Val::String(text) => text.is_empty(),
        Val::Bytes(bytes) => bytes.is_empty(),
        Val::Duration(duration) => duration.is_zero(),
        other => [Val::Null, Val::Bool(false), Val::Int(0)].contains(other),
    }
}

/// Build metadata does not count in a comparison, and no function returns it.
fn semver(text: &str, rest: &[Val]) -> Outcome {
    let arguments = |text: &str| std::iter::once(Val::from(text)).chain(rest.iter().cloned()).collect();
    let Some((version, build)) = text.split_once('+') else { return library("semver", None, arguments(text)) };
    library("semver", None, vec![Val::from(format!("0.0.0+{build}"))])?;
    library("semver", None, arguments(version))
}

fn other(name: &str, values: &[Val]) -> Option<Outcome> {
    Some(match (name, values) {
        ("optional.ofNonZeroValue", [value]) => Ok(optional((!is_zero(value)).then(|| value.clone()))),
        ("optional.unwrap" | "unwrapOpt", [Val::List(items)]) => {
            let inner: Option<Vec<_>> = items.iter().map(as_optional).collect();
            inner.map(|inner| list(inner.into_iter().flatten().cloned())).ok_or_else(|| mismatch(name))
        }
        ("sum", [Val::List(items)]) if matches!(items.first(), Some(Val::Duration(_))) => {
            let add = |sum: Val, item: &Val| (sum + item.clone()).map_err(failed).and_then(time::in_range);
            items.iter().try_fold(Val::Duration(chrono::TimeDelta::zero()), add)
        }
        ("first", [Val::List(items)]) => Ok(optional(items.first().cloned())),
        ("last", [Val::List(items)]) => Ok(optional(items.last().cloned())),
        ("format.named", [_]) => library(name, None, values.to_vec())
            .map(|format| optional(Some(format).filter(|format| *format != Val::Null))),
        ("semver", [Val::String(text), rest @ ..]) => semver(text, rest),
        _ => return None,
    })
}
