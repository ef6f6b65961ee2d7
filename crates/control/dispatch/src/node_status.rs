//! Merges a worker's report into the status of its Node, which other programs write too.

use objects::Value;
use objects::kinds::node::{CAPABILITY_CLOUD, RUNTIME_UNAVAILABLE, has_capability};
use objects::views::{Condition, List, Node, NodeAddress, NodeStatus};

/// A report clears these conditions by leaving them out.
const OWN_CONDITIONS: [&str; 5] =
    [RUNTIME_UNAVAILABLE, edge_config::ports::CONDITION, netplan::DNS_BLOCKED, netplan::PODS_BLOCKED, "ClockSkew"];
/// A report clears these fields by leaving them out.
const OWN_FIELDS: [&str; 4] = ["daemonEndpoints", "features", "images", "runtimeHandlers"];

/// Adds to the reported `status` what others have written in that of `node`.
pub(crate) fn keep_foreign(node: Node, status: &mut Value) {
    let reported = NodeStatus::of(status).conditions().to_vec();
    let is_foreign = |condition: &Condition| {
        let ty = condition.type_();
        !OWN_CONDITIONS.contains(&ty) && reported.iter().all(|one| Condition::of(one).type_() != ty)
    };
    let foreign = Vec::from_iter(node.status().conditions().iter().filter(is_foreign).map(|item| item.to_value()));
    if !foreign.is_empty() {
        // kubectl users expect Ready to be the last condition.
        NodeStatus::edit(status).conditions().set([foreign, reported].concat());
    }
    if has_capability(&node.tree(), CAPABILITY_CLOUD) {
        let addresses = cloud_addresses(node.status().addresses(), NodeStatus::of(status).addresses());
        NodeStatus::edit(status).addresses().set(addresses);
    }
    for (field, value) in node.status().members() {
        if status.get(field).is_none() && !OWN_FIELDS.contains(&field) {
            status[field] = value.to_value();
        }
    }
}

/// The cloud controller manager owns the addresses, but other workers must find this one at those that it reports.
fn cloud_addresses(stored: List<NodeAddress>, reported: List<NodeAddress>) -> Vec<Value> {
    let is_internal = |address: &NodeAddress| address.type_() == "InternalIP";
    if stored.is_empty() {
        return reported.to_vec();
    }
    if stored.iter().filter(is_internal).eq(reported.iter().filter(is_internal)) {
        return stored.to_vec();
    }
    reported
        .iter()
        .filter(is_internal)
        .chain(stored.iter().filter(|address| !is_internal(address)))
        .map(|address| address.to_value())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::ValueExt;
    use objects::json;

    fn merged(node: &Value, mut status: Value) -> Value {
        keep_foreign(Node::of(node), &mut status);
        status
    }

    #[test]
    fn a_report_changes_only_what_the_worker_owns() {
        let conditions =
            ["Ready", "KernelDeadlock", "RuntimeUnavailable"].map(|ty| json!({"type": ty, "status": "True"}));
        let node = json!({"status": {"conditions": conditions, "images": [{}], "volumesInUse": ["v"]}});
        let ready = json!({"type": "Ready", "status": "False"});
        let expected = json!({"conditions": [conditions[1], ready], "volumesInUse": ["v"]});
        assert_eq!(merged(&node, json!({"conditions": [ready]})), expected);
    }

    #[test]
    fn a_cloud_provider_keeps_its_addresses() {
        let address = |ty: &str, address: &str| json!({"type": ty, "address": address});
        let stored = [address("ExternalIP", "192.0.2.7"), address("InternalIP", "10.0.0.1")];
        let addresses = |capability: &str, ip: &str| {
            let metadata = json!({"annotations": {"balsa.dev/capabilities": capability}});
            let node = json!({"metadata": metadata, "status": {"addresses": stored}});
            merged(&node, json!({"addresses": [address("InternalIP", ip)]})).items("addresses").to_vec()
        };
        assert_eq!(addresses(CAPABILITY_CLOUD, "10.0.0.1"), stored);
        assert_eq!(addresses(CAPABILITY_CLOUD, "10.0.0.2"), [address("InternalIP", "10.0.0.2"), stored[0].clone()]);
        assert_eq!(addresses("", "10.0.0.1"), stored[1..]);
    }

    #[test]
    fn other_workers_find_a_node_whose_cloud_provider_has_dropped_its_address() {
        use objects::kinds::node::{CAPABILITIES, PROVIDED_ADDRESSES, internal_addresses};
        let annotations = json!({CAPABILITIES: CAPABILITY_CLOUD, PROVIDED_ADDRESSES: "192.0.2.7"});
        let node = json!({"metadata": {"annotations": annotations}, "status": {"addresses": []}});
        assert_eq!(internal_addresses(&node), [std::net::IpAddr::from([192, 0, 2, 7])]);
    }
}
