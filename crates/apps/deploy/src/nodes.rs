//! What the nodes mean for a deploy: a new cluster has no ready one yet, and a host can be unfit for the project.

use cli_support::eprintln;
use cli_support::rest::Rest;
use inventory::Inventory;
use objects::kinds::node::{RUNTIME_UNAVAILABLE, condition};
use objects::views::Node;
use std::time::{Duration, Instant};

/// A worker is ready a few seconds after its start.
const WAIT_MAX: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(250);

/// Waits briefly for the first ready node, which determines the image's platform and the place of shared data.
pub(crate) async fn wait_for_one(rest: &Rest) {
    let started = Instant::now();
    if !lacks_ready_node(rest).await {
        return;
    }
    eprintln!("Waiting up to {} s for a node to become ready", WAIT_MAX.as_secs());
    while started.elapsed() < WAIT_MAX && lacks_ready_node(rest).await {
        tokio::time::sleep(PAUSE).await;
    }
}

/// False also for a user who cannot list the nodes.
async fn lacks_ready_node(rest: &Rest) -> bool {
    let mut cluster = Inventory::default();
    cluster.try_load(rest, &["Node"], "").await;
    cluster.knows("Node", "") && cluster.all("Node", "").all(|node| condition(node, "Ready") != "True")
}

/// The faults that workers report about their hosts.
pub(crate) fn warnings(cluster: &Inventory) -> Vec<String> {
    let mut warnings = Vec::new();
    for node in cluster.all("Node", "").map(Node::of) {
        let conditions = node.status().conditions();
        for ty in [netplan::DNS_BLOCKED, netplan::PODS_BLOCKED, RUNTIME_UNAVAILABLE]
            .into_iter()
            .filter(|ty| conditions.is_true(ty))
        {
            warnings.push(format!("node {}: {}", node.name(), conditions.find(ty).message()));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use objects::json;

    #[test]
    fn a_fault_of_a_host_is_a_warning() {
        let node = |name: &str, ty: &str| {
            let conditions = json!([{"type": ty, "status": "True", "message": "why"}]);
            json!({"kind": "Node", "metadata": {"name": name}, "status": {"conditions": conditions}})
        };
        let cluster = Inventory::from_iter([node("a", "Ready"), node("b", netplan::DNS_BLOCKED)]);
        assert_eq!(warnings(&cluster), ["node b: why"]);
    }
}
