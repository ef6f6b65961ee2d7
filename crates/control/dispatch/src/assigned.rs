//! What a worker has been sent of its pods, and what is due to it: a function of what the masters hold, without a
//! channel. Of the worker's pods only those that changed are read.

use crate::intake;
use crate::tokens::Issuer;
use objects::node_failure::{RECREATE_KIND, is_recreated};
use objects::settling::WAIT_KIND;
use objects::views::{ClaimPhase, Indexed, PersistentVolumeClaim, Pod, PodPhase};
use objects::{Key, Record, Revision, Timestamp, json, registry};
use protos::dispatch as pb;
use sha2::{Digest, Sha256};
use state::View;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use stdx::contain::{self, Unit};

pub(crate) struct Assigned {
    node: String,
    epoch: u64,
    /// By uid.
    pods: BTreeMap<String, Known>,
    /// The objects that any of the pods refers to.
    references: BTreeSet<Key>,
    /// The revisions of the shared objects that the worker holds.
    shared: BTreeSet<u64>,
}

/// A part ends with the item that takes it past this size.
const PART_BYTES_MAX: usize = 1 << 20;

/// A pod when it was last looked at. The worker has been sent what the last two tell of.
#[derive(Default)]
struct Known {
    revision: Revision,
    /// What it refers to, there or not, and the revision of what is there.
    references: Vec<(Key, Option<Revision>)>,
    fingerprint: [u8; 32],
    /// When its tokens must be replaced.
    renewal: Option<Timestamp>,
}

/// What the worker has to be told.
#[derive(Debug, Default)]
pub(crate) struct Due {
    pub(crate) changed: Vec<pb::Assignment>,
    /// Uids of pods that are not the node's any more.
    pub(crate) removed: Vec<String>,
    /// The shared objects that the worker lacks, by revision.
    objects: BTreeMap<u64, bytes::Bytes>,
    released: Vec<u64>,
}

impl Due {
    /// The messages that carry this. `header` has the other fields.
    pub(crate) fn into_parts(self, header: pb::Assignments) -> Vec<pb::Assignments> {
        let last = pb::Assignments { removed: self.removed, released: self.released, ..header };
        let (mut parts, mut part, mut n_bytes) = (Vec::new(), pb::Assignments::default(), 0);
        let mut make_room = |part: &mut pb::Assignments, size: usize| {
            if n_bytes >= PART_BYTES_MAX {
                parts.push(pb::Assignments { epoch: last.epoch, more: true, ..std::mem::take(part) });
                n_bytes = 0;
            }
            n_bytes += size;
        };
        for (revision, json) in self.objects {
            make_room(&mut part, json.len());
            part.objects.push(pb::SharedObject { revision, json });
        }
        for assignment in self.changed {
            make_room(
                &mut part,
                assignment.pod.len() + assignment.objects.iter().map(bytes::Bytes::len).sum::<usize>(),
            );
            part.changed.push(assignment);
        }
        parts.push(pb::Assignments { objects: part.objects, changed: part.changed, ..last });
        parts
    }
}

impl Assigned {
    #[cfg(test)]
    pub(crate) fn new(node: &str) -> Assigned {
        Assigned::in_epoch(node, 1)
    }

    /// Of a worker that has been sent nothing by the masters of this epoch.
    pub(crate) fn in_epoch(node: &str, epoch: u64) -> Assigned {
        let (pods, references, shared) = Default::default();
        Assigned { node: node.into(), epoch, pods, references, shared }
    }

    /// The objects that the pods referred to at the last call of `due`.
    pub(crate) fn references(&self) -> &BTreeSet<Key> {
        &self.references
    }

    /// When `due` must be called again, even if nothing changes.
    pub(crate) fn renewal(&self) -> Option<Timestamp> {
        self.pods.values().filter_map(|known| known.renewal).min()
    }

    /// What has changed for the worker since the last call, which counts as sent.
    pub(crate) fn due(&mut self, view: &View, issuer: Issuer) -> Due {
        let mut before = std::mem::take(&mut self.pods);
        let mut due = Due::default();
        for record in view.pods_of_node(&self.node) {
            let known = match before
                .remove(record.header.uid.as_str())
                .filter(|known| known.renewal.is_none_or(|at| crate::tokens::is_pending(at, issuer.now)))
            {
                Some(known) if known.is_as_in(view, record) => known,
                known => {
                    let was_sent = known.is_some();
                    match contain::run(Unit::Pod, || Known::again(known, record, (view, self.epoch), &issuer, &mut due))
                    {
                        Ok(Some(now)) => now,
                        // The worker keeps the version of the pod that it has.
                        Err(_) if was_sent => Known { revision: record.header.revision, ..Known::default() },
                        Ok(None) | Err(_) => continue,
                    }
                }
            };
            self.pods.insert(record.header.uid.to_string(), known);
        }
        self.references = self.pods.values().flat_map(|known| &known.references).map(|(key, _)| key.clone()).collect();
        due.removed = before.into_keys().collect();
        due.objects.retain(|revision, _| self.shared.insert(*revision));
        if !due.changed.is_empty() || !due.removed.is_empty() {
            let references = self.pods.values().flat_map(|known| &known.references);
            let needed: BTreeSet<u64> = references.filter_map(|(_, revision)| Some((*revision)?.0)).collect();
            due.released = self.shared.extract_if(.., |revision| !needed.contains(revision)).collect();
        }
        due
    }
}

