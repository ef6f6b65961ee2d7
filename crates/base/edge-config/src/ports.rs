//! How a Node shows the ports that its worker's proxy has opened.

use objects::kinds::node::{CAPABILITY_INGRESS, has_capability};
use objects::views::Node;
use objects::{Value, ValueExt};
use std::collections::BTreeSet;

/// Its status is `False`. It is absent while no port is open.
pub const CONDITION: &str = "ProxyUnavailable";
const ANNOTATION: &str = "balsa.dev/proxy-ports";
const PREFIX: &str = "the proxy serves the ports ";

/// The ports are those that listeners name, and node ports. 80 and 443 stand for the configured ones.
pub fn message(ports: &BTreeSet<u16>) -> String {
    format!("{PREFIX}{}", Vec::from_iter(ports.iter().map(u16::to_string)).join(", "))
}

pub fn set(node: &mut Value, ports: &[u32]) {
    let annotations = Node::edit(node).metadata().annotations().members_mut();
    if ports.is_empty() {
        annotations.remove(ANNOTATION);
    } else {
        annotations.insert(ANNOTATION.into(), Vec::from_iter(ports.iter().map(u32::to_string)).join(",").into());
    }
}

/// `None` for a node without a proxy.
pub fn open_on(node: &Value) -> Option<BTreeSet<u16>> {
    if !has_capability(node, CAPABILITY_INGRESS) {
        return None;
    }
    let listed = node.annotation(ANNOTATION).unwrap_or("");
    Some(listed.split(',').filter_map(|port| port.trim().parse().ok()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ports_are_those_of_the_last_report() {
        let mut node = objects::json!({
            "metadata": {"annotations": {"balsa.dev/capabilities": CAPABILITY_INGRESS}},
        });
        set(&mut node, &[80, 8080]);
        assert_eq!(open_on(&node), Some([80, 8080].into()));
        set(&mut node, &[]);
        assert_eq!(open_on(&node), Some([].into()));
    }
}
