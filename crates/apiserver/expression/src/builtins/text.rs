//! Functions on strings. Positions count characters.

use super::list;
use crate::Val;
use crate::evaluate::{Outcome, failed, mismatch};
use crate::functions::{TYPE_PREFIX, library, text_of};

/// A negative count means no limit.
fn limit(count: i64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

/// The byte offset of a position, which can be the end.
fn offset(text: &str, position: i64) -> Result<usize, crate::Error> {
    let mut offsets = text.char_indices().map(|(offset, _)| offset).chain([text.len()]);
    let found = usize::try_from(position).ok().and_then(|position| offsets.nth(position));
    found.ok_or_else(|| failed(format!("index out of range: {position}")))
}

fn position(text: &str, offset: Option<usize>) -> Val {
    Val::Int(offset.map_or(-1, |offset| text[..offset].chars().count() as i64))
}

fn split(text: &str, separator: &str, count: usize) -> Val {
    if !separator.is_empty() {
        return list(text.splitn(count, separator).map(Val::from));
    }
    let starts: Vec<usize> = text.char_indices().map(|(offset, _)| offset).take(count).collect();
    let ends = starts.iter().copied().skip(1).chain([text.len()]);
    list(starts.iter().zip(ends).map(|(start, end)| Val::from(&text[*start..end])))
}

fn substring(text: &str, start: i64, end: i64) -> Outcome {
    let range = offset(text, start)?..offset(text, end)?;
    text.get(range).map(Val::from).ok_or_else(|| failed(format!("invalid substring range. start: {start}, end: {end}")))
}

/// Separates the thousands of a formatted number, as Kubernetes does.
fn grouped(number: &str) -> String {
    let (whole, fraction) = number.split_at(number.find('.').unwrap_or(number.len()));
    let mut text = String::new();
    for (at, c) in whole.char_indices() {
        if (whole.len() - at).is_multiple_of(3) && text.ends_with(|last: char| last.is_ascii_digit()) {
            text.push(',');
        }
        text.push(c);
    }
    text + fraction
}

/// A value for the clause `%s`. Inside a list or a map, it is written as a literal.
fn shown(value: &Val, is_inner: bool) -> Result<String, crate::Error> {
    let plain = match value {
        Val::List(items) => {
            let items: Vec<String> = items.iter().map(|item| shown(item, true)).collect::<Result<_, _>>()?;
            return Ok(format!("[{}]", items.join(", ")));
        }
        Val::Map(map) => {
            let mut entries = Vec::new();
            for (key, value) in map.map.iter() {
                entries.push(format!("{}:{}", shown(&key.into(), true)?, shown(value, true)?));
            }
            entries.sort();
            return Ok(format!("{{{}}}", entries.join(", ")));
        }
        Val::Null => "null".into(),
        Val::Bool(value) => value.to_string(),
        Val::Int(number) => number.to_string(),
        Val::UInt(number) => number.to_string(),
        Val::Float(number) if is_inner => format!("{number:.6}"),
        Val::String(text) => text.trim_start_matches(TYPE_PREFIX).into(),
        other => text_of(&super::call("string", std::slice::from_ref(other)).ok_or_else(|| mismatch("format"))??),
    };
    Ok(match value {
        Val::String(_) if is_inner => format!("{plain:?}"),
        Val::Bytes(_) if is_inner => format!("b{plain:?}"),
        Val::Timestamp(_) if is_inner => format!("timestamp({plain:?})"),
        Val::Duration(_) if is_inner => format!("duration({plain:?})"),
        _ => plain,
    })
}

/// The library formats the numbers, one clause at a time.
fn format(template: &str, arguments: &[Val]) -> Outcome {
    let (mut text, mut rest, mut arguments) = (String::new(), template, arguments.iter());
    while let Some((before, after)) = rest.split_once('%') {
        text += before;
        let after_precision = after.trim_start_matches(|c: char| c == '.' || c.is_ascii_digit());
        let verb = after_precision.chars().next().ok_or_else(|| failed("format: unexpected end of the string"))?;
        rest = &after_precision[verb.len_utf8()..];
        let clause = &after[..after.len() - rest.len()];
        if clause == "%" {
            text.push('%');
            continue;
        }
        let argument = arguments.next().ok_or_else(|| failed("format: too few arguments"))?.clone();
        if clause == "s" {
            text += &shown(&argument, false)?;
            continue;
        }
        let Val::String(formatted) = library("format", Some(format!("%{clause}").into()), vec![list([argument])])?
        else {
            return Err(mismatch("format"));
        };
        text += &if verb == 'f' { grouped(&formatted) } else { formatted.to_string() };
    }
    Ok((text + rest).into())
}

pub(super) fn call(name: &str, values: &[Val]) -> Option<Outcome> {
    let [Val::String(text), rest @ ..] = values else { return None };
    Some(match (name, rest) {
        ("replace", [Val::String(old), Val::String(new)]) => Ok(text.replace(old.as_str(), new).into()),
        ("replace", [Val::String(old), Val::String(new), Val::Int(count)]) => {
            Ok(text.replacen(old.as_str(), new, limit(*count)).into())
        }
        ("split", [Val::String(separator)]) => Ok(split(text, separator, usize::MAX)),
        ("split", [Val::String(separator), Val::Int(count)]) => Ok(split(text, separator, limit(*count))),
        ("substring", [Val::Int(start)]) => offset(text, *start).map(|start| text[start..].into()),
        ("substring", [Val::Int(start), Val::Int(end)]) => substring(text, *start, *end),
        ("charAt", [Val::Int(at)]) => offset(text, *at).map(|at| text[at..].chars().take(1).collect::<String>().into()),
        ("indexOf", [Val::String(part)]) => Ok(position(text, text.find(part.as_str()))),
        ("indexOf", [Val::String(part), Val::Int(from)]) => {
            offset(text, *from).map(|from| position(text, text[from..].find(part.as_str()).map(|at| from + at)))
        }
        ("lastIndexOf", [Val::String(part)]) => Ok(position(text, text.rfind(part.as_str()))),
        ("lastIndexOf", [Val::String(part), Val::Int(from)]) => offset(text, *from)
            .map(|from| position(text, text[..text.floor_char_boundary(from + part.len())].rfind(part.as_str()))),
        ("trim", []) => Ok(text.trim().into()),
        ("format", [Val::List(arguments)]) => format(text, arguments),
        ("replace" | "split" | "substring" | "charAt" | "indexOf" | "lastIndexOf" | "trim", _) => Err(mismatch(name)),
        _ => return None,
    })
}
