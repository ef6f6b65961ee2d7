//! Bodies in Kubernetes' protobuf form, which Go clients send by default: decoded to the JSON they
//! stand for.
//!
//! `objects::fields` has the wire numbers and the notation of types.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use objects::budget::Budget;
use objects::{Map, Value, ValueExt, json};
use std::collections::BTreeMap;

/// What such a body starts with.
const MAGIC: &[u8] = b"k8s\0";
/// Messages nest at most this deep in the API; more is an attack on the stack.
const DEPTH_MAX: usize = 64;
/// The messages that `parts` reads have no field with a higher number.
const PART_NUMBER_MAX: u64 = 4;

enum Wire<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// Reads one field; `None` at the end.
fn next<'a>(rest: &mut &'a [u8]) -> Result<Option<(u64, Wire<'a>)>, String> {
    if rest.is_empty() {
        return Ok(None);
    }
    let tag = varint(rest)?;
    let mut take = |n: usize| -> Result<&'a [u8], String> {
        let (head, tail) = rest.split_at_checked(n).ok_or("the message is truncated")?;
        *rest = tail;
        Ok(head)
    };
    let wire = match tag & 7 {
        0 => Wire::Number(varint(rest)?),
        1 => Wire::Number(u64::from_le_bytes(take(8)?.try_into().map_err(|_| "the message is truncated")?)),
        5 => Wire::Number(u64::from(u32::from_le_bytes(take(4)?.try_into().map_err(|_| "the message is truncated")?))),
        2 => {
            let n = varint(rest)?;
            let n = usize::try_from(n).map_err(|_| "a length is too large")?;
            let (head, tail) = rest.split_at_checked(n).ok_or("the message is truncated")?;
            *rest = tail;
            Wire::Bytes(head)
        }
        other => return Err(format!("wire type {other} is not used by the API")),
    };
    Ok(Some((tag >> 3, wire)))
}

fn varint(rest: &mut &[u8]) -> Result<u64, String> {
    let mut value = 0_u64;
    for shift in (0..64).step_by(7) {
        let (byte, tail) = rest.split_first().ok_or("the message is truncated")?;
        *rest = tail;
        value |= u64::from(byte & 0x7F) << shift;
        if byte & 0x80 == 0 {
            return Ok(value);
        }
    }
    Err("a number is too long".into())
}

fn text(bytes: &[u8]) -> Result<Value, String> {
    std::str::from_utf8(bytes).map(Value::from).map_err(|_| "a string is not UTF-8".into())
}

/// The value of a small message of numbered parts.
fn parts(bytes: &[u8]) -> Result<BTreeMap<u64, Wire<'_>>, String> {
    let mut rest = bytes;
    let mut parts = BTreeMap::new();
    while let Some((number, wire)) = next(&mut rest)? {
        if number <= PART_NUMBER_MAX {
            parts.insert(number, wire);
        }
    }
    Ok(parts)
}

fn number(parts: &BTreeMap<u64, Wire>, field: u64) -> i64 {
    match parts.get(&field) {
        Some(Wire::Number(number)) => *number as i64,
        _ => 0,
    }
}

fn string(parts: &BTreeMap<u64, Wire>, field: u64) -> Result<Value, String> {
    match parts.get(&field) {
        Some(Wire::Bytes(bytes)) => text(bytes),
        _ => Ok("".into()),
    }
}

