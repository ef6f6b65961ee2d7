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

#[derive(Debug, Default)]
pub(crate) struct Drivers {
    /// Whether each CSIDriver has `storageCapacity`.
    tracks_capacity: BTreeMap<Key, bool>,
    /// For each CSINode, its drivers and their volume limits.
    nodes: BTreeMap<Key, BTreeMap<String, Option<usize>>>,
    capacities: BTreeMap<Key, Capacity>,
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
            registry::CSI_DRIVER => update(
                &mut self.tracks_capacity,
                key,
                record.map(|one| one.view::<CSIDriver>().spec().storage_capacity() == Some(true)),
            ),
            registry::CSI_NODE => update(&mut self.nodes, key, record.map(limits)),
            _ => update(&mut self.capacities, key, record.map(capacity)),
        }
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.tracks_capacity.keys().chain(self.nodes.keys()).chain(self.capacities.keys())
    }

    /// Whether a driver has registered on any node. A provisioner that is no CSI driver never does.
    pub(crate) fn is_registered(&self, driver: &str) -> bool {
        self.nodes.values().any(|drivers| drivers.contains_key(driver))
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
        self.tracks_capacity.get(&Key::new(registry::CSI_DRIVER, "", driver)) != Some(&true)
            || self.capacities.values().any(fits)
    }
}
