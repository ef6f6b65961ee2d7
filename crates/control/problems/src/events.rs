//! Finds the Events of an object.

use crate::one_line;
use objects::problem::{KeptEvent, Time};
use objects::views::Event;
use objects::{Key, Record, Timestamp, registry};
use state::View;

/// Of the Events whose names start with that of the object, the newest.
const SEARCHED_MAX: usize = 64;
const MESSAGE_CHARS_MAX: usize = 200;

pub(crate) fn time(event: Event) -> Option<Timestamp> {
    event.last_timestamp().or(event.metadata().creation_timestamp())
}

pub(crate) fn is_warning(event: &Event) -> bool {
    event.type_() == "Warning"
}

/// The oldest first.
pub(crate) fn of<'a>(record: &Record, view: &'a View) -> Vec<Event<'a>> {
    let namespace = if record.key.namespace.is_empty() { "default" } else { record.key.namespace.as_str() };
    // The slash follows the dot in ASCII.
    let bound = |last: char| Key::new(registry::EVENT, namespace, &format!("{:.233}{last}", record.key.name.as_str()));
    let named = view.range(bound('.')..bound('/')).rev().take(SEARCHED_MAX);
    let mut own = Vec::from_iter(named.filter(|one| one.view::<Event>().involved_object().uid() == record.header.uid));
    own.sort_by_key(|one| one.header.revision);
    own.into_iter().map(|one| one.view()).collect()
}

/// The object's last Event, if it is a warning. Any later Event shows that the object has made progress.
pub(crate) fn standing_warning<'a>(record: &Record, view: &'a View) -> Option<Event<'a>> {
    of(record, view).pop().filter(is_warning)
}

pub(crate) fn last_with<'a>(reasons: &[&str], record: &Record, view: &'a View) -> Option<Event<'a>> {
    of(record, view).into_iter().rfind(|event| reasons.contains(&event.reason()))
}

/// Copies of the latest warnings about these objects, the oldest first.
pub(crate) fn keep(keys: &[Key], n_max: usize, view: &View) -> Vec<KeptEvent> {
    let mut kept = Vec::new();
    for record in keys.iter().filter_map(|key| view.get(key)) {
        kept.extend(of(record, view).into_iter().filter(is_warning).map(|event| KeptEvent {
            time: Time(time(event).unwrap_or_default()),
            object: (&record.key).into(),
            reason: one_line(event.reason(), 64),
            message: one_line(event.message(), MESSAGE_CHARS_MAX),
        }));
    }
    kept.sort_by_key(|event| event.time);
    kept.split_off(kept.len().saturating_sub(n_max))
}
