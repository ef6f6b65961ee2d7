//! Keeps the usage in each ResourceQuota's status current. Admission adds to it; only this controller subtracts.

use crate::wakes::keys_of;
use crate::{ANY_KIND, Context, Definition, Plan};
use objects::{Key, registry};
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
    let may_change_usage = match (&event.old, &event.new) {
        (Some(old), Some(new)) if event.key.kind == registry::POD => {
            old.header.phase != new.header.phase || old.header.generation != new.header.generation
        }
        (Some(_), Some(_)) => [registry::SERVICE, registry::PERSISTENT_VOLUME_CLAIM].contains(&event.key.kind),
        _ => true,
    };
    if may_change_usage && api::quota::applies(view, &event.key) {
        keys_of(view, registry::RESOURCE_QUOTA, &event.key.namespace)
    } else {
        Vec::new()
    }
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let mut plan = Plan::default();
    let Some(record) = context.view.get(key) else { return plan };
    let mut quota = record.value();
    let used = api::quota::used(&quota, context.view);
    api::quota::set_used(&mut quota, &used);
    plan.put(key.kind, Some(record), quota);
    plan
}
