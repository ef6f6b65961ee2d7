//! Keeps the usage in each ResourceQuota's status current. Admission adds to it; only this controller subtracts.

use crate::wakes::keys_of;
use crate::{ANY_KIND, Context, Definition, Plan};
use objects::needs::Side;
use objects::resources::PodResources;
use objects::views::ResourceQuota;
use objects::{Key, Record, Revision, registry};
use state::{Event, View};
use std::collections::BTreeSet;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "resource-quota",
    watches: &[(ANY_KIND, quotas_of), (registry::RESOURCE_QUOTA, unless_charged)],
    other_keys: |view| keys_of(view, registry::RESOURCE_QUOTA, ""),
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
    if !may_change_usage {
        return Vec::new();
    }
    // A creation's transaction ends with the updates of the quotas that have counted it.
    let later = (event.revision.0 + 1..=event.txn_end.0).rev();
    let charged =
        BTreeSet::from_iter(later.map_while(|at| Some(&view.event(registry::RESOURCE_QUOTA, Revision(at))?.key)));
    let kind = crd::kind_by_id(view, event.key.kind);
    let is_stale = |quota: &Record| {
        kind.is_none_or(|kind| api::quota::limits(quota, kind))
            && (event.old.is_some() || !charged.contains(&quota.key))
    };
    view.list(registry::RESOURCE_QUOTA, &event.key.namespace, None)
        .filter(|quota| is_stale(quota))
        .map(|quota| quota.key.clone())
        .collect()
}

/// A quota that has changed, unless admission has only added a write to it. A recount would conflict with the next write.
fn unless_charged(event: &Event, _: &View) -> Vec<Key> {
    let is_charge = event.old.is_some() && event.revision > event.txn_start;
    if is_charge { Vec::new() } else { vec![event.key.clone()] }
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
    let status = api::quota::status(record, &api::quota::used(record, context.view));
    ResourceQuota::edit(&mut quota).status().set(status);
    plan.put(key.kind, Some(record), quota);
    plan
}