impl Known {
    /// Reads a pod that is new or may have changed, and adds it to `due` if the worker needs it. `None`: it is withheld.
    fn again(
        known: Option<Known>,
        record: &Arc<Record>,
        (view, epoch): (&View, u64),
        issuer: &Issuer,
        due: &mut Due,
    ) -> Option<Known> {
        let indexed = Indexed::new(record);
        let pod = indexed.view::<Pod>();
        if known.is_none() && !objects::kinds::unrunnable::withheld(pod, view).is_empty() {
            return None;
        }
        let objects: Vec<(Key, Option<&Arc<Record>>)> =
            references(pod, view).into_iter().map(|key| (key.clone(), view.get(&key))).collect();
        let awaited = crate::settling::awaited(pod, view, epoch);
        let inputs = issuer.inputs(pod).into_iter().chain(awaited.map(|node| node.key.clone()));
        let inputs = inputs.map(|key| (key.clone(), revision_of(view.get(&key))));
        let mut now = Known {
            revision: record.header.revision,
            references: objects.iter().map(|(key, object)| (key.clone(), revision_of(*object))).chain(inputs).collect(),
            fingerprint: fingerprint(pod),
            renewal: known.as_ref().and_then(|known| known.renewal),
        };
        if known.is_none_or(|known| !known.is_sent_as(&now)) {
            let is_shared = |object: &&Arc<Record>| [registry::CONFIG_MAP, registry::SECRET].contains(&object.key.kind);
            let (shared, own): (Vec<_>, Vec<_>) = objects.iter().filter_map(|(_, object)| *object).partition(is_shared);
            due.objects.extend(shared.iter().map(|object| (object.header.revision.0, object.json.clone())));
            let shared = shared.iter().map(|object| object.header.revision.0).collect();
            let objects = own.iter().map(|object| object.json.clone());
            let tokens = issuer.tokens(record, pod, view);
            let wait = awaited
                .map(|node| json!({"kind": WAIT_KIND, "metadata": {"name": &*node.key.name}}).to_string().into());
            let strategy = is_recreated(record, view).then(|| json!({"kind": RECREATE_KIND}).to_string().into());
            due.changed.push(pb::Assignment {
                pod: crate::pushed_names::resolved(record.json.clone(), pod, view),
                objects: objects.chain(tokens).chain(wait).chain(strategy).collect(),
                shared,
            });
            now.renewal = issuer.renewal(pod);
        }
        Some(now)
    }

    fn is_as_in(&self, view: &View, record: &Record) -> bool {
        self.revision == record.header.revision
            && self.references.iter().all(|(key, known)| *known == revision_of(view.get(key)))
    }

    fn is_sent_as(&self, now: &Known) -> bool {
        (&self.fingerprint, &self.references) == (&now.fingerprint, &now.references)
    }
}

fn revision_of(record: Option<&Arc<Record>>) -> Option<Revision> {
    record.map(|record| record.header.revision)
}

/// The objects that a pod refers to: ConfigMaps, Secrets, its RuntimeClass, claims, and the volumes of those claims.
fn references(pod: Pod, view: &View) -> BTreeSet<Key> {
    let namespace = pod.namespace();
    let mut keys = objects::references::configuration(namespace, pod.spec());
    keys.extend(
        pod.spec().image_pull_secrets().iter().map(|secret| Key::new(registry::SECRET, namespace, secret.name())),
    );
    keys.extend(objects::features::runtime_class(pod));
    for used in objects::storage::claims_of(pod) {
        let claim = view
            .get(&used.claim)
            .map(|claim| claim.view::<PersistentVolumeClaim>())
            .filter(|claim| claim.status().phase() == ClaimPhase::Bound);
        let volume = claim.map(|claim| Key::new(registry::PERSISTENT_VOLUME, "", claim.spec().volume_name()));
        // A pod that names its node has bypassed the scheduler's checks of the volume's node affinity, and of its move.
        let node = view.get(&Key::new(registry::NODE, "", pod.spec().node_name()));
        let is_elsewhere = |key: &Key| {
            let allows = |(volume, node): (&Arc<Record>, &Arc<Record>)| {
                let volume = objects::storage::Volume::of(volume);
                volume.allows(&node.key.name, &node.header.labels) && !volume.is_held
            };
            pod.status().phase() == PodPhase::Pending && !view.get(key).zip(node).is_none_or(allows)
        };
        keys.extend(volume.filter(|key| !is_elsewhere(key)));
        keys.insert(used.claim);
    }
    keys
}

/// What the worker depends on of a pod: everything but its status, which is the worker's own, and the number of the
/// report that the status is from. Others can end a pod by its phase, so that counts too.
fn fingerprint(pod: Pod) -> [u8; 32] {
    let (metadata, mut hash) = (pod.metadata(), Sha256::new());
    hash.update(pod.spec().encoded());
    hash.update([u8::from(pod.status().phase().is_finished())]);
    hash.update(metadata.labels().encoded());
    hash.update(format!("{:?}", (metadata.deletion_timestamp(), metadata.deletion_grace_period_seconds())));
    for (key, value) in metadata.annotations().members().filter(|(key, _)| *key != intake::OBSERVATION) {
        hash.update(key);
        hash.update(value.encoded());
    }
    hash.finalize().into()
}
