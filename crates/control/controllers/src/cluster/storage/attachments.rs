//! The attach/detach controller: decides which nodes hold a CSI volume, and keeps their VolumeAttachments.
//!
//! `objects::volumes::holders` describes the protocol.

use super::claims::users;
use crate::cluster::node::OUT_OF_SERVICE;
use crate::wakes::versions;
use crate::workloads::workload::is_finished;
use crate::{Context, Definition, Plan};
use objects::storage::{self, Claim, Volume};
use objects::views::{Node, PersistentVolume, VolumeAttachment};
use objects::volumes::holders::{self, Hold, Holders};
use objects::{Key, Record, json, registry, volumes};
use state::{Event, View};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) const CONTROLLER: Definition = Definition {
    name: "attach-detach",
    primary: Some(registry::PERSISTENT_VOLUME),
    watches: &[
        (registry::POD, |event, view| versions(event).last().map(|pod| volumes_of(pod, view)).unwrap_or_default()),
        (registry::PERSISTENT_VOLUME_CLAIM, |event, _| versions(event).map(volume_of).collect()),
        (registry::VOLUME_ATTACHMENT, volumes_of_attachment),
        (registry::NODE, volumes_of_node),
        (registry::CSI_DRIVER, |event, view| {
            volumes_where(view, |one| one.spec().csi().driver() == event.key.name).map(|one| one.key.clone()).collect()
        }),
    ],
    reconcile,
    ..Definition::BASE
};

const COMPONENT: &str = "attachdetach-controller";

fn volume_of(claim: &Record) -> Key {
    Key::new(registry::PERSISTENT_VOLUME, "", &Claim::of(claim).volume)
}

fn volumes_of(pod: &Record, view: &View) -> Vec<Key> {
    if !storage::may_have_claims(pod) {
        return Vec::new();
    }
    storage::claims_of(pod.view()).iter().filter_map(|used| Some(volume_of(view.get(&used.claim)?))).collect()
}

fn volumes_where(view: &View, is_wanted: impl Fn(PersistentVolume) -> bool) -> impl Iterator<Item = &Arc<Record>> {
    view.list(registry::PERSISTENT_VOLUME, "", None).filter(move |volume| is_wanted(volume.view()))
}

fn volumes_of_attachment(event: &Event, _: &View) -> Vec<Key> {
    let key = |one: &Record| {
        Key::new(
            registry::PERSISTENT_VOLUME,
            "",
            one.view::<VolumeAttachment>().spec().source().persistent_volume_name(),
        )
    };
    versions(event).map(key).collect()
}

/// Whether nothing runs on a node any more, by the word of an operator.
fn is_abandoned(node: Option<&Record>) -> bool {
    node.is_none_or(|record| {
        let node = record.view::<Node>();
        node.spec().taints().iter().any(|taint| taint.key() == OUT_OF_SERVICE)
            && !node.status().conditions().is_true("Ready")
    })
}

fn volumes_of_node(event: &Event, view: &View) -> Vec<Key> {
    if is_abandoned(event.old.as_deref()) == is_abandoned(event.new.as_deref()) {
        return Vec::new();
    }
    let held =
        volumes_where(view, |one| one.annotation(holders::ANNOTATION).is_some()).map(|volume| volume.key.clone());
    held.chain(view.pods_of_node(&event.key.name).flat_map(|pod| volumes_of(pod, view))).collect()
}

/// The pods that need a volume, by node.
fn needs<'a>(volume: &Record, view: &'a View) -> BTreeMap<String, Vec<&'a Arc<Record>>> {
    let mut by_node: BTreeMap<String, Vec<&Arc<Record>>> = BTreeMap::new();
    let Some((key, uid)) = Volume::of(volume).claim else { return by_node };
    let Some(claim) = view.get(&key).filter(|claim| claim.header.uid == uid && volume_of(claim) == volume.key) else {
        return by_node;
    };
    for pod in users(&claim.key, view).filter(|pod| !is_finished(pod)) {
        by_node.entry(pod.header.node_name.as_deref().unwrap_or("").into()).or_default().push(pod);
    }
    by_node
}

/// Withdraws the volumes of a fenced pod from its node, unless another pod there needs them.
pub(crate) fn revoke(pod: &Record, view: &View, plan: &mut Plan) {
    let node = pod.header.node_name.as_deref().unwrap_or("");
    let keys = std::collections::BTreeSet::from_iter(volumes_of(pod, view));
    for record in keys.iter().filter_map(|key| view.get(key)) {
        let mut volume = record.value();
        let Ok(mut holders) = holders::of(&volume) else { continue };
        let is_alone = needs(record, view).get(node).is_none_or(|pods| pods.len() == 1);
        if is_alone && let Some(hold) = holders.get_mut(node) {
            *hold = Hold::Leaving;
            holders::store(&mut volume, &holders);
            plan.put(record.key.kind, Some(record), volume);
        }
    }
}

