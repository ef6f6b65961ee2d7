//! Persistent storage: binding and provisioning (`claims`), reclaiming (`volumes`), attaching, snapshots, backups, and
//! generic ephemeral volumes.
//!
//! Rules: kubernetes.io/docs/concepts/storage/persistent-volumes.

pub(crate) mod attachments;
pub(crate) mod attribute_classes;
pub(crate) mod backups;
mod built_in;
pub(crate) mod claims;
pub(crate) mod ephemeral;
mod missing;
mod placement;
pub(crate) mod snapshots;
mod unused;
pub(crate) mod volumes;

use crate::{Context, Definition, Plan};
use objects::storage::{self, DEFAULT_CLASS, LOCAL_CLASS, LOCAL_DRIVER};
use objects::volumes::{SIZED_CLASS, SIZED_DRIVER};
use objects::{Key, json, registry};

const COMPONENT: &str = "persistentvolume-controller";
const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";

/// Creates the built-in class. It is the default class unless the cluster has one already.
pub(crate) const LOCAL_CLASS_CONTROLLER: Definition = Definition {
    name: "local-storage-class",
    watches: &[(registry::STORAGE_CLASS, |_, _| vec![local_class()])],
    other_keys: |_| vec![local_class()],
    reconcile: ensure_local_class,
    ..Definition::BASE
};

fn local_class() -> Key {
    Key::new(registry::STORAGE_CLASS, "", LOCAL_CLASS)
}

fn ensure_local_class(key: &Key, context: &mut Context) -> Plan {
    let mut plan = Plan::default();
    if context.view.get(key).is_none() {
        let annotations = json!({DEFAULT_CLASS: storage::default_class(context.view).is_none().to_string()});
        let class = json!({"metadata": {"name": LOCAL_CLASS, "annotations": annotations}, "provisioner": LOCAL_DRIVER, "allowVolumeExpansion": true});
        plan.create(key.kind, class);
    }
    plan
}

pub(crate) const SIZED_CLASS_CONTROLLER: Definition = Definition {
    name: "sized-storage-class",
    watches: &[(registry::STORAGE_CLASS, |_, _| vec![sized_class()])],
    other_keys: |_| vec![sized_class()],
    reconcile: ensure_sized_class,
    ..Definition::BASE
};

fn sized_class() -> Key {
    Key::new(registry::STORAGE_CLASS, "", SIZED_CLASS)
}

fn ensure_sized_class(key: &Key, context: &mut Context) -> Plan {
    let mut plan = Plan::default();
    if context.view.get(key).is_none() {
        plan.create(
            key.kind,
            json!({"metadata": {"name": SIZED_CLASS}, "provisioner": SIZED_DRIVER, "allowVolumeExpansion": true}),
        );
    }
    plan
}

/// The plan that puts a protection back, if a client has replaced the finalizers of an object.
fn protect(record: &std::sync::Arc<objects::Record>, finalizer: &str) -> Option<Plan> {
    if record.header.deletion.is_some() || record.header.finalizers.iter().any(|present| present == finalizer) {
        return None;
    }
    let (mut plan, mut object) = (Plan::default(), record.value());
    storage::add_finalizer(&mut object, finalizer);
    plan.update(record, object);
    Some(plan)
}
