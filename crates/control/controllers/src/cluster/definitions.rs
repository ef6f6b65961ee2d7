//! CustomResourceDefinitions: accepts their names, and deletes their objects when they are deleted.

use crate::wakes::keys_of;
use crate::workloads::workload::{BURST_MAX, amended, without_finalizer};
use crate::{ANY_KIND, Context, Definition, Plan};
use objects::kinds::definition::{FINALIZER, id_of};
use objects::views::{CustomResourceDefinition, NewCondition, Object};
use objects::{Key, Kind, KindId, Record, Timestamp, Value, registry};
use state::{Event, View};
use std::collections::BTreeSet;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "definitions",
    primary: Some(registry::DEFINITION),
    watches: &[(registry::DEFINITION, unestablished), (ANY_KIND, terminating_of)],
    reconcile,
    ..Definition::BASE
};

/// Deletes the objects of a definition whose finalizer was removed by hand. Nothing can read them any more.
pub(crate) const ORPHANS: Definition = Definition {
    name: "definition-orphans",
    watches: &[(ANY_KIND, |event, _| {
        let id = event
            .old
            .as_ref()
            .filter(|_| event.new.is_none())
            .map(|old| if old.key.kind == registry::DEFINITION { id_of(&old.header.uid) } else { old.key.kind });
        Vec::from_iter(id.filter(|id| id.is_custom()).map(|id| Key::new(id, "", "")))
    })],
    other_keys: |view| {
        let first = Key::new(KindId(KindId::CUSTOM.start), "", "");
        let records = view.state().records_after(Some(&first)).map(|record| record.key.kind);
        records
            .filter(|id| id.is_custom())
            .collect::<BTreeSet<_>>()
            .into_iter()
            .map(|id| Key::new(id, "", ""))
            .collect()
    },
    reconcile: |key, context| {
        let (view, mut plan) = (context.view, Plan::default());
        let is_orphaned = view.list(registry::DEFINITION, "", None).all(|record| id_of(&record.header.uid) != key.kind);
        for record in view.list(key.kind, "", None).take(if is_orphaned { BURST_MAX } else { 0 }) {
            let mut object = record.value();
            Object::edit(&mut object).metadata().finalizers().remove();
            match record.header.deletion {
                Some(_) => plan.update(record, object),
                None => plan.delete(&amended(record, &object), None),
            }
        }
        plan
    },
    ..Definition::BASE
};

/// A deletion may free a name that another definition waits for.
fn unestablished(event: &Event, view: &View) -> Vec<Key> {
    if event.new.is_none() { keys_of(view, registry::DEFINITION, "") } else { Vec::new() }
}

fn terminating_of(event: &Event, view: &View) -> Vec<Key> {
    let all = view.list(registry::DEFINITION, "", None).take_while(|_| event.key.kind.is_custom());
    let own = all.filter(|record| record.header.deletion.is_some() && id_of(&record.header.uid) == event.key.kind);
    own.map(|record| record.key.clone()).collect()
}

struct Conflict {
    reason: &'static str,
    message: String,
    /// The names that are free, and the earlier ones in place of the others.
    accepted: Value,
}

/// The first name in `spec.names` that another definition of the group has. Of two new ones, the older has it.
fn conflict(record: &Record, crd: CustomResourceDefinition, view: &View) -> Option<Conflict> {
    let (names, group) = (crd.spec().names(), crd.spec().group());
    let others = view
        .list(registry::DEFINITION, "", None)
        .filter(|other| other.key != record.key && other.key.name.split_once('.').is_some_and(|(_, own)| own == group));
    let holders = others
        .map(|other| (other, crd::declared_in(other)))
        .filter(|(other, definition)| definition.is_established || other.header.revision < record.header.revision);
    let kinds: Vec<&Kind> = holders.filter_map(|(_, definition)| Some(definition.versions.first()?.kind)).collect();
    let fields = [
        ("PluralConflict", "plural"),
        ("SingularConflict", "singular"),
        ("ShortNamesConflict", "shortNames"),
        ("KindConflict", "kind"),
        ("ListKindConflict", "listKind"),
    ];
    let is_taken = |name: &str| {
        kinds.iter().any(|kind| {
            [kind.plural, kind.singular, kind.kind, kind.list_kind].contains(&name) || kind.short_names.contains(&name)
        })
    };
    let (mut accepted, mut last) = (names.to_value(), None);
    for (reason, field) in fields {
        let wanted = names.member(field).to_value();
        let mut each = wanted.as_array().into_iter().flatten().chain([&wanted]).filter_map(Value::as_str);
        if let Some(name) = each.find(|name| is_taken(name)) {
            objects::strategy::restore(&mut accepted, &crd.status().accepted_names().tree(), field);
            last = Some((reason, format!("{name:?} is already in use")));
        }
    }
    last.map(|(reason, message)| Conflict { reason, message, accepted })
}

/// Sets a condition. Its transition time changes only with its status.
pub(crate) fn report(object: &mut Value, (ty, holds, reason, message): (&str, bool, &str, &str), now: Timestamp) {
    Object::edit(object).status().conditions().update(NewCondition::new(ty, holds, reason, message), now);
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, now, mut plan) = (context.view, context.now, Plan::default());
    let Some(record) = view.get(key) else { return plan };
    let (mut crd, id) = (record.value(), id_of(&record.header.uid));
    let is_accepted = CustomResourceDefinition::of(&crd).status().accepted_names()
        == CustomResourceDefinition::of(&crd).spec().names();
    if record.header.deletion.is_some() {
        view.list(id, "", None)
            .filter(|object| object.header.deletion.is_none())
            .take(BURST_MAX)
            .for_each(|object| plan.delete(object, None));
        match view.list(id, "", None).next() {
            Some(_) => report(
                &mut crd,
                ("Terminating", true, "InstanceDeletionInProgress", "CustomResource deletion is in progress"),
                now,
            ),
            None => crd = without_finalizer(crd, FINALIZER),
        }
    } else if let Some(Conflict { reason, message, accepted }) =
        conflict(record, CustomResourceDefinition::of(&crd), view).filter(|_| !is_accepted)
    {
        CustomResourceDefinition::edit(&mut crd).status().accepted_names().set(accepted);
        report(&mut crd, ("NamesAccepted", false, reason, &message), now);
        if !crd::declared_in(record).is_established {
            report(&mut crd, ("Established", false, "NotAccepted", "not all names are accepted"), now);
        }
    } else {
        let accepted_names = CustomResourceDefinition::of(&crd).spec().names().to_value();
        CustomResourceDefinition::edit(&mut crd).status().accepted_names().set(accepted_names);
        report(&mut crd, ("NamesAccepted", true, "NoConflicts", "no conflicts found"), now);
        report(&mut crd, ("Established", true, "InitialNamesAccepted", "the initial names have been accepted"), now);
    }
    plan.put(key.kind, Some(record), crd);
    plan
}
