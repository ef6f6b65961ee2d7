//! Binds each claim to a volume, has one provisioned if none fits, and keeps a claim while pods use it.
//!
//! The claim and the volume are written in one transaction, so they never disagree.

use super::placement::{self, Next};
use super::{BOUND_BY_CONTROLLER, COMPONENT, built_in, missing};
use crate::wakes::versions;
use crate::workloads::workload::{is_finished, set_annotation, without_finalizer};
use crate::{Context, Definition, Plan};
use objects::storage::{
    self, CLAIM_PROTECTION, Claim, Class, DataSource, LOCAL_DRIVER, NO_PROVISIONER, SELECTED_NODE, Volume, bytes,
};
use objects::views::{ClaimPhase, PersistentVolume, PersistentVolumeClaim, Pod};
use objects::volumes::{self, SIZED_DRIVER};
use objects::{Key, Record, Value, ValueExt, json, registry};
use state::{Event, View};
use std::sync::Arc;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "volume-claims",
    primary: Some(registry::PERSISTENT_VOLUME_CLAIM),
    watches: &[
        (registry::POD, claims_of_pod),
        (registry::PERSISTENT_VOLUME, claims_of_volume),
        (registry::PERSISTENT_VOLUME_CLAIM, source_of_clone),
        (registry::STORAGE_CLASS, |_, view| unbound(view)),
    ],
    reconcile,
    ..Definition::BASE
};

pub(super) const REQUEST: &str = "spec.resources.requests.storage";
/// For a claim that waits for space or for its data source.
const RETRY_MS: i64 = 5_000;

fn claims_of_pod(event: &Event, _: &View) -> Vec<Key> {
    let pod = versions(event).last().filter(|pod| storage::may_have_claims(pod));
    pod.into_iter().flat_map(|pod| storage::claims_of(pod.view())).map(|used| used.claim).collect()
}

/// A deleted claim stays until its clones have their data.
fn source_of_clone(event: &Event, _: &View) -> Vec<Key> {
    let source = |claim: &Arc<Record>| match Claim::of(claim).source {
        Some(DataSource::Claim(name)) => Some(Key::new(claim.key.kind, &claim.key.namespace, &name)),
        _ => None,
    };
    event.old.iter().filter(|claim| claim.header.phase.as_deref() != Some("Bound")).filter_map(source).collect()
}

fn unbound(view: &View) -> Vec<Key> {
    let claims = view.list(registry::PERSISTENT_VOLUME_CLAIM, "", None);
    claims.filter(|claim| claim.header.phase.as_deref() != Some("Bound")).map(|claim| claim.key.clone()).collect()
}

fn claims_of_volume(event: &Event, view: &View) -> Vec<Key> {
    let mut keys: Vec<Key> =
        versions(event).filter_map(|volume| Volume::of(volume).claim).map(|(key, _)| key).collect();
    if event.new.as_ref().is_some_and(|volume| Volume::of(volume).claim.is_none()) {
        keys.extend(unbound(view));
    }
    keys
}

