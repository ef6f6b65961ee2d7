//! The claims of a StatefulSet's pods. The retention policy decides their owner, and the garbage collector deletes a
//! claim whose owner is gone.

use super::{COMPONENT, Set};
use crate::workloads::claim::{is_controlled_by, owner_reference};
use crate::{Context, Plan, workloads::workload};
use objects::views::{Object, PersistentVolumeClaim, StatefulSet};
use objects::{Key, Record, Value, json, registry};
use state::View;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) fn name(set: &Set, template: &str, ordinal: i64) -> String {
    format!("{template}-{}-{ordinal}", set.record.key.name)
}

fn templates<'a>(set: &'a Set, ordinal: i64) -> impl Iterator<Item = (PersistentVolumeClaim<'a>, Key)> {
    StatefulSet::of(&set.value).spec().volume_claim_templates().iter().map(move |template| {
        let name = name(set, template.name(), ordinal);
        (template, Key::new(registry::PERSISTENT_VOLUME_CLAIM, &set.record.key.namespace, &name))
    })
}

fn deletes(set: &Set, when: &str) -> bool {
    StatefulSet::of(&set.value).spec().persistent_volume_claim_retention_policy().member(when).as_str()
        == Some("Delete")
}

/// Whether a claim of an ordinal without a pod is being deleted, or will be with an earlier pod.
pub(super) fn are_leaving(set: &Set, ordinal: i64, view: &View) -> bool {
    let pod = format!("{}-{ordinal}", set.record.key.name);
    let is_leaving = |claim: &Arc<Record>| {
        claim.header.deletion.is_some()
            || claim.header.controller().is_some_and(|owner| owner.kind == "Pod" && owner.name == pod)
    };
    templates(set, ordinal).filter_map(|(_, key)| view.get(&key)).any(is_leaving)
}

/// Creates the missing claims of an ordinal. Returns whether admission accepts all of them.
pub(super) fn ensure(set: &Set, ordinal: i64, context: &mut Context, plan: &mut Plan) -> bool {
    let mut usable = true;
    for (template, key) in templates(set, ordinal) {
        match context.view.get(&key) {
            Some(_) => {}
            None => {
                let mut claim = json!({"metadata": template.metadata(), "spec": template.spec()});
                PersistentVolumeClaim::edit(&mut claim).metadata().name().set(key.name.as_str());
                PersistentVolumeClaim::edit(&mut claim).metadata().namespace().set(key.namespace.as_str());
                PersistentVolumeClaim::edit(&mut claim).metadata().labels().members_mut().extend(
                    StatefulSet::of(&set.value)
                        .spec()
                        .selector()
                        .match_labels()
                        .iter()
                        .map(|(key, value)| (key.into(), value.into())),
                );
                if deletes(set, "whenDeleted") {
                    PersistentVolumeClaim::edit(&mut claim)
                        .metadata()
                        .owner_references()
                        .set(json!([owner_reference(set.record)]));
                }
                match workload::is_admitted(key.kind, Object::of(&claim), (set.record, COMPONENT), context, plan) {
                    true => plan.create(key.kind, claim),
                    false => usable = false,
                }
            }
        }
    }
    usable
}

pub(super) fn set_owners(set: &Set, view: &View, plan: &mut Plan) {
    let by_set = deletes(set, "whenDeleted").then_some(set.record);
    // Claims that outlive their pods follow a change of `whenDeleted` to Retain too.
    let owned = view
        .owned_by(&set.record.header.uid)
        .filter(|one| one.key.kind == registry::PERSISTENT_VOLUME_CLAIM && is_controlled_by(one, set.record));
    let mut owners: BTreeMap<&Key, (&Arc<Record>, Option<&Arc<Record>>)> =
        owned.map(|claim| (&claim.key, (claim, by_set))).collect();
    for (ordinal, pod) in &set.pods {
        let by_pod = (deletes(set, "whenScaled") && !set.ordinals.contains(ordinal)).then_some(pod);
        let is_ours = |claim: &&Arc<Record>| {
            claim.header.controller().is_none() || is_controlled_by(claim, pod) || is_controlled_by(claim, set.record)
        };
        for claim in templates(set, *ordinal).filter_map(|(_, key)| view.get(&key)).filter(is_ours) {
            owners.insert(&claim.key, (claim, by_pod.or(by_set)));
        }
    }
    for (claim, owner) in owners.into_values() {
        if claim.header.controller().map(|present| &present.uid) != owner.map(|owner| &owner.header.uid) {
            let mut object = claim.value();
            let others = Object::of(&object)
                .metadata()
                .owner_references()
                .iter()
                .filter(|reference| reference.controller() != Some(true));
            let references: Vec<Value> =
                others.map(|item| item.to_value()).chain(owner.map(|owner| owner_reference(owner))).collect();
            match references.is_empty() {
                true => Object::edit(&mut object).metadata().owner_references().remove(),
                false => Object::edit(&mut object).metadata().owner_references().set(references),
            }
            plan.update(claim, object);
        }
    }
}
