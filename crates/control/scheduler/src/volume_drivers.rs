//! What CSI drivers report about nodes: where they run, how many volumes they attach, and how much space they have.

use crate::NodeInfo;
use objects::selector::Selector;
use objects::storage::{Claim, bytes};
use objects::views::{CSIDriver, CSINode, CSINodeDriver, CSIStorageCapacity};
use objects::{Key, Record, registry};
use std::collections::BTreeMap;

/// A CSIStorageCapacity.
#[derive(Debug, PartialEq)]
struct Capacity {
    class: String,
    /// `None` matches no node.
    nodes: Option<Selector>,
    /// The largest volume that can be created.
    bytes: i64,
}

/// A CSIDriver.
#[derive(Debug, PartialEq)]
struct Declared {
    tracks_capacity: bool,
    /// `preventPodSchedulingIfMissing`.
    is_required: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Drivers {
    declared: BTreeMap<Key, Declared>,
    /// For each CSINode, its drivers and their volume limits.
    nodes: BTreeMap<Key, BTreeMap<String, Option<usize>>>,
    capacities: BTreeMap<Key, Capacity>,
}

fn declared(record: &Record) -> Declared {
    let spec = record.view::<CSIDriver>().spec();
    Declared {
        tracks_capacity: spec.storage_capacity() == Some(true),
        is_required: spec.prevent_pod_scheduling_if_missing() == Some(true),
    }
}

fn limits(record: &Record) -> BTreeMap<String, Option<usize>> {
    let limit = |driver: CSINodeDriver| driver.allocatable().count().and_then(|count| count.try_into().ok());
    record.view::<CSINode>().spec().drivers().iter().map(|driver| (driver.name().into(), limit(driver))).collect()
}

fn capacity(record: &Record) -> Capacity {
    let object = record.value();
    Capacity {
        class: CSIStorageCapacity::of(&object).storage_class_name().into(),
        nodes: Selector::from_object(&CSIStorageCapacity::of(&object).node_topology().tree()),
        bytes: bytes(object.get("maximumVolumeSize").unwrap_or(&CSIStorageCapacity::of(&object).capacity().tree())),
    }
}

impl Drivers {
    /// Returns whether anything changed.
    pub(crate) fn update(&mut self, key: &Key, record: Option<&Record>) -> bool {
        use crate::volumes::update;
        match key.kind {
            registry::CSI_DRIVER => update(&mut self.declared, key, record.map(declared)),
            registry::CSI_NODE => update(&mut self.nodes, key, record.map(limits)),
            _ => update(&mut self.capacities, key, record.map(capacity)),
        }
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.declared.keys().chain(self.nodes.keys()).chain(self.capacities.keys())
    }

    fn declaration(&self, driver: &str) -> Option<&Declared> {
        self.declared.get(&Key::new(registry::CSI_DRIVER, "", driver))
    }

    /// Whether pods run only on nodes that have the driver. A provisioner that is no CSI driver never registers on a node.
    pub(crate) fn is_required(&self, driver: &str) -> bool {
        self.declaration(driver).is_some_and(|declared| declared.is_required)
            || self.nodes.values().any(|drivers| drivers.contains_key(driver))
    }

    /// `None` if the driver does not run on the node.
    pub(crate) fn limit(&self, node: &str, driver: &str) -> Option<usize> {
        Some(self.nodes.get(&Key::new(registry::CSI_NODE, "", node))?.get(driver)?.unwrap_or(usize::MAX))
    }

    pub(crate) fn has_capacity(&self, driver: &str, claim: &Claim, node: &NodeInfo) -> bool {
        let fits = |one: &Capacity| {
            one.class == claim.class
                && one.bytes >= claim.bytes
                && one.nodes.as_ref().is_some_and(|nodes| nodes.matches(&node.labels))
        };
        self.declaration(driver).is_none_or(|declared| !declared.tracks_capacity) || self.capacities.values().any(fits)
    }
}