/// The pods with a node that use a claim, except deleted ones whose containers have stopped.
pub(super) fn users<'a>(claim: &'a Key, view: &'a View) -> impl Iterator<Item = &'a Arc<Record>> {
    view.list(registry::POD, &claim.namespace, None)
        .filter(|pod| pod.header.node_name.is_some() && storage::may_have_claims(pod))
        .filter(|record| {
            let pod = record.value();
            Pod::of(&pod).metadata().deletion_grace_period_seconds() != Some(0)
                && storage::claims_of(Pod::of(&pod)).iter().any(|used| used.claim == *claim)
        })
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let Some(record) = view.get(key) else { return plan };
    if let Some(plan) = super::protect(record, CLAIM_PROTECTION) {
        return plan;
    }
    let (claim, mut object) = (Claim::of(record), record.value());
    if claim.is_deleting {
        if users(key, view).next().is_none() && api::move_plan::unfinished_clones(key, view).next().is_none() {
            plan.put(key.kind, Some(record), without_finalizer(object, CLAIM_PROTECTION));
            return plan;
        }
        // A claim that is in use keeps its volume, which another claim could otherwise take.
        if record.header.phase.as_deref() != Some("Bound") {
            return plan;
        }
    }
    if claim.volume.is_empty() {
        storage::assign_default_class(&mut object, view);
        match object == record.value() {
            true => find_volume(record, &claim, context, &mut plan),
            false => plan.update(record, object),
        }
        return plan;
    }
    let stored = view.get(&Key::new(registry::PERSISTENT_VOLUME, "", &claim.volume));
    let problem = stored.map_or(Some("it does not exist"), |stored| {
        let volume = Volume::of(stored);
        let is_ours = volume.claim.as_ref().is_some_and(|(_, uid)| *uid == claim.uid);
        // The phase is the proof of an earlier binding, because the owner of a claim cannot write it.
        let was_ours = volume.claim.is_none() && record.header.phase.as_deref() == Some("Bound");
        // Clearing the `claimRef` of a deleted volume is how an administrator lets the deletion finish.
        if is_ours || (was_ours && stored.header.deletion.is_none()) { None } else { volume.mismatch(&claim) }
    });
    match (stored, problem) {
        (Some(stored), None) if stored.annotation(volumes::moves::MISSING).is_some() => {
            missing::reconcile(record, stored, context, &mut plan)
        }
        (Some(stored), None) => bind(record, stored, context, &mut plan),
        (_, why) => {
            let message = format!("Cannot bind to volume {}: {}", claim.volume, why.unwrap_or_default());
            plan.tell(
                record,
                COMPONENT,
                objects::Event::warning(if claim.is_bound { "ClaimLost" } else { "VolumeMismatch" }, &message),
                context,
            );
            if claim.is_bound {
                object["status"] = json!({"phase": "Lost"});
                plan.update(record, object);
            }
        }
    }
    plan
}

