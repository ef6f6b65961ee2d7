//! Events for people: the same word about the same thing is one object that counts.

use objects::views::Object;
use objects::{FieldErrors, Key, Record, Status, Timestamp, Value, ValueExt, registry};
use state::{Check, Op, View};
use std::sync::Arc;

/// What makes two events the same word about the same thing.
const SAME: [&str; 8] = [
    "involvedObject.kind",
    "involvedObject.uid",
    "involvedObject.fieldPath",
    "source.component",
    "source.host",
    "type",
    "reason",
    "message",
];

/// A large ReplicaSet has a normal event for each of its pods, so only the newest are searched for a repetition.
const NORMAL_SEARCHED_MAX: usize = 100;

/// FNV-1a: eight digits tell the events of one object apart.
fn mark(event: &Value) -> String {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    let bytes = SAME.iter().flat_map(|path| event.text(path).bytes().chain([0]));
    format!("{:08x}", bytes.fold(0xcbf2_9ce4_8422_2325, step) >> 32)
}

/// Finds the stored event that says the same as `event` and turns `event` into it, counted once more;
/// otherwise gives `event` a name. Names sort by time, and end with what they say.
pub fn fold(view: &View, event: &mut Value, now: Timestamp) -> Option<Arc<Record>> {
    let namespace = event.text("metadata.namespace").to_string();
    // 233 characters, a dot, 11 digits of time and 8 of the mark make a name of 253.
    let about: String = event.text("involvedObject.name").chars().take(233).collect();
    let (prefix, mark) = (format!("{about}."), mark(event));
    let start = Key::new(registry::EVENT, &namespace, &prefix);
    let n_searched = if event.text("type") == "Normal" { NORMAL_SEARCHED_MAX } else { usize::MAX };
    // The slash follows the dot in ASCII.
    let end = Key::new(registry::EVENT, &namespace, &[&about, "/"].concat());
    if let Some(record) = view.range(start..end).rev().take(n_searched).find(|record| record.key.name.ends_with(&mark))
    {
        let mut stored = record.value();
        stored.set("count", stored.at("count").as_i64().unwrap_or(1) + 1);
        stored.set("lastTimestamp", now.rfc3339());
        *event = stored;
        return Some(record.clone());
    }
    event.set("metadata.name", format!("{prefix}{:011x}{mark}", now.0.max(0)));
    None
}

/// The creation of an Event that the control plane has built. Only its name can be invalid, so it needs no other admission.
pub fn creation(mut event: Value, context: &mut crate::Context) -> Result<(Op, Check), Status> {
    let (kind, mut errors) = (registry::must(registry::EVENT), FieldErrors::default());
    let key = Key::new(kind.id, Object::of(&event).namespace(), Object::of(&event).name());
    objects::validate::name(kind.name_rule, event.at("metadata.name"), "metadata.name", &mut errors);
    if !errors.is_empty() {
        return Err(Status::invalid(kind, &key.name, errors));
    }
    Object::edit(&mut event).api_version().set(kind.version);
    Object::edit(&mut event).kind().set(kind.kind);
    Object::edit(&mut event).metadata().uid().set(context.rng.uuid());
    Object::edit(&mut event).metadata().creation_timestamp().set(context.now);
    (kind.default)(&mut event);
    let check = Check::NamespaceActive(key.namespace.clone());
    Ok((Op::Create { key, object: crate::accept::encoded(&event)? }, check))
}
