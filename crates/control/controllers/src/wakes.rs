//! Which keys to reconcile: after an event, and all of them when a master becomes leader.

use crate::{ANY_KIND, CONTROLLERS, Controller, Lane};
use objects::{Key, KindId, Record, registry};
use state::{Event, View};
use std::collections::BTreeSet;
use stdx::contain::{self, Unit};

type Item = (Controller, Key);

/// The old and the new version of the object of an event.
pub(crate) fn versions(event: &Event) -> impl Iterator<Item = &Record> {
    [&event.old, &event.new].into_iter().flatten().map(|record| &**record)
}

/// The keys of the owners of an object that are of a known kind.
pub(crate) fn owners(record: &Record, view: &View) -> impl Iterator<Item = Key> {
    record.header.owners.iter().filter_map(|owner| {
        let kind =
            crd::kind_named(view, &owner.api_version, &owner.kind).or_else(|| registry::by_kind_name(&owner.kind))?;
        Some(Key::new(kind.id, if kind.namespaced { &record.key.namespace } else { "" }, &owner.name))
    })
}

/// The keys of all objects of a kind in a namespace, or in all namespaces if it is empty.
pub(crate) fn keys_of(view: &View, kind: objects::KindId, namespace: &str) -> Vec<Key> {
    view.list(kind, namespace, None).map(|record| record.key.clone()).collect()
}

/// Whether an event leaves an object that a controller could newly adopt.
fn is_new_orphan(event: &Event) -> bool {
    let Some(new) = event.new.as_ref().map(|new| &new.header) else { return false };
    let changed = event
        .old
        .as_ref()
        .is_none_or(|old| old.header.labels != new.labels || old.header.controller() != new.controller());
    changed && new.controller().is_none() && !new.labels.is_empty()
}

/// The keys that an event may have given work to. `view` is at or after the event.
pub fn wakes(event: &Event, view: &View) -> Vec<Item> {
    [wakes_in(Lane::Reserved, event, view), wakes_in(Lane::General, event, view)].concat()
}

fn active_in(lane: Lane, view: &View) -> impl Iterator<Item = Controller> + use<> {
    Controller::active(view).filter(move |controller| controller.definition().lane == lane)
}

/// The kinds whose events can wake the controllers of a lane; `None` if all can.
pub fn kinds_of(lane: Lane) -> Option<BTreeSet<KindId>> {
    let mut kinds = BTreeSet::new();
    for definition in CONTROLLERS.iter().filter(|definition| definition.lane == lane) {
        kinds.extend(definition.primary.iter().chain(definition.owns).chain(definition.adopts));
        kinds.extend(definition.watches.iter().map(|(kind, _)| *kind));
    }
    if kinds.contains(&ANY_KIND) { None } else { Some(kinds) }
}

/// `wakes` for the controllers of one lane.
pub fn wakes_in(lane: Lane, event: &Event, view: &View) -> Vec<Item> {
    let (kind, mut items) = (event.key.kind, Vec::new());
    for controller in active_in(lane, view) {
        let (definition, mut keys) = (controller.definition(), Vec::new());
        if definition.primary == Some(kind) {
            keys.push(event.key.clone());
        }
        if definition.owns.contains(&kind) {
            keys.extend(
                versions(event)
                    .flat_map(|record| owners(record, view))
                    .filter(|owner| Some(owner.kind) == definition.primary),
            );
        }
        if let Some(primary) = definition.primary.filter(|_| definition.adopts.contains(&kind) && is_new_orphan(event))
        {
            keys.extend(keys_of(view, primary, &event.key.namespace));
        }
        for (_, related) in definition.watches.iter().filter(|(watched, _)| [kind, ANY_KIND].contains(watched)) {
            keys.extend(contain::run(Unit::Reconcile, || related(event, view)).unwrap_or_default());
        }
        items.extend(keys.into_iter().map(|key| (controller, key)));
    }
    items
}

/// Every key that a new leader reconciles once.
pub fn all_keys(view: &View) -> Vec<Item> {
    [keys_in(Lane::Reserved, view), keys_in(Lane::General, view)].concat()
}

/// `all_keys` for the controllers of one lane.
pub fn keys_in(lane: Lane, view: &View) -> Vec<Item> {
    let keys = |controller: Controller| {
        let definition = controller.definition();
        let primary = definition.primary.map(|kind| keys_of(view, kind, "")).unwrap_or_default();
        let others = contain::run(Unit::Reconcile, || (definition.other_keys)(view)).unwrap_or_default();
        primary.into_iter().chain(others).map(move |key| (controller, key))
    };
    active_in(lane, view).flat_map(keys).collect()
}
