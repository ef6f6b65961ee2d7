//! Starts a rollout when a ConfigMap or Secret that the pod template refers to changes.

use crate::workloads::deployment::{COMPONENT, Rollout};
use crate::workloads::workload::{remove_annotation, set_annotation};
use crate::{Context, Plan};
use objects::references::configuration;
use objects::rollout::{CONFIG_HASH, ON_CONFIG_CHANGE, Policy};
use objects::views::{ConfigMap, Deployment};
use objects::{Key, Value, ValueExt, registry};
use sha2::{Digest, Sha256};
use state::{Event, View};
use std::collections::BTreeMap;

/// The annotation of the pod template whose change starts the rollout.
pub(super) const VERSION: &str = "balsa.dev/config-version";

pub(crate) fn deployments_of(event: &Event, view: &View) -> Vec<Key> {
    let opted_in = view
        .list(registry::DEPLOYMENT, &event.key.namespace, None)
        .filter(|one| one.annotation(ON_CONFIG_CHANGE).is_some());
    let refers = |deployment: Deployment| {
        configuration(&event.key.namespace, deployment.spec().template().spec()).contains(&event.key)
    };
    opted_in.filter(|one| refers(one.view())).map(|one| one.key.clone()).collect()
}

fn short_hash(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..8])
}

/// The hash of an object's data. The UID salts that of a Secret, so that a reader of the Deployment cannot guess values.
fn content_hash(key: &Key, view: &View) -> Option<String> {
    let object = view.get(key)?.view::<ConfigMap>();
    let salt = if key.kind == registry::SECRET { object.uid() } else { "" };
    Some(short_hash(&format!("{salt}{}{}", object.data().tree(), object.binary_data().tree())))
}

/// Records the hashes, and changes the template if one of them changed. Returns whether it did.
///
/// The hashes are not part of the template, so a rollback does not start the same rollout again.
pub(super) fn trigger(
    policy: &Policy,
    rollout: &Rollout,
    next: &mut Value,
    context: &Context,
    plan: &mut Plan,
) -> bool {
    if !policy.on_config_change {
        remove_annotation(next, CONFIG_HASH);
        return false;
    }
    let stored: BTreeMap<&str, &str> = rollout
        .value
        .annotation(CONFIG_HASH)
        .unwrap_or("")
        .split(',')
        .filter_map(|entry| entry.split_once('='))
        .collect();
    let (mut hashes, mut changed) = (Vec::new(), Vec::new());
    for key in configuration(&rollout.record.key.namespace, Deployment::of(&rollout.value).spec().template().spec()) {
        let name = format!("{}/{}", registry::must(key.kind).singular, key.name);
        let known = stored.get(name.as_str()).copied();
        // New pods could not start without a deleted object, so a deletion starts no rollout.
        let Some(hash) = content_hash(&key, context.view).or(known.map(String::from)) else { continue };
        changed.extend(known.filter(|known| *known != hash).map(|_| name.clone()));
        hashes.push(format!("{name}={hash}"));
    }
    set_annotation(next, CONFIG_HASH, hashes.join(","));
    if !changed.is_empty() {
        Deployment::edit(next)
            .spec()
            .template()
            .metadata()
            .annotations()
            .insert(VERSION, short_hash(&hashes.join(",")));
        plan.tell(
            &rollout.record,
            COMPONENT,
            objects::Event::normal(
                "ConfigurationChanged",
                format!("Starting a rollout, because {} changed", changed.join(", ")),
            ),
            context,
        );
    }
    !changed.is_empty()
}
