//! Expands a StatefulSet's claim to the storage request of its template.
//!
//! The key is the claim, so a claim that cannot grow delays neither the other claims nor the set's pods.

use crate::{Context, Definition, Plan};
use objects::kinds::claim_templates::requested_bytes;
use objects::views::{PersistentVolumeClaim, ResourceQuota, StatefulSet};
use objects::{Event, Key, Record, Status, Value, registry};
use state::{Txn, View};
use std::sync::Arc;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "statefulset-claim-growth",
    primary: Some(registry::PERSISTENT_VOLUME_CLAIM),
    watches: &[(registry::STATEFUL_SET, claims_of_set), (registry::RESOURCE_QUOTA, claims_under_quota)],
    reconcile,
    ..Definition::BASE
};

pub(crate) const COMPONENT: &str = super::COMPONENT;
pub(crate) const FAILED: &str = "VolumeResizeFailed";
/// A class can change, and another claim can release its quota.
const RETRY_MS: i64 = 30_000;

fn claims_of_set(event: &state::Event, view: &View) -> Vec<Key> {
    let has_new_spec =
        |new: &&Arc<Record>| event.old.as_ref().is_none_or(|old| old.header.generation != new.header.generation);
    event.new.as_ref().filter(has_new_spec).map(|set| smaller_claims(set, view)).unwrap_or_default()
}

fn claims_under_quota(event: &state::Event, view: &View) -> Vec<Key> {
    let limits = |quota: &Arc<Record>| quota.view::<ResourceQuota>().spec().hard().to_value();
    let mut sets = view.list(registry::STATEFUL_SET, &event.key.namespace, None).peekable();
    if sets.peek().is_none() || event.old.as_ref().is_none_or(|old| Some(limits(old)) == event.new.as_ref().map(limits))
    {
        return Vec::new();
    }
    sets.flat_map(|set| smaller_claims(set, view)).collect()
}

fn smaller_claims(set: &Record, view: &View) -> Vec<Key> {
    let mut keys = Vec::new();
    for template in set.view::<StatefulSet>().spec().volume_claim_templates() {
        let stem = format!("{}-{}", template.name(), set.key.name);
        let [first, end] = ["-0", "-:"]
            .map(|end| Key::new(registry::PERSISTENT_VOLUME_CLAIM, &set.key.namespace, &format!("{stem}{end}")));
        let smaller = view.range(first..end).filter(|claim| requested_bytes(claim.view()) < requested_bytes(template));
        keys.extend(smaller.map(|claim| claim.key.clone()));
    }
    keys
}

/// The template of a claim that one of the set's current replicas uses.
fn template_of<'a>(claim: &Key, set: &'a Record) -> Option<PersistentVolumeClaim<'a>> {
    let spec = set.view::<StatefulSet>().spec();
    let (stem, _) = claim.name.rsplit_once('-')?;
    let position = super::ordinal(stem, &claim.name)? - spec.ordinals().start().unwrap_or(0);
    if !(0..spec.replicas().unwrap_or(1)).contains(&position) || set.header.deletion.is_some() {
        return None;
    }
    let name = stem.strip_suffix(set.key.name.as_str())?.strip_suffix('-')?;
    spec.volume_claim_templates().iter().find(|template| template.name() == name)
}

/// Only a template that an update has enlarged expands claims. Users create a set over smaller claims on purpose.
fn has_grown(template: PersistentVolumeClaim, set: &Record) -> bool {
    objects::kinds::claim_templates::grown_templates(set.view()).any(|name| name == template.name())
}

/// What admission would say, apart from its webhooks. A plan that is known to fail would be repeated sooner.
fn rejection(record: &Record, grown: &Value, view: &View) -> Option<Status> {
    if let Err(api::Stop::Fail(status)) = api::review_growth(grown, &record.value(), view, &api::Responses::default()) {
        return Some(status);
    }
    let mut txn = Txn { ops: Vec::from_iter(api::change(record, grown.clone())), ..Txn::default() };
    api::quota::charge(&mut txn, view).err()
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let is_bound =
        |claim: &&Arc<Record>| claim.header.deletion.is_none() && claim.header.phase.as_deref() == Some("Bound");
    let Some(record) = view.get(key).filter(is_bound) else { return plan };
    let sets = super::sets_of_claim_name(key, view);
    let mut templates =
        sets.iter().filter_map(|set| view.get(set)).filter_map(|set| Some((template_of(key, set)?, set)));
    let is_larger = |template| requested_bytes(template) > requested_bytes(record.view());
    let Some((template, set)) = templates.find(|(template, set)| is_larger(*template) && has_grown(*template, set))
    else {
        return plan;
    };
    let (mut claim, size) = (record.value(), template.spec().resources().requests().storage().to_value());
    let message = format!("StatefulSet {} raises the request to {}", set.key.name, size.as_str().unwrap_or_default());
    PersistentVolumeClaim::edit(&mut claim).spec().resources().requests().insert("storage", size);
    if let Some(status) = rejection(record, &claim, view) {
        plan.tell(record, COMPONENT, Event::warning(FAILED, &status.message), context);
        plan.wake_after(RETRY_MS);
        return plan;
    }
    plan.update(record, claim);
    plan.tell(record, COMPONENT, Event::normal("Resizing", message), context);
    plan
}
