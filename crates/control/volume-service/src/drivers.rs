//! Records a node's CSI drivers in its CSINode, and their topology in its labels.

use super::Changes;
use objects::kinds::node::is_restricted_label;
use objects::volumes::protocol::{NodeInfo, Texts};
use objects::{FieldErrors, Key, Record, Value, ValueExt, json, registry, validate};

/// The node's ID for each driver, as JSON.
const NODE_IDS: &str = "csi.volume.kubernetes.io/nodeid";

fn update_node(node: &Record, driver: &str, info: Option<&NodeInfo>) -> Result<Value, String> {
    let mut object = node.value();
    let mut ids: Texts =
        object.annotation(NODE_IDS).and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default();
    ids.remove(driver);
    if let Some(info) = info {
        let mut errors = FieldErrors::default();
        validate::labels(&json!(info.topology), "accessible_topology", &mut errors);
        if !errors.is_empty() || info.topology.keys().any(|key| is_restricted_label(key)) {
            return Err(format!("the topology {:?} cannot be used as node labels", info.topology));
        }
        for (key, value) in &info.topology {
            if let Some(present) = object.label(key).filter(|present| present != value) {
                return Err(format!("the driver reports {key}={value}, but the node has the label value {present}"));
            }
            object.object("metadata.labels").insert(key.clone(), value.as_str().into());
        }
        ids.insert(driver.into(), info.node_id.clone());
    }
    object.object("metadata.annotations").insert(NODE_IDS.into(), json!(ids).to_string().into());
    Ok(object)
}

/// The drivers that the node's CSINode lists.
pub(super) fn registered(view: &state::View, node: &str) -> Vec<String> {
    let Some(stored) = view.get(&Key::new(registry::CSI_NODE, "", node)) else { return Vec::new() };
    stored.value().items("spec.drivers").iter().map(|driver| driver.text("name").into()).collect()
}

pub(super) fn register(changes: &mut Changes, name: &str, driver: &str, info: Option<&NodeInfo>) -> Result<(), String> {
    let view = changes.view;
    let node = view.get(&Key::new(registry::NODE, "", name)).ok_or("the Node does not exist")?;
    changes.update(node, update_node(node, driver, info)?);
    let stored = view.get(&Key::new(registry::CSI_NODE, "", name));
    let mut object = stored.map_or_else(|| json!({"metadata": {"name": name}}), |stored| stored.value());
    let mut drivers = object.items("spec.drivers").to_vec();
    drivers.retain(|listed| listed.text("name") != driver);
    if let Some(info) = info {
        let mut entry =
            json!({"name": driver, "nodeID": info.node_id, "topologyKeys": Vec::from_iter(info.topology.keys())});
        if info.volumes_max > 0 {
            entry.set("allocatable.count", info.volumes_max.min(i32::MAX.into()));
        }
        drivers.push(entry);
    }
    drivers.sort_by(|a, b| a.text("name").cmp(b.text("name")));
    object.set("spec.drivers", drivers);
    object.set(
        "metadata.ownerReferences",
        json!([{"apiVersion": "v1", "kind": "Node", "name": name, "uid": node.header.uid}]),
    );
    match stored {
        Some(stored) => changes.update(stored, object),
        None => changes.create(registry::CSI_NODE, object)?,
    }
    Ok(())
}
