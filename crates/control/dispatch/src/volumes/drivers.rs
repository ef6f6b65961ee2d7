//! Records a node's CSI drivers in its CSINode, and their topology in its labels.

use super::Changes;
use objects::kinds::node::is_restricted_label;
use objects::views::{CSINode, CSINodeDriver, Object};
use objects::volumes::protocol::{NodeInfo, Texts};
use objects::{FieldErrors, Key, Record, Value, ValueExt, json, registry, validate};

/// The node's ID for each driver, as JSON.
const NODE_IDS: &str = "csi.volume.kubernetes.io/nodeid";

fn update_node(node: &Record, driver: &str, info: Option<&NodeInfo>) -> Result<Value, String> {
    let mut object = node.value();
    let stored = objects::stored::parse(NODE_IDS, object.annotation(NODE_IDS)).map_err(|why| why.to_string())?;
    let mut ids: Texts = stored.unwrap_or_default();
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
            Object::edit(&mut object).metadata().labels().members_mut().insert(key.clone(), value.as_str().into());
        }
        ids.insert(driver.into(), info.node_id.clone());
    }
    Object::edit(&mut object).metadata().annotations().insert(NODE_IDS, json!(ids).to_string());
    Ok(object)
}

/// The entries of a CSINode after a driver has registered or, without `info`, has left.
fn entries(node: CSINode, driver: &str, info: Option<&NodeInfo>) -> Vec<Value> {
    let others = node.spec().drivers().iter().filter(|listed| listed.name() != driver);
    let mut drivers = Vec::from_iter(others.map(|listed| listed.to_value()));
    if let Some(info) = info {
        let mut entry =
            json!({"name": driver, "nodeID": info.node_id, "topologyKeys": Vec::from_iter(info.topology.keys())});
        if info.volumes_max > 0 {
            CSINodeDriver::edit(&mut entry).allocatable().count().set(info.volumes_max.min(i32::MAX.into()));
        }
        drivers.push(entry);
    }
    drivers.sort_by(|a, b| CSINodeDriver::of(a).name().cmp(CSINodeDriver::of(b).name()));
    drivers
}

/// The drivers that the node's CSINode lists.
pub(super) fn registered(view: &state::View, node: &str) -> Vec<String> {
    let Some(stored) = view.get(&Key::new(registry::CSI_NODE, "", node)) else { return Vec::new() };
    stored.view::<CSINode>().spec().drivers().iter().map(|driver| driver.name().into()).collect()
}

pub(super) fn register(changes: &mut Changes, name: &str, driver: &str, info: Option<&NodeInfo>) -> Result<(), String> {
    let view = changes.view;
    let node = view.get(&Key::new(registry::NODE, "", name)).ok_or("the Node does not exist")?;
    changes.update(node, update_node(node, driver, info)?);
    let stored = view.get(&Key::new(registry::CSI_NODE, "", name));
    let mut object = stored.map_or_else(|| json!({"metadata": {"name": name}}), |stored| stored.value());
    let drivers = entries(CSINode::of(&object), driver, info);
    CSINode::edit(&mut object).spec().drivers().set(drivers);
    CSINode::edit(&mut object)
        .metadata()
        .owner_references()
        .set(json!([{"apiVersion": "v1", "kind": "Node", "name": name, "uid": node.header.uid}]));
    match stored {
        Some(stored) => changes.update(stored, object),
        None => changes.create(registry::CSI_NODE, object)?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_driver_is_listed_once_until_it_leaves() {
        let node = json!({"spec": {"drivers": [{"name": "a", "nodeID": "old"}, {"name": "b"}]}});
        let info = NodeInfo { node_id: "new".into(), topology: Texts::new(), volumes_max: 0 };
        let again = [json!({"name": "a", "nodeID": "new", "topologyKeys": []}), json!({"name": "b"})];
        assert_eq!(entries(CSINode::of(&node), "a", Some(&info)), again);
        assert_eq!(entries(CSINode::of(&node), "a", None), again[1..]);
    }
}
