//! A pod that is assigned to this worker, with the objects that it refers to.

use objects::Value;
use objects::views::{Object, Pod};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// What a pod is to be, and what it refers to. Kept on disk under these names.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Assignment {
    pub(crate) pod: Value,
    pub(crate) objects: Vec<Value>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) shared: Vec<SharedObject>,
    /// The cluster no longer knows the pod.
    pub(crate) removed: bool,
    /// It was deleted and nothing of it is left here: its place is free.
    pub(crate) stopped: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) evicted: Option<Evicted>,
    /// The sizes that the cluster asks for, while `pod` still has those that this worker accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) wanted_sizes: Option<Value>,
    /// Why they are not accepted.
    #[serde(skip)]
    pub(crate) resize_pending: Option<podlife::resize::Pending>,
    #[serde(skip_serializing_if = "Allocations::is_empty")]
    pub(crate) allocations: Allocations,
    /// The containers that this worker stops because of a failure, by ID, and since when.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) interrupted: BTreeMap<String, objects::Timestamp>,
    /// Set while the pod must not start, because its processes were lost and no master has confirmed it since.
    #[serde(skip)]
    pub(crate) hold: Option<Hold>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Hold {
    Until(tokio::time::Instant),
    UntilMaster,
}

/// A version of a ConfigMap or Secret. All pods that refer to it have one copy, in memory and on disk.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SharedObject {
    /// `EPOCH-REVISION`.
    pub(crate) id: String,
    #[serde(skip)]
    pub(crate) value: Arc<Value>,
}

/// The parts of the node that this worker has given to a pod.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Allocations {
    /// The start of the ID range of the pod's user namespace.
    pub(crate) first_host_id: Option<u32>,
    pub(crate) devices: Vec<Allocated>,
}

/// The devices of one resource for one container.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Allocated {
    pub(crate) container: String,
    pub(crate) resource: String,
    /// The kernel's boot ID. After a reboot, the plugin must prepare the devices again.
    pub(crate) boot_id: String,
    pub(crate) grant: plugins::Grant,
}

impl Allocations {
    fn is_empty(&self) -> bool {
        *self == Allocations::default()
    }
}

/// The worker's decision to end a pod.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Evicted {
    pub(crate) message: String,
    /// The cause is pressure on the node, and not a limit of the pod.
    pub(crate) is_disruption: bool,
}

impl Assignment {
    pub(crate) fn uid(&self) -> String {
        Pod::of(&self.pod).uid().to_string()
    }

    /// An object that the pod refers to.
    pub(crate) fn find(&self, kind: &str, name: &str) -> Option<&Value> {
        let mut all = self.objects.iter().chain(self.shared.iter().map(|object| &*object.value));
        all.find(|object| Object::of(object).kind() == kind && Object::of(object).name() == name)
    }

    /// Whether a local claim holds the pod on this node.
    pub(crate) fn is_pinned(&self) -> bool {
        let find = |key: &objects::Key| self.find(objects::registry::must(key.kind).kind, &key.name).cloned();
        objects::storage::is_pinned(&self.pod, find)
    }

    /// Whether it takes a place that another pod cannot have.
    pub(crate) fn holds_its_place(&self) -> bool {
        !self.removed && !self.stopped && podlife::holds_its_place(&self.pod)
    }
}