fn value(ty: &str, wire: &Wire, depth: usize, budget: &mut Budget) -> Result<Value, String> {
    Ok(match (ty, wire) {
        ("i", Wire::Number(number)) => (*number as i64).into(),
        ("t", Wire::Number(number)) => (*number != 0).into(),
        ("d", Wire::Number(number)) => f64::from_bits(*number).into(),
        ("s", Wire::Bytes(bytes)) => text(bytes)?,
        ("b", Wire::Bytes(bytes)) => STANDARD.encode(bytes).into(),
        ("Q", Wire::Bytes(bytes)) => string(&parts(bytes)?, 1)?,
        ("T" | "M", Wire::Bytes(bytes)) => {
            let parts = parts(bytes)?;
            if parts.is_empty() {
                return Ok(Value::Null);
            }
            let nanoseconds = if ty == "M" { number(&parts, 2) } else { 0 };
            objects::time::of_parts(number(&parts, 1), nanoseconds).ok_or("a time is out of range")?.into()
        }
        ("I", Wire::Bytes(bytes)) => {
            let parts = parts(bytes)?;
            if number(&parts, 1) == 0 { number(&parts, 2).into() } else { string(&parts, 3)? }
        }
        ("F", Wire::Bytes(bytes)) => match parts(bytes)?.get(&1) {
            Some(Wire::Bytes(raw)) => objects::json::parse_within(raw, budget).map_err(|error| error.to_string())?.0,
            _ => Value::Null,
        },
        // In JSON such a message is one of its alternatives.
        (name, Wire::Bytes(bytes)) if name.starts_with("apiextensions.JSONSchemaPropsOr") => {
            let mut alternatives = message(name, bytes, depth + 1, budget)?;
            alternatives.remove("schema").or_else(|| alternatives.into_values().next()).unwrap_or_default()
        }
        (name, Wire::Bytes(bytes)) => Value::Object(message(name, bytes, depth + 1, budget)?),
        (ty, Wire::Number(_)) => return Err(format!("found a number where {ty} is expected")),
    })
}

fn message(name: &str, bytes: &[u8], depth: usize, budget: &mut Budget) -> Result<Map<String, Value>, String> {
    if depth > DEPTH_MAX {
        return Err("the message is nested too deeply".into());
    }
    let fields = objects::fields::by_name(name)
        .ok_or_else(|| format!("the type {name} is not supported in protobuf encoding; send JSON"))?;
    let mut object = Map::new();
    let mut rest = bytes;
    while let Some((number, wire)) = next(&mut rest)? {
        // A field this version does not know is dropped, as the API's own decoder does.
        let Some(known) = fields.by_number(number) else { continue };
        if let Err(why) = add_field(&mut object, known, &wire, depth, budget) {
            return Err(if budget.is_exhausted() { format!("{}: {why}", known.name) } else { why });
        }
    }
    Ok(object)
}