fn find_volume(record: &Arc<Record>, claim: &Claim, context: &Context, plan: &mut Plan) {
    let view = context.view;
    let class = view.get(&Key::new(registry::STORAGE_CLASS, "", &claim.class));
    let waits = class.is_some_and(|class| Class::of(class).waits);
    let consumers = users(&claim.key, view).filter(|pod| !is_finished(pod));
    let consumer = if waits { consumers.min_by_key(|pod| pod.header.deletion.is_some()) } else { None };
    let node = consumer.and_then(|pod| pod.header.node_name.as_deref()).or(claim.selected_node.as_deref());
    let node = node.and_then(|name| view.get(&Key::new(registry::NODE, "", name)));
    // Only volumes that name this claim or no claim are parsed.
    let may_match = |volume: &&Arc<Record>| {
        ["", &claim.key.name].contains(&volume.view::<PersistentVolume>().spec().claim_ref().name())
    };
    let volumes: Vec<Volume> =
        view.list(registry::PERSISTENT_VOLUME, "", None).filter(may_match).map(|volume| Volume::of(volume)).collect();
    let is_reachable = |volume: &&Volume| {
        volume.is_reserved_for(claim)
            || !waits
            || node.is_some_and(|node| volume.allows(&node.key.name, &node.header.labels))
    };
    let best = storage::best_match(claim, volumes.iter().filter(is_reachable));
    if let Some(stored) = best.and_then(|best| view.get(&Key::new(registry::PERSISTENT_VOLUME, "", &best.name))) {
        return bind(record, stored, context, plan);
    }
    let provisioner = class.map(|class| Class::of(class).provisioner).unwrap_or_default();
    if provisioner == SIZED_DRIVER
        && let Ok((_, Some(holder))) = built_in::source(record, claim, view)
        && claim.selected_node.as_ref() != Some(&holder)
    {
        // A copy is made on the node of its source, so that is where its pods must run.
        let mut pinned = record.value();
        set_annotation(&mut pinned, SELECTED_NODE, holder);
        return plan.update(record, pinned);
    }
    let event = match (class, node) {
        (None, _) if !claim.class.is_empty() => objects::Event::warning(
            "ProvisioningFailed",
            format!("storageclass.storage.k8s.io {:?} not found", claim.class),
        ),
        (Some(_), _) if let Some(feature) = claim.unsupported_by(&provisioner) => objects::Event::warning(
            "ProvisioningFailed",
            format!("the provisioner {provisioner} does not support {feature}"),
        ),
        (Some(_), None)
            if volumes::is_built_in(&provisioner)
                && let Err(why) = built_in::source(record, claim, view) =>
        {
            plan.wake_after(RETRY_MS);
            objects::Event::warning("ProvisioningFailed", why)
        }
        (_, None) if waits => {
            objects::Event::normal("WaitForFirstConsumer", "waiting for first consumer to be created before binding")
        }
        (Some(class), Some(node)) if volumes::is_built_in(&provisioner) => {
            let name = built_in::volume_name(record);
            let creating =
                objects::Event::normal("Provisioning", format!("Creating volume {name} on node {}", node.key.name));
            if view.get(&Key::new(registry::PERSISTENT_VOLUME, "", &name)).is_some() {
                creating
            } else {
                match built_in::new_volume(record, claim, class.view(), node, view) {
                    Ok(volume) => {
                        let mut together = Plan::default();
                        together.create(registry::PERSISTENT_VOLUME, volume);
                        request_provisioning(record, record.value(), &provisioner, Some(node), &mut together);
                        plan.together(together, Vec::new());
                        creating
                    }
                    Err(why) => {
                        plan.wake_after(RETRY_MS);
                        objects::Event::warning("ProvisioningFailed", why)
                    }
                }
            }
        }
        (Some(_), _) if provisioner != NO_PROVISIONER => {
            ask_provisioner(record, &provisioner, (consumer, node), context, plan)
        }
        _ => objects::Event::normal("FailedBinding", "no persistent volume is available for this claim"),
    };
    plan.tell(record, COMPONENT, event, context);
}

/// Returns the type, reason and message of the claim's event.
fn ask_provisioner(
    record: &Arc<Record>,
    provisioner: &str,
    (consumer, node): (Option<&Arc<Record>>, Option<&Arc<Record>>),
    context: &Context,
    plan: &mut Plan,
) -> objects::Event {
    let mut claim = record.value();
    if let Some(pod) = consumer {
        let rejected = |remedy: &str| {
            let (node, name) = (pod.header.node_name.as_deref().unwrap_or(""), &pod.key.name);
            let message = format!("Pod {name} cannot get a volume of {provisioner} on node {node}; {remedy}");
            objects::Event::warning("NodeRejected", message)
        };
        match placement::next(&claim, pod, context.now) {
            Next::Select => placement::record(&mut claim, pod, context.now),
            Next::Wait { ms } => {
                plan.wake_after(ms);
                return rejected("a new pod can get another node");
            }
            Next::ReplacePod => {
                let mut deletion = Plan::default();
                deletion.delete(pod, None);
                plan.together(deletion, vec![record.clone()]);
                return rejected("deleting the pod, so that its replacement is scheduled");
            }
        }
    }
    request_provisioning(record, claim, provisioner, node, plan);
    let message = format!("Waiting for the external provisioner '{provisioner}' to create a volume");
    objects::Event::normal("ExternalProvisioning", message)
}

/// Sets the annotations that provisioners watch for.
fn request_provisioning(
    record: &Arc<Record>,
    mut claim: Value,
    provisioner: &str,
    node: Option<&Arc<Record>>,
    plan: &mut Plan,
) {
    set_annotation(&mut claim, volumes::PROVISIONER, provisioner);
    set_annotation(&mut claim, "volume.beta.kubernetes.io/storage-provisioner", provisioner);
    node.into_iter().for_each(|node| set_annotation(&mut claim, SELECTED_NODE, &node.key.name));
    plan.put(record.key.kind, Some(record), claim);
}

