//! Generic ephemeral volumes: a claim for each, which its pod owns.
//!
//! Rules: kubernetes.io/docs/concepts/storage/ephemeral-volumes#generic-ephemeral-volumes.

use crate::workloads::claim::is_controlled_by;
use crate::workloads::replicaset::is_active;
use crate::{Context, Definition, Plan, workloads::workload};
use objects::views::{Object, PersistentVolumeClaim, Pod};
use objects::{Event, Key, Record, registry, storage};
use std::sync::Arc;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "ephemeral-volumes",
    watches: &[
        (registry::POD, |event, _| with_claims(event.new.iter())),
        // The name of a claim starts with that of its pod.
        (registry::PERSISTENT_VOLUME_CLAIM, |event, view| {
            let (name, namespace) = (&event.key.name, &event.key.namespace);
            let dashes = name.match_indices('-').filter(|_| event.new.is_none());
            with_claims(dashes.filter_map(|(at, _)| view.get(&Key::new(registry::POD, namespace, &name[..at]))))
        }),
    ],
    other_keys: |view| with_claims(view.list(registry::POD, "", None)),
    reconcile,
    ..Definition::BASE
};

const COMPONENT: &str = "ephemeral-volume-controller";

fn with_claims<'a>(pods: impl Iterator<Item = &'a Arc<Record>>) -> Vec<Key> {
    pods.filter(|pod| storage::may_have_claims(pod)).map(|pod| pod.key.clone()).collect()
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let Some(record) = view.get(key).filter(|pod| is_active(pod)) else { return plan };
    let pod = record.value();
    for used in storage::claims_of(Pod::of(&pod)).into_iter().filter(|used| used.owner.is_some()) {
        let volume = Pod::of(&pod).spec().volumes().iter().find(|volume| volume.name() == used.volume);
        match (view.get(&used.claim), volume) {
            (Some(claim), _) if !is_controlled_by(claim, record) => {
                let message = format!(
                    "ephemeral volume {}: the claim {} was not created for this pod",
                    used.volume, used.claim.name
                );
                plan.tell(record, COMPONENT, Event::warning("FailedBinding", &message), context);
            }
            (None, Some(volume)) => {
                let mut claim = workload::from_template(volume.ephemeral().volume_claim_template().cast(), record);
                PersistentVolumeClaim::edit(&mut claim).metadata().name().set(used.claim.name.as_str());
                if workload::is_admitted(used.claim.kind, Object::of(&claim), (record, COMPONENT), context, &mut plan) {
                    plan.create(used.claim.kind, claim);
                }
            }
            _ => {}
        }
    }
    plan
}