fn add_field(
    object: &mut Map<String, Value>,
    known: &objects::fields::Field,
    wire: &Wire,
    depth: usize,
    budget: &mut Budget,
) -> Result<(), String> {
    let (field, ty, n_members) = (known.name, known.ty, object.len());
    if let Some(item) = ty.strip_prefix('*') {
        let item = value(item, wire, depth, budget)?;
        budget.spend_on_item(&item).map_err(|error| error.to_string())?;
        if let Value::Array(list) = object.entry(field).or_insert_with(|| json!([])) {
            list.push(item);
        }
    } else if let Some(item) = ty.strip_prefix('%') {
        let Wire::Bytes(entry) = wire else { return Err(format!("{field} is not a map")) };
        let entry = parts(entry)?;
        let Value::String(key) = string(&entry, 1)? else {
            return Err(format!("{field} has an entry without a key"));
        };
        let inner = match entry.get(&2) {
            Some(wire) => value(item, wire, depth, budget)?,
            None => "".into(),
        };
        if let Value::Object(map) = object.entry(field).or_insert_with(|| json!({})) {
            budget.spend_on_member(map.len()).map_err(|error| error.to_string())?;
            map.insert(key, inner);
        }
    } else {
        match (field, value(ty, wire, depth, budget)?) {
            // The members of an embedded message are paid for.
            ("^", Value::Object(inner)) => {
                object.extend(inner);
                return Ok(());
            }
            (_, Value::Null) => {}
            // Protobuf has every field that is not a pointer, also those that Go leaves out of JSON.
            (_, zero) if known.omits_zero() && (zero == "" || zero == 0 || zero == false) => {}
            (field, inner) => drop(object.insert(field.into(), inner)),
        }
    }
    if object.len() > n_members {
        budget.spend_on_member(n_members).map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// The name of a kind's message: its group's first word and its kind.
fn message_name(api_version: &str, kind: &str) -> String {
    if kind == "DeleteOptions" {
        return "meta.DeleteOptions".into();
    }
    let (group, version) = api_version.split_once('/').unwrap_or(("core", api_version));
    objects::fields::name_of(group.split('.').next().unwrap_or(group), version, kind)
}

/// Decodes a body: the envelope names the type, the rest is the object.
pub(crate) fn decode(body: &[u8]) -> Result<Value, String> {
    let body = body.strip_prefix(MAGIC).ok_or("the body does not start with k8s\\0")?;
    let envelope = parts(body)?;
    let Some(Wire::Bytes(types)) = envelope.get(&1) else { return Err("the envelope does not specify a type".into()) };
    let types = parts(types)?;
    let (api_version, kind) = (string(&types, 1)?, string(&types, 2)?);
    let (api_version, kind) = (api_version.as_str().unwrap_or(""), kind.as_str().unwrap_or(""));
    let raw = match envelope.get(&2) {
        Some(Wire::Bytes(raw)) => *raw,
        _ => &[],
    };
    let mut object = Value::Object(message(&message_name(api_version, kind), raw, 0, &mut Budget::default())?);
    object.set("apiVersion", api_version);
    object.set("kind", kind);
    Ok(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
        let mut out = vec![number << 3 | 2, bytes.len() as u8];
        out.extend_from_slice(bytes);
        out
    }

    fn config_map() -> Vec<u8> {
        let types = [field(1, b"v1"), field(2, b"ConfigMap")].concat();
        let metadata = field(1, b"x");
        let entry = [field(1, b"k"), field(2, b"v")].concat();
        let object = [field(1, &metadata), field(2, &entry)].concat();
        [MAGIC.to_vec(), field(1, &types), field(2, &object)].concat()
    }

    #[test]
    fn a_config_map() {
        let object = decode(&config_map()).unwrap();
        let want = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "x"}, "data": {"k": "v"}});
        assert_eq!(object, want);
    }

    #[test]
    fn a_zero_is_kept_where_json_has_it() {
        let decoded =
            |name: &str, bytes: &[u8]| Value::Object(message(name, bytes, 0, &mut Budget::default()).unwrap());
        let (volume_name, class_name) = (field(3, b""), field(5, b""));
        assert_eq!(
            decoded("core.PersistentVolumeClaimSpec", &[volume_name, class_name].concat()),
            json!({"storageClassName": ""})
        );
        // `exclusiveMaximum` is false, and the pointer `maxLength` is 0.
        assert_eq!(decoded("apiextensions.JSONSchemaProps", &[10 << 3, 0, 13 << 3, 0]), json!({"maxLength": 0}));
        // One second and 1,000 nanoseconds.
        let renew_time = field(4, &[1 << 3, 1, 2 << 3, 0xE8, 0x07]);
        assert_eq!(decoded("coordination.LeaseSpec", &renew_time), json!({"renewTime": "1970-01-01T00:00:01.000001Z"}));
    }

    #[test]
    fn decoding_stops_when_the_budget_is_exhausted() {
        let container = field(2, &field(7, &field(3, &field(1, b""))));
        let error = message("core.PodSpec", &container.repeat(300_000), 0, &mut Budget::default()).unwrap_err();
        assert!(error.starts_with("containers") && error.ends_with("about 50000 objects; split it"), "{error}");
    }

    #[test]
    fn damage_is_an_error_and_never_a_panic() {
        let body = config_map();
        for len in 0..body.len() {
            drop(decode(&body[..len]));
        }
        for i in 0..body.len() {
            let mut damaged = body.clone();
            damaged[i] ^= 0xFF;
            drop(decode(&damaged));
        }
        assert!(decode(b"{}").is_err());
    }
}
