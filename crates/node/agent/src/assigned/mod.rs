//! The pods that are assigned to this worker, in memory and on disk.

pub(crate) mod assignment;
pub(crate) mod kept;
pub(crate) mod paths;
pub(crate) mod sources;

use crate::Options;
use assignment::{Allocations, Assignment};
use objects::Value;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

pub(crate) struct Pods {
    options: Arc<Options>,
    by_uid: Mutex<BTreeMap<String, watch::Sender<Assignment>>>,
    /// Held while an assignment is written, so that an older one never lands on a newer one.
    saving: Mutex<()>,
}

impl Pods {
    pub(crate) fn new(options: Arc<Options>) -> Pods {
        Pods { options, by_uid: Mutex::default(), saving: Mutex::default() }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<String, watch::Sender<Assignment>>> {
        self.by_uid.lock()
    }

    /// Changes what a pod has of the node, given what the other active pods have, and keeps the result.
    pub(crate) fn allocate(&self, uid: &str, change: impl FnOnce(&mut Allocations, &[Allocations])) -> Allocations {
        let mut own = Allocations::default();
        {
            let pods = self.lock();
            let is_active = |one: &Assignment| !one.stopped && podlife::holds_its_place(&one.pod);
            let others = pods.iter().filter(|(other, sender)| *other != uid && is_active(&sender.borrow()));
            let others: Vec<Allocations> = others.map(|(_, sender)| sender.borrow().allocations.clone()).collect();
            if let Some(sender) = pods.get(uid) {
                // The caller is the pod's task, so no task needs to be woken.
                sender.send_if_modified(|assignment| {
                    change(&mut assignment.allocations, &others);
                    own = assignment.allocations.clone();
                    false
                });
            }
        }
        self.save(uid);
        own
    }

    /// The shared objects of all pods, by ID.
    pub(crate) fn shared_objects(&self) -> BTreeMap<String, Arc<Value>> {
        let pods = self.lock();
        pods.values().flat_map(|pod| pod.borrow().shared.clone()).map(|object| (object.id, object.value)).collect()
    }

    /// Deletes the files of the shared objects that no pod refers to.
    pub(super) fn remove_unused_objects(&self) {
        let _saving = self.saving.lock();
        let used = self.shared_objects();
        if let Err(error) = kept::retain_objects(&self.options.dir, |id| used.contains_key(id)) {
            tracing::warn!(%error, "failed to remove a cached ConfigMap or Secret");
        }
    }

    /// Keeps what is known of a pod, or that nothing is any more.
    pub(crate) fn save(&self, uid: &str) {
        let _saving = self.saving.lock();
        let known = self.lock().get(uid).map(|sender| sender.borrow().clone());
        let dir = &self.options.dir;
        let saved = match known {
            Some(assignment) => kept::put(dir, &assignment, &self.options.keys),
            None => kept::remove(dir, uid),
        };
        if let Err(error) = saved {
            tracing::warn!(%error, pod = uid, "failed to save a pod assignment to disk");
        }
    }
}