/// Whether another PersistentVolume with the same handle, and so with the same VolumeAttachment, needs it.
fn is_shared(volume: PersistentVolume, node: &str, view: &View) -> bool {
    let others = volumes_where(view, |one| one.spec().csi().volume_handle() == volume.spec().csi().volume_handle())
        .filter(|one| one.key.name != volume.name());
    others.map(|other| other.value()).any(|other| {
        let is_unused = |holders: Holders| holders.get(node).is_none_or(|hold| *hold == Hold::Leaving);
        volumes::attachment_key(&other, node) == volumes::attachment_key(&volume.tree(), node)
            && !holders::of(&other).is_ok_and(is_unused)
    })
}

fn next(hold: Hold, is_needed: bool, is_abandoned: bool) -> Hold {
    match hold {
        _ if is_needed => hold,
        Hold::InUse(token) | Hold::Unwanted(token) if !is_abandoned => Hold::Unwanted(token),
        _ => Hold::Leaving,
    }
}

/// Creates and deletes the attachments of the holders, and removes the holders that have left.
fn attach(volume: PersistentVolume, driver: &str, holders: &mut Holders, view: &View, plan: &mut Plan) {
    let is_required = volumes::needs_attachment(view, driver);
    holders.retain(|node, hold| {
        let key = volumes::attachment_key(&volume.tree(), node);
        match (*hold, view.get(&key)) {
            (Hold::Leaving, None) => return false,
            (Hold::Leaving, Some(_)) if is_shared(volume, node, view) => return false,
            (Hold::Leaving, Some(attachment)) if attachment.header.deletion.is_none() => plan.delete(attachment, None),
            (_, None) if is_required => {
                let source = json!({"persistentVolumeName": volume.name()});
                let spec = json!({"attacher": driver, "nodeName": node, "source": source});
                plan.create(
                    key.kind,
                    json!({"metadata": {"name": key.name}, "spec": spec, "status": {"attached": false}}),
                );
            }
            _ => {}
        }
        true
    });
}

fn reconcile(key: &Key, context: &mut Context) -> Plan {
    let (view, mut plan) = (context.view, Plan::default());
    let Some(record) = view.get(key) else { return plan };
    let mut volume = record.value();
    let Some(driver) = volumes::csi_driver(&volume).map(String::from) else { return plan };
    let mut holders = match holders::of(&volume) {
        Ok(holders) => holders,
        Err(error) => {
            plan.tell(record, COMPONENT, objects::Event::warning("FailedAttachVolume", error.to_string()), context);
            return plan;
        }
    };
    let (needs, reachable) = (needs(record, view), Volume::of(record));
    let node_of = |name: &str| view.get(&Key::new(registry::NODE, "", name)).map(Arc::as_ref);
    for (node, hold) in &mut holders {
        *hold = next(*hold, needs.contains_key(node), is_abandoned(node_of(node)));
    }
    // If the annotation was lost, the node that has the attachment or a running pod goes first.
    let mut waiting = Vec::from_iter(needs.iter().filter(|(node, _)| !holders.contains_key(*node)));
    waiting.sort_by_key(|(node, pods)| {
        let is_running = pods.iter().any(|pod| pod.header.phase.as_deref() == Some("Running"));
        (view.get(&volumes::attachment_key(&volume, node)).is_none(), !is_running)
    });
    for (node, pods) in waiting {
        if node_of(node).is_none_or(|found| is_abandoned(Some(found)) || !reachable.allows(node, &found.header.labels))
        {
            continue;
        }
        let rival = if volumes::is_multi_node(&volume) { None } else { holders.iter().next() };
        match rival {
            None => drop(holders.insert(node.clone(), Hold::Reserved)),
            Some((_, Hold::Leaving)) => {}
            Some((other, _)) => {
                let message =
                    format!("Multi-Attach error for volume {:?}: it is still in use on node {other}", key.name);
                pods.iter().for_each(|pod| {
                    plan.tell(pod, COMPONENT, objects::Event::warning("FailedAttachVolume", &message), context)
                });
            }
        }
    }
    let mut together = Plan::default();
    attach(PersistentVolume::of(&volume), &driver, &mut holders, view, &mut together);
    holders::store(&mut volume, &holders);
    together.put(key.kind, Some(record), volume);
    plan.together(together, vec![record.clone()]);
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_in_use_leaves_only_an_abandoned_node_without_its_token() {
        assert_eq!(next(Hold::InUse(7), true, true), Hold::InUse(7));
        assert_eq!(next(Hold::InUse(7), false, false), Hold::Unwanted(7));
        assert_eq!(next(Hold::Unwanted(7), false, true), Hold::Leaving);
        assert_eq!(next(Hold::Reserved, false, false), Hold::Leaving);
        assert_eq!(next(Hold::Leaving, true, false), Hold::Leaving);
    }
}
