//! A node as placement needs it.

use compact_str::CompactString;
use objects::kinds::node::{CAPABILITIES, CAPABILITY_VOLUMES, has_capability};
use objects::needs::{Resources, amounts};
use objects::selector::Labels;
use objects::{Record, Value, ValueExt};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Taint {
    pub key: String,
    pub value: String,
    pub effect: String,
}

impl Taint {
    /// The taint that a cordon amounts to.
    pub(crate) fn cordon() -> Taint {
        Taint { key: "node.kubernetes.io/unschedulable".into(), value: String::new(), effect: "NoSchedule".into() }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct NodeInfo {
    pub name: CompactString,
    pub labels: Labels,
    pub unschedulable: bool,
    pub taints: Vec<Taint>,
    pub allocatable: Resources,
    /// Its worker can create local volumes.
    pub has_volumes: bool,
    /// The bytes that all its `sized` volumes can have together.
    pub sized_bytes: i64,
    pub capabilities: BTreeSet<CompactString>,
    /// Bytes of each image the node holds, by every name it has.
    pub images: BTreeMap<String, i64>,
}

impl NodeInfo {
    pub fn of(record: &Record) -> NodeInfo {
        let node = record.value();
        let taint = |t: &Value| Taint {
            key: t.text("key").into(),
            value: t.text("value").into(),
            effect: t.text("effect").into(),
        };
        let named = |image: &Value| {
            let size = image.at("sizeBytes").as_i64().unwrap_or(0);
            let names: Vec<String> =
                image.items("names").iter().filter_map(Value::as_str).map(ToString::to_string).collect();
            // Runtimes report full names, and pods may leave out the default registry.
            let short = |name: &String| {
                ["", "docker.io/", "docker.io/library/"].map(|prefix| name.strip_prefix(prefix).map(String::from))
            };
            let names: Vec<String> = names.iter().flat_map(short).flatten().collect();
            names.into_iter().map(move |name| (name, size))
        };
        NodeInfo {
            name: record.key.name.clone(),
            labels: record.header.labels.to_map(),
            unschedulable: node.at("spec.unschedulable") == true,
            taints: node.items("spec.taints").iter().map(taint).collect(),
            // Scores multiply amounts by 100.
            allocatable: amounts(node.at("status.allocatable"))
                .into_iter()
                .map(|(name, amount)| (name, amount.clamp(0, 1 << 56)))
                .collect(),
            sized_bytes: objects::storage::bytes(&node.at("status.capacity")[objects::volumes::SIZED_RESOURCE]),
            has_volumes: has_capability(&node, CAPABILITY_VOLUMES),
            capabilities: node.annotation(CAPABILITIES).unwrap_or("").split(',').map(Into::into).collect(),
            images: node.items("status.images").iter().flat_map(named).collect(),
        }
    }

    /// The node's domain of a topology.
    pub fn domain(&self, topology_key: &str) -> Option<&str> {
        self.labels.get(topology_key).map(CompactString::as_str)
    }

    pub fn allocatable(&self, resource: &str) -> i64 {
        self.allocatable.get(resource).copied().unwrap_or(0)
    }
}
