//! The condition with which a worker reports the ports that its proxy has opened.

use objects::kinds::node::{CAPABILITY_ROUTES, has_capability};
use objects::{Value, ValueExt};
use std::collections::BTreeSet;

/// Its status is `False`. It is absent while no port is open.
pub const CONDITION: &str = "ProxyUnavailable";
const PREFIX: &str = "the proxy serves the ports ";

/// The ports are those that listeners name, and node ports. 80 and 443 stand for the configured ones.
pub fn message(ports: &BTreeSet<u16>) -> String {
    format!("{PREFIX}{}", Vec::from_iter(ports.iter().map(u16::to_string)).join(", "))
}

/// `None` for a worker that is too old to report them.
pub fn open_on(node: &Value) -> Option<BTreeSet<u16>> {
    if !has_capability(node, CAPABILITY_ROUTES) {
        return None;
    }
    let condition = node.items("status.conditions").iter().find(|one| one.text("type") == CONDITION);
    let listed = condition.and_then(|condition| condition.text("message").strip_prefix(PREFIX)).unwrap_or("");
    Some(listed.split(", ").filter_map(|port| port.parse().ok()).collect())
}