pub(super) fn reference(claim: &Record) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": claim.key.namespace, "name": claim.key.name, "uid": claim.header.uid,
        "resourceVersion": claim.header.revision.to_string()})
}

/// Binds the two, or keeps them bound. A `local` volume is a directory, so it grows as soon as its claim does.
fn bind(record: &Arc<Record>, stored: &Arc<Record>, context: &Context, plan: &mut Plan) {
    let (mut claim, mut volume) = (record.value(), stored.value());
    if !PersistentVolume::of(&volume).spec().claim_ref().is_set() {
        set_annotation(&mut volume, BOUND_BY_CONTROLLER, "yes");
    }
    if PersistentVolume::of(&volume).spec().claim_ref().uid().is_empty() {
        PersistentVolume::edit(&mut volume).spec().claim_ref().set(reference(record));
    }
    super::volumes::set_phase(&mut volume, "Bound", context.now);
    if bytes(claim.at(REQUEST)) > bytes(&PersistentVolume::of(&volume).spec().capacity().storage().tree()) {
        if PersistentVolume::of(&volume).spec().csi().driver() == LOCAL_DRIVER {
            PersistentVolume::edit(&mut volume).spec().capacity().insert("storage", claim.at(REQUEST).clone());
            plan.tell(
                record,
                COMPONENT,
                objects::Event::normal("VolumeResizeSuccessful", format!("Resized to {}", claim.text(REQUEST))),
                context,
            );
        } else if PersistentVolume::of(&volume).spec().csi().driver() == SIZED_DRIVER {
            if let Err(why) = built_in::grow(&mut claim, &mut volume, context) {
                plan.tell(record, COMPONENT, objects::Event::warning("VolumeResizeFailed", &why), context);
                plan.wake_after(RETRY_MS);
            }
        } else {
            plan.tell(
                record,
                COMPONENT,
                objects::Event::normal("ExternalExpanding", "waiting for an external controller to expand the volume"),
                context,
            );
        }
    }
    if PersistentVolumeClaim::of(&claim).spec().volume_name().is_empty() {
        PersistentVolumeClaim::edit(&mut claim).spec().volume_name().set(stored.key.name.as_str());
        set_annotation(&mut claim, BOUND_BY_CONTROLLER, "yes");
    }
    set_annotation(&mut claim, "pv.kubernetes.io/bind-completed", "yes");
    // Once a driver's volume is bound, the resizer and the workers report its size.
    let has_driver = !["", LOCAL_DRIVER].contains(&PersistentVolume::of(&volume).spec().csi().driver());
    if !has_driver || PersistentVolumeClaim::of(&claim).status().phase() != ClaimPhase::Bound {
        PersistentVolumeClaim::edit(&mut claim)
            .status()
            .capacity()
            .set(PersistentVolume::of(&volume).spec().capacity().to_value());
        if !PersistentVolume::of(&volume).spec().volume_attributes_class_name().is_empty() {
            PersistentVolumeClaim::edit(&mut claim)
                .status()
                .current_volume_attributes_class_name()
                .set(PersistentVolume::of(&volume).spec().member("volumeAttributesClassName").to_value());
        }
    }
    if PersistentVolumeClaim::of(&claim).status().phase() == ClaimPhase::Lost {
        volumes::remove_conditions(&mut claim, &[missing::CONDITION]);
    }
    PersistentVolumeClaim::edit(&mut claim).status().phase().set(ClaimPhase::Bound);
    PersistentVolumeClaim::edit(&mut claim)
        .status()
        .access_modes()
        .set(PersistentVolume::of(&volume).spec().access_modes().to_value());
    super::unused::update(record, &mut claim, context);
    let mut together = Plan::default();
    together.put(stored.key.kind, Some(stored), volume);
    together.put(record.key.kind, Some(record), claim);
    plan.together(together, vec![stored.clone(), record.clone()]);
}
