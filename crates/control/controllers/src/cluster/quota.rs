//! Keeps the usage in each ResourceQuota's status current. Admission adds to it; only this controller subtracts.

use crate::wakes::keys_of;
use crate::{ANY_KIND, Context, Definition, Plan};
use objects::needs::Side;
use objects::resources::PodResources;
use objects::views::ResourceQuota;
use objects::{Key, Record, registry};
use state::{Event, View};

pub(crate) const CONTROLLER: Definition = Definition {
    name: "resource-quota",
    primary: Some(registry::RESOURCE_QUOTA),
    watches: &[(ANY_KIND, quotas_of)],
    since: 2,
    reconcile,
    ..Definition::BASE
};

fn quotas_of(event: &Event, view: &View) -> Vec<Key> {
    if !api::quota::applies(view, &event.key) {
        return Vec::new();
    }
    let may_change_usage = match (&event.old, &event.new) {
        (Some(old), Some(new)) if event.key.kind == registry::POD => {
            old.header.phase != new.header.phase
                || old.header.generation != new.header.generation
                || has_finished_a_resize(old, new)
        }
        (Some(_), Some(_)) => [registry::SERVICE, registry::PERSISTENT_VOLUME_CLAIM].contains(&event.key.kind),
        _ => true,
    };
    if may_change_usage { keys_of(view, registry::RESOURCE_QUOTA, &event.key.namespace) } else { Vec::new() }
}

/// The pod holds its old size until its status reports the new one. A pod of the first generation was never resized.
fn has_finished_a_resize(old: &Record, new: &Record) -> bool {
    let held = |record: &Record| {
        let resources = PodResources::of(record.view());
        Side::BOTH.map(|side| resources.held(side))
    };
    new.header.generation > 1 && held(old) != held(new)
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let mut plan = Plan::default();
    let Some(record) = context.view.get(key) else { return plan };
    let mut quota = record.value();
    ResourceQuota::edit(&mut quota).status().set(api::quota::status(record, &api::quota::used(record, context.view)));
    plan.put(key.kind, Some(record), quota);
    plan
}
