//! Keeps a deleted VolumeAttributesClass until no volume or claim names it.

use crate::workloads::workload::without_finalizer;
use crate::{Context, Definition, Plan};
use objects::kinds::csi::ATTRIBUTES_PROTECTION;
use objects::views::{Object, PersistentVolumeClaim};
use objects::{Key, Record, registry};
use state::{Event, View};

pub(crate) const CONTROLLER: Definition = Definition {
    name: "attributes-class-protection",
    primary: Some(registry::VOLUME_ATTRIBUTES_CLASS),
    watches: &[(registry::PERSISTENT_VOLUME, terminating), (registry::PERSISTENT_VOLUME_CLAIM, terminating)],
    reconcile,
    ..Definition::BASE
};

fn terminating(_: &Event, view: &View) -> Vec<Key> {
    let classes = view.list(registry::VOLUME_ATTRIBUTES_CLASS, "", None);
    classes.filter(|class| class.header.deletion.is_some()).map(|class| class.key.clone()).collect()
}

/// A volume has the same field in its spec as a claim.
fn names(user: &Record, class: &str) -> bool {
    let user = user.view::<PersistentVolumeClaim>();
    let status = user.status();
    let target = status.modify_volume_status().target_volume_attributes_class_name();
    user.spec().volume_attributes_class_name() == Some(class)
        || [status.current_volume_attributes_class_name(), target].contains(&class)
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let Some(class) = view.get(key) else { return plan };
    if class.header.deletion.is_none() {
        return super::protect(class, ATTRIBUTES_PROTECTION).unwrap_or(plan);
    }
    let mut users = [registry::PERSISTENT_VOLUME, registry::PERSISTENT_VOLUME_CLAIM]
        .into_iter()
        .flat_map(|kind| view.list(kind, "", None));
    if class.view::<Object>().metadata().finalizers().contains(ATTRIBUTES_PROTECTION)
        && !users.any(|user| names(user, &key.name))
    {
        plan.update(class, without_finalizer(class.value(), ATTRIBUTES_PROTECTION));
    }
    plan
}
